// One request to one node, and what its outcome says about that node.

import { StringDecoder } from "node:string_decoder";

import { Headers, Ignored } from "./connection.js";
import { errorOf, isForeign, Unavailable, UnknownOutcome } from "./errors.js";
import { headerLine } from "./headers.js";
import { onAbort, OVERDUE_MS, startTimeout, Timeout } from "./waiting.js";

/** @import { Connection, Receiver } from "./connection.js" */
/** @import { Node } from "./node.js" */
/** @import { Repeats } from "./repeats.js" */
/**
 * @typedef {object} Request
 * @property {string} target
 * @property {string} [body]
 * @property {boolean} [isWrite]
 * @property {boolean} [isPlain] It writes one key without a condition, so a node answers it without waiting for others.
 * @property {boolean} [isWatch] The caller reads the response line by line. Such a request is never overdue.
 * @property {string[]} [lockedKeys] The keys for which it waits behind other transactions and conditional writes.
 * @property {string} [idempotencyKey]
 * @property {Repeats} [repeats] The write may be sent again, even if an attempt may have been applied.
 * @property {number} [leaseHedgeMs] That of the settings.
 * @property {AbortSignal} [signal]
 */
/** @typedef {{ status: number, headers: Headers, body: Buffer }} Answer */

// A longer request gets a connection of its own, so that it delays no other.
const PIPELINED_LENGTH_MAX = 16 * 1024;
const NO_HEADERS = new Headers([]);
// The cause with which a wait ends after `giveUp`.
const GIVEN_UP = new Unavailable("the request was given up");

/** @implements {Receiver} */
export class Exchange {
  #startedAt = performance.now();
  /** When the exchange began, or a part of its response last arrived. */
  #waitingSince = this.#startedAt;
  /**
   * Nothing is sent before the request has a connection.
   * @type {Connection | undefined}
   */
  connection;
  /** Whether the response has ended, or nobody waits for it any longer. */
  isOver = false;
  /** This is 0 until the head of the response has arrived. */
  #status = 0;
  #headers = NO_HEADERS;
  /** @type {Buffer[]} */
  #chunks = [];
  /**
   * Why the exchange has ended without a whole response.
   * @type {{ cause: unknown } | undefined}
   */
  #break;
  /** Ends the present wait. */
  #wake = () => {};
  #request;
  #timeoutMs;
  #text;

  /** @param {Node} node @param {Request} request @param {number} timeoutMs */
  constructor(node, request, timeoutMs) {
    request.signal?.throwIfAborted();
    this.node = node;
    this.#request = request;
    this.#timeoutMs = timeoutMs;
    this.#text = textOf(request, node);
    this.isPipelinable = request.isPlain && this.#text.length <= PIPELINED_LENGTH_MAX;
    if (!request.isWatch) {
      node.pending.add(this);
    }
    node.pool.send(this);
    /** The successful answer. That of a watch has no body, because `lines` reads it. */
    this.answer = this.#receive();
  }

  /**
   * An abort or a timeout resets the connection, so only requests that are given up together may share one.
   * @param {Exchange} other
   */
  mayFollow(other) {
    return this.isPipelinable && this.#request.signal === other.#request.signal && this.#timeoutMs === other.#timeoutMs;
  }

  /**
   * Returns the text of the request, which counts as sent from now on.
   * @param {Connection} connection
   */
  assignTo(connection) {
    this.connection = connection;
    return this.#text;
  }

  /** @type {Receiver["onHead"]} */
  onHead(status, headers) {
    this.#status = status;
    this.#headers = headers;
  }

  /** @type {Receiver["onBody"]} */
  onBody(chunk) {
    this.#chunks.push(chunk);
  }

  onPart() {
    if (this.#isStream) {
      this.connection?.pause();
      this.#wake();
    } else if (this.#status !== 0) {
      this.#waitingSince = performance.now();
      if (this.node.pending.delete(this)) {
        this.node.pending.add(this);
      }
    }
  }

  onEnd() {
    this.isOver = true;
    this.#wake();
  }

  /** @type {Receiver["onError"]} */
  onError(cause) {
    if (!this.isOver) {
      this.isOver = true;
      this.#break = { cause };
      this.connection?.reset(cause);
      this.#wake();
    }
  }

