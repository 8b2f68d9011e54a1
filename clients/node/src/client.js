// The calls of the client. api.d.ts describes them.

import { createSecureContext } from "node:tls";

import { Cluster } from "./cluster.js";
import * as encoding from "./encoding.js";
import { hasCode, Unavailable } from "./errors.js";
import { Node } from "./node.js";
import { Range } from "./range.js";
import { Reader } from "./reader.js";
import { watch } from "./watch.js";

/** @import * as api from "./api.js" */

const { base64, checkedKey, checkOptions, duration, target } = encoding;

// Node runs a timer with a longer delay at once.
const TIMER_MS_MAX = 2 ** 31 - 1;

/** @type {typeof api.unchanged} */
export function unchanged(row) {
  return row === undefined ? "absent" : `present,${row.version}`;
}

/** @implements {api.Client} */
export class Client {
  #calls = 0;
  #maxCalls;
  #consistency;
  #cluster;
  #reader;

  /** @param {readonly string[]} nodes @param {api.ClientOptions} options */
  constructor(nodes, options = {}) {
    if (!Array.isArray(nodes) || nodes.length === 0) {
      throw new TypeError('nodes must be an array such as ["localhost:8081"]');
    }
    checkOptions(options, "token", "consistency", "timeoutMs", "retryForMs", "maxCalls", "tls");
    const { token, consistency = "quorum", timeoutMs = 10_000, retryForMs = 30_000, maxCalls = 10_000, tls } = options;
    checkRange("timeoutMs", timeoutMs, 1);
    checkRange("retryForMs", retryForMs, 0);
    checkRange("maxCalls", maxCalls, 1);
    const headers = headersFor(token);
    const secureContext = tls && createSecureContext(/** @type {object} */ (tls));
    const members = nodes.map((address) => new Node(address, headers, secureContext));
    this.#maxCalls = maxCalls;
    this.#consistency = consistency;
    this.#cluster = new Cluster(members, timeoutMs, retryForMs);
    this.#reader = new Reader(this.#cluster, consistency);
  }

  close() {
    this.#reader.flush();
    this.#cluster.close();
  }

  /** @type {api.Client["get"]} */
  async get(key, options = {}) {
    checkOptions(options, "signal");
    return this.#call(() => this.#reader.get(checkedKey(key), options.signal));
  }

  /** @type {api.Client["mget"]} */
  async mget(keys, options = {}) {
    checkOptions(options, "signal");
    if (typeof keys === "string") {
      throw new TypeError('keys must be an array such as ["a", "b"]');
    }
    const wanted = [...keys].map(checkedKey);
    return wanted.length === 0 ? new Map() : this.#call(() => this.#reader.readMany(wanted, options.signal));
  }

