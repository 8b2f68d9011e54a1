// The load of compare/client_rush.py for the Node.js client. It prints how many gets were answered in time.

import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { setTimeout } from "node:timers/promises";

import { Client } from "../../clients/node/src/index.js";

const [keys, rate, deadlineMs, warmupS, seconds] = process.argv.slice(3).map(Number);
const kv = new Client([process.argv[2]]);

async function isAnswered() {
  try {
    assert.ok(await kv.get(`k${randomInt(keys)}`, { signal: AbortSignal.timeout(deadlineMs) }), "a key is missing");
    return true;
  } catch (error) {
    if (error.name !== "TimeoutError" && error.name !== "Unavailable") {
      throw error;
    }
    return false;
  }
}

const startedAt = performance.now();
const calls = [];
for (let number = 0; number < rate * (warmupS + seconds); number++) {
  const pauseMs = startedAt + (1000 * number) / rate - performance.now();
  if (pauseMs > 0) {
    await setTimeout(pauseMs);
  }
  calls.push(isAnswered());
}
console.log((await Promise.all(calls.slice(rate * warmupS))).filter(Boolean).length);
