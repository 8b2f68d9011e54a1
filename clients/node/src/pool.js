// The connections to one node.

import dns from "node:dns";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import tls from "node:tls";

import { startTimeout, Timeout } from "./waiting.js";

/** @typedef {http.RequestOptions & { isWanted?: () => boolean }} ConnectOptions */

// An address has this long to accept a connection, and the TLS handshake as long again.
const CONNECT_MS = 3000;
// If an address of a name has not accepted a connection after this time, the next is tried too.
const NEXT_ADDRESS_MS = 250;
// Proxies often close a connection that has been idle for 60 s. A write sent at that moment has an unknown outcome.
const IDLE_MS = 50_000;
// Each of these events makes a connection that has no request useless.
const ENDINGS = ["data", "end", "error", "timeout"];

/**
 * The lookups that are under way, which all clients share. Node runs only two at a time and cannot cancel them, so a
 * second one of a name that hangs would hold up all other names. One that is slower than the timeout serves a retry.
 * @type {Map<string, Promise<dns.LookupAddress[]>>}
 */
const lookups = new Map();

export class Pool {
  /**
   * Why the last attempt to connect has rejected the node's certificate, if it has.
   * @type {Error | undefined}
   */
  certificateError;
  /** @type {WeakMap<net.Socket, net.Socket>} */
  #tcpSockets = new WeakMap();
  /** @type {WeakSet<Error>} */
  #connectErrors = new WeakSet();
  /**
   * The connections that were opened in the background. The agent takes none without a request.
   * @type {Set<net.Socket>}
   */
  #spares = new Set();
  #isOpeningSpare = false;
  /**
   * The TLS session that the next connection resumes.
   * @type {Buffer | undefined}
   */
  #session;
  #protocol;
  #address;
  #tlsOptions;
  #agent;

