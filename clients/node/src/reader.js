// Reads keys, and merges the gets of one tick into requests to /mget.

import { setImmediate } from "node:timers";

import { Row, rowsOf, target } from "./encoding.js";
import { hasCode, isKeyUnavailable, KvError, seconds } from "./errors.js";
import { onAbort } from "./waiting.js";

/** @import { Cluster, RetryRules, Settings } from "./cluster.js" */
/** @typedef {PromiseWithResolvers<any> & { key: string, signal: AbortSignal | undefined }} Get */

// Larger requests would save little, and would sooner exceed a node's limit on the size of an answer.
const MERGED_GETS_MAX = 100;

export class Reader {
  /**
   * Only gets with equal settings can share a request.
   * @type {Map<string, { settings: Settings, gets: Get[] }>}
   */
  #gets = new Map();
  #cluster;

  /** @param {Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  /** @type {(key: string, settings: Settings, signal: AbortSignal | undefined) => Promise<Row | undefined>} */
  get(key, settings, signal) {
    if (this.#gets.size === 0) {
      setImmediate(() => this.flush());
    }
    const { promise, resolve, reject } = Promise.withResolvers();
    const row = onAbort(promise, signal, () => reject(signal?.reason));
    const { consistency, timeoutMs, retryForMs, leaseHedgeMs, at } = settings;
    const id = `${consistency} ${timeoutMs} ${retryForMs} ${leaseHedgeMs} ${JSON.stringify(at)}`;
    const group = this.#gets.get(id) ?? { settings, gets: [] };
    group.gets.push({ key, signal, promise, resolve, reject });
    this.#gets.set(id, group);
    return row;
  }

  /** @param {string[]} keys @param {Settings} settings @param {AbortSignal} [signal] @param {RetryRules} [rules] */
  async readMany(keys, settings, signal, rules) {
    const query = { format: "ndjson", consistency: settings.consistency, at: settings.at };
    const request = { target: target("/mget", query), body: JSON.stringify({ keys }), signal };
    const rows = rowsOf(await this.#cluster.request(request, settings, rules));
    return new Map(rows.map((row) => [row.key, row]));
  }

  /** Sends the gets that wait for the end of the tick. */
  flush() {
    const waiting = this.#gets;
    this.#gets = new Map();
    for (const { settings, gets: all } of waiting.values()) {
      const gets = all.filter((get) => !get.signal?.aborted);
      while (gets.length > 0) {
        const group = gets.splice(0, MERGED_GETS_MAX);
        if (group.length === 1) {
          this.#serveOne(group[0], settings);
        } else {
          this.#serveMerged(group, settings);
        }
      }
    }
  }

  /** @param {Get} get @param {Settings} settings @param {RetryRules} [rules] */
  async #serveOne({ key, signal, resolve, reject }, settings, rules) {
    const request = { target: target("/get", { key, consistency: settings.consistency, at: settings.at }), signal };
    try {
      const { headers, body } = await this.#cluster.request(request, settings, rules);
      resolve(new Row(key, body, String(headers.get("x-kv-version")), seconds(headers.get("x-kv-ttl"))));
    } catch (error) {
      if (hasCode(error, "not_found")) {
        resolve(undefined);
      } else {
        reject(error);
      }
    }
  }

  /** @param {Get[]} gets @param {Settings} settings */
  async #serveMerged(gets, settings) {
    const startedAt = performance.now();
    const { closing } = this.#cluster;
    const keys = gets.map((get) => get.key);
    try {
      const rows = await this.readMany(keys, settings, whenAllAbort(gets), { isFinal: singleGetsMaySucceed });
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
          this.#serveOne(get, settings, { continuesFrom: startedAt, closing });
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
