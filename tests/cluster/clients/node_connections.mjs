// Tests how the Node.js client uses its connections. NODE and CLIENT_TOKEN are as for only_node.mjs.

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { test } from "node:test";

import { Client } from "../../../clients/node/src/index.js";
import { outcomes, record, stub, times } from "./node_stubs.mjs";

const { NODE, CLIENT_TOKEN: token } = process.env;
const FROM_NODE = { Server: "kvstore", "X-KV-Version": "1" };
const ONE_ATTEMPT = { timeoutMs: 600_000, retryForMs: 0 };

const recordSockets = (t) => record(t, "net.client.socket", ({ socket }) => socket);
const names = (results) => results.map((result) => result?.name ?? result);

/** Returns a client with one idle connection to a stub, which leaves all further requests to `answer`. */
async function connected(t, answer, headers = FROM_NODE) {
  const server = await stub(t, (response, request) =>
    request.url.includes("first") ? response.writeHead(200, headers).end() : answer(response, request),
  );
  const client = new Client([server.name], ONE_ATTEMPT);
  await client.delete("first");
  return client;
}

/** Returns a client of a server that calls `answer` with the socket of each request. */
async function rawStub(t, answer) {
  const server = net.createServer((socket) => socket.on("data", () => answer(socket)).on("error", () => {}));
  await once(server.listen(0, "127.0.0.1"), "listening");
  const client = new Client([`127.0.0.1:${server.address().port}`], ONE_ATTEMPT);
  t.after(() => {
    client.close();
    server.close();
  });
  return client;
}

test("the plain writes of a tick share a connection, and each gets its own answer", async (t) => {
  const sockets = recordSockets(t);
  const kv = new Client([NODE], { token, ...ONE_ATTEMPT });
  await kv.put("own/burst", "");
  const keys = times(200, (number) => (number === 7 ? "other" : `own/burst/${number}`));
  const results = await outcomes(keys.map((key) => kv.put(key, key)));
  assert.equal(results[7].code, "outside_prefix");
  const rows = await kv.mget(keys.toSpliced(7, 1));
  assert.deepEqual(keys.toSpliced(7, 1).map((key) => rows.get(key).version), results.toSpliced(7, 1));

  const opened = sockets.length;
  const other = new Client([NODE], { token, ...ONE_ATTEMPT });
  await other.put("own/burst", "");
  await Promise.all(times(64, (number) => other.delete(`own/burst/${number}`)));
  assert.equal(sockets.length, opened + 1);
});

test("other writes have their own connections, as have all behind a proxy", async (t) => {
  const plain = (client) => client.put("a", "");
  for (const [write, headers] of [
    [(client) => client.put("a", "", { signal: new AbortController().signal })],
    [(client) => client.withOptions({ timeoutMs: 500_000 }).put("a", "")],
    [(client) => client.put("a", "", { condition: "absent" })],
    [(client) => client.put("a", "", { idempotencyKey: "mine" })],
    [(client) => client.put("a", "v".repeat(20_000))],
    [(client) => client.batch({ a: "" })],
    [plain, { ...FROM_NODE, Server: "a proxy" }],
    [plain, { server: "kvstore", "x-kv-version": "1" }],
  ]) {
    const sockets = new Set();
    const client = await connected(t, (response) => sockets.add(response.req.socket) && response.end(), headers);
    await Promise.all([plain(client), write(client)]);
    assert.equal(sockets.size, 2, String(write));
  }
});

test("when a shared connection breaks, each write without an answer has an unknown outcome", async (t) => {
  const responses = [];
  const client = await connected(t, (response, { socket }) => {
    if (responses.push(response) === 3) {
      responses[0].end(() => socket.end());
    }
  });
  const results = await outcomes(times(3, () => client.delete("a")));
  assert.deepEqual(names(results), [undefined, "UnknownOutcome", "UnknownOutcome"]);
  assert.equal(responses.length, 3);
});

test("the writes behind the last answer of a node that stops count as not sent", async (t) => {
  const client = await connected(t, (response) => response.writeHead(200, { Connection: "close" }).end());
  const results = await outcomes(times(3, () => client.delete("a")));
  assert.deepEqual(names(results), [undefined, "Unavailable", "Unavailable"]);
});

test("a response may be chunked, end with its connection, or follow an interim one", async (t) => {
  for (const response of [
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nva\r\n3\r\nlue\r\n0\r\n\r\n",
    "HTTP/1.0 200 OK\r\n\r\nvalue",
    "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nvalue",
  ]) {
    const client = await rawStub(t, (socket) => socket.end(response));
    assert.equal((await client.get("a")).text(), "value");
  }
});

test("a response that is cut or malformed is no answer", async (t) => {
  for (const response of [
    "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nval",
    "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nva\r\n",
    "HTTP/1.1 200 OK\r\nContent-Len",
    "HTTP/1.1 100 Continue\r\n\r\n",
    "-ERR unknown command\r\n",
  ]) {
    const client = await rawStub(t, (socket) => socket.end(response));
    assert.deepEqual(names(await outcomes([client.get("a"), client.delete("a")])), ["Unavailable", "UnknownOutcome"]);
  }
});

test("a response that nobody has asked for reaches no call", async (t) => {
  const response = (body) => `HTTP/1.1 200 OK\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
  const client = await rawStub(t, (socket) => socket.write(response("asked") + response("unasked")));
  assert.equal((await client.get("a")).text(), "asked");
  assert.equal((await client.get("a")).text(), "asked");
});

test("an idle connection is closed before the time that Keep-Alive names", async (t) => {
  const sockets = recordSockets(t);
  await connected(t, undefined, { "Keep-Alive": "timeout=30" });
  await connected(t, undefined, { "Keep-Alive": "timeout=1" });
  assert.deepEqual([sockets[0].timeout, sockets[1].destroyed], [29_000, true]);
});

test("a watch joins a character that arrives in two parts", async (t) => {
  const line = Buffer.from('{"next":"é"}\n');
  let stream;
  const server = await stub(t, (response) => {
    stream = response;
    response.write(Buffer.concat([line, line.subarray(0, 10)]));
  });
  const lines = new Client([server.name]).watch("");
  await lines.next();
  stream.write(line.subarray(10));
  assert.deepEqual((await lines.next()).value, { next: "é" });
  await lines.return();
});
