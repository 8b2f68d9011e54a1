// Divides the time to live of a lease as the command "kvstore lock" does.

import { milliseconds } from "./encoding.js";
import { TIMER_MS_MAX } from "./waiting.js";

/** @import { Duration } from "./api.js" */
/**
 * @typedef {object} Schedule
 * @property {Duration} ttl
 * @property {number} renewAfterMs This and `abortAfterMs` count from sending the last write that has succeeded.
 * @property {number} abortAfterMs
 * @property {number} hedgeAfterMs The wait before a further node is asked. Four attempts fit before the abort.
 * @property {number} deleteForMs How long a release is tried.
 */

const TTL_MS_MIN = 2000;
// The node that computes an expiry may be behind the others by this much, and the one that grants the lock to the next
// holder may be ahead by as much.
const CLOCK_SKEW_MS_MAX = 500;
const STOP_MARGIN_MS = 200;
// The longest time that a holder gets to end its work.
const GRACE_MS_MAX = 10_000;

/** @type {(ttl: Duration) => Schedule} */
export function scheduleOf(ttl) {
  const ttlMs = milliseconds(ttl);
  if (ttlMs < TTL_MS_MIN) {
    throw new RangeError(`a lease must last at least ${TTL_MS_MIN / 1000}s, but got ${ttl}`);
  }
  // A hundredth allows for a slow local clock.
  const usableMs = ttlMs - 2 * CLOCK_SKEW_MS_MAX - ttlMs / 100 - STOP_MARGIN_MS;
  return {
    ttl,
    renewAfterMs: usableMs / 4,
    abortAfterMs: usableMs - Math.min(GRACE_MS_MAX, usableMs / 4),
    hedgeAfterMs: usableMs / 8,
    deleteForMs: Math.min(Math.ceil(ttlMs), TIMER_MS_MAX),
  };
}
