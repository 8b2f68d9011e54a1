// Makes calls of the Node.js client for drivers.py. A request is a line of JSON, and so is its reply.

import { createInterface } from "node:readline";

import { Client } from "../../../clients/node/src/index.js";

const realNow = performance.now.bind(performance);
let skippedMs = 0;
performance.now = () => realNow() + skippedMs;

// The objects whose methods can be called. Clients and iterators are added, and are named by their index.
const objects = [{ open: (nodes, options) => new Client(nodes, options), skip: (ms) => (skippedMs += ms) }];

function decode(_name, value) {
  if (value?.$bytes !== undefined) {
    return Buffer.from(value.$bytes, "hex");
  }
  return value?.$integer === undefined ? value : BigInt(value.$integer);
}

function encode(_name, value) {
  if (value instanceof Client || value?.[Symbol.asyncIterator]) {
    return objects.push(value) - 1;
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
