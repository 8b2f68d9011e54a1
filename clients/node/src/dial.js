// Opens a connection to a node.

import dns from "node:dns";
import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";

import { startTimeout, Timeout } from "./waiting.js";

// An address has this long to accept a connection, and the TLS handshake as long again.
const CONNECT_MS = 3000;
// If an address of a name has not accepted a connection after this time, the next is tried too.
const NEXT_ADDRESS_MS = 250;

/**
 * The lookups that are under way, which all clients share. Node runs only two at a time and cannot cancel them, so a
 * second one of a name that hangs would hold up all other names. One that is slower than the timeout serves a retry.
 * @type {Map<string, Promise<dns.LookupAddress[]>>}
 */
const lookups = new Map();

export class Dialer {
  /**
   * Why the last attempt to connect has rejected the node's certificate, if it has.
   * @type {Error | undefined}
   */
  certificateError;
  /**
   * The TLS session that the next connection resumes.
   * @type {Buffer | undefined}
   */
  #session;
  #host;
  #port;
  #tlsOptions;

  /** @param {URL} url @param {tls.SecureContext} [secureContext] */
  constructor(url, secureContext) {
    const isHttps = url.protocol === "https:";
    if (secureContext !== undefined && !isHttps) {
      throw new TypeError(`tls needs https:// URLs, but got ${url.origin}`);
    }
    this.#host = url.hostname.replace(/^\[|\]$/g, "");
    this.#port = Number(url.port || (isHttps ? 443 : 80));
    const servername = net.isIP(this.#host) ? undefined : this.#host;
    this.#tlsOptions = isHttps ? { host: this.#host, port: this.#port, servername, secureContext } : undefined;
  }

  /** Connects in two steps, because only the TCP socket below a TLS socket can be reset. */
  async dial() {
    const tcp = await this.#connectToAny([...(await addressesOf(this.#host))]);
    if (!this.#tlsOptions) {
      return { socket: tcp, tcp };
    }
    const socket = tls.connect({ ...this.#tlsOptions, socket: tcp, session: this.#session });
    socket.on("session", (session) => (this.#session = session));
    await this.#await(socket, "secureConnect");
    this.certificateError = undefined;
    return { socket, tcp };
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
      const tcp = net.connect({ host: untried.shift()?.address, port: this.#port, noDelay: true });
      connecting.add(tcp);
      timer = untried.length > 0 ? setTimeout(tryNext, NEXT_ADDRESS_MS) : undefined;
      try {
        await this.#await(tcp, "connect").finally(() => connecting.delete(tcp));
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

  /**
   * Waits a limited time until a new socket emits `event`.
   * @param {net.Socket} socket @param {string} event
   */
  async #await(socket, event) {
    const cancelTimeout = startTimeout(CONNECT_MS, () => socket.destroy(new Timeout("connecting timed out")));
    try {
      await once(socket, event);
    } catch (error) {
      const isUntrusted = socket instanceof tls.TLSSocket && socket.authorizationError;
      this.certificateError = isUntrusted ? /** @type {Error} */ (error) : undefined;
      throw error;
    } finally {
      cancelTimeout();
    }
  }
}

/** @type {(host: string) => Promise<dns.LookupAddress[]>} */
function addressesOf(host) {
  return lookups.getOrInsertComputed(host, () =>
    new Promise((resolve, reject) => {
      dns.lookup(host, { all: true }, (error, addresses) => (error ? reject(error) : resolve(addresses)));
    }).finally(() => lookups.delete(host)),
  );
}
