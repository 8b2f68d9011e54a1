// The connections to one node.

import dns from "node:dns";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import tls from "node:tls";

import { startTimeout, Timeout } from "./waiting.js";

// A node has this long to accept a connection once its name is resolved, and the TLS handshake as long again.
const CONNECT_MS = 3000;
// Proxies often close a connection that has been idle for 60 s. A write sent at that moment has an unknown outcome.
const IDLE_MS = 50_000;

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
  /** @type {Parameters<net.LookupFunction>[2][]} */
  #awaitingLookup = [];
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
    this.#agent.createConnection = (/** @type {http.RequestOptions} */ options, done) => {
      if (options.agent !== this.#agent) {
        return this.#connectForInterceptor();
      }
      this.#connect().then((socket) => done?.(null, socket), /** @type {(error: Error) => void} */ (done));
      return undefined;
    };
  }

  /** @param {http.RequestOptions} options */
  request(options) {
    return this.#protocol.request({ ...options, ...this.#address, agent: this.#agent });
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
    return Object.values(this.#agent.freeSockets).flatMap((sockets = []) => sockets.filter((s) => !s.destroyed));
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

  /**
   * Lets connections share the lookup that is under way. One that is slower than the timeout thus serves a retry.
   * @type {net.LookupFunction}
   */
  #lookup = (host, options, done) => {
    this.#awaitingLookup.push(done);
    if (this.#awaitingLookup.length === 1) {
      dns.lookup(host, options, (...result) => this.#awaitingLookup.splice(0).forEach((next) => next(...result)));
    }
  };

  /** Connects in two steps, because only the TCP socket below a TLS socket can be reset. */
  async #connect() {
    const tcp = net.connect({ ...this.#address, noDelay: true, lookup: this.#lookup });
    let socket = tcp;
    await once(this.#supervise(tcp, "connect"), "connect");
    if (this.#tlsOptions) {
      socket = tls.connect({ ...this.#tlsOptions, socket: tcp });
      await once(this.#supervise(socket, "secureConnect"), "secureConnect");
    }
    this.#tcpSockets.set(socket, tcp);
    return socket;
  }

  /** Returns a socket that is still connecting. nock and msw replace the agent, and cannot wait for a connection. */
  #connectForInterceptor() {
    if (this.#tlsOptions) {
      return this.#supervise(tls.connect({ ...this.#tlsOptions, lookup: this.#lookup }), "secureConnect");
    }
    return this.#supervise(net.connect({ ...this.#address, lookup: this.#lookup }), "connect");
  }

  /**
   * Limits the time until a new socket emits `event`, and records an error that comes first.
   * @param {net.Socket} socket @param {string} event
   */
  #supervise(socket, event) {
    let cancelTimeout = () => {};
    const limitTime = () => {
      cancelTimeout = startTimeout(CONNECT_MS, () => socket.destroy(new Timeout("connecting timed out")));
    };
    if (socket.connecting && this.#awaitingLookup.length > 0) {
      socket.once("lookup", limitTime);
    } else {
      limitTime();
    }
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
