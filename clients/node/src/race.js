// The exchanges of one request with one or more nodes.

import { Unavailable, UnknownOutcome } from "./errors.js";
import { Exchange } from "./exchange.js";
import { OVERDUE_MS, startTimeout } from "./waiting.js";

/** @import { Request } from "./exchange.js" */
/** @import { Node } from "./node.js" */

export class Race {
  /**
   * Those that are still under way.
   * @type {Set<Exchange>}
   */
  exchanges = new Set();
  /** @type {Node[]} */
  asked = [];
  /**
   * When the nodes of an overdue write were probed.
   * @type {number | undefined}
   */
  probedAt;
  /**
   * The last error that was `Unavailable`.
   * @type {Unavailable | undefined}
   */
  failure;
  /**
   * The first exchange that has succeeded, or whose error is final.
   * @type {Exchange | undefined}
   */
  #winner;
  #wake = () => {};
  #request;
  #timeoutMs;

  /** @param {Request} request @param {number} timeoutMs */
  constructor(request, timeoutMs) {
    this.#request = request;
    this.#timeoutMs = timeoutMs;
  }

  /** @param {Node} node */
  add(node) {
    const { repeats, signal } = this.#request;
    if (repeats && this.asked.length > 0) {
      repeats.isInDoubt = true;
    }
    this.asked.push(node);
    const exchange = new Exchange(node, this.#request, this.#timeoutMs);
    this.exchanges.add(exchange);
    /** @param {unknown} outcome */
    const end = (outcome) => {
      if (repeats && outcome instanceof UnknownOutcome && !signal?.aborted) {
        outcome = repeats.asRetry(outcome);
      }
      if (outcome instanceof Unavailable) {
        this.failure = outcome;
        this.exchanges.delete(exchange);
      } else {
        this.#winner ??= exchange;
      }
      this.#wake();
    };
    exchange.answer.then(end, end);
    return exchange;
  }

  /** Returns the winner, or nothing once an exchange is `Unavailable` or OVERDUE_MS have passed. */
  async wait() {
    if (this.#winner === undefined && this.exchanges.size > 0) {
      /** @type {PromiseWithResolvers<void>} */
      const { promise, resolve } = Promise.withResolvers();
      this.#wake = resolve;
      const cancelTimeout = startTimeout(OVERDUE_MS, resolve);
      await promise;
      cancelTimeout();
    }
    return this.#winner;
  }

  /** Gives up all exchanges except the winner. */
  end() {
    for (const exchange of this.exchanges) {
      if (exchange !== this.#winner) {
        exchange.giveUp();
      }
    }
  }
}
