// Keeps a client that takes a lock in a loop from starving the waiters. It would always be the first to write, because
// they have yet to learn of its release. So it yields: it waits a moment before it writes.

/**
 * @typedef {object} Turn How an acquisition begins.
 * @property {number} yieldMs
 * @property {number} runBegan Since when the client has had the lock to itself, or -Infinity if others want it too.
 */

// A waiter needs a notification and a write. It gets twice the duration of the release for them, and this besides.
const YIELD_MS_MIN = 20;
const YIELD_MS_MAX = 1000;
// A client that has not had to wait for a lock yields only once in this many times the length of the yield.
const YIELDS_PER_RUN = 10;

export class Turns {
  /**
   * The releases that the waiters may not have noticed yet.
   * @type {Map<string, Turn>}
   */
  #released = new Map();

  /** @param {string} key @param {Turn} turn That of the acquisition. @param {number} tookMs */
  noteRelease(key, { runBegan }, tookMs) {
    const turn = { yieldMs: Math.min(YIELD_MS_MIN + 2 * tookMs, YIELD_MS_MAX), runBegan };
    this.#released.set(key, turn);
    setTimeout(() => this.#released.get(key) === turn && this.#released.delete(key), turn.yieldMs).unref();
  }

  /** @type {(key: string) => Turn} */
  next(key) {
    const now = performance.now();
    const { yieldMs, runBegan } = this.#released.get(key) ?? { yieldMs: 0, runBegan: now };
    return now - runBegan < YIELDS_PER_RUN * yieldMs ? { yieldMs: 0, runBegan } : { yieldMs, runBegan: now };
  }
}

/**
 * The yield shrinks with each wait for another holder, so the client that has waited longest is the first to write.
 * @type {(turn: Turn) => Turn}
 */
export function afterWait({ yieldMs }) {
  return { yieldMs: yieldMs / 2, runBegan: -Infinity };
}
