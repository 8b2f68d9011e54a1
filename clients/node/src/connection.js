// One connection to a node. It writes requests, and hands each response to the receiver whose turn it is.

import { HTTPParser } from "http-parser-js";

/** @import { Socket } from "node:net" */
/**
 * @typedef {object} Receiver It gets no further call after `onEnd` or `onError`.
 * @property {(status: number, headers: Headers) => void} onHead
 * @property {(chunk: Buffer) => void} onBody
 * @property {() => void} onPart More has arrived, but not the end.
 * @property {() => void} onEnd
 * @property {(cause: unknown) => void} onError
 */

// Proxies often close a connection that has been idle for 60 s. A write sent at that moment has an unknown outcome.
const IDLE_MS = 50_000;
// A connection is not kept until this close to the time at which its other end has promised to close it.
const KEEP_ALIVE_MARGIN_MS = 1000;

/** A node has answered an earlier request with `Connection: close`, and so carries out none behind it. */
export class Ignored extends Error {}

/** The headers of a response. Most are never asked for, so they are searched instead of indexed. */
export class Headers {
  #fields;

  /** @param {string[]} fields Names and values in turn. */
  constructor(fields) {
    this.#fields = fields;
  }

  /** @param {string} name In lower case. */
  get(name) {
    for (let index = 0; index < this.#fields.length; index += 2) {
      if (this.#fields[index].length === name.length && this.#fields[index].toLowerCase() === name) {
        return this.#fields[index + 1];
      }
    }
    return undefined;
  }
}

export class Connection {
  /** Whether it has brought a whole response. */
  hasServed = false;
  /**
   * Whether it leads straight to a node, which serves pipelined writes together. A proxy would serve them one by one.
   * Proxies replace the header Server, or change the case of the names.
   */
  isDirect = false;
  /** @type {Receiver[]} */
  #receivers = [];
  #parser = new HTTPParser(HTTPParser.RESPONSE);
  /** The requests that `pipeline` has collected. */
  #unsent = "";
  #isInterim = false;
  #keepsAlive = true;
  #socket;
  #tcp;
  #pool;

  /**
   * @param {{ socket: Socket, tcp: Socket }} sockets With TLS, `tcp` is the one below `socket`.
   * @param {{ onIdle(connection: Connection): void, onClose(connection: Connection): void }} pool
   */
  constructor({ socket, tcp }, pool) {
    this.#socket = socket;
    this.#tcp = tcp;
    this.#pool = pool;
    this.#parser[HTTPParser.kOnHeadersComplete] = (head) => this.#onHead(head);
    this.#parser[HTTPParser.kOnBody] = (chunk) => this.#receivers[0]?.onBody(chunk);
    this.#parser[HTTPParser.kOnMessageComplete] = () => this.#onComplete();
    // The timer of a request keeps the process alive while it waits.
    socket.unref().setTimeout(IDLE_MS);
    socket.on("timeout", () => this.#receivers.length === 0 && this.close());
    socket.on("data", (/** @type {Buffer} */ chunk) => this.#onData(chunk));
    socket.on("error", (error) => this.close(error));
    socket.on("close", () => this.close());
    socket.on("end", () => {
      // This completes a response that has no length.
      this.#parser.finish();
      this.close();
    });
  }

  get isOpen() {
    return !this.#socket.destroyed;
  }

  /** @param {string} request @param {Receiver} receiver */
  send(request, receiver) {
    this.#receivers.push(receiver);
    this.#socket.write(request);
  }

  /**
   * Adds a request to those that the next `flush` sends.
   * @param {string} request @param {Receiver} receiver
   */
  pipeline(request, receiver) {
    this.#receivers.push(receiver);
    this.#unsent += request;
  }

  flush() {
    if (this.isOpen) {
      this.#socket.write(this.#unsent);
    }
    this.#unsent = "";
  }

  pause() {
    this.#socket.pause();
  }

  resume() {
    this.#socket.resume();
  }

  /**
   * Closes the connection and discards its unsent bytes, which the kernel would deliver when a partition ends.
   * @param {unknown} cause
   */
  reset(cause) {
    if (this.#tcp.writable) {
      this.#tcp.resetAndDestroy();
    }
    this.close(cause);
  }

  /** @param {unknown} [cause] What the requests that still wait are told. */
  close(cause) {
    this.#socket.destroy();
    this.#pool.onClose(this);
    for (const receiver of this.#receivers.splice(0)) {
      receiver.onError(cause ?? new Error("the connection was closed"));
    }
  }

  /** @param {Buffer} chunk */
  #onData(chunk) {
    if (this.#receivers.length === 0) {
      this.close();
      return;
    }
    const result = this.#parser.execute(chunk);
    if (typeof result !== "number") {
      this.reset(result);
    } else if (this.#receivers.length > 0) {
      this.#receivers[0].onPart();
    } else if (this.isOpen) {
      this.#parser.initialize(HTTPParser.RESPONSE);
      this.#pool.onIdle(this);
    }
  }

  /** @param {{ statusCode: number, headers: string[], shouldKeepAlive: boolean }} head */
  #onHead({ statusCode, headers: fields, shouldKeepAlive }) {
    if (this.#receivers.length === 0) {
      this.close();
      return;
    }
    this.#isInterim = statusCode < 200;
    if (this.#isInterim) {
      return;
    }
    const headers = new Headers(fields);
    this.isDirect ||= headers.get("server") === "kvstore" && fields.includes("X-KV-Version");
    const idleMs = idleMsAfter(headers.get("keep-alive"));
    this.#keepsAlive = shouldKeepAlive && idleMs > 0;
    if (this.#keepsAlive && idleMs !== this.#socket.timeout) {
      this.#socket.setTimeout(idleMs);
    }
    this.#receivers[0].onHead(statusCode, headers);
  }

  #onComplete() {
    if (this.#isInterim) {
      return;
    }
    this.hasServed = true;
    this.#receivers.shift()?.onEnd();
    if (!this.#keepsAlive) {
      this.close(new Ignored("the node has closed the connection before this request"));
    } else if (this.#receivers.length === 0 && this.#socket.writableLength > 0) {
      // The node has answered before it had the whole request.
      this.close();
    }
  }
}

/** @type {(keepAlive: string | undefined) => number} */
function idleMsAfter(keepAlive) {
  const seconds = keepAlive?.match(/^timeout=(\d+)/)?.[1];
  return seconds === undefined ? IDLE_MS : Math.min(IDLE_MS, 1000 * Number(seconds) - KEEP_ALIVE_MARGIN_MS);
}
