// Tests the mirrors, snapshots and hooks of the Node.js client. NODE and CLIENT_TOKEN are as for only_node.mjs.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";

import { Client, Unavailable } from "../../../clients/node/src/index.js";
import { outcomes, recordPaths, refusal, skippingClock, stub } from "./node_stubs.mjs";

const { NODE, CLIENT_TOKEN: token } = process.env;
const kv = new Client([NODE], { token });
const HOUR_MS = 3_600_000;

async function until(isTrue) {
  while (!isTrue()) {
    await setImmediate();
  }
}

test("a mirror ages while it is not confirmed, shows no part of a new state, and says what is wrong", async (t) => {
  const skip = skippingClock(t);
  let stream;
  const send = (...lines) => stream.write(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  const row = (key) => ({ key, value: "", version: "1" });
  let onResume = () => send({ state: "begin", next: "0" }, row("old"), { state: "end", next: "1" });
  const server = await stub(t, (response) => {
    stream = response;
    onResume();
  });
  const client = new Client([server.name]);
  const mirror = await client.mirror("");
  const { rows } = mirror;
  skip(HOUR_MS);
  // The client has read these lines when it comes back.
  send({ waiting_for: "other:1", next: "2" }, { state: "begin", next: "0" }, row("new"), { next: "0" });
  stream.end();
  await new Promise((resolve) => (onResume = resolve));
  assert.deepEqual([[...mirror.rows.keys()], mirror.ageMs >= HOUR_MS], [["old"], true]);
  send({ state: "begin", next: "0" }, row("newer"), { state: "end", next: "3" });
  await until(() => mirror.ageMs < HOUR_MS);
  assert.deepEqual([...mirror.rows.keys()], ["newer"]);

  onResume = () => refusal(401, "wrong_token")(stream);
  stream.end();
  await until(() => mirror.error);
  assert.deepEqual([mirror.error.code, mirror.rows.size], ["wrong_token", 1]);
  onResume = () => send({ state: "begin", next: "0" }, row("newest"), { state: "end", next: "4" });
  await until(() => mirror.error === undefined);
  assert.deepEqual([...rows.keys()], ["newest"]);

  onResume = () => refusal(401, "wrong_token")(stream);
  stream.end();
  await until(() => mirror.error);
  client.close();
  await until(() => mirror.error instanceof Unavailable);
});

test("the wait for a mirror ends with an abort or the client", async (t) => {
  const client = new Client([(await stub(t, () => {})).name]);
  const controller = new AbortController();
  const [aborted, closed] = [client.mirror("", { signal: controller.signal }), client.mirror("")];
  controller.abort("stop");
  assert.deepEqual(await outcomes([aborted]), ["stop"]);
  client.close();
  await assert.rejects(closed, Unavailable);
});

test("the gets of one tick keep their moments, which may be dates", async () => {
  const at = await kv.put("own/past", "old");
  await kv.put("own/past", "new");
  const rows = await Promise.all([kv.get("own/past", { at }), kv.get("own/past"), kv.get("own/past", { at })]);
  assert.deepEqual(rows.map((row) => row.text()), ["old", "new", "old"]);
  await assert.rejects(kv.get("own/past", { at: new Date(Date.now() - 24 * HOUR_MS) }), { status: 410 });
  await assert.rejects(kv.get("own/past", { at: new Date(NaN) }), TypeError);
});

test("each attempt has the headers of its call, and is reported in its context", async (t) => {
  const context = new AsyncLocalStorage();
  const received = [];
  const server = await stub(t, (response, { headers }) =>
    received.push(headers.traceparent) === 1 ? refusal(429, "rate_limited")(response) : response.end(),
  );
  const attempts = [];
  const client = new Client([server.name], {
    headers: () => ({ traceparent: context.getStore() }),
    onAttempt: ({ node, path, ms, error }) => attempts.push([context.getStore(), node, path, typeof ms, error?.code]),
  });
  await context.run("a", () => client.put("k", ""));
  await context.run("b", () => client.get("k"));
  await Promise.all(["c", "d"].map((name) => context.run(name, () => client.delete("k"))));
  await client.get("k");
  assert.deepEqual(received.sort(), ["a", "a", "b", "c", "d", undefined]);
  assert.deepEqual(attempts.slice(0, 3), [
    ["a", server.name, "/put", "number", "rate_limited"],
    ["a", server.name, "/put", "number", undefined],
    ["b", server.name, "/get", "number", undefined],
  ]);
});

test("a wrong token, header or idempotency key is an error, and sends nothing", async (t) => {
  const paths = recordPaths(t);
  for (const headers of [{ a: "b\r\nc: d" }, { "a b": "" }, { "Content-Length": "0" }, Promise.resolve({}), "a"]) {
    assert.throws(() => new Client([NODE], { headers }), TypeError);
    await assert.rejects(new Client([NODE], { headers: () => headers }).put("own/a", ""), TypeError);
  }
  for (const wrong of [() => "a\nb", async () => token]) {
    await assert.rejects(new Client([NODE], { token: wrong }).incr("own/a"), TypeError);
  }
  for (const receipts of [true, false]) {
    await assert.rejects(kv.withOptions({ receipts }).delete("own/a", { idempotencyKey: "a\r\nb: c" }), TypeError);
  }
  assert.throws(() => new Client([NODE], { onAttempt: "log" }), TypeError);
  assert.deepEqual(paths, []);
});
