// Reads keys, and merges the gets of one tick into requests to /mget.

import { setImmediate } from "node:timers";

import { Row, rowsOf, target } from "./encoding.js";
import { hasCode, isKeyUnavailable, KvError, seconds } from "./errors.js";
import { deferred, onAbort } from "./waiting.js";

/** @import { Cluster, RetryRules } from "./cluster.js" */
/** @typedef {ReturnType<typeof deferred> & { key: string, signal: AbortSignal | undefined }} Get */

// Larger requests would save little, and would sooner exceed a node's limit on the size of an answer.
const MERGED_GETS_MAX = 100;

export class Reader {
  /** @type {Get[]} */
  #gets = [];
  #cluster;
  #consistency;

  /** @param {Cluster} cluster @param {string} consistency */
  constructor(cluster, consistency) {
    this.#cluster = cluster;
    this.#consistency = consistency;
  }

  /** @type {(key: string, signal: AbortSignal | undefined) => Promise<Row | undefined>} */
  get(key, signal) {
    if (this.#gets.length === 0) {
      setImmediate(() => this.flush());
    }
    const { promise, resolve, reject } = deferred();
    const row = onAbort(promise, signal, () => reject(signal?.reason));
    this.#gets.push({ key, signal, promise, resolve, reject });
    return row;
  }

  /** @type {(keys: string[], signal: AbortSignal | undefined, rules?: RetryRules) => Promise<Map<string, Row>>} */
  async readMany(keys, signal, rules) {
    const query = { format: "ndjson", consistency: this.#consistency };
    const request = { target: target("/mget", query), body: JSON.stringify({ keys }), signal };
    const rows = rowsOf(await this.#cluster.request(request, rules));
    return new Map(rows.map((row) => [row.key, row]));
  }

  /** Sends the gets that wait for the end of the tick. */
  flush() {
    const gets = this.#gets.filter((get) => !get.signal?.aborted);
    this.#gets = [];
    while (gets.length > 0) {
      const group = gets.splice(0, MERGED_GETS_MAX);
      if (group.length === 1) {
        this.#serveOne(group[0]);
      } else {
        this.#serveMerged(group);
      }
    }
  }

  /** @param {Get} get @param {RetryRules} [rules] */
  async #serveOne({ key, signal, resolve, reject }, rules) {
    const request = { target: target("/get", { key, consistency: this.#consistency }), signal };
    try {
      const { headers, body } = await this.#cluster.request(request, rules);
      resolve(new Row(key, body, String(headers["x-kv-version"]), seconds(headers["x-kv-ttl"])));
    } catch (error) {
      if (hasCode(error, "not_found")) {
        resolve(undefined);
      } else {
        reject(error);
      }
    }
  }

  /** @param {Get[]} gets */
  async #serveMerged(gets) {
    const startedAt = performance.now();
    const { closing } = this.#cluster;
    const keys = gets.map((get) => get.key);
    try {
      const rows = await this.readMany(keys, whenAllAbort(gets), { isFinal: singleGetsMaySucceed });
      const served = new Set();
      for (const { key, resolve } of gets) {
        const row = rows.get(key);
        // Two gets of one key must not share their bytes.
        resolve(row && served.has(key) ? new Row(key, row.value, row.version, row.ttlSeconds) : row);
        served.add(key);
      }
    } catch (error) {
      for (const get of gets) {
        if (singleGetsMaySucceed(error)) {
          this.#serveOne(get, { continuesFrom: startedAt, closing });
        } else {
          get.reject(error);
        }
      }
    }
  }
}

/**
 * Returns a signal that aborts once no caller waits for any of the gets.
 * @type {(gets: Get[]) => AbortSignal | undefined}
 */
function whenAllAbort(gets) {
  if (gets.some((get) => !get.signal)) {
    return undefined;
  }
  const controller = new AbortController();
  Promise.allSettled(gets.map((get) => get.promise)).then(() => controller.abort());
  return controller.signal;
}

/**
 * Tells a refusal for the size of a merged request, or for one of its keys, from an overload or a timeout.
 * @type {(error: unknown) => boolean}
 */
function singleGetsMaySucceed(error) {
  const isRefused = error instanceof KvError && [400, 403, 413].includes(error.status ?? 0);
  return isRefused || hasCode(error, "unreadable") || isKeyUnavailable(error);
}
