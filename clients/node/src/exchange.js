// One request to one node, and what its outcome says about that node.

import { once } from "node:events";

import { errorOf, Unavailable, UnknownOutcome } from "./errors.js";
import { onAbort, OVERDUE_MS, startTimeout, Timeout } from "./waiting.js";

/** @import * as http from "node:http" */
/** @import { Socket } from "node:net" */
/** @import { Node } from "./node.js" */
/** @import { Repeats } from "./repeats.js" */
/**
 * @typedef {object} Request
 * @property {string} target
 * @property {string} [body]
 * @property {boolean} [isWrite]
 * @property {boolean} [isWatch] The caller reads the response line by line. Such a request is never overdue.
 * @property {string[]} [lockedKeys] The keys for which it waits behind other transactions and conditional writes.
 * @property {string} [idempotencyKey]
 * @property {Repeats} [repeats] The write may be sent again, even if an attempt may have been applied.
 * @property {AbortSignal} [signal]
 */
/** @typedef {{ status: number, headers: http.IncomingHttpHeaders, body: Buffer }} Answer */

// The headers of a scan hold a key twice, which can exceed Node's default.
const HEADER_BYTES_MAX = 64 * 1024;
// The cause with which a wait ends after `giveUp`.
const GIVEN_UP = new Unavailable("the request was given up");

export class Exchange {
  /** When the exchange began, or a part of its response last arrived. */
  #waitingSince = performance.now();
  #hasHead = false;
  /**
   * Nothing is sent before the request has a socket. Only an interceptor hands over one that may fail to connect.
   * @type {Socket | undefined}
   */
  socket;
  /** Ends the present wait. */
  #interrupt = (/** @type {unknown} */ _cause) => {};
  #request;
  #timeoutMs;
  #outgoing;
  /** @type {Promise<http.IncomingMessage>} */
  #response;

