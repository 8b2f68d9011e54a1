// One node of the cluster, and its health.

import { Dialer } from "./dial.js";
import { Exchange } from "./exchange.js";
import { Pool } from "./pool.js";
import { OVERDUE_MS } from "./waiting.js";

/** @import { SecureContext } from "node:tls" */
/** @import { ClientOptions } from "./api.js" */
/** @typedef {{ headers: () => string, onAttempt: ClientOptions["onAttempt"], secureContext?: SecureContext }} Setup */

export class Node {
  failedAt = -Infinity;
  /** A request has got no answer, and neither has any since. */
  isSilent = false;
  /**
   * The exchanges that wait for their responses, except those of watches. The first has had no data for longest.
   * @type {Set<Exchange>}
   */
  pending = new Set();
  #answeredAt = -Infinity;
  /** The header Date of the last answer. */
  #date = "";
  #isProbed = false;
  #setup;

  /** @param {string} address @param {Setup} setup */
  constructor(address, setup) {
    const url = urlOf(address);
    this.name = url.host;
    this.origin = url.origin;
    this.pool = new Pool(new Dialer(url, setup.secureContext));
    this.#setup = setup;
  }

  /** Returns the header lines of an attempt. */
  headers() {
    return `Host: ${this.name}\r\n${this.#setup.headers()}`;
  }

  /** @param {string} target @param {number} startedAt @param {unknown} error */
  report(target, startedAt, error) {
    const { onAttempt } = this.#setup;
    if (onAttempt) {
      const attempt = { node: this.name, path: target.split("?", 1)[0], ms: performance.now() - startedAt, error };
      // What the callback throws must not pass for the outcome of a write.
      queueMicrotask(() => onAttempt(attempt));
    }
  }

  get hasAnswered() {
    return this.#answeredAt > -Infinity;
  }

  /** @param {number} time */
  hasAnsweredSince(time) {
    return this.#answeredAt >= time;
  }

  get isOverdue() {
    const [oldest] = this.pending;
    return oldest?.isOverdue ?? false;
  }

  get isQuiet() {
    return performance.now() >= this.#answeredAt + OVERDUE_MS;
  }

  /**
   * Returns a negative number if this node is to be tried before the other.
   * @param {Node} other
   */
  compare(other) {
    return (
      Number(this.isSilent) - Number(other.isSilent) ||
      Number(this.isOverdue) - Number(other.isOverdue) ||
      Number(this.failedAt > other.failedAt) - Number(this.failedAt < other.failedAt) ||
      Number(other.hasAnswered) - Number(this.hasAnswered)
    );
  }

  /** The node's time, up to a second ahead. Only if a proxy removes Date is it this machine's time. */
  get clockMs() {
    return Date.parse(this.#date) + 1000 + performance.now() - this.#answeredAt || Date.now();
  }

  markAnswered(date = "") {
    this.#date = date;
    this.#answeredAt = performance.now();
    this.isSilent = false;
  }

  /** Ranks the node behind those that have failed before. */
  markFailed() {
    this.failedAt = performance.now();
  }

  /** Ranks the node last until it answers, even behind those that refuse requests. */
  markSilent() {
    this.markFailed();
    this.isSilent = true;
  }

  /**
   * Asks whether the node is ready, unless that question is under way.
   * @type {(timeoutMs: number, signal: AbortSignal) => Promise<boolean>}
   */
  async probe(timeoutMs, signal) {
    if (this.#isProbed) {
      return false;
    }
    this.#isProbed = true;
    try {
      await new Exchange(this, { target: "/ready", signal }, timeoutMs).answer;
      return true;
    } catch {
      return false;
    } finally {
      this.#isProbed = false;
    }
  }
}

/**
 * Parses the address of a node. To ignore a part of it could send writes to another store.
 * @type {(address: string) => URL}
 */
function urlOf(address) {
  if (address.includes("@")) {
    throw new TypeError("the URL of a node cannot have a user or a password; pass a token instead");
  }
  const text = address.includes("://") ? address : `http://${address}`;
  if (!URL.canParse(text)) {
    throw new TypeError(`"${address}" has no valid host and port`);
  }
  const url = new URL(text);
  if (url.protocol !== "http:" && url.protocol !== "https:") {
    throw new TypeError(`the scheme of ${address} must be http or https`);
  }
  if (url.pathname !== "/" || url.search || url.hash) {
    throw new TypeError(`the URL of a node cannot have a path, a query or a fragment, but got ${address}`);
  }
  return url;
}
