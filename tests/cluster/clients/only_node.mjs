// Tests what only the Node.js client has. The node in NODE limits CLIENT_TOKEN to keys that begin with "own/".

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import dns from "node:dns";
import { getEventListeners, once } from "node:events";
import net from "node:net";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";

import { Client, Unavailable } from "../../../clients/node/src/index.js";
import { outcomes, record, recordPaths, refusal, stub, times } from "./node_stubs.mjs";

const { NODE, CLIENT_TOKEN: token } = process.env;
const kv = new Client([NODE], { token });

test("a value is text only if it is UTF-8", async () => {
  await kv.batch({ "own/bytes": Uint8Array.of(0x22, 0xff, 0x22), "own/marked": "\ufeffa" });
  const row = await kv.get("own/bytes");
  assert.throws(() => row.text(), TypeError);
  assert.throws(() => row.json(), TypeError);
  assert.equal((await kv.get("own/marked")).text(), "\ufeffa");
});

test("gets of one tick are merged, with the results of single gets", async (t) => {
  await kv.batch({ "own/bytes": Uint8Array.of(0xcd, 0xcc), "own/json": '{"a":"é"}', "own/empty": "" });
  const keys = ["own/bytes", "own/json", "own/empty", "own/absent", "own/bytes"];
  const single = [];
  for (const key of keys) {
    single.push(await kv.get(key));
  }
  const paths = recordPaths(t);
  const merged = await Promise.all(times(150, (number) => kv.get(keys[number % keys.length])));
  assert.deepEqual(paths, ["/mget", "/mget"]);
  assert.deepEqual(merged, times(30, () => single).flat());
  assert.deepEqual(merged[1].json(), { a: "é" });
  merged[0].value.fill(0);
  assert.deepEqual(merged[4], single[4]);
});

test("the time that a merged get has left does not depend on the client's clock", async (t) => {
  await kv.put("own/expiring", "", { ttl: "1h" });
  t.mock.method(Date, "now", () => 0);
  const [row] = await Promise.all(times(2, () => kv.get("own/expiring")));
  assert.ok(row.ttlSeconds > 3000 && row.ttlSeconds <= 3602, `${row.ttlSeconds}`);
});

test("a refused key fails only its own get", async (t) => {
  await kv.put("own/good", "1");
  const paths = recordPaths(t);
  const codes = { other: "outside_prefix", "": "missing_key", [`own/${"k".repeat(5000)}`]: "key_too_long" };
  for (const [key, code] of Object.entries(codes)) {
    const [row, error] = await outcomes([kv.get("own/good"), kv.get(key)]);
    assert.deepEqual([row.text(), error.code, paths.splice(0)], ["1", code, ["/mget", "/get", "/get"]]);
  }
});

test("only a refusal for the size or for a key leads to single gets", async (t) => {
  const paths = recordPaths(t);
  for (const [answer, singleGets] of [
    [refusal(400, "too_many_keys"), 2],
    [refusal(413), 2],
    [refusal(503, "damaged"), 2],
    [refusal(503, "overloaded"), 0],
    [refusal(429, "rate_limited"), 0],
    [refusal(504, "timeout"), 0],
    [(response) => response.destroy(), 0],
  ]) {
    const client = new Client([(await stub(t, answer)).name], { retryForMs: 0 });
    await outcomes([client.get("a"), client.get("b")]);
    assert.deepEqual(paths.splice(0), ["/mget", ...times(singleGets, () => "/get")]);
  }
});

test("retries and single gets share a budget, which grows with time", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const server = await stub(t, (response, { url }) => refusal(url.startsWith("/mget") ? 400 : 503)(response));
  const client = new Client([server.name], { retryForMs: 0 });
  const paths = recordPaths(t);
  for (const allowed of [100, 10]) {
    const errors = await outcomes(times(150, (number) => client.get(`${number}`)));
    assert.ok(errors.every((error) => error instanceof Unavailable));
    assert.equal(paths.splice(0).length, 2 + allowed);
    now += 1000;
  }
});

test("retries that are served do not use up the budget", async (t) => {
  t.mock.method(performance, "now", () => 0);
  // For a client that is older than the mock, the clock would go back, and take its budget with it.
  const client = new Client([NODE], { token });
  const rows = await outcomes(times(200, (number) => client.get(number % 100 === 0 ? "other" : "own/absent")));
  assert.equal(rows.filter((row) => row === undefined).length, 198);
});

