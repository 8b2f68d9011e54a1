// The public types. The JavaScript beside this file is checked against them.

/// <reference lib="esnext.disposable" />

export type Value = string | Uint8Array;
/** A number must be a safe integer. */
export type Integer = number | bigint;
export type Duration = `${number}${"ms" | "s" | "m" | "h" | "d"}`;
/** "none" removes an expiry, and "keep" lets a put keep it. */
export type Ttl = Duration | "none" | "keep";

export interface RequestOptions {
  /** The default is "quorum". */
  consistency?: "one" | "quorum" | "local_quorum" | "all";
  /** The time to wait for one node, by default 10 s. */
  timeoutMs?: number;
  /** The time after which no further attempt begins, by default 30 s. */
  retryForMs?: number;
  /**
   * By default, increments, transactions and conditional writes get a random idempotency key, so that they can be
   * repeated. With false they cost less, but end as `UnknownOutcome` if their answer is lost.
   */
  receipts?: boolean;
}

export interface ClientOptions extends RequestOptions {
  /** A function is called for each attempt, so that the token can change. */
  token?: string | undefined | (() => string | undefined);
  /** Further headers. A function is called for each attempt, in the async context of its call. */
  headers?: Headers | (() => Headers);
  /** Is called after each attempt, in the async context of its call. What it throws is an uncaught exception. */
  onAttempt?: (attempt: Attempt) => void;
  /** The most calls in progress, by default 10,000. Further calls fail at once with `Unavailable`. */
  maxCalls?: number;
  /** Certificates in PEM, for https:// URLs. Only a proxy may ask for `cert` and `key`. */
  tls?: { ca?: Value | Value[]; cert?: Value; key?: Value };
}

export type Headers = Record<string, string | undefined>;

/** One request to one node. A call may make several, also at the same time. */
export interface Attempt {
  /** The host and the port. */
  node: string;
  /** Such as "/get", or "/ready" for the client's own probes. */
  path: string;
  /** This includes connecting. For a watch, it ends with the head of the response. */
  ms: number;
  /** A `KvError` or the reason of an abort, or undefined after the status 200. */
  error: unknown;
}

export interface CallOptions {
  /** Rejects the call with the signal's reason, or with `UnknownOutcome` if a write is under way. */
  signal?: AbortSignal | undefined;
}

export interface ReadOptions extends CallOptions {
  /**
   * Reads the past, if the nodes keep history: a time, milliseconds since 1970, a version, "-10m" or "now". The last
   * two count from each call, so pass a time or a version if several calls must show the same moment.
   */
  at?: Date | number | string | undefined;
}

export interface RepeatOptions extends CallOptions {
  /** Lets the write take effect once, even if you call it again within a day. */
  idempotencyKey?: string;
}

export interface WriteOptions extends RepeatOptions {
  /** "absent", "present", a version, or the result of `unchanged`. */
  condition?: string;
}

export interface Increment {
  by?: Integer;
  min?: Integer;
  max?: Integer;
  /** Applies only if the increment creates the counter. */
  ttl?: Ttl;
  condition?: string;
}

export interface BatchOptions extends CallOptions {
  ttl?: Ttl;
  /** The time at which the values expire, instead of `ttl`. A number is in milliseconds since 1970. */
  ends?: Date | number;
}

export interface ScanOptions extends ReadOptions {
  /** The lowest key, which is included. */
  start?: string;
  /** The highest key, which is included. */
  end?: string;
  /** Continues an earlier scan behind its last key, in either direction. */
  after?: string | undefined;
  /** Begins at the highest key. */
  reverse?: boolean;
  /** The most rows in all. */
  limit?: number;
  /** The most rows in one request, by default 1,000. */
  pageRows?: number;
}

export interface WatchOptions extends CallOptions {
  after?: string | undefined;
  /** How long to stay with a node that reaches too few replicas, before another is tried. */
  failover?: Duration;
  /** Is called with the reason before the watch goes back to its last token. */
  onBreak?: (reason: Unavailable) => void | Promise<void>;
}

export interface Row {
  readonly key: string;
  readonly value: Uint8Array;
  readonly version: string;
  /** The time that was left when the row was read, rounded up, or undefined if it does not expire. */
  readonly ttlSeconds: number | undefined;
  /** Throws a TypeError if the value is not UTF-8, as does `json`. */
  text(): string;
  json(): unknown;
}

/** An item writes `value`, deletes, adds `by`, or else reads. */
export interface TransactionItem extends Increment {
  key: string;
  value?: Value;
  delete?: true;
  /** The transaction fails with `ConditionFailed` unless the key has exactly this value. */
  ifValue?: string;
}

/** `row` is what an item has read, or the result of its increment. */
export interface TransactionResult {
  key: string;
  version: string;
  row?: Row;
}

/** A line as docs/watch.md describes it, but with `row` in place of a value. */
export interface WatchLine {
  state?: "begin" | "end";
  reason?: string;
  key?: string;
  version?: string;
  row?: Row;
  deleted?: true;
  next?: string;
  waiting_for?: string;
}

/** The rows with a prefix, which a watch keeps current. */
export interface Mirror extends Disposable {
  /** This is always the same map. The `ttlSeconds` of a row is that of when it has arrived. */
  readonly rows: ReadonlyMap<string, Row>;
  /**
   * The time since a node has last confirmed the watch, which it does every second. While none does, the rows stay, and
   * this grows. After such a gap, the missed changes may still be on their way.
   */
  readonly ageMs: number;
  /**
   * Why the mirror has been closed, or why its watch was refused. After a refusal, or if `token` or `headers` throws,
   * it tries again every second, and clears this once it is current.
   */
  readonly error: unknown;
  close(): void;
}

