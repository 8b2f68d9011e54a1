// What the tests of the Node.js client share.

import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import http from "node:http";
import net from "node:net";

export const times = (count, call) => Array.from({ length: count }, (_, number) => call(number));
export const outcomes = async (calls) => (await Promise.allSettled(calls)).map(({ value, reason }) => reason ?? value);

/** Returns the list to which the messages of a diagnostics channel are added during the test. */
export function record(t, channel, pick) {
  const seen = [];
  const listener = (message) => seen.push(pick(message));
  subscribe(channel, listener);
  t.after(() => unsubscribe(channel, listener));
  return seen;
}

/** Returns the list to which the paths of all requests are added during the test. */
export function recordPaths(t) {
  const paths = [];
  const { write } = net.Socket.prototype;
  t.mock.method(net.Socket.prototype, "write", function (text, ...rest) {
    paths.push(...Array.from(String(text).matchAll(/(?:GET|POST) (\/\w+)/g), ([, path]) => path));
    return write.call(this, text, ...rest);
  });
  return paths;
}

/** Starts a server that calls `answer` for each request. */
export async function stub(t, answer) {
  const server = http.createServer((request, response) => answer(response, request));
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  return Object.assign(server, { name: `127.0.0.1:${server.address().port}` });
}

export const refusal = (status, error) => (response) => response.writeHead(status).end(JSON.stringify({ error }));

/** Lets the wall clock jump ahead during the test, as after a suspend. Returns the function that does so. */
export function skippingClock(t) {
  const { now } = Date;
  let skippedMs = 0;
  t.mock.method(Date, "now", () => now() + skippedMs);
  return (ms) => (skippedMs += ms);
}
