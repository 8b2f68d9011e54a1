// The errors of the client, and which answer causes which.

import { withRow } from "./encoding.js";

/** @import * as api from "./api.js" */
/** @import { Line } from "./encoding.js" */
/** @import { Answer } from "./exchange.js" */
/** @typedef {{ code?: string, status?: number, items?: api.TransactionResult[], cause?: unknown }} Details */

const VERDICT_STATUSES = [400, 409, 412, 422];

/** @implements {api.KvError} */
export class KvError extends Error {
  name = "KvError";

  /** @param {string} message @param {Details} details */
  constructor(message, details = {}) {
    super(message, details);
    this.code = details.code ?? "";
    this.status = details.status;
    this.items = details.items ?? [];
  }
}

/** @implements {api.ConditionFailed} */
export class ConditionFailed extends KvError {
  name = /** @type {const} */ ("ConditionFailed");
  /** @type {number | undefined} */
  ttlSeconds;
}

/** @implements {api.Unavailable} */
export class Unavailable extends KvError {
  name = /** @type {const} */ ("Unavailable");
  retryAfterMs = 0;
}

/** @implements {api.UnknownOutcome} */
export class UnknownOutcome extends KvError {
  name = /** @type {const} */ ("UnknownOutcome");
}

/** @implements {api.LeaseLost} */
export class LeaseLost extends KvError {
  name = /** @type {const} */ ("LeaseLost");
}

/**
 * Classifies the answer to a failed request.
 * @type {(answer: Answer, isWrite: boolean) => KvError}
 */
export function errorOf({ status, headers, body }, isWrite) {
  /** @type {{ error?: string, message?: string, outcome?: string, failed_items?: number[], items?: Line[] }} */
  let fields = {};
  try {
    fields = JSON.parse(body.toString()) ?? {};
  } catch {
    // The answers of a proxy, and a few of a node, are not JSON.
  }
  const message = `${status}: ${fields.message ?? body.toString().trim()}`;
  const code = typeof fields.error === "string" ? fields.error : undefined;
  const details = { code, status, items: Array.isArray(fields.items) ? fields.items.map(withRow) : undefined };
  if (status === 412) {
    return Object.assign(new ConditionFailed(message, details), { ttlSeconds: seconds(headers.get("x-kv-ttl")) });
  }
  // A gateway's JSON may have the field "error" too, so only the outcome proves that a node has refused the write.
  const isPlainRefusal = status === 503 && Object.keys(fields).length === 0 && headers.get("server") === "kvstore";
  const isRefusal = isPlainRefusal || (fields.outcome === "not_applied" && fields.failed_items === undefined);
  if (isWrite && (fields.outcome === "unknown" || (status >= 500 && !isRefusal))) {
    return new UnknownOutcome(message, details);
  }
  if ([429, 502, 503, 504].includes(status)) {
    const retryAfterMs = 1000 * (seconds(headers.get("retry-after")) ?? 0);
    return Object.assign(new Unavailable(message, details), { retryAfterMs });
  }
  return new KvError(message, details);
}

/** @type {(error: unknown, code: string) => boolean} */
export function hasCode(error, code) {
  return error instanceof KvError && error.code === code;
}

/** @type {(error: unknown) => boolean} */
export function isKeyUnavailable(error) {
  return hasCode(error, "damaged") || hasCode(error, "unavailable");
}

/**
 * Says whether an error is about the request or its keys, so that every node would give it. Any other may come from a
 * proxy, or from one node that is broken or set up wrongly.
 * @type {(error: unknown) => boolean}
 */
export function isVerdict(error) {
  const isCoded = error instanceof KvError && /^[a-z_]+$/.test(error.code);
  return isCoded && (error.code === "not_found" || VERDICT_STATUSES.includes(error.status ?? 0));
}

/**
 * Says whether an error would be final, but lacks a node's code. It may then come from a proxy with a wrong route.
 * @type {(error: unknown) => boolean}
 */
export function isForeign(error) {
  return error instanceof KvError && error.name === "KvError" && error.code === "";
}

/** @type {(header: unknown) => number | undefined} */
export function seconds(header) {
  return /^\d+$/.test(String(header)) ? Number(header) : undefined;
}
