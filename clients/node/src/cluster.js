// Chooses a node for each attempt, and decides whether and when to try again.

import { randomInt } from "node:crypto";

import { isForeign, isKeyUnavailable, KvError, Unavailable, UnknownOutcome } from "./errors.js";
import { Patience } from "./patience.js";
import { Race } from "./race.js";
import { unknownAfter } from "./repeats.js";
import { Turns } from "./turns.js";
import { afterPolling, Budget, FIRST_PAUSE_MS, KeyQueues, LONGEST_PAUSE_MS, RequestQueue, sleep } from "./waiting.js";

/** @import { Answer, Exchange, Request } from "./exchange.js" */
/** @import { Node } from "./node.js" */
/**
 * @typedef {object} Settings
 * @property {string} consistency
 * @property {number} timeoutMs
 * @property {number} retryForMs
 * @property {boolean} receipts
 * @property {string} [at] The moment that a read shows.
 * @property {number} [leaseHedgeMs] The requests keep a lease: they pass all limits, and are hedged after this time.
 */
/**
 * @typedef {object} RetryRules
 * @property {(error: Unavailable) => boolean} [isFinal] Says which further errors are not retried.
 * @property {number} [continuesFrom] The start of an earlier request, as a retry of which this one counts.
 * @property {AbortSignal} [closing] The value that `Cluster.closing` had at `continuesFrom`.
 */

// The requests that are stuck at a silent node do not count.
const CONCURRENT_REQUESTS = 64;
// A client keeps this many idle connections to all its nodes together.
const IDLE_CONNECTIONS_MAX = 128;
// A client may have this many failed retries at once, and then RETRIES_PER_SECOND.
const RETRY_BURST = 100;
const RETRIES_PER_SECOND = 10;
// A hedge sends a call to a further node. A client saves up to this many, and earns them by its requests and with time.
const HEDGE_BURST = 100;
const REQUESTS_PER_HEDGE = 50;
const HEDGES_PER_SECOND = 1;
// This often, a client moves to a random node, so that clients do not pile up on those that have not restarted.
const REBALANCE_MS = 10_000;
// A client moves only to a node that says within this time that it is ready.
const PROBE_MS = 500;
// While other nodes fail, a silent one is asked this often whether it is ready.
const PROBE_INTERVAL_MS = 2000;
// A node that may be frozen has this long to answer. No call waits for that, and a distant node needs the time.
const BACKGROUND_PROBE_MS = 2000;
// With this many conditional writes of a key under way, the next is waiting at the node when the key becomes free.
const WRITES_PER_KEY = 8;
// A node commits the transactions that wait for a key together, so more of them are sent.
const TRANSACTIONS_PER_KEY = CONCURRENT_REQUESTS / 2;
// The retries of unavailable keys leave this much of the budget, so that they do not hold up the calls for other keys.
const RESERVED_RETRIES = 50;
// Beyond this share of maxCalls, a call does not wait for the budget to fill, which would shut out new calls.
const WAITING_CALLS_SHARE = 0.5;

export class Cluster {
  turns = new Turns();
  #closing = new AbortController();
  // Each retry takes a token, and gives it back unless it finds the node unavailable.
  #retries = new Budget(RETRY_BURST, RETRIES_PER_SECOND);
  #hedges = new Budget(HEDGE_BURST, HEDGES_PER_SECOND);
  #queue = new RequestQueue(CONCURRENT_REQUESTS);
  #writeQueues = new KeyQueues(WRITES_PER_KEY);
  #transactionQueues = new KeyQueues(TRANSACTIONS_PER_KEY);
  #patience = new Patience();
  #rebalancedAt = performance.now();
  /** @type {Node[]} */
  #nodes = [];
  #calls = 0;
  /** The requests that have left the queues because their node is silent. */
  #stuck = 0;
  #maxCalls;
  #createNode;

  /** @param {readonly string[]} addresses @param {(address: string) => Node} createNode @param {number} maxCalls */
  constructor(addresses, createNode, maxCalls) {
    this.#createNode = createNode;
    this.#maxCalls = maxCalls;
    this.setNodes(addresses);
  }