  /** @param {URL} url @param {tls.SecureContext} [secureContext] */
  constructor(url, secureContext) {
    const isHttps = url.protocol === "https:";
    if (secureContext !== undefined && !isHttps) {
      throw new TypeError(`tls needs https:// URLs, but got ${url.origin}`);
    }
    const host = url.hostname.replace(/^\[|\]$/g, "");
    const servername = net.isIP(host) ? undefined : host;
    this.#protocol = isHttps ? https : http;
    this.#address = { host, port: Number(url.port || (isHttps ? 443 : 80)) };
    this.#tlsOptions = isHttps ? { ...this.#address, servername, secureContext } : undefined;
    this.#agent = new this.#protocol.Agent({ keepAlive: true, timeout: IDLE_MS });
    this.#agent.createConnection = (/** @type {ConnectOptions} */ options, done) => {
      if (options.agent !== this.#agent) {
        return this.#connectForInterceptor();
      }
      const connecting = this.#connectFor(options.isWanted);
      connecting.then((socket) => done?.(null, socket), /** @type {(error: Error) => void} */ (done));
      return undefined;
    };
  }

  /** @param {http.RequestOptions} options @returns {http.ClientRequest} */
  request(options) {
    const connection = { ...this.#address, agent: this.#agent, isWanted: () => !request.destroyed };
    const request = this.#protocol.request({ ...options, ...connection });
    return request;
  }

  /**
   * Closes a connection and discards its unsent bytes, which the kernel would deliver when a partition ends.
   * @param {net.Socket} socket
   */
  reset(socket) {
    const tcp = this.#tcpSockets.get(socket);
    if (tcp?.writable) {
      tcp.resetAndDestroy();
    }
  }

  /** The idle connections, the oldest first. */
  get idle() {
    const used = Object.values(this.#agent.freeSockets).flatMap((sockets = []) => sockets);
    return [...used, ...this.#spares].filter((socket) => !socket.destroyed);
  }

  closeIdle() {
    this.idle.forEach((socket) => socket.destroy());
  }

  /** Closes the idle connections, and each of the others when its request has ended. */
  retire() {
    this.#agent.maxFreeSockets = 0;
    this.closeIdle();
  }

  /** @param {Error} error */
  isConnectError(error) {
    return this.#connectErrors.has(error);
  }

  /** Opens a connection in the background, unless one is idle or being opened. */
  async openSpare() {
    if (this.#isOpeningSpare || this.idle.length > 0) {
      return;
    }
    this.#isOpeningSpare = true;
    // The next request reports an error that lasts.
    await this.#connect().then((socket) => this.#keepSpare(socket), () => {});
    this.#isOpeningSpare = false;
  }

  /**
   * Returns a connection for a request. If that is given up meanwhile, the connection is finished and kept.
   * @param {(() => boolean) | undefined} isWanted
   */
  async #connectFor(isWanted) {
    const spare = [...this.#spares].find((socket) => !socket.destroyed);
    if (spare) {
      this.#spares.delete(spare);
      ENDINGS.forEach((event) => spare.off(event, destroy));
      return spare.setTimeout(0).ref();
    }
    const socket = await this.#connect();
    if (isWanted?.() !== false) {
      return socket;
    }
    this.#keepSpare(socket);
    throw new Error("the request was given up");
  }

  /** @param {net.Socket} socket */
  #keepSpare(socket) {
    ENDINGS.forEach((event) => socket.on(event, destroy));
    this.#spares.add(socket.setTimeout(IDLE_MS).unref());
    socket.once("close", () => this.#spares.delete(socket));
    if (this.#agent.maxFreeSockets === 0) {
      socket.destroy();
    }
  }

  /** Connects in two steps, because only the TCP socket below a TLS socket can be reset. */
  async #connect() {
    const tcp = await this.#connectToAny([...(await addressesOf(this.#address.host))]);
    let socket = tcp;
    if (this.#tlsOptions) {
      socket = tls.connect({ ...this.#tlsOptions, socket: tcp, session: this.#session });
      socket.on("session", (session) => (this.#session = session));
      await once(this.#supervise(socket, "secureConnect"), "secureConnect");
    }
    this.#tcpSockets.set(socket, tcp);
    return socket;
  }

  /**
   * Tries the addresses in turn. Unlike Node's `autoSelectFamily`, it goes on waiting for the earlier ones, which may
   * just be distant.
   * @param {dns.LookupAddress[]} untried @returns {Promise<net.Socket>}
   */
  async #connectToAny(untried) {
    const { promise, resolve, reject } = Promise.withResolvers();
    /** @type {Set<net.Socket>} */
    const connecting = new Set();
    /** @type {NodeJS.Timeout | undefined} */
    let timer;
    const tryNext = async () => {
      clearTimeout(timer);
      const tcp = net.connect({ host: untried.shift()?.address, port: this.#address.port, noDelay: true });
      connecting.add(tcp);
      timer = untried.length > 0 ? setTimeout(tryNext, NEXT_ADDRESS_MS) : undefined;
      try {
        await once(this.#supervise(tcp, "connect"), "connect").finally(() => connecting.delete(tcp));
        resolve(tcp);
      } catch (error) {
        if (untried.length > 0) {
          tryNext();
        } else if (connecting.size === 0) {
          reject(error);
        }
      }
    };
    tryNext();
    try {
      return await promise;
    } finally {
      clearTimeout(timer);
      untried.length = 0;
      connecting.forEach((tcp) => tcp.destroy(new Error("another address was faster")));
    }
  }

  /** Returns a socket that is still connecting. nock and msw replace the agent, and cannot wait for a connection. */
  #connectForInterceptor() {
    if (this.#tlsOptions) {
      return this.#supervise(tls.connect(this.#tlsOptions), "secureConnect");
    }
    return this.#supervise(net.connect(this.#address), "connect");
  }

  /**
   * Limits the time until a new socket emits `event`, and records an error that comes first.
   * @param {net.Socket} socket @param {string} event
   */
  #supervise(socket, event) {
    const cancelTimeout = startTimeout(CONNECT_MS, () => socket.destroy(new Timeout("connecting timed out")));
    const onError = (/** @type {Error} */ error) => {
      cancelTimeout();
      this.#connectErrors.add(error);
      this.certificateError = socket instanceof tls.TLSSocket && socket.authorizationError ? error : undefined;
    };
    return socket.once("error", onError).once(event, () => {
      cancelTimeout();
      socket.off("error", onError);
      if (socket instanceof tls.TLSSocket) {
        this.certificateError = undefined;
      }
    });
  }
}

/** @this {net.Socket} */
function destroy() {
  this.destroy();
}

/** @type {(host: string) => Promise<dns.LookupAddress[]>} */
function addressesOf(host) {
  return lookups.getOrInsertComputed(host, () =>
    new Promise((resolve, reject) => {
      dns.lookup(host, { all: true }, (error, addresses) => (error ? reject(error) : resolve(addresses)));
    }).finally(() => lookups.delete(host)),
  );
}
