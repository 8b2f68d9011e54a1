// A map that a watch keeps current.

import { Instant } from "./instant.js";
import { LONGEST_PAUSE_MS, onAbort, sleep } from "./waiting.js";

/** @import * as api from "./api.js" */

/** @implements {api.Mirror} */
export class Mirror {
  /** @type {Map<string, api.Row>} */
  rows = new Map();
  /** @type {unknown} */
  error;
  #confirmedAt = new Instant();
  #isFilled = false;
  #ending = new AbortController();

  /**
   * Resolves once the mirror has its first rows.
   * @param {api.Client} client @param {string} prefix @param {AbortSignal} closing
   * @param {AbortSignal | undefined} signal
   */
  static async open(client, prefix, closing, signal) {
    const mirror = new Mirror();
    const ending = AbortSignal.any([mirror.#ending.signal, closing]);
    /** @type {PromiseWithResolvers<void>} */
    const { promise, resolve, reject } = Promise.withResolvers();
    mirror.#keep(client, prefix, ending, resolve).catch((error) => reject((mirror.error = error)));
    await onAbort(promise, signal, () => mirror.#ending.abort(signal?.reason));
    return mirror;
  }

  get ageMs() {
    return this.#confirmedAt.ageMs;
  }

  close() {
    this.#ending.abort();
  }

  [Symbol.dispose]() {
    this.close();
  }

  /**
   * Starts one watch after the other. Once the mirror is in use, any error may pass, as when a token is replaced.
   * @param {api.Client} client @param {string} prefix @param {AbortSignal} signal @param {() => void} onConfirmed
   */
  async #keep(client, prefix, signal, onConfirmed) {
    while (!signal.aborted) {
      try {
        await this.#follow(client.watch(prefix, { signal }), onConfirmed);
      } catch (error) {
        if (!this.#isFilled) {
          throw error;
        }
        this.error = error;
        await sleep(LONGEST_PAUSE_MS, signal);
      }
    }
    throw signal.reason;
  }

  /** @param {AsyncIterable<api.WatchLine>} lines @param {() => void} onConfirmed */
  async #follow(lines, onConfirmed) {
    /**
     * Readers see a state only when it is whole.
     * @type {Map<string, api.Row>}
     */
    let target = new Map();
    for await (const line of lines) {
      if (line.state === "begin") {
        target = new Map();
      } else if (line.state === "end") {
        this.rows.clear();
        target.forEach((row, key) => this.rows.set(key, row));
        target = this.rows;
      } else if (line.row) {
        target.set(line.row.key, line.row);
      } else if (line.key !== undefined) {
        target.delete(line.key);
      }
      if (target === this.rows && line.next !== undefined && line.waiting_for === undefined) {
        this.#confirmedAt = new Instant();
        this.#isFilled = true;
        this.error = undefined;
        onConfirmed();
      }
    }
  }
}
