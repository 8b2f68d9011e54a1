// A lock that is held. It is renewed until it is released or lost.

import { LeaseLost } from "./errors.js";

/** @import * as api from "./api.js" */
/** @import { Claim } from "./claim.js" */
/** @import { Instant } from "./instant.js" */

/** @implements {api.Lease} */
export class Lease {
  #ending = new AbortController();
  /**
   * The release that is under way or has settled the lease.
   * @type {Promise<void> | undefined}
   */
  #release;
  #renewals;
  #claim;
  #deleteKey;

  /**
   * @param {Claim} claim @param {Instant} sentAt When the write that has taken the key was sent.
   * @param {AbortSignal} closing @param {() => Promise<void>} deleteKey
   */
  constructor(claim, sentAt, closing, deleteKey) {
    this.token = String(claim.version);
    this.guard = Object.freeze({ key: claim.key, ifValue: claim.value });
    this.signal = AbortSignal.any([this.#ending.signal, closing]);
    this.#claim = claim;
    this.#deleteKey = deleteKey;
    this.#renewals = this.#keep(sentAt).catch((error) => this.#ending.abort(error));
  }

  async release() {
    this.#ending.abort();
    this.#release ??= this.#renewals.then(this.#deleteKey);
    try {
      await this.#release;
    } catch (error) {
      if (!(error instanceof LeaseLost)) {
        this.#release = undefined;
      }
      throw this.signal.reason instanceof LeaseLost ? this.signal.reason : error;
    }
    if (this.signal.reason instanceof LeaseLost) {
      throw this.signal.reason;
    }
  }

  [Symbol.asyncDispose]() {
    return this.release();
  }

  /** @param {Instant} since */
  async #keep(since) {
    while (await since.reaches(this.#claim.schedule.renewAfterMs, this.signal)) {
      since = await this.#renew(since);
    }
  }

  /**
   * Returns when the request that has renewed the lease was sent.
   * @param {Instant} since When the one before it was sent.
   */
  async #renew(since) {
    const { key, schedule } = this.#claim;
    const late = `"${key}" was not renewed in time`;
    const over = new AbortController();
    const signal = AbortSignal.any([this.signal, over.signal]);
    since.reaches(schedule.abortAfterMs, signal).then(() => over.abort());
    let sentAt;
    try {
      sentAt = await this.#claim.renew(signal);
    } catch (cause) {
      throw cause instanceof LeaseLost ? cause : new LeaseLost(late, { cause });
    } finally {
      over.abort();
    }
    if (since.ageMs >= schedule.abortAfterMs) {
      throw new LeaseLost(late);
    }
    return sentAt;
  }
}
