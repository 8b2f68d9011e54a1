// A moment whose age includes a suspend of the machine.

import { sleep } from "./waiting.js";

// Timers stand still during a suspend, so a long wait looks at the clocks this often.
const CHECK_MS = 200;

export class Instant {
  #steadyMs = performance.now();
  #wallMs = Date.now();

  /** The steady clock misses a suspend, and the wall clock may be set back. */
  get ageMs() {
    return Math.max(performance.now() - this.#steadyMs, Date.now() - this.#wallMs);
  }

  /**
   * Waits until the moment is this old. Returns false if the signal aborts first.
   * @param {number} ageMs @param {AbortSignal} signal
   */
  async reaches(ageMs, signal) {
    while (!signal.aborted && this.ageMs < ageMs) {
      await sleep(Math.min(CHECK_MS, ageMs - this.ageMs), signal);
    }
    return !signal.aborted;
  }
}
