// The requests of the key browser. Keys travel only in the query or in JSON, because a browser resolves ".." in a path.

import { send } from "./helpers.js";

const PAGE_ENTRIES = 50;
/** The longest value must arrive within this time. */
const TIMEOUT_MS = 30_000;
/** A value must outlast the write that puts it back. */
const PUT_BACK_MARGIN_MS = 5000;

/** How far the node's clock was ahead of the browser's at the last response. */
let clockOffsetMs = 0;
const nodeTime = () => Date.now() + clockOffsetMs;

/** Resolves to a successful response, or throws an error with the `status`, and the node's `code` and `prefixes`. A body makes it a POST. */
async function request(path, parameters, body, headers) {
  const query = Object.entries(parameters).filter(([, it]) => it).map(([name, it]) => `${name}=${encodeURIComponent(it)}`);
  const options = { headers: { ...headers, Accept: "application/json" }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  if (body) Object.assign(options, { method: "POST", body: JSON.stringify(body) });
  const response = await send(`${path}?${query.join("&")}`, options).catch(() => undefined);
  const date = Date.parse(response?.headers.get("Date"));
  if (date) clockOffsetMs = date - Date.now();
  if (response?.ok) return response;
  const { error: code, message, outcome, prefixes } = (await response?.json().catch(() => undefined)) ?? {};
  const status = response?.status;
  const cause = status ? `The node answers ${status}${message ? `: ${message}` : ""}.` : "The node does not answer.";
  const isUnknown = body && outcome !== "not_applied" && !(status < 500);
  throw Object.assign(new Error(isUnknown ? `${cause} The change may have been applied: read the key again.` : cause), { code, status, prefixes });
}

/** Reads from a majority, so that the page sees its own writes, or else from one replica. The result or the error then has a `warning`. */
async function read(path, parameters) {
  try {
    return { response: await request(path, { ...parameters, consistency: "quorum" }) };
  } catch (error) {
    if (!(error.status >= 500)) throw error;
    const warning = "No majority of the replicas answers, so this may be out of date.";
    const response = await request(path, { ...parameters, consistency: "one" }).catch((error) => {
      throw error.code === "not_found" ? Object.assign(error, { warning }) : error;
    });
    return { response, warning };
  }
}

/** Lists one page of a level. Each entry has a `prefix`, or a `key` with its `bytes`. `next` is a cursor or null. */
export async function listLevel(prefix, delimiter, cursor) {
  const { response, warning } = await read("scan", { prefix, delimiter, cursor, limit: PAGE_ENTRIES, format: "ndjson", sizes: true });
  return { ...(await pageOf(response)), warning };
}

async function pageOf(response) {
  const lines = (await response.text()).split("\n").filter(Boolean).map((it) => JSON.parse(it));
  const next = response.headers.get("X-KV-Cursor");
  if (!next && !lines.at(-1)?.end) throw new Error("The list is incomplete: a proxy must pass on X-KV-Cursor.");
  return { entries: lines.filter((it) => !it.end), next };
}

export async function readKey(key) {
  const { response, warning } = await read("get", { key });
  const [version, ttl] = ["X-KV-Version", "X-KV-TTL"].map((name) => response.headers.get(name));
  return { key, bytes: new Uint8Array(await response.arrayBuffer()), version, ttl, warning };
}

/** Learns the right of the token from an empty batch, which writes nothing. */
export const mayWrite = () => request("batch", {}, { items: [] }).then(() => true, (error) => error.code !== "read_only_token");

const base64 = (bytes) => btoa(Array.from(bytes, (it) => String.fromCharCode(it)).join(""));

export const createKey = (key, bytes, ttl) => request("put", { if: "absent", ttl }, { key, base64: base64(bytes) });
// An expired value keeps its version, so without `present` an edit would bring it back for ever.
export const updateKey = ({ key, version }, bytes) => request("put", { if: `present,${version}`, ttl: "keep" }, { key, base64: base64(bytes) });
export const deleteKey = ({ key, version }) => request("delete", { if: `present,${version}` }, { key });

/** Lists one page of the values and deletions of a key, newest first. A value has `bytes`. */
export async function listHistory(key, cursor) {
  const { entries, next } = await pageOf(await request("history", { key, cursor, limit: PAGE_ENTRIES, format: "ndjson" }));
  const bytesOf = (entry) => (entry.base64 ? Uint8Array.from(atob(entry.base64), (it) => it.charCodeAt(0)) : new TextEncoder().encode(entry.value));
  return { entries: entries.map((it) => (it.deleted ? it : { ...it, bytes: bytesOf(it) })), next };
}

/** Resolves to true if history may have a write of the key. A page without entries proves nothing unless it is the last. */
export const hasHistory = (key) => request("history", { key, limit: 1, format: "ndjson" }).then(pageOf).then(({ entries, next }) => entries.length > 0 || next !== null, () => false);

export const hasExpired = ({ ends }) => ends <= nodeTime();

/** Writes an entry of the history again with its expiry, if `newest` still describes the key. */
export async function putBack(key, { bytes, ends }, newest) {
  // A put whose expiry has passed deletes the key. Only the node can rule that out, because the request may be delayed.
  const headers = ends && { "X-KV-Until": ends - PUT_BACK_MARGIN_MS };
  // A tombstone may have been purged, so its version is no safe condition.
  const condition = newest.deleted || hasExpired(newest) ? "absent" : newest.version;
  return request("put", { if: condition, ends, ttl: !ends && "none" }, { key, base64: base64(bytes) }, headers).catch((error) => {
    throw error.code === "too_late" ? new Error("That value has expired or is about to, so nothing was written.") : error;
  });
}
