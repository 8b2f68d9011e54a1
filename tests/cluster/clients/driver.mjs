// Makes calls of the Node.js client for drivers.py. A request is a line of JSON, and so is its reply.

import { appendFileSync, existsSync, readFileSync, rmSync } from "node:fs";
import { createInterface } from "node:readline";

import { Client } from "../../../clients/node/src/index.js";
import { Lease } from "../../../clients/node/src/lease.js";
import { Mirror } from "../../../clients/node/src/mirror.js";

const realNow = performance.now.bind(performance);
let skippedMs = 0;
performance.now = () => realNow() + skippedMs;

// The objects whose methods can be called. Clients, iterators, leases and mirrors are added, and named by their index.
const objects = [{ open, skip: (ms) => (skippedMs += ms) }];

function open(nodes, { hooks, ...options }) {
  return new Client(nodes, hooks === undefined ? options : { ...options, ...hooksIn(hooks) });
}

/** Returns the functions that hooks.py describes. */
function hooksIn(folder) {
  const read = (name) => {
    if (existsSync(`${folder}/${name}.fails`)) {
      rmSync(`${folder}/${name}.fails`);
      throw new Error(`no ${name}`);
    }
    return readFileSync(`${folder}/${name}`, "utf8");
  };
  return {
    token: () => read("token"),
    headers: () => ({ traceparent: read("traceparent") }),
    onAttempt: ({ node, path, ms, error }) =>
      appendFileSync(`${folder}/attempts`, `${JSON.stringify([node, path, ms / 1000, error?.name])}\n`),
  };
}

function decode(_name, value) {
  if (value?.$bytes !== undefined) {
    return Buffer.from(value.$bytes, "hex");
  }
  if (value?.guardOf !== undefined) {
    return objects[value.guardOf].guard;
  }
  return value?.$integer === undefined ? value : BigInt(value.$integer);
}

function encode(_name, value) {
  if (value instanceof Client || value?.[Symbol.asyncIterator]) {
    return objects.push(value) - 1;
  }
  if (value instanceof Lease) {
    const { token, guard, signal } = value;
    const methods = { token: () => token, isHeld: () => !signal.aborted, release: () => value.release() };
    return objects.push({ guard, ...methods }) - 1;
  }
  if (value instanceof Mirror) {
    return objects.push({ rows: () => value.rows, ageMs: () => value.ageMs, stop: () => value.close() }) - 1;
  }
  if (value instanceof Map) {
    return Object.fromEntries(value);
  }
  if (value?.value instanceof Uint8Array) {
    return { $row: [value.key, value.value.toString("hex"), value.version, value.ttlSeconds] };
  }
  return typeof value === "bigint" ? { $integer: String(value) } : value;
}

createInterface({ input: process.stdin }).on("line", async (line) => {
  const { id, object, method, args } = JSON.parse(line, decode);
  try {
    console.log(JSON.stringify({ id, result: await objects[object][method](...args) }, encode));
  } catch (error) {
    const { name, message, code, items } = error;
    console.log(JSON.stringify({ id, error: name, message, code, items }, encode));
  }
});
