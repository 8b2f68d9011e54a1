// The exchanges of one request with one or more nodes.

import { isVerdict, Unavailable, UnknownOutcome } from "./errors.js";
import { Exchange } from "./exchange.js";
import { Instant } from "./instant.js";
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
   * The error if no exchange wins. A hedge cannot make it final: only that of the first exchange can.
   * @type {unknown}
   */
  failure;
  /**
   * The first exchange that has succeeded, or whose error no other node would change.
   * @type {Exchange | undefined}
   */
  #winner;
  /**
   * When the last exchange began, if the request keeps a lease.
   * @type {Instant | undefined}
   */
  #askedAt;
  #wake = () => {};
  #request;
  #timeoutMs;

  /** @param {Request} request @param {number} timeoutMs */
  constructor(request, timeoutMs) {
    this.#request = request;
    this.#timeoutMs = timeoutMs;
  }

  get keepsLease() {
    return this.#request.leaseHedgeMs !== undefined;
  }

  /** A lease asks a silent address again, because that may be a proxy, or only the connection may be broken. */
  get mayAskAgain() {
    return (this.#askedAt?.ageMs ?? 0) >= (this.#request.leaseHedgeMs ?? Infinity);
  }

  /** @param {Node} node */
  add(node) {
    const { repeats, signal } = this.#request;
    if (repeats && this.asked.length > 0) {
      repeats.isInDoubt = true;
    }
    this.asked.push(node);
    this.#askedAt = this.keepsLease ? new Instant() : undefined;
    const exchange = new Exchange(node, this.#request, this.#timeoutMs);
    this.exchanges.add(exchange);
    exchange.answer.then(
      () => this.#win(exchange),
      (error) => (signal?.aborted || isVerdict(error) ? this.#win(exchange) : this.#lose(exchange, error)),
    );
    return exchange;
  }

  /** @param {Exchange} exchange */
  #win(exchange) {
    this.#winner ??= exchange;
    this.#wake();
  }

  /** @param {Exchange} exchange @param {unknown} error */
  #lose(exchange, error) {
    const { repeats } = this.#request;
    const failure = repeats && error instanceof UnknownOutcome ? repeats.asRetry(error) : error;
    const isFirst = exchange.node === this.asked[0];
    const isLaterRefusal = failure instanceof Unavailable && this.failure instanceof Unavailable;
    if (isFirst || isLaterRefusal) {
      this.failure = failure;
    }
    this.exchanges.delete(exchange);
    this.#wake();
  }

  /** Returns the winner, or nothing once an exchange has failed or it is time for a hedge. */
  async wait() {
    if (this.#winner === undefined && this.exchanges.size > 0) {
      /** @type {PromiseWithResolvers<void>} */
      const { promise, resolve } = Promise.withResolvers();
      this.#wake = resolve;
      const cancelTimeout = startTimeout(Math.min(this.#request.leaseHedgeMs ?? Infinity, OVERDUE_MS), resolve);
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