  /**
   * Replaces the nodes. Those that stay keep their connections, their health and their order.
   * @param {readonly string[]} addresses
   */
  setNodes(addresses) {
    if (!Array.isArray(addresses) || addresses.length === 0) {
      throw new TypeError('nodes must be an array such as ["localhost:8081"]');
    }
    /** @type {Node[]} */
    const wanted = [];
    for (const address of addresses) {
      wanted.splice(randomInt(wanted.length + 1), 0, this.#createNode(address));
    }
    const kept = this.#nodes.filter((node) => wanted.some((other) => other.origin === node.origin));
    const added = wanted.filter((node) => !kept.some((other) => other.origin === node.origin));
    this.#nodes.filter((node) => !kept.includes(node)).forEach((node) => node.pool.retire());
    this.#nodes = [...kept, ...added];
  }

  /**
   * Runs a call, unless too many are in progress.
   * @type {<T>(settings: Settings, start: () => Promise<T>) => Promise<T>}
   */
  async call({ leaseHedgeMs }, start) {
    if (this.#calls - this.#stuck >= this.#maxCalls && leaseHedgeMs === undefined) {
      throw new Unavailable(`the client has ${this.#maxCalls} calls in progress, which is its maxCalls`);
    }
    this.#calls += 1;
    try {
      return await start();
    } finally {
      this.#calls -= 1;
    }
  }

  /** A signal that the next `close` aborts. */
  get closing() {
    return this.#closing.signal;
  }

  close() {
    this.#closing.abort(new Unavailable("the client was closed"));
    this.#closing = new AbortController();
    this.#nodes.forEach((node) => node.pool.closeIdle());
  }

  /**
   * Sends a request until it succeeds, or until repeating it would be useless or unsafe.
   * @type {(request: Request, settings: Settings, rules?: RetryRules) => Promise<Answer>}
   */
  request(request, settings, rules = {}) {
    this.rebalance();
    const { leaseHedgeMs, timeoutMs } = settings;
    if (leaseHedgeMs !== undefined) {
      return this.#send({ ...request, leaseHedgeMs }, timeoutMs, this.closing, () => {});
    }
    this.#hedges.add(1 / REQUESTS_PER_HEDGE);
    const startedAt = rules.continuesFrom ?? performance.now();
    const answer = this.#retry(request, settings, startedAt, rules);
    const { signal } = request;
    return signal ? answer.finally(() => signal.aborted && this.#patience.recordAbort(startedAt)) : answer;
  }

  /** @param {Request} request @param {Settings} settings @param {number} startedAt @param {RetryRules} rules */
  async #retry(request, settings, startedAt, { isFinal, continuesFrom, closing = this.closing }) {
    /** @type {Unavailable | undefined} */
    let failure;
    for (let backoff = FIRST_PAUSE_MS; ; backoff = Math.min(2 * backoff, LONGEST_PAUSE_MS)) {
      const isFallback = continuesFrom !== undefined && failure === undefined;
      const isRetry = isFallback || failure !== undefined;
      if (!isRetry || this.#retries.take(reservedFrom(failure))) {
        failure = undefined;
        try {
          return await this.#attempt(request, settings, startedAt, closing);
        } catch (error) {
          failure = error instanceof Unavailable ? error : undefined;
          if (failure === undefined || isFinal?.(failure)) {
            throw error;
          }
          this.checkCertificates();
        } finally {
          // A fallback that finds the key for which the merged request has failed has served its purpose.
          if (isRetry && (failure === undefined || (isFallback && isKeyUnavailable(failure)))) {
            this.#retries.add(1);
          }
        }
      }
      const pause = this.pauseAfter(failure, backoff);
      const isCrowded = this.#calls > WAITING_CALLS_SHARE * this.#maxCalls && !this.#retries.has(reservedFrom(failure));
      if (isCrowded || performance.now() + pause > startedAt + settings.retryForMs) {
        throw failure ?? new Unavailable("the budget for retries is used up");
      }
      await sleep(pause, request.signal, closing);
      request.signal?.throwIfAborted();
      if (closing.aborted) {
        throw failure ?? new Unavailable("the client was closed");
      }
    }
  }

  /**
   * Returns the pause before a retry. Retry-After counts from the last failure of the next node, so one that has not
   * refused is tried at once. The random part keeps clients that have failed together from coming back together.
   * @param {Unavailable | undefined} failure @param {number} backoffMs
   */
  pauseAfter(failure, backoffMs) {
    const retryAt = this.bestNode().failedAt + (failure?.retryAfterMs ?? 0);
    return Math.max(0, retryAt - performance.now()) + Math.random() * backoffMs;
  }

  /** @param {Request} request @param {Settings} settings @param {number} startedAt @param {AbortSignal} closing */
  #attempt(request, settings, startedAt, closing) {
    // Most requests have nothing to wait for.
    if (!request.lockedKeys?.length && this.#queue.tryEnter()) {
      return this.#send(request, settings.timeoutMs, closing, () => this.#queue.leave());
    }
    return this.#attemptAfterQueues(request, settings, startedAt, closing);
  }

