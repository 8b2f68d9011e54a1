// The calls of the client. api.d.ts describes them.

import { hostname } from "node:os";
import { createSecureContext } from "node:tls";

import { Acquisition } from "./acquisition.js";
import { Claim, holderName } from "./claim.js";
import { Cluster } from "./cluster.js";
import * as encoding from "./encoding.js";
import { hasCode, UnknownOutcome } from "./errors.js";
import { commonHeaders } from "./headers.js";
import { Mirror } from "./mirror.js";
import { Node } from "./node.js";
import { Range } from "./range.js";
import { Reader } from "./reader.js";
import { Repeats } from "./repeats.js";
import { scheduleOf } from "./schedule.js";
import { TIMER_MS_MAX } from "./waiting.js";
import { watch } from "./watch.js";

/** @import * as api from "./api.js" */
/** @import { Settings } from "./cluster.js" */
/** @import { Request } from "./exchange.js" */

const { base64, checkedKey, checkOptions, duration, target } = encoding;

const PROCESS_NAME = `${hostname()}:${process.pid}`;
const DEFAULT_SETTINGS = { consistency: "quorum", timeoutMs: 10_000, retryForMs: 30_000, receipts: true };

/** @type {typeof api.unchanged} */
export function unchanged(row) {
  return row === undefined ? "absent" : `present,${row.version}`;
}

/** @implements {api.Client} */
export class Client {
  /** @type {Settings} */
  #settings;
  /** @type {Cluster} */
  #cluster;
  /** @type {Reader} */
  #reader;

  /**
   * @param {readonly string[] | Client} nodes Only `withOptions` passes a client.
   * @param {api.ClientOptions} options
   */
  constructor(nodes, options = {}) {
    if (nodes instanceof Client) {
      checkOptions(options, ...Object.keys(DEFAULT_SETTINGS));
      this.#settings = settingsOf(options, nodes.#settings);
      this.#cluster = nodes.#cluster;
      this.#reader = nodes.#reader;
      return;
    }
    checkOptions(options, ...Object.keys(DEFAULT_SETTINGS), "token", "headers", "onAttempt", "maxCalls", "tls");
    const { onAttempt, maxCalls = 10_000, tls } = options;
    checkRange("maxCalls", maxCalls, 1);
    if (onAttempt !== undefined && typeof onAttempt !== "function") {
      throw new TypeError("onAttempt must be a function");
    }
    const secureContext = tls && createSecureContext(/** @type {object} */ (tls));
    const setup = { headers: commonHeaders(options), onAttempt, secureContext };
    this.#settings = settingsOf(options, DEFAULT_SETTINGS);
    this.#cluster = new Cluster(nodes, (address) => new Node(address, setup), maxCalls);
    this.#reader = new Reader(this.#cluster);
  }

  /** @type {api.Client["withOptions"]} */
  withOptions(options) {
    return new Client(this, options);
  }

  /** @type {api.Client["setNodes"]} */
  setNodes(nodes) {
    this.#cluster.setNodes(nodes);
  }

  close() {
    this.#reader.flush();
    this.#cluster.close();
  }

  /** @type {api.Client["get"]} */
  async get(key, options = {}) {
    const settings = this.#readSettings(options);
    return this.#cluster.call(settings, () => this.#reader.get(checkedKey(key), settings, options.signal));
  }

  /** @type {api.Client["mget"]} */
  async mget(keys, options = {}) {
    const settings = this.#readSettings(options);
    if (typeof keys === "string") {
      throw new TypeError('keys must be an array such as ["a", "b"]');
    }
    const wanted = [...keys].map(checkedKey);
    if (wanted.length === 0) {
      return new Map();
    }
    return this.#cluster.call(settings, () => this.#reader.readMany(wanted, settings, options.signal));
  }

