// The header lines that every request of a client has.

import { validateHeaderName, validateHeaderValue } from "node:http";

import { isRecord } from "./encoding.js";

/** @import { ClientOptions } from "./api.js" */

// With one of these, a caller would break the framing of requests, their token, or the rules for repeating writes.
const RESERVED = new Set([
  "accept",
  "accept-encoding",
  "authorization",
  "connection",
  "content-length",
  "expect",
  "host",
  "idempotency-key",
  "transfer-encoding",
  "upgrade",
  "x-kv-until",
]);

/**
 * Returns a function that makes the lines for an attempt. What is constant is checked at once.
 * @type {(options: ClientOptions) => () => string}
 */
export function commonHeaders({ token, headers = {} }) {
  const authorization = eachTime(token, tokenLine);
  const others = eachTime(headers, linesOf);
  return () => `Accept: application/json\r\n${authorization()}${others()}`;
}

/** @type {(name: string, value: string) => string} */
export function headerLine(name, value) {
  validateHeaderName(name);
  validateHeaderValue(name, value);
  return `${name}: ${value}\r\n`;
}

/** @type {(source: unknown, format: (value: any) => string) => () => string} */
function eachTime(source, format) {
  if (typeof source === "function") {
    return () => format(source());
  }
  const lines = format(source);
  return () => lines;
}

/** @type {(token: string | undefined) => string} */
function tokenLine(token) {
  if (!token) {
    return "";
  }
  if (typeof token !== "string" || !/^[!-~]+$/.test(token.trim())) {
    throw new TypeError("the token must be a string of printable ASCII characters without spaces");
  }
  return `Authorization: Bearer ${token.trim()}\r\n`;
}

/** @type {(headers: Record<string, string | undefined>) => string} */
function linesOf(headers) {
  if (!isRecord(headers)) {
    throw new TypeError("the headers must be an object");
  }
  let lines = "";
  for (const [name, value] of Object.entries(headers)) {
    if (RESERVED.has(name.toLowerCase())) {
      throw new TypeError(`only the client may set the header ${name}`);
    }
    lines += value === undefined ? "" : headerLine(name, value);
  }
  return lines;
}