for (const code of ["damaged", "unavailable"]) {
  test(`a key that is ${code} leaves a budget for the gets that are merged with it`, async (t) => {
    // While the clock stands still, the budget does not grow, and the bad key is retried until the test ends.
    t.mock.method(performance, "now", () => 0);
    const controller = new AbortController();
    const { signal } = controller;
    t.after(() => controller.abort());
    const server = await stub(t, (response, { url }) =>
      url.includes("good") ? response.end("served") : refusal(503, code)(response),
    );
    const client = new Client([server.name]);
    for (let round = 0; round < 150; round++) {
      client.get("bad", { signal }).catch(() => {});
      assert.equal((await client.get("good", { signal: AbortSignal.timeout(20_000) })).text(), "served");
    }
  });
}

test("a retry waits as long as Retry-After says", async (t) => {
  const server = await stub(t, (response) => response.writeHead(429, { "Retry-After": 60 }).end());
  const paths = recordPaths(t);
  await assert.rejects(new Client([server.name]).get("a"), { name: "Unavailable", retryAfterMs: 60_000 });
  assert.equal(paths.length, 1);
});

test("calls and connections are bounded, and an abort frees them", async (t) => {
  let answer;
  const server = await stub(t, (response) => answer(response));
  const client = new Client([server.name], { maxCalls: 70, timeoutMs: 600_000 });
  const controller = new AbortController();
  const { signal } = controller;
  const arrived = new Promise((resolve) => {
    let requests = 0;
    answer = () => ++requests === 64 && resolve();
  });
  const writes = outcomes(times(70, () => client.delete("a", { signal })));
  await assert.rejects(client.get("a"), /maxCalls/);
  await arrived;
  assert.equal(getEventListeners(signal, "abort").length, 1);
  controller.abort();
  const names = (await writes).map((error) => error.name);
  assert.deepEqual(names, [...times(64, () => "UnknownOutcome"), ...times(6, () => "AbortError")]);
  answer = (response) => response.end();
  await Promise.all(times(70, () => client.delete("a")));
});

test("calls that wait for the budget leave room for others", async (t) => {
  t.mock.method(performance, "now", () => 0);
  const server = await stub(t, (response, { url }) =>
    url.startsWith("/get") ? response.end("served") : refusal(503, "overloaded")(response),
  );
  const client = new Client([server.name], { maxCalls: 200 });
  // While the clock stands still, the budget does not grow, and a write that waits for it does so for ever.
  const signal = AbortSignal.timeout(60_000);
  const ended = Promise.withResolvers();
  let count = 0;
  const writes = times(200, () => client.delete("a", { signal }).catch(() => ++count === 100 && ended.resolve()));
  await ended.promise;
  assert.equal((await client.get("a", { signal })).text(), "served");
  client.close();
  await Promise.all(writes);
});

/** Fills the queue of a key, lets a caller give up after `deadlineMs`, and returns what a test needs to go on. */
async function learnDeadline(t, deadlineMs) {
  const clock = { now: 0 };
  t.mock.method(performance, "now", () => clock.now);
  const released = Promise.withResolvers();
  const received = [];
  const server = await stub(t, async (response, { headers, url }) => {
    if (url !== "/ready") {
      received.push(headers["idempotency-key"]);
      await released.promise;
    }
    response.end();
  });
  const client = new Client([server.name], { timeoutMs: 6_000_000 });
  const write = (idempotencyKey, signal) => client.delete("a", { condition: "present", idempotencyKey, signal });
  const first = times(8, () => write("first"));
  const controller = new AbortController();
  const impatient = write("impatient", controller.signal);
  clock.now += deadlineMs;
  controller.abort();
  await assert.rejects(impatient, { name: "AbortError" });
  const release = () => Promise.all([released.resolve(), ...first]);
  return { clock, write, release, received };
}

test("a call that has spent most of the callers' deadline in a queue is not sent", async (t) => {
  const { clock, write, release, received } = await learnDeadline(t, 600_000);
  const controller = new AbortController();
  const late = write("late", controller.signal);
  const withoutDeadline = write("without deadline");
  clock.now += 400_000;
  await Promise.all([write("fresh", controller.signal), withoutDeadline, release()]);
  controller.abort();
  await assert.rejects(late, { name: "AbortError" });
  assert.deepEqual(received.filter((name) => name !== "first").sort(), ["fresh", "without deadline"]);
});