  /** @type {api.Client["put"]} */
  async put(key, value, options = {}) {
    checkOptions(options, "condition", "ttl", "idempotencyKey", "signal");
    const query = { if: options.condition, ttl: duration(options.ttl), consistency: this.#consistency };
    // Base64 needs no escapes, so this spares JSON.stringify a pass over the value.
    const body = `{"key":${JSON.stringify(checkedKey(key))},"base64":"${base64(value)}"}`;
    const isConditional = options.condition !== undefined || options.ttl === "keep";
    const answer = await this.#write(target("/put", query), options, body, isConditional ? [key] : []);
    return String(answer.headers.get("x-kv-version"));
  }

  /** @type {api.Client["delete"]} */
  async delete(key, options = {}) {
    checkOptions(options, "condition", "idempotencyKey", "signal");
    const query = { key: checkedKey(key), if: options.condition, consistency: this.#consistency };
    await this.#write(target("/delete", query), options, undefined, options.condition === undefined ? [] : [key]);
  }

  /** @type {api.Client["batch"]} */
  async batch(values, options = {}) {
    checkOptions(options, "ttl", "ends", "signal");
    const items = encoding.batchItems(values);
    const query = { ttl: duration(options.ttl), ends: encoding.unixMs(options.ends), consistency: this.#consistency };
    await this.#write(target("/batch", query), options, JSON.stringify({ items }));
  }

  /** @type {api.Client["incr"]} */
  async incr(key, options = {}) {
    checkOptions(options, "by", "min", "max", "ttl", "condition", "idempotencyKey", "signal");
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
      const answer = await this.#write(target("/expire", query), options, undefined, [key]);
      return String(answer.headers.get("x-kv-version"));
    } catch (error) {
      if (hasCode(error, "not_found")) {
        return undefined;
      }
      throw error;
    }
  }

  /** @type {api.Client["transaction"]} */
  async transaction(items, options = {}) {
    checkOptions(options, "idempotencyKey", "signal");
    const body = JSON.stringify({ items: items.map(encoding.transactionItem) });
    const writes = items.filter((item) => "value" in item || "delete" in item || "by" in item);
    const lockedKeys = writes.map((item) => item.key);
    const isWrite = writes.length > 0;
    const answer = await this.#request({ target: "/txn", body, isWrite, lockedKeys, ...options });
    const results = JSON.parse(answer.body.toString()).items.map(encoding.withRow);
    if (results.some((/** @type {object} */ result) => "bytes" in result)) {
      throw new UnknownOutcome("the transaction was applied, but the values that it has read were lost");
    }
    return results;
  }

  /** @type {api.Client["scan"]} */
  async *scan(prefix, options = {}) {
    checkOptions(options, "start", "end", "after", "reverse", "limit", "pageRows", "at", "signal");
    const { limit = Infinity, pageRows = 1000, signal } = options;
    if (limit !== Infinity && !(Number.isInteger(limit) && limit >= 0)) {
      throw new TypeError(`limit must be a whole number of rows, but got ${limit}`);
    }
    const range = new Range(prefix, options);
    let rowsLeft = limit;
    /** @type {string | undefined} */
    let cursor;
    while (rowsLeft > 0) {
      const spareRows = range.after !== "" && cursor === undefined ? 1 : 0;
      const rows = Math.min(pageRows, rowsLeft + spareRows);
      // A cursor carries the moment of the first page.
      const at = cursor === undefined ? encoding.moment(options.at) : undefined;
      const query = { limit: rows, format: "ndjson", consistency: this.#consistency, at };
      const page = await this.#request({ target: target("/scan", { ...query, ...range.query(cursor) }), signal });
      for (const row of encoding.rowsOf(page)) {
        signal?.throwIfAborted();
        if (rowsLeft === 0 || !range.contains(row.key)) {
          return;
        }
        if (row.key !== range.after) {
          yield row;
          rowsLeft -= 1;
        }
      }
      cursor = page.headers.get("x-kv-cursor");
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

  /** @type {api.Client["mirror"]} */
  async mirror(prefix, options = {}) {
    checkOptions(options, "signal");
    return Mirror.open(this, prefix, this.#cluster.closing, options.signal);
  }

  /** @type {api.Client["lock"]} */
  lock(key, ttl, options) {
    return this.campaign(key, PROCESS_NAME, ttl, options);
  }

  /** @type {api.Client["tryLock"]} */
  tryLock(key, ttl, options) {
    return this.#acquire(key, PROCESS_NAME, ttl, false, options);
  }

  /** @type {api.Client["campaign"]} */
  campaign(key, name, ttl, options) {
    return /** @type {Promise<api.Lease>} */ (this.#acquire(key, name, ttl, true, options));
  }

  /** @type {api.Client["leader"]} */
  async leader(key, options) {
    const row = await this.withOptions({ consistency: this.#atLeastQuorum() }).get(key, options);
    return row && holderName(row.text());
  }

  /**
   * @param {string} key @param {string} name @param {api.Duration} ttl @param {boolean} waits
   * @param {api.CallOptions} options
   */
  async #acquire(key, name, ttl, waits, options = {}) {
    checkOptions(options, "signal");
    if (typeof name !== "string") {
      throw new TypeError("the name of a candidate must be a string");
    }
    const schedule = scheduleOf(ttl);
    const consistency = this.#atLeastQuorum();
    const client = this.withOptions({ consistency });
    const keeper = new Client(this, { consistency, retryForMs: 0 });
    keeper.#settings.leaseHedgeMs = schedule.hedgeAfterMs;
    const claim = new Claim(keeper, checkedKey(key), name, schedule);
    return new Acquisition(client, this.#cluster, claim, { waits, signal: options.signal }).run();
  }

  /** @param {api.ReadOptions} options */
  #readSettings(options) {
    checkOptions(options, "at", "signal");
    return options.at === undefined ? this.#settings : { ...this.#settings, at: encoding.moment(options.at) };
  }

  /**
   * @param {string} target @param {api.WriteOptions} options @param {string} [body]
   * @param {string[]} [lockedKeys] This is empty only for a put or a deletion without a condition.
   */
  #write(target, { idempotencyKey, signal }, body, lockedKeys) {
    const isPlain = lockedKeys?.length === 0 && idempotencyKey === undefined;
    return this.#request({ target, body, isWrite: true, isPlain, lockedKeys, idempotencyKey, signal });
  }

  /** @param {Request} request */
  #request(request) {
    const { target, isWrite, lockedKeys = [], idempotencyKey } = request;
    const { receipts, retryForMs, timeoutMs } = this.#settings;
    /** @param {Request} request */
    const send = (request) => this.#cluster.request(request, this.#settings);
    if (isWrite && receipts && (idempotencyKey !== undefined || lockedKeys.length > 0 || target.startsWith("/incr"))) {
      const repeats = new Repeats(idempotencyKey, retryForMs + timeoutMs);
      return this.#cluster.call(this.#settings, () => repeats.run(request, send));
    }
    return this.#cluster.call(this.#settings, () => send(request));
  }

  get #consistency() {
    return this.#settings.consistency;
  }

  #atLeastQuorum() {
    return this.#consistency === "all" ? "all" : "quorum";
  }
}

/** @type {(options: api.RequestOptions, defaults: Settings) => Settings} */
function settingsOf(options, defaults) {
  const { consistency = defaults.consistency, receipts = defaults.receipts } = options;
  const { timeoutMs = defaults.timeoutMs, retryForMs = defaults.retryForMs } = options;
  checkRange("timeoutMs", timeoutMs, 1);
  checkRange("retryForMs", retryForMs, 0);
  return { consistency, timeoutMs, retryForMs, receipts };
}

/** @type {(name: string, number: number, min: number) => void} */
function checkRange(name, number, min) {
  if (!Number.isFinite(number) || number < min || number > TIMER_MS_MAX) {
    throw new RangeError(`${name} must be a number from ${min} to ${TIMER_MS_MAX}`);
  }
}