  /** @type {api.Client["put"]} */
  async put(key, value, options = {}) {
    checkOptions(options, "condition", "ttl", "idempotencyKey", "signal");
    const query = { if: options.condition, ttl: duration(options.ttl), consistency: this.#consistency };
    const answer = await this.#write(target("/put", query), options, { key: checkedKey(key), base64: base64(value) });
    return String(answer.headers["x-kv-version"]);
  }

  /** @type {api.Client["delete"]} */
  async delete(key, options = {}) {
    checkOptions(options, "condition", "idempotencyKey", "signal");
    const query = { key: checkedKey(key), if: options.condition, consistency: this.#consistency };
    await this.#write(target("/delete", query), options);
  }

  /** @type {api.Client["batch"]} */
  async batch(values, options = {}) {
    checkOptions(options, "ttl", "ends", "signal");
    const items = encoding.batchItems(values);
    const query = { ttl: duration(options.ttl), ends: encoding.unixMs(options.ends), consistency: this.#consistency };
    await this.#write(target("/batch", query), options, { items });
  }

  /** @type {api.Client["incr"]} */
  async incr(key, options = {}) {
    checkOptions(options, "by", "min", "max", "ttl", "condition", "signal");
    const query = { key: checkedKey(key), ...encoding.incrementFields(options), consistency: this.#atLeastQuorum() };
    const answer = await this.#write(target("/incr", query), options);
    return BigInt(answer.body.toString());
  }

  /** @type {api.Client["expire"]} */
  async expire(key, ttl, options = {}) {
    checkOptions(options, "condition", "idempotencyKey", "signal");
    const consistency = this.#atLeastQuorum();
    const query = { key: checkedKey(key), ttl: duration(ttl), if: options.condition, consistency };
    try {
      const answer = await this.#write(target("/expire", query), options);
      return String(answer.headers["x-kv-version"]);
    } catch (error) {
      if (hasCode(error, "not_found")) {
        return undefined;
      }
      throw error;
    }
  }

  /** @type {api.Client["transaction"]} */
  async transaction(items, options = {}) {
    checkOptions(options, "signal");
    const answer = await this.#write("/txn", options, { items: items.map(encoding.transactionItem) });
    return JSON.parse(answer.body.toString()).items.map(encoding.withRow);
  }

  /** @type {api.Client["scan"]} */
  async *scan(prefix, options = {}) {
    checkOptions(options, "start", "end", "reverse", "limit", "pageRows", "signal");
    const { limit = Infinity, pageRows = 1000, signal } = options;
    if (limit !== Infinity && !(Number.isInteger(limit) && limit >= 0)) {
      throw new TypeError(`limit must be a whole number of rows, but got ${limit}`);
    }
    const range = new Range(prefix, options);
    let rowsLeft = limit;
    /** @type {string | undefined} */
    let cursor;
    while (rowsLeft > 0) {
      const query = { limit: Math.min(pageRows, rowsLeft), format: "ndjson", consistency: this.#consistency };
      const request = { target: target("/scan", { ...query, ...range.query(cursor) }), signal };
      const page = await this.#call(() => this.#cluster.request(request));
      for (const row of encoding.rowsOf(page)) {
        signal?.throwIfAborted();
        if (!range.contains(row.key)) {
          return;
        }
        yield row;
        rowsLeft -= 1;
      }
      cursor = page.headers["x-kv-cursor"]?.toString();
      if (cursor === undefined) {
        return;
      }
    }
  }

  /** @type {api.Client["watch"]} */
  watch(prefix, options = {}) {
    checkOptions(options, "after", "failover", "onBreak", "signal");
    const query = { prefix: checkedKey(prefix), after: options.after, failover: duration(options.failover) };
    return watch(this.#cluster, query, this.#cluster.closing, options);
  }

  /** @param {string} target @param {api.WriteOptions} options @param {object} [body] */
  #write(target, { idempotencyKey, signal }, body) {
    const request = { target, body: JSON.stringify(body), isWrite: true, idempotencyKey, signal };
    return this.#call(() => this.#cluster.request(request));
  }

  /** @type {<T>(start: () => Promise<T>) => Promise<T>} */
  async #call(start) {
    if (this.#calls >= this.#maxCalls) {
      throw new Unavailable(`the client has ${this.#calls} calls in progress, which is its maxCalls`);
    }
    this.#calls += 1;
    try {
      return await start();
    } finally {
      this.#calls -= 1;
    }
  }

  #atLeastQuorum() {
    return this.#consistency === "all" ? "all" : "quorum";
  }
}

/** @type {(name: string, number: number, min: number) => void} */
function checkRange(name, number, min) {
  if (!Number.isFinite(number) || number < min || number > TIMER_MS_MAX) {
    throw new RangeError(`${name} must be a number from ${min} to ${TIMER_MS_MAX}`);
  }
}

/** @type {(token: string | undefined) => Record<string, string>} */
function headersFor(token) {
  if (!token) {
    return { Accept: "application/json" };
  }
  if (!/^[!-~]+$/.test(token.trim())) {
    throw new TypeError("the token must consist of printable ASCII characters without spaces");
  }
  return { Accept: "application/json", Authorization: `Bearer ${token.trim()}` };
}