  /** @param {Node} node @param {Request} request @param {number} timeoutMs */
  constructor(node, request, timeoutMs) {
    const { target, body, isWrite, isWatch, idempotencyKey, repeats, signal } = request;
    signal?.throwIfAborted();
    this.node = node;
    this.#request = request;
    this.#timeoutMs = timeoutMs;
    const ownKey = idempotencyKey === undefined ? undefined : { "Idempotency-Key": idempotencyKey };
    const more = repeats?.headers(node) ?? ownKey;
    this.#outgoing = node.pool.request({
      method: isWrite || body !== undefined ? "POST" : "GET",
      path: target,
      headers: more ? { ...node.headers, ...more } : node.headers,
      maxHeaderSize: HEADER_BYTES_MAX,
    });
    this.#outgoing.once("socket", (socket) => (this.socket = socket)).end(body);
    if (!isWatch) {
      node.pending.add(this);
    }
    // Node emits this event only for the final response, and not for one with a status of 1xx.
    this.#response = new Promise((resolve, reject) => {
      this.#outgoing.on("error", reject).on("response", (response) => {
        this.#hasHead = true;
        this.#noteProgress();
        resolve(response);
      });
    });
    /** The successful answer. That of a watch has no body, because `lines` reads it. */
    this.answer = this.#receive();
  }

  get isOverdue() {
    return performance.now() >= this.#waitingSince + OVERDUE_MS;
  }

  /** Whether a response is arriving, however slowly. */
  get isReceiving() {
    return this.#hasHead && !this.isOverdue;
  }

  #noteProgress() {
    this.#waitingSince = performance.now();
    if (this.node.pending.delete(this)) {
      this.node.pending.add(this);
    }
  }

  /** @returns {Promise<Answer>} */
  async #readAnswer() {
    const response = await this.#response;
    /** @type {Buffer[]} */
    const chunks = [];
    if (!this.#request.isWatch || response.statusCode !== 200) {
      response.on("data", (chunk) => {
        chunks.push(chunk);
        this.#noteProgress();
      });
      await once(response, "end");
    }
    return { status: response.statusCode ?? 0, headers: response.headers, body: Buffer.concat(chunks) };
  }

  async #receive() {
    const answer = await this.#wait(this.#readAnswer());
    this.node.pending.delete(this);
    this.node.markAnswered(answer.headers.date);
    if (answer.status === 200) {
      return answer;
    }
    const error = errorOf(answer, this.#request.isWrite ?? false);
    // An error without a code is not a node's own, so another node may serve the next call.
    if (error instanceof Unavailable || error instanceof UnknownOutcome || error.code === "") {
      this.node.markFailed();
    }
    throw error;
  }

  /**
   * Yields the lines of a watch, and throws when it ends.
   * @returns {AsyncGenerator<string, never>}
   */
  async *lines() {
    const close = () => this.#outgoing.destroy();
    // An abort must close the connection even while nobody asks for the next line.
    this.#request.signal?.addEventListener("abort", close);
    try {
      const chunks = (await this.#response).setEncoding("utf8")[Symbol.asyncIterator]();
      let unfinished = "";
      while (true) {
        const chunk = await this.#wait(chunks.next());
        if (chunk.done) {
          throw new Unavailable(`the stream from ${this.node.name} has ended`);
        }
        const lines = chunk.value.split("\n");
        lines[0] = unfinished + lines[0];
        unfinished = lines.pop();
        yield* lines;
      }
    } finally {
      this.#request.signal?.removeEventListener("abort", close);
      close();
    }
  }

  /** Ends an exchange for which nobody waits any longer. If nothing was sent yet, nothing will be. */
  giveUp() {
    this.#close();
    this.#interrupt(GIVEN_UP);
  }

  /**
   * Awaits a step of the exchange. If that fails, takes too long or is aborted, the exchange ends.
   * @template T @param {Promise<T>} step @returns {Promise<T>}
   */
  async #wait(step) {
    const { signal } = this.#request;
    const { promise, resolve, reject } = Promise.withResolvers();
    const cancelTimeout = startTimeout(this.#timeoutMs, () => reject(new Timeout("timed out")));
    this.#interrupt = reject;
    step.then(resolve, reject);
    try {
      return await onAbort(promise, signal, () => reject(signal?.reason));
    } catch (cause) {
      this.#close();
      throw cause === GIVEN_UP ? cause : this.#failure(cause);
    } finally {
      cancelTimeout();
    }
  }

  #close() {
    if (this.node.pending.delete(this) && this.isOverdue) {
      this.node.markSilent();
    }
    // After a whole response, the socket is back in the pool.
    if (this.socket && !this.#outgoing.destroyed) {
      this.node.pool.reset(this.socket);
    }
    this.#outgoing.destroy();
  }

  /** @param {any} cause */
  #failure(cause) {
    const { isWrite, signal } = this.#request;
    const mayHaveWritten = isWrite && this.socket !== undefined && !this.node.pool.isConnectError(cause);
    // The callers' time may suffice for a request, but not for connecting as well.
    const isOutOfTime = signal?.aborted || cause instanceof Timeout;
    if (isOutOfTime && this.socket && !this.#outgoing.reusedSocket && !this.#hasHead) {
      this.node.pool.openSpare();
    }
    if (signal?.aborted) {
      // Callers whose deadline is too short for a call to become overdue must get away from a frozen node too.
      if (!this.#hasHead && this.node.isQuiet) {
        this.node.markSilent();
      }
      return mayHaveWritten ? new UnknownOutcome("the write was aborted", { cause }) : signal.reason;
    }
    this.node.markSilent();
    if (!(cause instanceof Timeout)) {
      // After a reboot of the node's host, each idle connection would fail a write.
      this.node.pool.closeIdle();
    }
    const Kind = mayHaveWritten ? UnknownOutcome : Unavailable;
    return new Kind(`no answer from ${this.node.name}: ${cause.message || cause.code}`, { cause });
  }
}
