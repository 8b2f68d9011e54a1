// One node of the cluster: its health, and single attempts of requests.

import { once } from "node:events";

import { errorOf, Unavailable, UnknownOutcome } from "./errors.js";
import { Pool } from "./pool.js";
import { deferred, onAbort, startTimeout, Timeout } from "./waiting.js";

/** @import * as http from "node:http" */
/** @import { Socket } from "node:net" */
/** @import { SecureContext } from "node:tls" */
/**
 * @typedef {object} Request
 * @property {string} target
 * @property {string} [body]
 * @property {boolean} [isWrite]
 * @property {string[]} [lockedKeys] The keys for which it waits behind other transactions and conditional writes.
 * @property {string} [idempotencyKey]
 * @property {AbortSignal} [signal]
 */
/** @typedef {{ status: number, headers: http.IncomingHttpHeaders, body: Buffer }} Answer */

// The headers of a scan hold a key twice, which can exceed Node's default.
const HEADER_BYTES_MAX = 64 * 1024;

export class Node {
  failedAt = -Infinity;
  /** A request has got no answer, and neither has any since. */
  isSilent = false;
  isProbed = false;
  answers = 0;
  #headers;

  /** @param {string} address @param {Record<string, string>} headers @param {SecureContext} [secureContext] */
  constructor(address, headers, secureContext) {
    const url = urlOf(address);
    this.name = url.host;
    this.origin = url.origin;
    this.pool = new Pool(url, secureContext);
    this.#headers = { ...headers, Host: this.name };
  }

  /** @param {Node} other */
  isBetterThan(other) {
    if (this.isSilent !== other.isSilent) {
      return other.isSilent;
    }
    if (!this.isSilent && this.isProbed !== other.isProbed) {
      return other.isProbed;
    }
    return this.failedAt < other.failedAt;
  }

  /** Ranks the node behind those that have failed before. */
  markFailed() {
    this.failedAt = performance.now();
  }

  #markAnswered() {
    this.answers += 1;
    this.isSilent = false;
  }

  /**
   * Asks whether the node is ready, unless that question is under way. Meanwhile, other nodes are preferred.
   * @type {(timeoutMs: number, signal: AbortSignal) => Promise<boolean>}
   */
  async probe(timeoutMs, signal) {
    if (this.isProbed) {
      return false;
    }
    this.isProbed = true;
    try {
      await this.request({ target: "/ready", signal }, timeoutMs);
      return true;
    } catch {
      return false;
    } finally {
      this.isProbed = false;
    }
  }

  /** @type {(request: Request, timeoutMs: number) => Promise<Answer>} */
  async request(request, timeoutMs) {
    const exchange = this.#send(request);
    const answer = await exchange.wait(exchange.response.then(readAnswer), timeoutMs);
    this.#markAnswered();
    if (answer.status === 200) {
      return answer;
    }
    const error = errorOf(answer, request.isWrite ?? false);
    if (error instanceof Unavailable || error instanceof UnknownOutcome) {
      this.markFailed();
    }
    throw error;
  }

  /**
   * Yields the lines of a response, and throws when it ends.
   * @type {(request: Request, silenceMs: number) => AsyncGenerator<string, never>}
   */
  async *stream(request, silenceMs) {
    const exchange = this.#send(request);
    // An abort must close the connection even while nobody asks for the next line.
    request.signal?.addEventListener("abort", exchange.close);
    try {
      const response = await exchange.wait(exchange.response, silenceMs);
      this.#markAnswered();
      if (response.statusCode !== 200) {
        throw errorOf(await exchange.wait(readAnswer(response), silenceMs), false);
      }
      const chunks = response.setEncoding("utf8")[Symbol.asyncIterator]();
      let unfinished = "";
      while (true) {
        const chunk = await exchange.wait(chunks.next(), silenceMs);
        if (chunk.done) {
          throw new Unavailable(`the stream from ${this.name} has ended`);
        }
        const lines = chunk.value.split("\n");
        lines[0] = unfinished + lines[0];
        unfinished = lines.pop();
        yield* lines;
      }
    } finally {
      request.signal?.removeEventListener("abort", exchange.close);
      exchange.close();
    }
  }

  /**
   * Begins an exchange, whose response the caller awaits step by step with `wait`.
   * @param {Request} request
   */
  #send({ target, body, isWrite, idempotencyKey, signal }) {
    signal?.throwIfAborted();
    const outgoing = this.pool.request({
      method: isWrite || body !== undefined ? "POST" : "GET",
      path: target,
      headers: idempotencyKey === undefined ? this.#headers : { ...this.#headers, "Idempotency-Key": idempotencyKey },
      maxHeaderSize: HEADER_BYTES_MAX,
    });
    /** @type {Socket | undefined} */
    let sentOn;
    // Nothing is sent before the request has a socket. Only an interceptor hands over one that may fail to connect.
    outgoing.once("socket", (socket) => (sentOn = socket));
    outgoing.end(body);
    /** @type {Promise<http.IncomingMessage>} */
    const response = new Promise((resolve, reject) => outgoing.on("response", resolve).on("error", reject));

    /**
     * Awaits a step of the exchange. If that fails, takes too long or is aborted, the request is given up.
     * @type {<T>(step: Promise<T>, ms: number) => Promise<T>}
     */
    const wait = async (step, ms) => {
      const answersBefore = this.answers;
      const { promise, resolve, reject } = deferred();
      const cancelTimeout = startTimeout(ms, () => reject(new Timeout("timed out")));
      step.then(resolve, reject);
      try {
        return await onAbort(promise, signal, () => reject(signal?.reason));
      } catch (cause) {
        if (sentOn) {
          this.pool.reset(sentOn);
        }
        outgoing.destroy();
        const wasSent = sentOn !== undefined && !this.pool.isConnectError(/** @type {Error} */ (cause));
        // An overloaded node leaves single requests unanswered while it serves others.
        const isServing = cause instanceof Timeout && this.answers > answersBefore;
        throw this.#failure(cause, wasSent && isWrite === true, isServing, signal);
      } finally {
        cancelTimeout();
      }
    };
    return { response, wait, close: () => outgoing.destroy() };
  }

  /** @type {(cause: any, mayHaveWritten: boolean, isServing: boolean, signal: AbortSignal | undefined) => unknown} */
  #failure(cause, mayHaveWritten, isServing, signal) {
    if (signal?.aborted) {
      return mayHaveWritten ? new UnknownOutcome("the write was aborted", { cause }) : signal.reason;
    }
    this.markFailed();
    if (!isServing) {
      this.isSilent = true;
      // After a reboot of the node's host, each idle connection would fail a write.
      this.pool.closeIdle();
    }
    const Kind = mayHaveWritten ? UnknownOutcome : Unavailable;
    return new Kind(`no answer from ${this.name}: ${cause.message || cause.code}`, { cause });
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

/** @type {(response: http.IncomingMessage) => Promise<Answer>} */
async function readAnswer(response) {
  /** @type {Buffer[]} */
  const chunks = [];
  response.on("data", (chunk) => chunks.push(chunk));
  await once(response, "end");
  return { status: response.statusCode ?? 0, headers: response.headers, body: Buffer.concat(chunks) };
}
