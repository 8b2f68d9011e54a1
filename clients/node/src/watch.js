// Follows a watch from node to node.

import { target, withRow } from "./encoding.js";
import { Unavailable } from "./errors.js";
import { LONGEST_PAUSE_MS, onAbort, sleep } from "./waiting.js";

/** @import { WatchLine, WatchOptions } from "./api.js" */
/** @import { Cluster } from "./cluster.js" */
/** @typedef {Record<string, string | undefined>} Query */

// A watch asks for a line every second, so a silence of this length means that its connection is broken.
const HEARTBEAT_SILENCE_MS = 4000;

/**
 * @param {Cluster} cluster @param {Query} query @param {AbortSignal} closing @param {WatchOptions} options
 * @returns {AsyncGenerator<WatchLine, void>}
 */
export async function* watch(cluster, query, closing, { signal, onBreak }) {
  const ending = new AbortController();
  /** @type {PromiseWithResolvers<void>} */
  const ended = Promise.withResolvers();
  onAbort(ended.promise, closing, () => ending.abort());
  onAbort(ended.promise, signal, () => ending.abort());
  try {
    while (!ending.signal.aborted) {
      await cluster.rebalance();
      try {
        yield* linesFrom(cluster, query, ending.signal);
      } catch (error) {
        if (ending.signal.aborted) {
          break;
        }
        if (!(error instanceof Unavailable)) {
          throw error;
        }
        cluster.checkCertificates();
        cluster.probeSilentNodes(ending.signal);
        await onBreak?.(error);
        await sleep(cluster.pauseAfter(error, LONGEST_PAUSE_MS), ending.signal);
      }
    }
    signal?.throwIfAborted();
  } finally {
    ended.resolve();
  }
}

/**
 * Yields the lines of one connection, and keeps the last token in `query`.
 * @param {Cluster} cluster @param {Query} query @param {AbortSignal} signal
 */
async function* linesFrom(cluster, query, signal) {
  const request = { target: target("/watch", { ...query, heartbeat: "1s" }), isWatch: true, signal };
  const exchange = await cluster.read(request, HEARTBEAT_SILENCE_MS);
  await exchange.answer;
  try {
    for await (const text of exchange.lines()) {
      signal.throwIfAborted();
      const line = JSON.parse(text);
      if ("error" in line) {
        throw new Unavailable(`${exchange.node.name}: ${line.message}`, { code: line.error });
      }
      query.after = line.next ?? query.after;
      yield withRow(line);
    }
  } catch (error) {
    if (error instanceof Unavailable) {
      exchange.node.markFailed();
    }
    throw error;
  }
}
