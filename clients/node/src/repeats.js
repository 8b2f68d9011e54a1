// The attempts of a write with an idempotency key. The nodes apply at most one, and give all the same answer.

import { randomUUID } from "node:crypto";

import { hasCode, KvError, Unavailable, UnknownOutcome } from "./errors.js";
import { headerLine } from "./headers.js";

/** @import { Answer, Request } from "./exchange.js" */
/** @import { Node } from "./node.js" */

// A node refuses an X-KV-Until that is over a day ahead. This leaves a minute for the differences between the clocks.
const UNTIL_MS_MAX = (24 * 3600 - 60) * 1000;
// The errors that all attempts get alike. Only these say anything about the other attempts.
const SETTLING_CODES = ["unmatched", "out_of_bounds", "not_found", "not_an_integer", "overflow"];
// The errors with which a write's idempotency key is refused while a member runs 0.18.0.
const NO_RECEIPT_CODES = ["no_receipts", "unknown_header", "bad_condition"];

export class Repeats {
  /** True once an attempt may have been applied without the client's knowledge, or may still be. */
  isInDoubt = false;
  #untilMs = 0;
  #key;
  #durationMs;

  /** @param {string | undefined} ownKey @param {number} durationMs How long the client may wait for the answer. */
  constructor(ownKey, durationMs) {
    this.#key = ownKey ?? randomUUID();
    this.#durationMs = ownKey === undefined ? Math.min(durationMs, UNTIL_MS_MAX) : UNTIL_MS_MAX;
  }

  /** @param {Request} request @param {(request: Request) => Promise<Answer>} send */
  async run(request, send) {
    try {
      return await send({ ...request, repeats: this });
    } catch (cause) {
      if (this.isInDoubt && !SETTLING_CODES.some((code) => hasCode(cause, code))) {
        throw unknownAfter(cause);
      }
      if (!NO_RECEIPT_CODES.some((code) => hasCode(cause, code))) {
        throw cause;
      }
    }
    // A member runs a release without receipts, so the write must not be repeated.
    return send(request);
  }

  /**
   * The time limit stays fixed once an attempt is in doubt, so that none can outlast that one's receipt.
   * @param {Node} node
   */
  headers(node) {
    if (!this.isInDoubt) {
      this.#untilMs = Math.round(node.clockMs + this.#durationMs);
    }
    return `${headerLine("Idempotency-Key", this.#key)}X-KV-Until: ${this.#untilMs}\r\n`;
  }

  /**
   * Returns an error after which the write is sent again. An attempt that is too late is not applied itself.
   * @param {UnknownOutcome} error
   */
  asRetry({ message, code, status, cause }) {
    this.isInDoubt ||= code !== "too_late";
    return new Unavailable(message, { code, status, cause });
  }
}

/** @type {(cause: unknown) => UnknownOutcome} */
export function unknownAfter(cause) {
  if (!(cause instanceof KvError)) {
    return new UnknownOutcome("the write was aborted", { cause });
  }
  const { message, code, status } = cause;
  return new UnknownOutcome(`an attempt has an unknown outcome, and then: ${message}`, { code, status, cause });
}
