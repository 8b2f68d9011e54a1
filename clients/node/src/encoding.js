// Checks and encodes the arguments of calls, and decodes rows.

import { TextDecoder, types } from "node:util";

/** @import * as api from "./api.js" */
/** @import { Answer } from "./exchange.js" */
/** @typedef {{ key: string, version: string, value?: string, base64?: string, ends?: number }} Line */

const UTF8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const DURATION = /^(\d+(?:\.\d+)?)(ms|s|m|h|d)$/;
/** @type {Record<string, number>} */
const UNIT_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** @implements {api.Row} */
export class Row {
  /** @param {string} key @param {Buffer} value @param {string} version @param {number | undefined} ttlSeconds */
  constructor(key, value, version, ttlSeconds) {
    this.key = key;
    // Unlike Buffer.from and Buffer.concat, Buffer.alloc never returns a part of a shared pool.
    this.value = Buffer.alloc(value.length);
    this.value.set(value);
    this.version = version;
    this.ttlSeconds = ttlSeconds;
  }

  text() {
    return UTF8.decode(this.value);
  }

  json() {
    return JSON.parse(this.text());
  }
}

/** @type {(line: Line, now: number) => Row} */
export function rowOf({ key, version, value, base64 = "", ends }, now) {
  const bytes = value === undefined ? Buffer.from(base64, "base64") : Buffer.from(value);
  const ttlSeconds = ends === undefined ? undefined : Math.max(0, Math.ceil((ends - now) / 1000));
  return new Row(key, bytes, version, ttlSeconds);
}

/** @type {(answer: Answer) => Row[]} */
export function rowsOf({ headers, body }) {
  // Expiries are times on the node's clock, which the header Date gives to the second.
  const date = Date.parse(headers.get("date") ?? "") || Date.now();
  const now = Math.min(Math.max(Date.now(), date), date + 1000);
  const lines = body.toString().split("\n");
  return lines
    .filter((text) => text !== "")
    .map((text) => JSON.parse(text))
    .filter((line) => "key" in line)
    .map((line) => rowOf(line, now));
}

/**
 * Replaces the value in a line of a watch or a transaction by a row.
 * @type {(line: Line) => api.TransactionResult}
 */
export function withRow(line) {
  const { value, base64, ...rest } = line;
  return value === undefined && base64 === undefined ? line : { ...rest, row: rowOf(line, Date.now()) };
}

/**
 * Refuses unknown options, because a misspelt condition or a bare signal would otherwise be ignored.
 * @type {(options: object, ...names: string[]) => void}
 */
export function checkOptions(options, ...names) {
  if (!isRecord(options) || Object.keys(options).some((name) => !names.includes(name))) {
    throw new TypeError(`the options must be an object with some of: ${names.join(", ")}`);
  }
}

/**
 * Tells an object of fields from a promise, a signal, a stream and the like, which would pass for an empty one.
 * @type {(value: any) => boolean}
 */
export function isRecord(value) {
  const isPlain = Object.prototype.toString.call(value) === "[object Object]" || types.isModuleNamespaceObject(value);
  return isPlain && typeof value.then !== "function" && !(Symbol.asyncIterator in value);
}

/** @type {(values: Parameters<api.Client["batch"]>[0]) => object[]} */
export function batchItems(values) {
  if (!(Symbol.iterator in values) && !isRecord(values)) {
    throw new TypeError("the values of a batch must be an object, a Map or an array of pairs");
  }
  const items = [];
  for (const [key, value] of Symbol.iterator in values ? new Map(values) : Object.entries(values)) {
    const action = value === null ? { delete: true } : { base64: base64(value) };
    items.push({ key: checkedKey(key), ...action });
  }
  return items;
}

/** @type {(key: string) => string} */
export function checkedKey(key) {
  // UTF-8 has no form for half of a surrogate pair.
  if (typeof key !== "string" || !key.isWellFormed()) {
    throw new TypeError("a key must be a well-formed string");
  }
  return key;
}

/** @type {(value: api.Value) => string} */
export function base64(value) {
  if ((typeof value === "string" && value.isWellFormed()) || types.isUint8Array(value)) {
    return Buffer.from(value).toString("base64");
  }
  throw new TypeError("a value must be a Uint8Array or a well-formed string");
}

/** @type {(text: api.Ttl | undefined) => string | undefined} */
export function duration(text) {
  if (text !== undefined && text !== "none" && text !== "keep") {
    milliseconds(text);
  }
  return text;
}

/** @type {(text: api.Duration) => number} */
export function milliseconds(text) {
  const match = DURATION.exec(text);
  if (match === null) {
    throw new TypeError(`a duration needs a number and a unit, as in "90s", but got ${text}`);
  }
  return Number(match[1]) * UNIT_MS[match[2]];
}

/** @type {(at: api.ReadOptions["at"]) => string | undefined} */
export function moment(at) {
  return typeof at === "string" ? at : unixMs(at)?.toString();
}

/** @type {(time: Date | number | undefined) => number | undefined} */
export function unixMs(time) {
  const ms = types.isDate(time) ? time.getTime() : time;
  if (ms !== undefined && !Number.isSafeInteger(ms)) {
    throw new TypeError(`a time must be a Date or whole milliseconds since 1970, but got ${time}`);
  }
  return ms;
}

/** @type {(number: api.Integer | undefined) => string | undefined} */
function integer(number) {
  if (number !== undefined && typeof number !== "bigint" && !Number.isSafeInteger(number)) {
    throw new TypeError(`an amount must be a bigint or a safe integer, but got ${number}`);
  }
  return number?.toString();
}

/** @type {(increment: api.Increment) => Record<string, string | undefined>} */
export function incrementFields({ by, min, max, ttl, condition }) {
  return { by: integer(by), min: integer(min), max: integer(max), ttl: duration(ttl), if: condition };
}

/** @type {(item: api.TransactionItem) => object} */
export function transactionItem(item) {
  checkOptions(item, "key", "value", "delete", "by", "min", "max", "ttl", "condition", "ifValue");
  if ("ifValue" in item && !(typeof item.ifValue === "string" && item.ifValue.isWellFormed())) {
    throw new TypeError("ifValue must be a well-formed string");
  }
  for (const action of /** @type {const} */ (["value", "delete", "by"])) {
    if (action in item && item[action] === undefined) {
      throw new TypeError(`${action} is undefined, which would turn a write into a read`);
    }
  }
  const value = item.value === undefined ? undefined : base64(item.value);
  const key = checkedKey(item.key);
  return { key, base64: value, delete: item.delete, if_value: item.ifValue, ...incrementFields(item) };
}

/** @type {(path: string, query: Record<string, string | number | undefined>) => string} */
export function target(path, query) {
  let text = path;
  let separator = "?";
  for (const name in query) {
    const value = query[name];
    if (value !== undefined) {
      text += `${separator}${name}=${encoded(String(value))}`;
      separator = "&";
    }
  }
  return text;
}

/** @type {(text: string) => string} */
export function encoded(text) {
  return /^[\w.-]*$/.test(text) ? text : encodeURIComponent(text).replaceAll("%20", "+");
}
