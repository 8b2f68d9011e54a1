// Waits that a signal can abort, and the limits that keep a client from adding to an overload.

import { clearImmediate, setImmediate } from "node:timers";

import { Unavailable } from "./errors.js";

// A call is overdue once it has had no response for this long. Other nodes are then preferred, and a read is hedged.
export const OVERDUE_MS = 300;
// The pause before a retry doubles from the first to the longest.
export const FIRST_PAUSE_MS = 20;
export const LONGEST_PAUSE_MS = 1000;
// Node runs a timer with a longer delay at once.
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** A node has taken longer than one of the client's own timeouts. */
export class Timeout extends Error {}

/** @type {WeakMap<AbortSignal, Set<() => void>>} */
const abortCallbacks = new WeakMap();

/**
 * Awaits a promise, and calls `callback` if the signal aborts meanwhile. All calls with the same signal share one
 * listener, because Node warns about more than ten.
 * @type {<T>(promise: Promise<T>, signal: AbortSignal | undefined, callback: () => void) => Promise<T>}
 */
export function onAbort(promise, signal, callback) {
  if (!signal) {
    return promise;
  }
  const callbacks = abortCallbacks.get(signal) ?? new Set();
  signal.addEventListener("abort", runAbortCallbacks);
  abortCallbacks.set(signal, callbacks);
  callbacks.add(callback);
  if (signal.aborted) {
    callback();
  }
  return promise.finally(() => {
    callbacks.delete(callback);
    // Node never frees a signal from AbortSignal.any while it has a listener.
    if (callbacks.size === 0) {
      signal.removeEventListener("abort", runAbortCallbacks);
    }
  });
}

/** @this {AbortSignal} */
function runAbortCallbacks() {
  abortCallbacks.get(this)?.forEach((callback) => callback());
}

/**
 * Waits until the time is over or one of the signals aborts.
 * @type {(ms: number, ...signals: (AbortSignal | undefined)[]) => Promise<void>}
 */
export async function sleep(ms, ...signals) {
  /** @type {PromiseWithResolvers<void>} */
  const { promise, resolve } = Promise.withResolvers();
  const timer = setTimeout(resolve, ms);
  await Promise.all([promise, ...signals.map((signal) => onAbort(promise, signal, resolve))]);
  clearTimeout(timer);
}

/**
 * Calls `giveUp` after `ms`, and returns a function that cancels this. A late timer means that the event loop was
 * blocked, which is not the node's fault. The wait is then extended once, and waiting input is read before it ends.
 * @type {(ms: number, giveUp: () => void) => () => void}
 */
export function startTimeout(ms, giveUp) {
  const dueAt = performance.now() + ms;
  /** @type {NodeJS.Immediate | undefined} */
  let afterInput;
  let timer = setTimeout(() => {
    const lateMs = Math.max(0, performance.now() - dueAt);
    timer = setTimeout(() => (afterInput = setImmediate(giveUp)), Math.min(lateMs, ms));
  }, ms);
  return () => {
    clearTimeout(timer);
    clearImmediate(afterInput);
  };
}

/** @type {Promise<void> | undefined} */
let nextPolling;

/** Waits for a whole turn of the event loop. The callers of one tick go on together. */
export function afterPolling() {
  nextPolling ??= new Promise((resolve) => {
    setImmediate(() => {
      nextPolling = undefined;
      setImmediate(resolve);
    });
  });
  return nextPolling;
}

/** A token bucket. */
export class Budget {
  #filledAt = performance.now();
  #tokens;
  #burst;
  #perSecond;

  /** @param {number} burst @param {number} perSecond */
  constructor(burst, perSecond) {
    this.#tokens = burst;
    this.#burst = burst;
    this.#perSecond = perSecond;
  }

  /** @param {number} reserved The tokens that must remain. */
  has(reserved) {
    const now = performance.now();
    const earned = ((now - this.#filledAt) / 1000) * this.#perSecond;
    this.#tokens = Math.min(this.#burst, this.#tokens + earned);
    this.#filledAt = now;
    return this.#tokens >= reserved + 1;
  }

  /** @param {number} reserved The tokens that must remain. */
  take(reserved = 0) {
    if (!this.has(reserved)) {
      return false;
    }
    this.#tokens -= 1;
    return true;
  }

  /** @param {number} tokens */
  add(tokens) {
    this.#tokens += tokens;
  }
}

/** Limits the requests under way. The others wait in the order of their arrival. */
export class RequestQueue {
  #limit;
  #underWay = 0;
  /** @type {Set<() => void>} */
  #waiting = new Set();

  /** @param {number} limit */
  constructor(limit) {
    this.#limit = limit;
  }

  /** The requests that are under way or waiting. */
  get length() {
    return this.#underWay + this.#waiting.size;
  }

  /** Enters if that needs no waiting. */
  tryEnter() {
    if (this.#underWay >= this.#limit) {
      return false;
    }
    this.#underWay += 1;
    return true;
  }

  /** @param {number} deadline @param {AbortSignal | undefined} signal */
  async enter(deadline, signal) {
    if (this.tryEnter()) {
      return;
    }
    /** @type {PromiseWithResolvers<void>} */
    const { promise, resolve, reject } = Promise.withResolvers();
    const giveUp = () => {
      if (this.#waiting.delete(resolve)) {
        const message = "the request has waited too long behind others of this client";
        reject(signal?.aborted ? signal.reason : new Unavailable(message));
      }
    };
    const timer = setTimeout(giveUp, Math.max(0, deadline - performance.now()));
    this.#waiting.add(resolve);
    await onAbort(promise, signal, giveUp).finally(() => clearTimeout(timer));
  }

  leave() {
    const [next] = this.#waiting;
    if (next === undefined) {
      this.#underWay -= 1;
    } else {
      this.#waiting.delete(next);
      next();
    }
  }
}

/**
 * Lets the transactions or the conditional writes of one key wait in the client. They take turns in the cluster.
 * Sent all at once, they would take every connection, and time out in the node with an unknown outcome.
 */
export class KeyQueues {
  /** @type {Map<string, RequestQueue>} */
  #queues = new Map();
  #limit;

  /** @param {number} limit The requests that may be under way for one key. */
  constructor(limit) {
    this.#limit = limit;
  }

  /**
   * Waits for a turn, and returns the function that ends it. It waits only in the longest of its queues, so it holds up
   * no other key meanwhile.
   * @param {string[]} keys @param {number} deadline @param {AbortSignal | undefined} signal
   */
  async enter(keys, deadline, signal) {
    const length = (/** @type {string} */ key) => this.#queues.get(key)?.length ?? 0;
    const longestFirst = [...new Set(keys)].sort().sort((a, b) => length(b) - length(a));
    /** @type {Map<string, RequestQueue>} */
    const entered = new Map();
    for (const key of longestFirst) {
      const queue = this.#queues.get(key) ?? new RequestQueue(this.#limit);
      this.#queues.set(key, queue);
      if (queue.tryEnter()) {
        entered.set(key, queue);
      } else if (key === longestFirst[0]) {
        await queue.enter(deadline, signal);
        entered.set(key, queue);
      }
    }
    return () => {
      for (const [key, queue] of entered) {
        queue.leave();
        if (queue.length === 0) {
          this.#queues.delete(key);
        }
      }
    };
  }
}
