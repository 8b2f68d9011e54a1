// The connections to one node, and which of them a request takes.

import { Connection } from "./connection.js";

/** @import { Dialer } from "./dial.js" */
/** @import { Exchange } from "./exchange.js" */

export class Pool {
  /**
   * The idle connections, the oldest first.
   * @type {Connection[]}
   */
  idle = [];
  /**
   * The connection that collects the plain writes of this tick, and the first of them.
   * @type {{ connection: Connection, first: Exchange } | undefined}
   */
  #burst;
  #isOpeningSpare = false;
  #isRetired = false;
  #dialer;

  /** @param {Dialer} dialer */
  constructor(dialer) {
    this.#dialer = dialer;
  }

  get certificateError() {
    return this.#dialer.certificateError;
  }

  /** @param {Exchange} exchange */
  send(exchange) {
    if (this.#burst?.connection.isOpen && exchange.mayFollow(this.#burst.first)) {
      this.#burst.connection.pipeline(exchange.assignTo(this.#burst.connection), exchange);
      return;
    }
    const connection = this.idle.pop();
    if (connection === undefined) {
      this.#connectFor(exchange);
    } else if (connection.isDirect && exchange.isPipelinable) {
      this.#burst = { connection, first: exchange };
      connection.pipeline(exchange.assignTo(connection), exchange);
      process.nextTick(() => {
        this.#burst = undefined;
        connection.flush();
      });
    } else {
      connection.send(exchange.assignTo(connection), exchange);
    }
  }

  /** @param {Connection} connection */
  onIdle(connection) {
    if (this.#isRetired) {
      connection.close();
    } else {
      this.idle.push(connection);
    }
  }

  /** @param {Connection} connection */
  onClose(connection) {
    this.idle = this.idle.filter((other) => other !== connection);
  }

  closeIdle() {
    this.idle.forEach((connection) => connection.close());
  }

  /** Closes the idle connections, and each of the others when its request has ended. */
  retire() {
    this.#isRetired = true;
    this.closeIdle();
  }

  /** Opens a connection in the background, unless one is idle or being opened. */
  async openSpare() {
    if (this.#isOpeningSpare || this.idle.length > 0) {
      return;
    }
    this.#isOpeningSpare = true;
    // The next request reports an error that lasts.
    await this.#dialer.dial().then((sockets) => this.onIdle(new Connection(sockets, this)), () => {});
    this.#isOpeningSpare = false;
  }

  /**
   * Sends a request on a new connection. If it is given up meanwhile, the connection is finished and kept.
   * @param {Exchange} exchange
   */
  async #connectFor(exchange) {
    let connection;
    try {
      connection = new Connection(await this.#dialer.dial(), this);
    } catch (error) {
      exchange.onError(error);
      return;
    }
    if (exchange.isOver) {
      this.onIdle(connection);
    } else {
      connection.send(exchange.assignTo(connection), exchange);
    }
  }
}