  get #isStream() {
    return this.#request.isWatch && this.#status === 200;
  }

  get isOverdue() {
    return performance.now() >= this.#waitingSince + OVERDUE_MS;
  }

  /** Whether a response is arriving, however slowly. */
  get isReceiving() {
    return this.#status !== 0 && !this.isOverdue;
  }

  /** @returns {Promise<Answer>} */
  async #receive() {
    await this.#wait();
    const body = this.#isStream ? Buffer.alloc(0) : joined(this.#chunks);
    const answer = { status: this.#status, headers: this.#headers, body };
    const error = this.#break ? this.#failure(this.#break.cause) : this.#judge(answer);
    this.node.report(this.#request.target, this.#startedAt, error);
    if (this.#break || error) {
      throw error;
    }
    return answer;
  }

  /**
   * Returns the error in an answer, if it has one.
   * @param {Answer} answer
   */
  #judge(answer) {
    this.node.pending.delete(this);
    this.node.markAnswered(answer.headers.get("date"));
    if (answer.status === 200) {
      return undefined;
    }
    const error = errorOf(answer, this.#request.isWrite ?? false);
    if (error instanceof Unavailable || error instanceof UnknownOutcome || isForeign(error)) {
      this.node.markFailed();
    }
    return error;
  }

  /**
   * Yields the lines of a watch, and throws when it ends.
   * @returns {AsyncGenerator<string, never>}
   */
  async *lines() {
    const { signal } = this.#request;
    const close = () => this.onError(signal?.reason);
    // An abort must close the connection even while nobody asks for the next line.
    signal?.addEventListener("abort", close);
    try {
      const decoder = new StringDecoder();
      let unfinished = "";
      while (true) {
        if (this.#chunks.length > 0) {
          const lines = decoder.write(joined(this.#chunks.splice(0))).split("\n");
          lines[0] = unfinished + lines[0];
          unfinished = lines.pop() ?? "";
          yield* lines;
        } else if (this.#break) {
          throw this.#failure(this.#break.cause);
        } else if (this.isOver) {
          throw new Unavailable(`the stream from ${this.node.name} has ended`);
        } else {
          this.connection?.resume();
          await this.#wait();
        }
      }
    } finally {
      signal?.removeEventListener("abort", close);
      close();
    }
  }

  /** Ends an exchange for which nobody waits any longer. If nothing was sent yet, nothing will be. */
  giveUp() {
    this.#stopWaiting();
    this.onError(GIVEN_UP);
  }

  /** Waits for the response, or for more of a stream. If that takes too long or is aborted, the exchange ends. */
  #wait() {
    const { signal } = this.#request;
    /** @type {PromiseWithResolvers<void>} */
    const { promise, resolve } = Promise.withResolvers();
    const cancelTimeout = startTimeout(this.#timeoutMs, () => this.onError(new Timeout("timed out")));
    this.#wake = () => {
      cancelTimeout();
      resolve();
    };
    return onAbort(promise, signal, () => this.onError(signal?.reason));
  }

  #stopWaiting() {
    if (this.node.pending.delete(this) && this.isOverdue) {
      this.node.markSilent();
    }
  }

  /** @param {any} cause */
  #failure(cause) {
    if (cause === GIVEN_UP) {
      return cause;
    }
    this.#stopWaiting();
    const { isWrite, signal } = this.#request;
    const mayHaveWritten = isWrite && this.connection !== undefined && !(cause instanceof Ignored);
    // The callers' time may suffice for a request, but not for connecting as well.
    const isOutOfTime = signal?.aborted || cause instanceof Timeout;
    if (isOutOfTime && this.connection && !this.connection.hasServed && this.#status === 0) {
      this.node.pool.openSpare();
    }
    if (signal?.aborted) {
      // Callers whose deadline is too short for a call to become overdue must get away from a frozen node too.
      if (this.#status === 0 && this.node.isQuiet) {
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

/** @type {(request: Request, node: Node) => string} */
function textOf({ target, body, isWrite, idempotencyKey, repeats }, node) {
  const ownKey = idempotencyKey === undefined ? "" : headerLine("Idempotency-Key", idempotencyKey);
  const rest = `${target} HTTP/1.1\r\n${node.headers()}${repeats?.headers(node) ?? ownKey}`;
  if (!isWrite && body === undefined) {
    return `GET ${rest}\r\n`;
  }
  return `POST ${rest}Content-Length: ${Buffer.byteLength(body ?? "")}\r\n\r\n${body ?? ""}`;
}

/** @type {(chunks: Buffer[]) => Buffer} */
function joined(chunks) {
  return chunks.length === 1 ? chunks[0] : Buffer.concat(chunks);
}
