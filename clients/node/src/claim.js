// The key of one acquisition of a lock, which it writes for as long as the key holds its value.

import { randomBytes } from "node:crypto";

import { ConditionFailed, LeaseLost, UnknownOutcome } from "./errors.js";
import { Instant } from "./instant.js";
import { FIRST_PAUSE_MS, LONGEST_PAUSE_MS, sleep } from "./waiting.js";

/** @import { Client } from "./api.js" */
/** @import { Schedule } from "./schedule.js" */

// The value of a lock's key is the name of its holder, a space, and this many random bytes in hexadecimal.
const HOLDER_ID_BYTES = 16;
const HOLDER_ID = new RegExp(` [0-9a-f]{${2 * HOLDER_ID_BYTES}}$`);

/** @type {(value: string) => string} */
export function holderName(value) {
  return value.replace(HOLDER_ID, "");
}

export class Claim {
  /**
   * The version with which the key was last found to hold the value, unless that is in doubt.
   * @type {string | undefined}
   */
  version;
  #mayBeDeleted = false;
  #client;

  /**
   * @param {Client} client It does not retry, and waits in no queue.
   * @param {string} key @param {string} name @param {Schedule} schedule
   */
  constructor(client, key, name, schedule) {
    this.#client = client;
    this.key = key;
    this.value = `${name} ${randomBytes(HOLDER_ID_BYTES).toString("hex")}`;
    this.schedule = schedule;
  }

  /**
   * Reads the key, and keeps its version if it holds the value.
   * @param {Client} client @param {AbortSignal} signal
   */
  async read(client, signal) {
    const row = await client.get(this.key, { signal });
    this.version = row && Buffer.from(this.value).equals(row.value) ? row.version : undefined;
    return row;
  }

  /**
   * Returns when the request that has renewed the key was sent.
   * @param {AbortSignal} signal
   */
  renew(signal) {
    return this.#whileHeld(signal, async (condition) => {
      const sentAt = new Instant();
      this.version = await this.#client.put(this.key, this.value, { condition, ttl: this.schedule.ttl, signal });
      return sentAt;
    });
  }

  /**
   * Tries to delete the key until it has expired.
   * @param {AbortSignal} closing
   */
  async delete(closing) {
    // The timer of AbortSignal.timeout cannot be cleared, and would keep its memory for the whole lease.
    const expiry = new AbortController();
    const timer = setTimeout(() => expiry.abort(), this.schedule.deleteForMs).unref();
    const signal = AbortSignal.any([closing, expiry.signal]);
    try {
      await this.#whileHeld(signal, (condition) =>
        this.#client.delete(this.key, { condition, signal }).catch((error) => {
          this.#mayBeDeleted ||= error instanceof UnknownOutcome;
          throw error;
        }),
      );
    } catch (error) {
      if (!(error instanceof LeaseLost && this.#mayBeDeleted)) {
        throw error;
      }
    } finally {
      clearTimeout(timer);
    }
  }

  /**
   * Repeats a write until it succeeds or the key is somebody else's. After an abort, it throws the last other error.
   * @template T @param {AbortSignal} signal @param {(condition: string) => Promise<T>} write
   */
  async #whileHeld(signal, write) {
    const longestMs = Math.min(LONGEST_PAUSE_MS, this.schedule.hedgeAfterMs);
    let failure;
    for (let backoff = FIRST_PAUSE_MS; !signal.aborted; backoff = Math.min(2 * backoff, longestMs)) {
      try {
        return await write(`present,${await this.#heldVersion(signal)}`);
      } catch (error) {
        if (error instanceof LeaseLost) {
          throw error;
        }
        // An earlier write whose outcome is unknown may have given the key another version.
        if (error instanceof ConditionFailed) {
          this.version = undefined;
        }
        failure = signal.aborted ? (failure ?? error) : error;
      }
      await sleep(Math.random() * backoff, signal);
    }
    throw failure ?? signal.reason;
  }

  /** @param {AbortSignal} signal */
  async #heldVersion(signal) {
    if (this.version === undefined) {
      await this.read(this.#client, signal);
    }
    if (this.version === undefined) {
      throw new LeaseLost(`"${this.key}" has expired, or somebody else has written it`);
    }
    return this.version;
  }
}