test("a call that outlasts the callers' deadline is sent", async (t) => {
  const { clock, write, release } = await learnDeadline(t, 200);
  const patient = write("patient", new AbortController().signal);
  clock.now += 150;
  await Promise.all([patient, release()]);
});

test("an abort ends only its own call", async () => {
  const controller = new AbortController();
  const { signal } = controller;
  const gets = outcomes([kv.get("own/absent", { signal }), kv.get("own/absent")]);
  await setImmediate();
  controller.abort("stop");
  assert.deepEqual(await gets, ["stop", undefined]);
  const iterators = [kv.scan("own/", { signal }), kv.watch("own/", { signal })];
  const late = [kv.put("own/late", "", { signal }), ...iterators.map((iterator) => iterator.next())];
  assert.deepEqual(await outcomes(late), ["stop", "stop", "stop"]);
  assert.equal(await kv.get("own/late"), undefined);
});

test("a call leaves no listener on its signal", async () => {
  const { signal } = new AbortController();
  await Promise.all([kv.get("own/absent", { signal }), kv.delete("own/absent", { signal })]);
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("callers that abort their gets get away from a frozen node", async (t) => {
  let frozen;
  const controller = new AbortController();
  function answer(response, request) {
    frozen ??= request.headers.host;
    if (request.headers.host === frozen) {
      controller.abort();
    } else {
      response.end("served");
    }
  }
  const client = new Client([(await stub(t, answer)).name, (await stub(t, answer)).name], { retryForMs: 0 });
  await outcomes(times(2, () => client.get("a", { signal: controller.signal })));
  assert.equal((await client.get("a")).text(), "served");
});

test("aborted gets do not lead back to a frozen node", async (t) => {
  let frozen;
  let controller;
  function answer(response, { headers, url }) {
    frozen ??= headers.host;
    if (url.startsWith("/get")) {
      controller.abort();
    } else if (headers.host === frozen) {
      response.destroy();
    } else {
      response.end();
    }
  }
  const client = new Client([(await stub(t, answer)).name, (await stub(t, answer)).name]);
  t.after(() => client.close());
  await client.delete("a");
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  for (let round = 0; round < 20; round++) {
    now += 60_000;
    controller = new AbortController();
    await assert.rejects(client.get("a", { signal: controller.signal }), { name: "AbortError" });
    await client.delete("a");
  }
});

test("each value owns its bytes", async () => {
  await kv.batch({ "own/value/a": "a", "own/value/b": "b" }, { ends: new Date(Date.now() + 3_600_000) });
  const rows = [
    await kv.get("own/value/a"),
    ...(await Promise.all([kv.get("own/value/a"), kv.get("own/value/b")])),
    (await kv.scan("own/value/").next()).value,
    (await kv.transaction([{ key: "own/value/a" }]))[0].row,
  ];
  for (const { value } of rows) {
    assert.ok(Buffer.isBuffer(value));
    assert.equal(value.buffer.byteLength, 1);
  }
});

test("an answer that arrives while the event loop is blocked counts", async (t) => {
  const timeoutMs = 1000;
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1.5 * timeoutMs);
  const server = await stub(t, (response) => response.end(block));
  await new Client([server.name], { timeoutMs }).delete("a");
});

test("closing ends the retries of a get of the same tick", async (t) => {
  const server = await stub(t, (response) => response.writeHead(429, { "Retry-After": 600 }).end());
  const client = new Client([server.name], { retryForMs: 6_000_000 });
  const get = client.get("a");
  client.close();
  await assert.rejects(get, Unavailable);
});

test("a write avoids a connection that the node has just closed", async (t) => {
  const server = await stub(t, (response) => response.end());
  const client = new Client([server.name]);
  await client.delete("a");
  server.closeAllConnections();
  await client.delete("a");
});

test("an idle connection is closed before a proxy would close it", async (t) => {
  const sockets = record(t, "net.client.socket", ({ socket }) => socket);
  await new Client([NODE], { token }).get("own/absent");
  await setImmediate();
  assert.equal(sockets[0].timeout, 50_000);
  sockets[0].emit("timeout");
  assert.ok(sockets[0].destroyed);
});

test("a slow lookup is shared, and does not count as connecting", async (t) => {
  const server = await stub(t, (response) => response.end());
  let lookups;
  const lookup = t.mock.method(dns, "lookup");
  lookup.mock.mockImplementationOnce(async (_host, _options, done) => {
    // This is longer than a connection may take.
    await setTimeout(3200);
    lookups = lookup.mock.callCount();
    done(null, [{ address: "127.0.0.1", family: 4 }]);
  });
  const client = new Client([`localhost:${server.address().port}`], { timeoutMs: 60_000, retryForMs: 0 });
  await Promise.all([client.delete("a"), client.withOptions({ timeoutMs: 1000, retryForMs: 60_000 }).get("b")]);
  assert.equal(lookups, 1);
});

test("a name that hangs takes one thread of the resolver, however many clients use it", async (t) => {
  const server = await stub(t, (response) => response.end("served"));
  const hanging = [];
  t.after(() => hanging.forEach((done) => done(new Error("no such name"))));
  t.mock.method(dns, "lookup", (host, _options, done) =>
    host === "hangs.test" ? hanging.push(done) : done(null, [{ address: "127.0.0.1" }]),
  );
  const nodes = ["hangs.test:1", `works.test:${server.address().port}`];
  const rows = await Promise.all(times(40, () => new Client(nodes, { timeoutMs: 600_000 }).get("a")));
  assert.ok(rows.every((row) => row.text() === "served"));
  assert.equal(hanging.length, 1);
});

test("a failure does not win a hedge, but a node's verdict does", async (t) => {
  for (const [failure, expected] of [
    [(response) => response.writeHead(404).end("<html>"), "slow"],
    [refusal(400, "Bad Request"), "slow"],
    [refusal(401, "wrong_token"), "slow"],
    [refusal(500, "internal"), "slow"],
    [refusal(404, "not_found"), undefined],
  ]) {
    // The third node is asked after the second has failed. Only then does the first answer.
    const responses = [];
    const steps = [() => {}, failure, () => responses[0].end("slow")];
    const answer = (response) => steps[responses.push(response) - 1](response);
    const servers = await Promise.all(times(3, () => stub(t, answer)));
    const client = new Client(servers.map((server) => server.name), { timeoutMs: 600_000 });
    assert.equal((await client.get("a"))?.text(), expected);
  }
});

test("a read that a proxy refuses goes on to the other nodes", async (t) => {
  let refusals = 2;
  const answer = (response) => (refusals-- > 0 ? response.writeHead(404).end("<html>") : response.end("served"));
  const servers = await Promise.all(times(3, () => stub(t, answer)));
  const client = new Client(servers.map((server) => server.name), { retryForMs: 0 });
  assert.equal((await client.get("a")).text(), "served");
  refusals = 3;
  await assert.rejects(client.get("a"), { name: "KvError", status: 404 });
});

/** Resolves to a port that drops the packets of new connections, because its queue is full. */
async function unreachablePort(t) {
  const program = `
    import { createServer } from "node:net";
    const server = createServer().listen({ host: "127.0.0.1", port: 0, backlog: 1 }, () => {
      process.stdout.write(String(server.address().port), () => process.kill(process.pid, "SIGSTOP"));
    });`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", program]);
  t.after(() => child.kill("SIGKILL"));
  const port = Number(await once(child.stdout, "data"));
  const fillers = times(2, () => net.connect(port, "127.0.0.1").on("error", () => {}));
  t.after(() => fillers.forEach((socket) => socket.destroy()));
  await Promise.all(fillers.map((socket) => once(socket, "connect")));
  return port;
}

test("each address of a name gets its turn", async (t) => {
  const server = await stub(t, (response) => response.end());
  const ports = { dropping: await unreachablePort(t), serving: server.address().port };
  const addresses = ["dropping", "dropping", "serving", "dropping"].map((address) => ({ address }));
  t.mock.method(dns, "lookup", (_host, _options, done) => done(null, addresses));
  const { connect } = net;
  t.mock.method(net, "connect", ({ host }) => connect(ports[host], "127.0.0.1"));
  await new Client(["name:1"], { timeoutMs: 60_000, retryForMs: 0 }).delete("a");
});

test("a write whose connection is overdue goes to another node", async (t) => {
  const writes = [];
  const first = await stub(t, (response) => response.end());
  const second = await stub(t, (response, { url }) => response.end(String(writes.push(url.split("?")[0]))));
  const client = new Client([first.name], { timeoutMs: 60_000, retryForMs: 0 });
  await client.delete("a");
  await setImmediate();
  client.close();
  client.setNodes([first.name, second.name]);
  const dropping = await unreachablePort(t);
  const { connect } = net;
  t.mock.method(net, "connect", ({ port }) => connect(port === first.address().port ? dropping : port, "127.0.0.1"));
  await client.delete("a");
  assert.equal(writes.at(-1), "/delete");
});

test("a connection whose caller has left is finished, and serves the next call", async (t) => {
  const server = await stub(t, (response) => response.end());
  const controller = new AbortController();
  const sockets = record(t, "net.client.socket", ({ socket }) => (controller.abort(), socket));
  const client = new Client([server.name]);
  await assert.rejects(client.delete("a", { signal: controller.signal }), { name: "AbortError" });
  if (sockets[0].connecting) {
    await once(sockets[0], "connect");
  }
  await client.delete("a");
  assert.equal(sockets.length, 1);
});

test("a connection is opened for callers who have no time to connect and to get an answer", async (t) => {
  const controller = new AbortController();
  const server = await stub(t, () => controller.abort());
  await assert.rejects(new Client([server.name]).get("a", { signal: controller.signal }), { name: "AbortError" });
  await once(server, "connection");
});

test("only gets with the same options are merged", async (t) => {
  const paths = recordPaths(t);
  const other = () => kv.withOptions({ consistency: "one" });
  await Promise.all([other().get("own/a"), kv.get("own/b"), other().get("own/c")]);
  assert.deepEqual(paths.sort(), ["/get", "/mget"]);
});

test("an idle client lets the process end", () => {
  const program = `
    const { Client } = await import("${new URL("../../../clients/node/src/index.js", import.meta.url)}");
    const kv = new Client(["${NODE}"], { token: "${token}", timeoutMs: 600_000 });
    await kv.put("own/idle", "");
    for await (const line of kv.watch("own/")) break;
    await kv.watch("own/").next();
    kv.close();
    await kv.get("own/idle");`;
  execFileSync(process.execPath, ["--input-type=module", "-e", program], { timeout: 50_000 });
});

test("wrong arguments are errors, and send nothing", async (t) => {
  const paths = recordPaths(t);
  const errors = await outcomes([
    ...[60, "60", NaN, `${NaN}s`, null].map((ttl) => kv.put("own/a", "", { ttl })),
    ...[{}, 5, undefined, "\ud800"].map((value) => kv.put("own/a", value)),
    ...[["a", "b"], undefined, "\ud800"].map((key) => kv.delete(key)),
    ...[NaN, 0.5, 2 ** 53].map((by) => kv.incr("own/a", { by })),
    ...["absent", { if: "absent" }].map((options) => kv.put("own/a", "", options)),
    kv.get("own/a", { signal: new AbortController() }),
    kv.mget("ab"),
    ...[Promise.resolve({ "own/a": "" }), kv.scan("own/"), () => {}].map((values) => kv.batch(values)),
    ...["1h", new Date(NaN)].map((ends) => kv.batch({ "own/a": "" }, { ends })),
    ...[{ limit: -1 }, { limit: NaN }, { reverse: "false" }].map((options) => kv.scan("own/", options).next()),
    kv.delete("own/a", Promise.resolve({ condition: "absent" })),
    kv.batch({ "own/a": undefined }),
    ...["value", "by", "delete"].map((action) => kv.transaction([{ key: "own/a", [action]: undefined }])),
    kv.get("own/a", new AbortController().signal),
  ]);
  errors.forEach((error, index) => assert.ok(error instanceof TypeError, `${index}: ${error}`));
  assert.deepEqual(paths, []);
  assert.throws(() => new Client(NODE), TypeError);
  for (const options of [{ timeoutMs: NaN }, { timeoutMs: 0 }, { maxCalls: 0 }]) {
    assert.throws(() => new Client([NODE], options), RangeError);
  }
  assert.throws(() => new Client([NODE], { tls: {} }), /https/);
});
