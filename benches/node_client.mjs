// node benches/node_client.mjs NODE VALKEY prints the CPU time of this process for a call of our client and of ioredis.
// NODE and VALKEY are the host:port of servers to which it may write keys that begin with "bench/".
// It needs "npm install" in clients/node, and "npm install --prefix target/bench-node ioredis".

import assert from "node:assert/strict";
import { createRequire } from "node:module";

import { Client } from "../clients/node/src/index.js";

const Redis = createRequire(new URL("../target/bench-node/", import.meta.url))("ioredis");

const VALUE = "v".repeat(100);
const KEYS = Array.from({ length: 64 }, (_, number) => `bench/${number}`);
// The clients take turns, so that a busy machine slows both alike.
const WARM_UP_TURNS = 10;
const TURNS = 11;

const [node = "localhost:8081", valkey = "localhost:6379"] = process.argv.slice(2);
const kv = new Client([node]);
const redis = new Redis(valkey);

const put = { ours: (key) => kv.put(key, VALUE), theirs: (key) => redis.set(key, VALUE) };
const get = {
  ours: async (key) => assert.equal((await kv.get(key)).text(), VALUE),
  theirs: async (key) => assert.equal(await redis.get(key), VALUE),
};

/** @param {(key: string) => Promise<unknown>} call @param {number} atOnce @param {number} rounds */
async function microsecondsPerCall(call, atOnce, rounds) {
  const keys = KEYS.slice(0, atOnce);
  const before = process.cpuUsage();
  for (let round = 0; round < rounds; round++) {
    await Promise.all(keys.map(call));
  }
  const { user, system } = process.cpuUsage(before);
  return (user + system) / (atOnce * rounds);
}

/** @param {number[]} times */
function median(times) {
  return times.slice(WARM_UP_TURNS).sort((a, b) => a - b)[TURNS >> 1];
}

console.log("| Call | Ours, µs | ioredis, µs | Ratio |\n|---|---:|---:|---:|");
for (const [name, calls, atOnce, rounds] of [
  ["put", put, 1, 1000],
  ["get", get, 1, 1000],
  ["64 puts at once", put, 64, 50],
  ["64 gets at once", get, 64, 50],
]) {
  const times = { ours: [], theirs: [] };
  for (let turn = 0; turn < WARM_UP_TURNS + TURNS; turn++) {
    times.ours.push(await microsecondsPerCall(calls.ours, atOnce, rounds));
    times.theirs.push(await microsecondsPerCall(calls.theirs, atOnce, rounds));
  }
  const [ours, theirs] = [median(times.ours), median(times.theirs)];
  console.log(`| ${name} | ${ours.toFixed(1)} | ${theirs.toFixed(1)} | ${(ours / theirs).toFixed(2)} |`);
}
redis.disconnect();