  /** @param {Request} request @param {Settings} settings @param {number} startedAt @param {AbortSignal} closing */
  async #attemptAfterQueues(request, { timeoutMs, retryForMs }, startedAt, closing) {
    const deadline = startedAt + Math.max(retryForMs, timeoutMs);
    while (true) {
      const queuedAt = performance.now();
      const endTurn = await this.#awaitTurn(request, deadline);
      const delayMs = request.signal ? this.#patience.delayMs(startedAt, queuedAt) : 0;
      if (delayMs === 0) {
        return this.#send(request, timeoutMs, closing, endTurn);
      }
      endTurn();
      await sleep(Math.min(delayMs, Math.max(0, deadline - performance.now())), request.signal);
      request.signal?.throwIfAborted();
    }
  }

  /**
   * Waits for the request's turn, and returns the function that ends it.
   * @param {Request} request @param {number} deadline
   */
  async #awaitTurn({ target, lockedKeys = [], signal }, deadline) {
    const keyQueues = target.startsWith("/txn") ? this.#transactionQueues : this.#writeQueues;
    // The keys come first, so that a request takes no connection while it waits for a key.
    const leaveKeys = await keyQueues.enter(lockedKeys, deadline, signal);
    try {
      await this.#queue.enter(deadline, signal);
    } catch (error) {
      leaveKeys();
      throw error;
    }
    return () => {
      this.#queue.leave();
      leaveKeys();
    };
  }

  /** @param {Request} request @param {number} timeoutMs @param {AbortSignal} closing @param {() => void} endTurn */
  async #send(request, timeoutMs, closing, endTurn) {
    let isStuck = false;
    /** @param {Node} node */
    const onOverdue = (node) => {
      this.probeSilentNodes(closing);
      if (!isStuck && node.isQuiet && this.#nodes.length > 1) {
        // The calls that wait behind this one can go to another node.
        isStuck = true;
        this.#stuck += 1;
        endTurn();
      }
    };
    try {
      const send = request.isWrite ? this.#write : this.read;
      const exchange = await send.call(this, request, timeoutMs, onOverdue);
      return await exchange.answer;
    } catch (error) {
      if (error instanceof Unavailable || error instanceof UnknownOutcome) {
        this.probeSilentNodes(closing);
      }
      throw error;
    } finally {
      if (isStuck) {
        this.#stuck -= 1;
      } else {
        endTurn();
      }
      this.#limitIdleConnections();
    }
  }

  /**
   * Sends a read to the best node. While no response comes, it asks the others too, as far as the budget allows.
   * @param {Request} request @param {number} timeoutMs @param {(node: Node) => void} [onOverdue]
   */
  async read(request, timeoutMs, onOverdue) {
    const race = new Race(request, timeoutMs);
    const first = race.add(this.bestNode());
    try {
      while (true) {
        const winner = await race.wait();
        if (winner) {
          return winner;
        }
        if (race.exchanges.size === 0) {
          if (!isForeign(race.failure) || !this.#hedge(race)) {
            throw race.failure;
          }
        } else if (![...race.exchanges].some((exchange) => exchange.isReceiving)) {
          onOverdue?.(first.node);
          this.#hedge(race);
        }
      }
    } finally {
      race.end();
    }
  }

  /**
   * Asks one more node, if the budget allows it, and says whether it has.
   * @param {Race} race
   */
  #hedge(race) {
    const unasked = this.#rankedNodes().find((node) => !race.asked.includes(node));
    const next = unasked ?? (race.mayAskAgain ? this.bestNode() : undefined);
    if (next === undefined || !(race.keepsLease || this.#hedges.take())) {
      return false;
    }
    race.add(next);
    return true;
  }

  /**
   * Sends a write to a node that answers. If connecting is overdue, it chooses once more.
   * @param {Request} request @param {number} timeoutMs @param {(node: Node) => void} onOverdue
   * @returns {Promise<Exchange>}
   */
  async #write(request, timeoutMs, onOverdue, mayMove = true) {
    // The pools must know which of their connections have been closed.
    await afterPolling();
    let node = this.bestNode();
    // A write that may be repeated needs the node's time, which any answer gives.
    if (this.#nodes.length > 1 ? !this.#isAnswering(node) : request.repeats && !node.hasAnswered) {
      const probed = await this.#probeInTurn(request, timeoutMs);
      await afterPolling();
      node = this.#rankedNodes().find((other) => this.#isAnswering(other)) ?? probed;
    }
    const race = new Race(request, timeoutMs);
    const exchange = race.add(node);
    try {
      while (true) {
        const winner = await race.wait();
        if (winner) {
          // After a hedge, the winner's error must reach the catch below.
          if (race.asked.length > 1) {
            await winner.answer;
          }
          return winner;
        }
        if (race.exchanges.size === 0) {
          throw race.failure;
        }
        if (mayMove && exchange.connection === undefined && this.#nodes.length > 1) {
          break;
        }
        onOverdue(node);
        // The write of a lease names a version, which only one attempt can find.
        if (race.keepsLease || (request.repeats && this.#nodes.length > 1 && this.#ignoresProbes(race))) {
          this.#hedge(race);
        }
      }
    } catch (cause) {
      // Without a receipt, the error of one attempt says nothing about the others.
      if (race.asked.length > 1 && !request.repeats && cause instanceof KvError) {
        throw unknownAfter(cause);
      }
      throw cause;
    } finally {
      race.end();
    }
    return this.#write(request, timeoutMs, onOverdue, false);
  }

  /**
   * Probes the nodes of a write if they are quiet, and says whether they have ignored the previous probes.
   * A second attempt competes with the first for its keys, so a node that is only slow keeps the write.
   * @param {Race} race
   */
  #ignoresProbes(race) {
    const nodes = [...race.exchanges].map((exchange) => exchange.node);
    if (race.probedAt !== undefined) {
      const { probedAt } = race;
      race.probedAt = undefined;
      return nodes.every((node) => !node.hasAnsweredSince(probedAt));
    }
    if (nodes.every((node) => node.isQuiet)) {
      race.probedAt = performance.now();
      nodes.forEach((node) => node.probe(BACKGROUND_PROBE_MS, this.closing));
    }
    return false;
  }

  /**
   * Says whether a node can be given a write without a probe. While any call is overdue, only a recent answer counts:
   * that call may wait for this node, even at another one.
   * @param {Node} node
   */
  #isAnswering(node) {
    const isInDoubt = node.isQuiet && this.#nodes.some((other) => other.isOverdue);
    return node.hasAnswered && !node.isSilent && !isInDoubt;
  }

  /**
   * Probes one node after the other, and returns one that has answered.
   * @param {Request} request The write that waits for that. @param {number} timeoutMs
   */
  async #probeInTurn({ signal, leaseHedgeMs }, timeoutMs) {
    const untried = this.#rankedNodes();
    const race = new Race({ target: "/ready", signal, leaseHedgeMs }, timeoutMs);
    try {
      while (untried.length > 0 || race.exchanges.size > 0) {
        untried.splice(0, 1).forEach((node) => race.add(node));
        const winner = await race.wait();
        // A node that is not ready may still serve the write, so it is the last resort.
        const node = winner?.node ?? (untried.length === 0 && this.#nodes.find((other) => this.#isAnswering(other)));
        if (node) {
          return node;
        }
      }
      throw race.failure;
    } finally {
      race.end();
    }
  }

  /** The connections of the best node are closed last. */
  #limitIdleConnections() {
    const excess = this.#nodes.reduce((sum, node) => sum + node.pool.idle.length, 0) - IDLE_CONNECTIONS_MAX;
    if (excess > 0) {
      const current = this.bestNode();
      const others = this.#nodes.filter((node) => node !== current).flatMap((node) => node.pool.idle);
      others.slice(0, excess).forEach((connection) => connection.close());
    }
  }

  /**
   * Finds out in the background whether a silent node can take over from one that has just failed.
   * @param {AbortSignal} signal
   */
  probeSilentNodes(signal) {
    for (const node of this.#nodes) {
      if (node.isSilent && performance.now() > node.failedAt + PROBE_INTERVAL_MS) {
        node.probe(BACKGROUND_PROBE_MS, signal);
      }
    }
  }

  /** Moves to a random node from time to time. Only a watch waits for that, because it stays with its node. */
  async rebalance() {
    const now = performance.now();
    if (now < this.#rebalancedAt + REBALANCE_MS) {
      return;
    }
    this.#rebalancedAt = now;
    const node = this.#nodes[randomInt(this.#nodes.length)];
    if (node !== this.bestNode() && (await node.probe(PROBE_MS, this.closing))) {
      node.failedAt = -Infinity;
      // The node may have been removed during the probe.
      this.#nodes.sort((a, b) => Number(b === node) - Number(a === node));
    }
  }

  bestNode() {
    return this.#nodes.reduce((best, node) => (node.compare(best) < 0 ? node : best));
  }

  #rankedNodes() {
    return this.#nodes.toSorted((a, b) => a.compare(b));
  }

  /** Gives up if a certificate is untrusted, unless another node is still untried or has answered before. */
  checkCertificates() {
    const untrusted = this.#nodes.find((node) => node.pool.certificateError);
    if (untrusted && this.#nodes.every((node) => node.pool.certificateError || (node.isSilent && !node.hasAnswered))) {
      const cause = untrusted.pool.certificateError;
      throw new Unavailable(`cannot connect to ${untrusted.name}: ${cause?.message}`, { cause });
    }
  }
}

/**
 * Returns the part of the budget that the retry of a failure must leave.
 * @type {(failure: Unavailable | undefined) => number}
 */
function reservedFrom(failure) {
  return isKeyUnavailable(failure) ? RESERVED_RETRIES : 0;
}
