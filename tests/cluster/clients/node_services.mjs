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

const texts = (rows) => Object.fromEntries(Array.from(rows, (row) => [row.key, row.text()]));

async function until(isTrue) {
  while (!isTrue()) {
    await setImmediate();
  }
}

test("a mirror begins with the rows, and follows their changes", async () => {
  await kv.batch({ "own/map/a": "1", "own/map/b": "2" });
  using mirror = await kv.mirror("own/map/");
  const { rows } = mirror;
  assert.deepEqual(texts(rows.values()), { "own/map/a": "1", "own/map/b": "2" });
  await kv.batch({ "own/map/a": null, "own/map/c": "3" });
  await until(() => rows.has("own/map/c") && !rows.has("own/map/a"));
  assert.equal(mirror.error, undefined);
});

test("a mirror ages while it is not confirmed, and shows no part of a new state", async (t) => {
  const skip = skippingClock(t);
  let stream;
  const send = (...lines) => stream.write(lines.map((line) => `${JSON.stringify(line)}\n`).join(""));
  const row = (key) => ({ key, value: "", version: "1" });
  let onResume = () => send({ state: "begin", next: "0" }, row("old"), { state: "end", next: "1" });
  const server = await stub(t, (response) => {
    stream = response;
    onResume();
  });
  using mirror = await new Client([server.name]).mirror("");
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
});

test("the wait for a mirror ends with a refusal, an abort or the client", async (t) => {
  await assert.rejects(kv.mirror("other/"), { code: "outside_prefix" });
  const client = new Client([(await stub(t, () => {})).name]);
  const controller = new AbortController();
  const [aborted, closed] = [client.mirror("", { signal: controller.signal }), client.mirror("")];
  controller.abort("stop");
  assert.deepEqual(await outcomes([aborted]), ["stop"]);
  client.close();
  await assert.rejects(closed, Unavailable);
});

test("gets and scans read the past", async () => {
  const old = { "own/past/a": "1", "own/past/b": "2", "own/past/c": "3" };
  const [{ version: at }] = await kv.transaction(Object.entries(old).map(([key, value]) => ({ key, value })));
  await kv.transaction([{ key: "own/past/a", value: "new" }, { key: "own/past/c", delete: true }]);
  const rows = await Promise.all([kv.get("own/past/a", { at }), kv.get("own/past/a"), kv.get("own/past/c", { at })]);
  assert.deepEqual(rows.map((row) => row.text()), ["1", "new", "3"]);
  assert.equal((await kv.get("own/past/a", { at })).text(), "1");
  assert.deepEqual(texts((await kv.mget(Object.keys(old), { at })).values()), old);
  assert.deepEqual(texts(await Array.fromAsync(kv.scan("own/past/", { at, pageRows: 1 }))), old);
  await assert.rejects(kv.get("own/past/a", { at: new Date(Date.now() - 24 * HOUR_MS) }), { status: 410 });
  await assert.rejects(kv.get("own/past/a", { at: new Date(NaN) }), TypeError);

  const snapshot = kv.scan("own/past/", { at: "now", pageRows: 1 });
  await snapshot.next();
  await kv.put("own/past/b", "later");
  assert.deepEqual(texts(await Array.fromAsync(snapshot)), { "own/past/b": "2" });
});

test("a token may change", async () => {
  let current = "another-token-of-this-length";
  const client = new Client([NODE], { token: () => current });
  await assert.rejects(client.get("own/absent"), { code: "wrong_token" });
  current = `${token}\n`;
  assert.equal(await client.get("own/absent"), undefined);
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