/** A lock that is held, or one term of a leader. The client renews it until it is released or lost. */
export interface Lease extends AsyncDisposable {
  /** Aborts with `LeaseLost` before the lease can have run out, and also at its release and when the client closes. */
  readonly signal: AbortSignal;
  /** The fencing token. Later holders have greater ones, also when compared as text. */
  readonly token: string;
  /** An item that lets a transaction apply only while this lease holds its key. */
  readonly guard: Readonly<TransactionItem>;
  /** Deletes the key. Throws `LeaseLost` if the lease was lost before. After any other error, you may call it again. */
  release(): Promise<void>;
}

/** Talks to one of `nodes` at a time, each given as host:port or as a URL. */
export class Client {
  constructor(nodes: readonly string[], options?: ClientOptions);
  /** Returns a client with other options. It shares the nodes and connections, so closing either closes both. */
  withOptions(options: RequestOptions): Client;
  /** Replaces the nodes. A call uses the new ones from its next attempt, and a watch when it reconnects. */
  setNodes(nodes: readonly string[]): void;
  /** Gets of the same tick share a request. */
  get(key: string, options?: ReadOptions): Promise<Row | undefined>;
  /** Reads up to 1,000 keys in one request, and returns the rows of those that have a value. */
  mget(keys: readonly string[] | ReadonlySet<string>, options?: ReadOptions): Promise<Map<string, Row>>;
  /** Writes a value, and returns its version. */
  put(key: string, value: Value, options?: WriteOptions & { ttl?: Ttl }): Promise<string>;
  delete(key: string, options?: WriteOptions): Promise<void>;
  /** Writes many keys, and deletes those whose value is null. Unlike a transaction, it is not atomic. */
  batch(
    values: Iterable<readonly [string, Value | null]> | Record<string, Value | null>,
    options?: BatchOptions,
  ): Promise<void>;
  /** Adds to a counter, by default 1, and returns its new value. */
  incr(key: string, options?: RepeatOptions & Increment): Promise<bigint>;
  /** Sets a new expiry. Returns the new version, or undefined if the key has no value. */
  expire(key: string, ttl: Duration | "none", options?: WriteOptions): Promise<string | undefined>;
  /** Applies all items or none, and returns their results. */
  transaction(items: readonly TransactionItem[], options?: RepeatOptions): Promise<TransactionResult[]>;
  /** Yields the rows with a prefix in key order, and fetches them one page at a time. */
  scan(prefix: string, options?: ScanOptions): AsyncGenerator<Row, void>;
  /**
   * Yields the lines of a watch until the client is closed, and resumes it after a failure.
   * The state "begin" may come at any time. The whole state follows it, and replaces what came before.
   */
  watch(prefix: string, options?: WatchOptions): AsyncGenerator<WatchLine, void>;
  /** Waits for the rows with a prefix, also while the nodes are unavailable. The signal limits only that wait. */
  mirror(prefix: string, options?: CallOptions): Promise<Mirror>;
  /**
   * Waits until nobody else holds the key, also while the nodes are unavailable. The signal limits only that wait.
   * If the process dies, the key is free again after `ttl`, which is at least 2 s.
   */
  lock(key: string, ttl: Duration, options?: CallOptions): Promise<Lease>;
  /** Is like `lock`, but returns undefined if somebody else holds the key. */
  tryLock(key: string, ttl: Duration, options?: CallOptions): Promise<Lease | undefined>;
  /** Is like `lock`, and publishes a name for `leader`. The lease is one term. */
  campaign(key: string, name: string, ttl: Duration, options?: CallOptions): Promise<Lease>;
  /** Returns the name of the candidate that holds the key. */
  leader(key: string, options?: CallOptions): Promise<string | undefined>;
  /** Ends the watches, mirrors, leases and retries, and closes the idle connections. A later call opens a new one. */
  close(): void;
}

/** Returns the condition that a key is still as `get` has found it. */
export function unchanged(row: Row | undefined): string;

/** A request has failed. */
export class KvError extends Error {
  /** One of the codes in docs/errors.md, or empty if no node has given one. */
  readonly code: string;
  /** The HTTP status, if there was an answer. */
  readonly status: number | undefined;
  /** After a transaction, each item that cannot be applied, with what a read of its key has found. */
  readonly items: readonly TransactionResult[];
}

/** A condition or a bound is false, so nothing was applied. */
export class ConditionFailed extends KvError {
  readonly name: "ConditionFailed";
  /** After `incr`, the time that the counter has left. */
  readonly ttlSeconds: number | undefined;
}

/** No node could serve the request, or the client has too many calls. Nothing was written. */
export class Unavailable extends KvError {
  readonly name: "Unavailable";
  readonly retryAfterMs: number;
}

/** The write, or a part of a batch, may have been applied, or may still be applied later. */
export class UnknownOutcome extends KvError {
  readonly name: "UnknownOutcome";
}

/** A lease was not renewed in time, or somebody else has written its key. `cause` has the last error, if any. */
export class LeaseLost extends KvError {
  readonly name: "LeaseLost";
}
