// Tests the locks of the Node.js client. NODE and CLIENT_TOKEN are as for only_node.mjs.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import http from "node:http";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { Client, LeaseLost } from "../../../clients/node/src/index.js";
import { outcomes, refusal, skippingClock, stub, times } from "./node_stubs.mjs";

const { NODE, CLIENT_TOKEN: token } = process.env;
const kv = new Client([NODE], { token });
// The tests skip time. After one such step a lease of an hour is renewed, and after three it is about to expire.
const STEP_MS = 1_190_000;

/** Starts a proxy whose `mode` says what becomes of a request. It emits the path of each that the node has answered. */
async function proxy(t) {
  const state = Object.assign(new EventEmitter(), { mode: () => "forward" });
  const server = await stub(t, (response, request) => {
    const path = request.url.split("?")[0];
    const mode = state.mode(path);
    if (mode === "refuse") {
      refusal(429, "rate_limited")(response);
    } else if (mode !== "freeze") {
      const { method, headers } = request;
      const forwarded = http.request(`http://${NODE}${request.url}`, { method, headers, agent: false }, (answer) => {
        const deliver = () => answer.pipe(response.writeHead(answer.statusCode, answer.headers));
        ({ forward: deliver, hold: () => {} })[mode]();
        state.emit(path, deliver);
      });
      request.pipe(forwarded.on("error", () => {}));
      response.on("close", () => forwarded.destroy());
    }
  });
  return Object.assign(state, { name: server.name });
}

/** Resolves once a watch shows a line about the key for which `isWanted` is true. */
async function awaitLine(key, isWanted) {
  for await (const line of kv.watch(key)) {
    if (line.key === key && isWanted(line)) {
      return;
    }
  }
}

const renewalOf = (lease) => awaitLine(lease.guard.key, (line) => line.version !== lease.token);
const abortOf = async ({ signal }) => signal.aborted || once(signal, "abort");

test("a release frees its timer, and may be repeated", async (t) => {
  const lease = await kv.lock("own/timer", "1h");
  const [started, cleared] = ["setTimeout", "clearTimeout"].map((name) => t.mock.method(globalThis, name).mock);
  await Promise.all([lease.release(), lease.release()]);
  const timers = started.calls.filter((call) => call.arguments[1] === 3_600_000).map((call) => call.result);
  assert.equal(timers.length, 1);
  assert.ok(cleared.calls.some((call) => call.arguments[0] === timers[0]));
  assert.ok(lease.signal.aborted);
});

test("a lease that no node renews is lost before it expires, and says why", async (t) => {
  const skip = skippingClock(t);
  const gateway = await proxy(t);
  const lease = await new Client([gateway.name], { token }).lock("own/outage", "1h");
  let refusals = 0;
  gateway.mode = () => (++refusals === 2 && skip(2 * STEP_MS), "refuse");
  skip(STEP_MS);
  await abortOf(lease);
  assert.equal(lease.signal.reason.cause.code, "rate_limited");
  gateway.mode = () => "forward";
  await assert.rejects(lease.release(), LeaseLost);
  assert.equal(await kv.get("own/outage"), undefined);
});

test("a renewal passes the client's limits and a frozen node", async (t) => {
  const skip = skippingClock(t);
  const gateway = await proxy(t);
  const client = new Client([gateway.name], { token, timeoutMs: 600_000, maxCalls: 70 });
  await using lease = await client.lock("own/busy", "1h");
  gateway.mode = (path) => (path === "/batch" ? "freeze" : "forward");
  const controller = new AbortController();
  const stuck = outcomes(times(70, () => client.batch({ "own/a": "" }, { signal: controller.signal })));
  skip(STEP_MS);
  await renewalOf(lease);
  controller.abort();
  await stuck;

  const gateways = [await proxy(t), await proxy(t)];
  const other = new Client(gateways.map(({ name }) => name), { token, timeoutMs: 600_000 });
  let first;
  gateways.forEach((each) => each.once("/put", () => (first ??= each)));
  await using moved = await other.lock("own/frozen", "1h");
  first.mode = () => "freeze";
  skip(STEP_MS);
  await renewalOf(moved);
});

test("a renewal that gets no answer is sent to a single address again", async (t) => {
  const skip = skippingClock(t);
  const gateway = await proxy(t);
  await using lease = await new Client([gateway.name], { token, timeoutMs: 600_000 }).lock("own/single", "1h");
  let puts = 0;
  gateway.mode = (path) => (path === "/put" && puts++ === 0 ? (skip(STEP_MS / 2), "freeze") : "forward");
  skip(STEP_MS);
  await renewalOf(lease);
});

test("a lock waits through an outage, but tryLock does not", async (t) => {
  const gateway = await proxy(t);
  const client = new Client([gateway.name], { token, retryForMs: 0 });
  let refusals = 4;
  gateway.mode = () => (refusals-- > 0 ? "refuse" : "forward");
  await assert.rejects(client.tryLock("own/patient", "1h"), { name: "Unavailable" });
  await (await client.lock("own/patient", "1h")).release();
});

test("an acquisition that is aborted during its write gives the key back", async (t) => {
  const gateway = await proxy(t);
  gateway.mode = (path) => (path === "/put" ? "hold" : "forward");
  const controller = new AbortController();
  const locking = new Client([gateway.name], { token }).lock("own/aborted", "1h", { signal: controller.signal });
  const [deliver] = await once(gateway, "/put");
  controller.abort("stop");
  assert.deepEqual(await outcomes([locking]), ["stop"]);
  deliver();
  await once(gateway, "/delete");
  assert.equal(await kv.get("own/aborted"), undefined);
});

test("closing ends the leases and the waits", async () => {
  const client = new Client([NODE], { token });
  const lease = await client.lock("own/closed", "1h");
  const waiting = client.lock("own/closed", "1h");
  await setImmediate();
  client.close();
  await assert.rejects(waiting, { name: "Unavailable" });
  assert.ok(lease.signal.aborted);
  await lease.release();
});

test("wrong arguments and refusals are errors", async () => {
  const errors = await outcomes([
    ...["none", 15_000, undefined].map((ttl) => kv.lock("own/wrong", ttl)),
    kv.campaign("own/wrong", undefined, "1h"),
    kv.transaction([{ key: "own/wrong", ifValue: undefined }]),
    kv.lock("own/wrong", "1.9s"),
    kv.lock("other", "1h"),
  ]);
  assert.deepEqual(errors.map((error) => error.name), [...times(5, () => "TypeError"), "RangeError", "KvError"]);
});
