//! The limits of the system. Each name ends with its unit or bound, and each comment gives the reason and what happens
//! when the limit is reached. Relations between limits are checked at compile time at the end of the file.

pub(crate) mod tunables;

use std::time::Duration;

/// The maximum length of a key. A longer key gets 400.
pub const KEY_BYTES_MAX: usize = 4096;
/// The maximum length of a key in a store: a client's key, possibly with an internal prefix such as the one that the
/// hint store adds. A longer key means that the file is corrupt.
pub(crate) const STORED_KEY_BYTES_MAX: usize = KEY_BYTES_MAX + 64;
/// The maximum length of a value. A longer value gets 413.
pub const VALUE_BYTES_MAX: usize = 8 << 20;
/// The maximum length of a client's value together with its row metadata (`base::row_meta`).
pub(crate) const STORED_VALUE_BYTES_MAX: usize = VALUE_BYTES_MAX + 64;
/// The maximum length of the value of any row, which is that of a transaction record with its row metadata. A longer
/// value means that the file is corrupt, or the message malformed.
pub(crate) const ROW_VALUE_BYTES_MAX: usize = TRANSACTION_RECORD_BYTES_MAX + 64;
/// The minimum time to live of a value. A shorter one gets 400.
pub(crate) const TTL_MIN: Duration = Duration::from_millis(100);
/// The maximum time to live of a value. A longer one gets 400.
pub(crate) const TTL_MAX: Duration = Duration::from_secs(3653 * 24 * 3600);
/// How far in the future the expiry time `ends` may be: the maximum time to live, plus a day for clock skew. A later
/// time gets 400.
pub(crate) const EXPIRY_AHEAD_MAX: Duration = Duration::from_secs(TTL_MAX.as_secs() + 24 * 3600);
/// The earliest expiry time `ends`: the beginning of 2001. A lower positive number has another unit, and gets 400.
pub(crate) const EXPIRY_TIME_MS_MIN: u64 = 978_307_200_000;
/// The shortest lease of `kvstore lock`, of which more than half is a margin for clock skew. A shorter one is a usage
/// error.
pub(crate) const LOCK_TTL_MIN: Duration = Duration::from_secs(2);
/// The maximum number of writes of `kvstore lock` that are confirmed too late to start the command. After the last one,
/// it releases the lock and exits with 3.
pub(crate) const LOCK_LATE_GRANTS_MAX: u32 = 5;
/// The longest value whose lease can be renewed on a full disk, or beyond a size limit. Otherwise the write gets 507.
pub(crate) const RENEWAL_BYTES_MAX: usize = 4 << 10;
/// How long the processes that a command of `kvstore lock` leaves behind may run on. Then they get SIGTERM.
pub(crate) const LOCK_LEFTOVERS_WAIT: Duration = Duration::from_secs(5);
/// A core that has work for this share of the time is reported as full, by its node and by `kvstore bench`.
pub(crate) const CORE_FULL_PERCENT_MIN: u64 = 90;
/// A core that is without a CPU for this share of the time is reported as waiting, by its node and by `kvstore bench`.
pub(crate) const CORE_WAITING_PERCENT_MIN: u64 = 25;
/// The maximum length of an `Idempotency-Key`. A longer one gets 400.
pub(crate) const IDEMPOTENCY_KEY_BYTES_MAX: usize = 64;
/// How long a receipt lasts without `X-KV-Until`, and how far ahead that time may be. A later one gets 400.
pub(crate) const RECEIPT_LIFETIME: Duration = Duration::from_hours(24);
/// How long a receipt lasts after `X-KV-Until`. The clocks of the nodes must differ by less.
pub(crate) const RECEIPT_MARGIN: Duration = Duration::from_mins(1);
/// The age of an intent at which the receipt that it stands for has expired.
pub(crate) const RECEIPT_AGE_MAX: Duration = RECEIPT_LIFETIME.saturating_add(RECEIPT_MARGIN.saturating_mul(2));
/// The maximum total length of the values that were read, in a receipt. Others show only their length.
pub(crate) const RECEIPT_VALUES_BYTES_MAX: usize = TRANSACTION_REJECTION_BYTES_MAX;
/// On a full disk, receipts may take the space that is kept for deletions, divided by this number.
pub(crate) const RECEIPT_SPACE_DIVISOR: u64 = 4;
/// The maximum number of conditional writes that are queued for one key. Further ones get 503.
pub(crate) const WAITING_PER_KEY_MAX: usize = 256;
/// An increment gets 503 if this many requests are queued for its key. Increments share rounds, so they do not count
/// towards `WAITING_PER_KEY_MAX`.
pub(crate) const INCREMENTS_PER_KEY_MAX: usize = 4096;
/// The maximum number of requests that one core holds back for their proposers. Further ones get 503. They are released
/// together, and a link takes no more than this at once.
pub(crate) const HELD_FOR_PROPOSERS_MAX: usize = PEER_REQUESTS_MAX;
/// The maximum number of keys of one shard that have an open Paxos promise. Beyond it, the replica counts as busy.
pub(crate) const PROMISES_OPEN_MAX: usize = 4096;
/// The maximum payload of a table block that is compressed, which takes about one time quantum. Longer payloads are
/// stored uncompressed.
pub(crate) const COMPRESSED_PAYLOAD_BYTES_MAX: usize = 256 << 10;
/// The maximum length of the body of `POST /batch`. A longer body gets 413.
pub(crate) const BATCH_BODY_BYTES_MAX: usize = 64 << 20;
/// The maximum number of items in one `POST /batch`, which one core parses and logs without yielding. A larger batch
/// gets 413.
pub(crate) const BATCH_ITEMS_MAX: usize = 65_536;
/// The maximum length of the body of `POST /put`. It allows for the value, the key and the surrounding JSON, in which
/// an escape (`\u00xx`) turns one byte into six.
pub(crate) const PUT_BODY_BYTES_MAX: usize = 6 * (VALUE_BYTES_MAX + KEY_BYTES_MAX) + 4096;
/// The maximum length of the body of `POST /txn`. It allows for all keys and new values with every byte escaped, and
/// for the other fields of each item. A longer body gets 413.
pub(crate) const TRANSACTION_BODY_BYTES_MAX: usize =
    6 * TRANSACTION_WRITE_BYTES_MAX + TRANSACTION_ITEMS_MAX * (6 * KEY_BYTES_MAX + 1024);

/// The maximum number of items in a transaction. A request with more is refused.
pub(crate) const TRANSACTION_ITEMS_MAX: usize = 256;
/// The maximum total length of a transaction's new values, which must fit its record. A request with more is refused.
pub(crate) const TRANSACTION_WRITE_BYTES_MAX: usize = 8 << 20;
/// The maximum total length of the values that a transaction reads. One that reads more is aborted.
pub(crate) const TRANSACTION_READ_BYTES_MAX: usize = 16 << 20;
/// The maximum length of a transaction record: the new values, each key with its version and expiry, and the result
/// of each item in a receipt.
pub(crate) const TRANSACTION_RECORD_BYTES_MAX: usize =
    TRANSACTION_WRITE_BYTES_MAX + TRANSACTION_ITEMS_MAX * (KEY_BYTES_MAX + 80 + 48) + 64;
/// The longest time from a transaction's first read to its validation. A slower attempt is aborted, because a key that
/// it found absent twice may have been written, deleted and purged in between.
pub(crate) const TRANSACTION_ATTEMPT_MAX: Duration = Duration::from_secs(4);
/// The longest time from the commit version of a fast attempt to its last lock. Reads of the past wait that out.
pub(crate) const FAST_LOCKS_TIME_MAX: Duration = Duration::from_millis(250);
/// The maximum number of transactions in progress on one core. Further ones get 503.
pub(crate) const TRANSACTIONS_PER_CORE_MAX: usize = 2048;
/// The further transactions that a core admits, for tokens with fewer than [`RESERVED_TRANSACTIONS_PER_TOKEN`].
pub(crate) const RESERVED_TRANSACTIONS_PER_CORE: usize = 256;
pub(crate) const RESERVED_TRANSACTIONS_PER_TOKEN: usize = 32;
/// The maximum number of keys that one transaction reads, locks or applies at a time, without receipts.
pub(crate) const TRANSACTION_KEYS_IN_FLIGHT_MAX: usize = 32;
/// The maximum total length of the stored values that one transaction locks, validates or replaces at a time.
pub(crate) const TRANSACTION_BYTES_IN_FLIGHT_MAX: usize = 16 << 20;
/// A transaction that locks more keys than this first asks for the lengths of their values. A smaller one saves those
/// requests, and may exceed `TRANSACTION_BYTES_IN_FLIGHT_MAX`.
pub(crate) const TRANSACTION_UNMEASURED_KEYS_MAX: usize = 4;
/// The maximum total length of the values in the answer to a rejected transaction. Others show only their length.
pub(crate) const TRANSACTION_REJECTION_BYTES_MAX: usize = 1 << 20;
/// The maximum number of keys of the transactions that commit together, without their receipts. All are locked in one
/// wave.
pub(crate) const GROUP_KEYS_MAX: usize = TRANSACTION_KEYS_IN_FLIGHT_MAX;
/// The maximum number of their items, all of which may be in their record.
pub(crate) const GROUP_ITEMS_MAX: usize = TRANSACTION_ITEMS_MAX;
/// A transaction that reads, replaces or writes a longer value commits alone. Those of a group are thus small requests.
pub(crate) const GROUP_VALUE_BYTES_MAX: usize = SMALL_REQUEST_BYTES_MAX / GROUP_KEYS_MAX;
/// The longest time that a transaction waits for a backup. It then gets 503.
pub(crate) const TRANSACTION_HOLD_WAIT_MAX: Duration = Duration::from_secs(10);
/// The time for which a standalone node retries a transaction, or holds a read. A member uses `NETWORK_TIMEOUT`.
pub(crate) const STANDALONE_TIMEOUT: Duration = Duration::from_secs(2);
/// The minimum age at which a node purges a tombstone, whatever `GC_GRACE` says. It outlasts a transaction's attempt,
/// even if the clocks of the writer and the replica differ.
pub(crate) const TOMBSTONE_AGE_MIN: Duration = TRANSACTION_ATTEMPT_MAX.saturating_add(CLOCK_SKEW_MAX.saturating_mul(2));

/// The maximum length of the request line and the header fields together. A longer head gets 431.
pub(crate) const HEAD_BYTES_MAX: usize = 32 << 10;
/// The maximum length of a request target, which fits two 4 KiB keys with every byte percent-encoded. A later page of a
/// listing needs both, for its prefix and its position. A longer target gets 414.
pub(crate) const TARGET_BYTES_MAX: usize = 25 << 10;
/// The maximum number of header fields in one request. A request with more gets 431.
pub(crate) const HEADER_FIELDS_MAX: usize = 100;
/// The maximum length of all chunk extensions and trailers of one request. A request with more gets 400 or 431.
pub(crate) const CHUNK_OVERHEAD_BYTES_MAX: usize = 4096;

/// The minimum length of a client token, which makes it too long to guess. With a shorter token, the node does not
/// start.
pub(crate) const CLIENT_TOKEN_BYTES_MIN: usize = 16;
/// The maximum length of a client token, which must fit a header field. With a longer token, the node does not start.
pub(crate) const CLIENT_TOKEN_BYTES_MAX: usize = 1024;
/// The interval at which token and certificate files are polled. A change takes effect at the second poll that sees it.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How long a token file may be missing before its tokens are refused. Also how long a file of tokens or secrets may
/// keep changing before it is taken as it is.
pub(crate) const ACCESS_FILE_GRACE: Duration = Duration::from_secs(10);
/// How long a node must run without a setting or a prefix rule before it discards the data that this has protected.
pub(crate) const RETAINED_SETTINGS_TIME: Duration = Duration::from_secs(24 * 3600);
/// How long before a certificate expires the node starts to warn about it.
pub(crate) const CERTIFICATE_EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3600);
/// The maximum number of tokens of one kind, because each request is compared with all of them. With more, the node
/// does not start.
pub(crate) const CLIENT_TOKENS_MAX: usize = 64;
/// The maximum number of prefixes of one token, because each key of a request is compared with all of them. With more,
/// the token file is refused.
pub(crate) const TOKEN_PREFIXES_MAX: usize = 64;
/// The maximum number of secrets in `CLUSTER_SECRET_FILE`, because a proof is compared with each.
pub(crate) const CLUSTER_SECRETS_MAX: usize = 8;
/// The highest `rate` of a token, in requests per second.
pub(crate) const TOKEN_RATE_MAX: u64 = 10_000_000;
/// A token with a rate can save up the allowance of this time.
pub(crate) const TOKEN_RATE_BURST: Duration = Duration::from_secs(1);
/// The number of items of a batch, a multi-get or a transaction that count as one request towards a rate.
pub(crate) const TOKEN_RATE_ITEMS_PER_REQUEST: usize = 100;

/// The maximum number of rules in `PREFIX_RULES_FILE`, because a scan may look at all of them. With more, the file is
/// refused.
pub(crate) const PREFIX_RULES_MAX: usize = 1024;
/// The maximum number of rules with `max-size`. Each takes memory, and all sizes must fit into one member's status.
pub(crate) const SIZE_LIMITS_MAX: usize = 256;
/// A core counts the size of a prefix exactly up to this many rows, and samples the rows beyond that.
pub(crate) const SIZE_EXACT_ROWS_MAX: usize = 2048;
/// A prefix at its size limit has at least this many sampled rows, which gives a standard error of 1.6 %.
pub(crate) const SIZE_SAMPLE_ROWS_MIN: usize = 4096;
/// The most sampled rows of one prefix on one core. Only a prefix far above its limit has that many.
pub(crate) const SIZE_SAMPLE_ROWS_MAX: usize = 4 * SIZE_SAMPLE_ROWS_MIN;
/// The share of a core's time that the reads for size limits may take, in percent.
pub(crate) const SIZE_READ_PERCENT_MAX: u32 = 3;
/// For this long after a start, those reads may take half of the time, because no limit holds without them.
pub(crate) const SIZE_STARTUP_TIME: Duration = Duration::from_secs(5);
/// The interval at which cores and members report the sizes of prefixes.
pub(crate) const SIZE_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of requests in progress on one connection. At the limit, parsing stops until responses have been
/// sent.
pub(crate) const PIPELINE_REQUESTS_MAX: usize = 128;
/// The number of unsent response bytes at which a connection is no longer read.
pub(crate) const OUTPUT_BYTES_HIGH: usize = 1 << 20;
/// The longest time for which finished responses wait for the answers of other cores, to leave together with them.
pub(crate) const OUTPUT_HOLD_MAX: Duration = Duration::from_millis(2);
/// The assumed response size of a read that waits for the disk or another core. Once a connection has read a value, the
/// size of its last value is assumed instead. Parsing stops when these estimates add up to `OUTPUT_BYTES_HIGH`.
pub(crate) const READ_BYTES_GUESS: usize = 64 << 10;
/// The maximum number of reads on one core that wait for the disk or another core. Further reads are held.
pub(crate) const READS_WAITING_MAX: usize = 1024;
/// A client that closes its connection sooner after a request has not given up on it. It may be waiting for the
/// response with its sending side closed.
pub(crate) const GIVE_UP_WAIT_MIN: Duration = Duration::from_millis(100);
/// The interval at which a core reviews its limits on waiting requests, while clients give up or are refused.
pub(crate) const OVERLOAD_REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// The requests of the holders of locks that a core admits however low their limit is.
pub(crate) const RESERVED_HOLDERS_MIN: u32 = 16;
/// How long the status of a node names a kind of request after one has been refused for overload.
pub(crate) const OVERLOAD_WARNING_PERIOD: Duration = Duration::from_secs(10);
/// The size up to which a request never waits for memory. A connection that holds no more than this is not penalised
/// for the memory that others hold, unless they are far over the budget.
pub(crate) const SMALL_REQUEST_BYTES_MAX: usize = 256 << 10;
/// The number of copies of a request body that are in memory at once on its way to the WAL. This multiple of the body's
/// size is reserved before the body is read.
pub(crate) const BODY_COPIES: usize = 2;
/// How long a large request waits for memory while no reservation is granted to any request. After that, it gets 503.
pub(crate) const MEMORY_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The approximate time for which one iteration of the event loop serves sockets before the core's other tasks run.
pub(crate) const LOOP_ITERATION_BUDGET: Duration = Duration::from_millis(1);
/// The size from which a batch or an arriving request body is bulk work, which waits for small requests.
pub(crate) const BULK_BYTES_MIN: usize = 8 << 10;
/// The maximum number of steps in one time quantum of bulk work. `TIME_QUANTUM` usually ends the quantum sooner.
pub(crate) const BULK_STEPS_MAX: usize = 16;
/// A page of a scan that asks for at most this many rows does not queue behind longer pages.
pub(crate) const SHORT_PAGE_ROWS_MAX: usize = 32;
/// The commit task yields after the record with which it has inserted this many rows into the memtable, and within a
/// record after twice as many.
pub(crate) const ROWS_PER_APPLY_STEP: usize = 256;
/// While more bytes than this wait for a shard's WAL, the commit task yields less often, and never within a record.
pub(crate) const APPLY_BACKLOG_BYTES: usize = 4 << 20;
/// The size from which preparing a WAL group for the disk is not added to the last of several steps of insertion.
pub(crate) const LONG_GROUP_BYTES: usize = 256 << 10;
/// The maximum number of connections of one core. Further connections get 503 and are closed.
pub(crate) const CONNECTIONS_PER_CORE_MAX: usize = 65_536;
/// The number of new connections per second for which a core looks for another that has fewer. Beyond it, the kernel's
/// hash spreads them well enough, and clients that connect for each request must not pay for a move.
pub(crate) const BALANCED_CONNECTIONS_PER_SECOND: u32 = 64;
/// A core that has had work for longer than this without beginning an iteration gets no connection from another.
pub(crate) const CORE_LAG_MAX: Duration = Duration::from_millis(20);
/// The further connections of one core, which serve only members and health checks.
pub(crate) const RESERVED_CONNECTIONS_PER_CORE: usize = 256;
/// The time within which such a connection must begin its request.
pub(crate) const RESERVED_CONNECTION_TIMEOUT: Duration = Duration::from_millis(500);
/// The time after which a connection ends if the client's host acknowledges nothing.
pub(crate) const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of a core's read buffer, which all its connections share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 << 10;

/// The time from the first byte of a request head within which the head must be complete. A slower request gets 408,
/// and its connection is closed.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval within which a body must end or grow by `BODY_PROGRESS_BYTES_MIN`. A slower request gets 408, and its
/// connection is closed.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum progress of a body in each `BODY_TIMEOUT` or `LINGER_TIMEOUT`.
pub(crate) const BODY_PROGRESS_BYTES_MIN: usize = 4096;
/// The time after which a connection is closed if the client does not read its response.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The keep-alive timeout of an idle connection. It is longer than the 90 s of Go's client, so that the client closes
/// first.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of unread body bytes that are discarded after an early error response (RFC 9112 9.6). Most
/// clients read the response only after they have sent the entire body. The limit is twice the longest valid body.
pub(crate) const LINGER_BYTES_MAX: usize = 2 * BATCH_BODY_BYTES_MAX;
/// The interval within which a discarded body must grow by `BODY_PROGRESS_BYTES_MIN`. Otherwise the connection is
/// closed.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node keeps accepting connections after it was asked to shut down. Meanwhile each response closes its
/// connection, so that keep-alive clients move to another node instead of finding a closed socket.
pub(crate) const SHUTDOWN_DRAIN_PERIOD: Duration = Duration::from_secs(1);

/// The time that requests in flight get during a shutdown, after which their connections are closed.
pub(crate) const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// How long, in addition to twice `NETWORK_TIMEOUT`, a node that leaves the cluster waits for its clients' requests.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long new clients of a single node wait for a file descriptor while none becomes free. They are then refused.
pub(crate) const DESCRIPTOR_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long `/health` names a limit of connections after a new one has exceeded it.
pub(crate) const CONNECTION_WARNING_PERIOD: Duration = Duration::from_secs(10);
/// How long accepting pauses when the process has run out of file descriptors.
pub(crate) const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
/// The minimum interval between warnings that the process has run out of file descriptors.
pub(crate) const ACCEPT_WARN_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between checks of the connection deadlines.
pub(crate) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// After a core has not run for this long, it refuses the waiting writes of clients that have closed their connections.
pub(crate) const STALL_MIN: Duration = Duration::from_secs(1);
/// The longest time for which an idle core sleeps, and so the accuracy with which it measures a stall.
pub(crate) const PARK_TIME_MAX: Duration = Duration::from_millis(250);
/// A longer delay counts as a stall, because one may begin as soon as a core has parked, long before it is due.
pub(crate) const STALL_DELAY_MAX: Duration = STALL_MIN.saturating_sub(PARK_TIME_MAX);

/// The maximum number of requests that one core may have in flight at another core. Further requests get 503.
pub(crate) const MESH_IN_FLIGHT_MAX: usize = 4096;
/// The number of keys at which a batch for another core takes no more requests. It is served without a pause.
pub(crate) const MESH_BATCH_KEYS_MAX: usize = 128;
/// The memory of keys and values at which the requests of such a batch, or its answers, take no more.
pub(crate) const MESH_BATCH_BYTES_MAX: usize = 64 << 10;
/// The length of the values that the reads of such a batch copy at once for replies of their own. Further ones wait for
/// the memory budget, because a batch is not interrupted, and could otherwise copy gigabytes.
pub(crate) const MESH_BATCH_COPIED_BYTES_MAX: usize = 1 << 20;
/// The length up to which a value is copied into a reused buffer, on its way between cores or while it waits for
/// earlier responses. A longer one gets its own allocation, which costs little beside its copies.
pub(crate) const REUSED_VALUE_BYTES_MAX: usize = 16 << 10;
/// The memory that a core keeps in spare batches, and again in spare buffers for responses. It is less if the memory
/// budget of requests is small.
pub(crate) const SPARE_BYTES_MAX: usize = 1 << 20;
/// The writers of a shard stall until a compaction when it has five times `MAX_L0_FILES` level-0 tables, but at least
/// this many. Every read that is not served from memory must check each of these tables.
pub(crate) const L0_FILES_WAIT_MIN: usize = 20;
/// The most sorted runs of a shard. With this many, level 0 is merged into the newest one.
pub(crate) const RUNS_MAX: usize = 30;
/// The maximum bytes of hints that are queued for the WAL of a shard's hint store. Further hints only mark their slices
/// as dirty.
pub(crate) const WAL_QUEUE_BYTES_MAX: usize = 96 << 20;
/// The minimum `MEMORY_LIMIT`, at which a value of the maximum length can still be stored. With less, the node does not
/// start.
pub(crate) const MEMORY_BYTES_MIN: u64 = 96 << 20;
/// Without `CACHE_SIZE`, a core's block cache exceeds this size only while the machine has memory to spare.
pub(crate) const CACHE_BYTES_PER_CORE: u64 = 256 << 20;
/// The most that a core's block cache holds in decoded form.
pub(crate) const DECODED_CACHE_BYTES_MAX: u64 = 256 << 20;
/// The minimum size of a core's block cache, however much memory table indexes and filters take.
pub(crate) const CACHE_BYTES_MIN: u64 = 2 << 20;
/// The lowest `BLOB_THRESHOLD`. A shorter value is hardly longer than the reference that would replace it.
pub(crate) const BLOB_THRESHOLD_MIN: u64 = 128;
/// The memtable size from which a flush is followed by returning the allocator's free memory to the system.
pub(crate) const MEMTABLE_BYTES_LARGE: u64 = 4 << 20;
/// The unit of every disk write, and the alignment that is assumed for `O_DIRECT`.
pub const DISK_PAGE_BYTES: usize = 4096;
/// The length of the zeros that the process keeps for filling files, and thus of each such write.
pub(crate) const SHARED_ZEROS_BYTES: usize = 1 << 20;

/// The maximum size of a scan response that is sent with a `Content-Length`. Larger responses are chunked.
pub(crate) const SCAN_BUFFER_BYTES: usize = 1 << 20;
/// The row limit of one scan page that a shard sends to the core that merges the pages.
pub(crate) const SCAN_PAGE_ROWS: usize = 256;
/// The byte limit of one scan page. A page always has at least one row.
pub(crate) const SCAN_PAGE_BYTES: usize = 64 << 10;
/// A peer that asks for more rows gets up to this many pages in one response. More would delay the small requests that
/// share its link.
pub(crate) const JOINED_PAGES_MAX: usize = 4;
/// No further page is joined to a response that has taken this long, so that a busy replica still answers in time.
pub(crate) const JOINED_PAGES_TIME_MAX: Duration = Duration::from_millis(20);
/// The number of keys that one scan reads by themselves at the same time, as where replicas differ.
pub(crate) const SCAN_KEY_READS_MAX: usize = 64;
/// The number of scans on one core that may ask for joined pages.
pub(crate) const SCANS_WITH_JOINED_PAGES_MAX: usize = 4;
/// The maximum bytes of rows that all scans of a core hold together. It is needed because a page has at least one row,
/// and a row may have 8 MiB. A scan that exceeds it gets 503, or its connection is closed if part of its response has
/// been sent.
pub(crate) const SCAN_BYTES_PER_CORE_MAX: usize = 512 << 20;
/// The maximum number of concurrent scans on one core. Further scans wait while pages are queued, and otherwise get
/// 503.
pub(crate) const SCANS_PER_CORE_MAX: usize = 256;
/// The scans that a core admits beyond that, for tokens that have fewer than [`RESERVED_SCANS_PER_TOKEN`] on it.
pub(crate) const RESERVED_SCANS_PER_CORE: usize = 64;
pub(crate) const RESERVED_SCANS_PER_TOKEN: usize = 8;

/// The maximum number of scan pages that one core reads from disk at once. Further pages are queued. Each page holds a
/// block of every table that it reads, and a block with a long value has 8 MiB.
pub(crate) const SCAN_PAGES_READING_MAX: usize = 16;

/// The maximum body length of a frame between nodes. It fits the longest value with its key and all overhead.
pub(crate) const FRAME_BODY_BYTES_MAX: usize = 16 << 20;
/// The maximum number of requests in flight on one link to a peer. Beyond it, that replica counts as busy.
pub(crate) const PEER_REQUESTS_MAX: usize = 4096;
/// The maximum bytes of responses that a peer may leave unread. Beyond it, the peer's further requests wait, and the
/// reads that have already arrived are refused as busy.
pub(crate) const PEER_UNSENT_BYTES_MAX: usize = 32 << 20;
/// The row limit of one anti-entropy page, which takes about a millisecond of a core on each side.
pub(crate) const ANTI_ENTROPY_PAGE_ROWS: usize = 512;
/// The byte limit of one anti-entropy page.
pub(crate) const ANTI_ENTROPY_PAGE_BYTES_MAX: usize = 256 << 10;
/// The number of rows whose versions one anti-entropy response lists. The response may exceed it by up to one page, and
/// the remaining rows are requested again.
pub(crate) const ANTI_ENTROPY_VERSIONS_MAX: usize = 4096;
/// The maximum number of pages that are scanned for one anti-entropy response.
pub(crate) const ANTI_ENTROPY_PAGES_MAX: usize = 16;
/// Anti-entropy skips rows that are younger than this, or than `GC_GRACE` if that is less, because they may still be in
/// flight.
pub(crate) const ANTI_ENTROPY_AGE_MIN: Duration = Duration::from_secs(60);
/// The most by which two clocks differ that are both close enough to the majority's.
pub(crate) const CLOCK_SPREAD_MS: u64 = 2 * CLOCK_SKEW_MAX.as_millis() as u64;
/// How far the time of a read may lie ahead of the clock. The read waits for it.
pub(crate) const READ_AHEAD_MS_MAX: u64 = 5_000;
/// The longest time for which a member's history waits for a version from the future before it begins. That covers a
/// clock in the wrong time zone, while one in the wrong year must not cost all other keys their history.
pub(crate) const HISTORY_START_DELAY_MAX: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of reads of the past that one core coordinates at a time.
pub(crate) const PAST_READS_PER_CORE_MAX: usize = 1024;
/// The further reads of the past that a core admits, for tokens with fewer than [`RESERVED_PAST_READS_PER_TOKEN`].
pub(crate) const RESERVED_PAST_READS_PER_CORE: usize = 256;
pub(crate) const RESERVED_PAST_READS_PER_TOKEN: usize = 32;
/// The windows that history may have. A read of `now` is a second old when it begins, and must end within its window.
pub(crate) const HISTORY_WINDOWS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(3650 * 24 * 3600);
/// The most entries in one page of `/history`, which is also the default.
pub(crate) const HISTORY_PAGE_ENTRIES_MAX: usize = 100;
/// History gives way to keep the size of the disk divided by this number free.
pub(crate) const HISTORY_FREE_DIVISOR: u64 = 5;
/// History below the size of the disk divided by this number gives way only when writes need its space.
pub(crate) const HISTORY_SMALL_DIVISOR: u64 = 100;
/// For this much of a node's running time, history is still kept under a window that has been removed or shortened.
pub(crate) const HISTORY_GRACE: Duration = Duration::from_secs(24 * 3600);
/// The running time after which data is dropped by a wall clock that has stepped forward without confirmation.
pub(crate) const CLOCK_STEP_TRUSTED_AFTER: Duration = Duration::from_hours(24);
/// After a start or a jump of the clock, no history expires for this long, or for its window if that is shorter.
pub(crate) const HISTORY_EXPIRY_DELAY: Duration = Duration::from_secs(600);
/// A page of displaced rows for another replica ends with the row that brings it to this size.
pub(crate) const DISPLACED_PAGE_BYTES: usize = 1 << 20;
/// Such a page also ends after this many keys or rows have been examined.
pub(crate) const DISPLACED_PAGE_ROWS: usize = 8192;
/// The longest list of checksums that is read from a backup stream, which is enough for two million files.
pub(crate) const BACKUP_CHECKSUM_BYTES_MAX: usize = 256 << 20;
/// The maximum number of members that a warning about tombstone purging names. Further members are only counted.
pub(crate) const PURGE_MEMBERS_NAMED_MAX: usize = 8;
/// The maximum bytes of hints that a node keeps for one peer. Further hints only mark their slices as dirty, and those
/// slices are repaired when the peer is back.
pub(crate) const HINT_BYTES_PER_MEMBER_MAX: u64 = 2 << 30;
/// The maximum tolerated clock skew. The HLC advances to a version from another node only if the version is at most
/// this far ahead of the local wall clock. Client writes are refused while the local clock differs by more than this
/// from the clocks of most members.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_millis(500);
/// The clock skew to a peer above which a message is logged.
pub(crate) const CLOCK_SKEW_LOGGED: Duration = Duration::from_millis(100);
/// The maximum length of the status that a member reports for `GET /cluster`. A longer message is malformed.
pub(crate) const MEMBER_STATUS_BYTES_MAX: usize = 16 << 10;
/// The most keys, and the most clients, that `/top` lists. No more than these can each have 2 % of the accesses.
pub(crate) const TOP_ENTRIES_MAX: usize = 50;
/// The maximum length of a member's part of `/top`. JSON can make a key six times as long.
pub(crate) const TOP_BYTES_MAX: usize = TOP_ENTRIES_MAX * 7 * KEY_BYTES_MAX;
/// The maximum length of a token's name.
pub(crate) const TOKEN_NAME_BYTES_MAX: usize = 64;
/// The maximum length of the body of `POST /cluster`, which may name the maximum number of members several times. A
/// longer body gets 413.
pub(crate) const CHANGE_REQUEST_BYTES_MAX: usize = 256 << 10;
/// The maximum length of a membership RPC request or response. It fits three epochs, each with two configurations of
/// the maximum size.
pub(crate) const EPOCH_RPC_BYTES_MAX: usize = 3 << 20;
/// The maximum number of members in a cluster.
pub(crate) const MEMBERS_MAX: usize = 256;
/// The maximum length of a ring name: a host name of 253 bytes, a colon and a port. With a longer name, the node does
/// not start.
pub(crate) const RING_NAME_BYTES_MAX: usize = 259;
/// The maximum length of the text form of a topology, which is sent as one header field. With a longer one, the node
/// does not start.
pub(crate) const TOPOLOGY_BYTES_MAX: usize = HEAD_BYTES_MAX / 2;
/// The maximum number of rows in one message, which one core logs without yielding, like a batch. A message with
/// more is malformed.
pub(crate) const MESSAGE_ROWS_MAX: usize = BATCH_ITEMS_MAX;
/// The maximum length of a range bound in a message. It may be longer than a key.
pub(crate) const SCAN_BOUND_BYTES_MAX: usize = 16 << 10;

/// The maximum number of keys in one `GET /mget`. A request with more gets 400.
pub(crate) const MGET_KEYS_MAX: usize = 100;
/// The maximum number of keys in one `POST /mget`. A request with more gets 400.
pub(crate) const MGET_BODY_KEYS_MAX: usize = 1000;
/// The maximum length of the body of `POST /mget`, in which an escape (`\u00xx`) turns one byte into six. A longer body
/// gets 413.
pub(crate) const MGET_BODY_BYTES_MAX: usize = MGET_BODY_KEYS_MAX * (6 * KEY_BYTES_MAX + 64);
/// The maximum total length of the values of one `/mget`. A request for more gets 400.
pub(crate) const MGET_BYTES_MAX: usize = 16 << 20;
/// The length of values at which a replica's reply to a multi-read takes no more. The other keys are read one by one.
pub(crate) const MULTI_READ_REPLY_BYTES_MAX: usize = 1 << 20;

/// The number of rows that a scan with a delimiter requests from a shard for each key or prefix in that shard's last
/// page. Reading this many rows costs about as much as a seek.
pub(crate) const LISTING_ROWS_PER_ENTRY: usize = 16;
/// The same for a shard of another member, where a seek also takes a round trip.
pub(crate) const LISTING_ROWS_PER_PEER_ENTRY: usize = 64;

/// The default `limit` of `POST /delete?prefix=`. If more keys remain, the response says so.
pub(crate) const PREFIX_DELETE_KEYS_DEFAULT: u64 = 100_000;
/// The number of keys that `POST /delete?prefix=` lists and deletes in one round, which bounds its memory.
pub(crate) const PREFIX_DELETE_ROUND_KEYS: u64 = 1000;
/// The time after which `POST /delete?prefix=` begins no further round, so that it answers before a proxy gives up.
/// The last round, and its wait for a place among the core's scans, may add to this time.
pub(crate) const PREFIX_DELETE_TIME_MAX: Duration = Duration::from_secs(20);

/// The memory that a `/watch` stream or a long poll counts as, without its connection. When they take half of the
/// memory for requests, further ones get 503.
pub(crate) const WATCH_BYTES: usize = 2 << 10;
/// The watches that a core admits beyond that, for tokens that have fewer than [`RESERVED_WATCHES_PER_TOKEN`] on it.
pub(crate) const RESERVED_WATCHES_PER_CORE: usize = 256;
pub(crate) const RESERVED_WATCHES_PER_TOKEN: usize = 32;
/// The interval at which a watch stream sends its resume token as a heartbeat. A longer silence means that the
/// connection is broken.
pub(crate) const WATCH_HEARTBEAT: Duration = Duration::from_secs(15);
/// The shortest `heartbeat` for which a watch stream may ask. A shorter one gets 400.
pub(crate) const WATCH_HEARTBEAT_MIN: Duration = Duration::from_secs(1);
/// The time from a change until its stream sends a resume token. A client may commit rows only with a token.
pub(crate) const WATCH_TOKEN_DELAY: Duration = Duration::from_millis(500);
/// The memory of the rows that wait for the client of one stream. Beyond it, the stream catches up later.
pub(crate) const WATCH_QUEUE_BYTES_MAX: usize = 512 << 10;
/// The time after which a watch ends if its requests keep failing, although enough replicas are up.
pub(crate) const WATCH_PATIENCE: Duration = Duration::from_secs(10);
/// The maximum length of a resume token, which fits the request lines that proxies usually allow.
pub(crate) const WATCH_TOKEN_BYTES_MAX: usize = 7000;
/// The maximum number of ranges that one request of a follower adds, and also of those that it removes.
pub(crate) const FOLLOWER_UPDATE_RANGES_MAX: usize = 1024;
/// The time without a request after which a shard forgets a follower.
pub(crate) const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum `failover` of a watch stream. A longer one gets 400.
pub(crate) const WATCH_FAILOVER_MAX: Duration = Duration::from_secs(24 * 3600);
/// The maximum `wait` of a long poll. A longer one gets 400.
pub const POLL_WAIT_MAX: Duration = Duration::from_secs(600);
/// The maximum number of changed keys in a shard's change feed. A watch stream that is further behind catches up from
/// the tables.
pub(crate) const FEED_KEYS_MAX: usize = 65_536;
/// The maximum memory of all change feeds of one core.
pub(crate) const FEED_BYTES_PER_CORE_MAX: usize = 16 << 20;
/// The time without a change feed request after which a shard stops recording its changes.
pub(crate) const FEED_LINGER: Duration = Duration::from_secs(600);
/// The time after which an idle subscription to expiries ends while half of the shard's memory for subscriptions is in
/// use.
pub(crate) const FEED_LINGER_LOW_MEMORY: Duration = Duration::from_secs(40);
/// The maximum time for which a change feed request waits for a change.
pub(crate) const FEED_WAIT: Duration = Duration::from_secs(5);
/// The maximum bytes of rows in the response to a change feed request that waits. Further rows need another request.
pub(crate) const FEED_WAIT_RESPONSE_BYTES: usize = 4096;
/// The maximum memory of the change feed requests that wait on one core. Further requests are refused as busy, and are
/// retried shortly.
pub(crate) const FEED_WAITERS_BYTES_MAX: usize = 16 << 20;

/// The maximum length of the description of a Terraform lock. A longer one gets 413.
pub(crate) const TFSTATE_LOCK_BYTES_MAX: usize = 64 << 10;
/// How often a request to `/tfstate` may find that the lock has changed since it was read. Then it gets 503.
pub(crate) const TFSTATE_ATTEMPTS_MAX: u32 = 8;

/// The maximum length of a backup's name. A longer name gets 400.
pub(crate) const BACKUP_NAME_BYTES_MAX: usize = 64;
/// The maximum number of backups in one data directory, because all are examined at startup. A request for another gets
/// 409.
pub(crate) const BACKUPS_MAX: usize = 256;
/// The maximum length of a `BACKUP` file that commands read, which is enough to list millions of files. With a longer
/// file, the backup counts as damaged.
pub(crate) const BACKUP_LABEL_BYTES_MAX: u64 = 256 << 20;
/// The most characters of a member's name that its folder in a backup has. The folder must fit into a tar header.
pub(crate) const BACKUP_FOLDER_CHARS_MAX: usize = 140;
/// The maximum length of the `BACKUPSET` in a stream.
pub(crate) const BACKUP_SET_BYTES_MAX: u64 = 1 << 20;
/// The longest time between the backups of two members that count as one backup of their cluster. Members that are
/// restored from backups further apart get a warning in the status.
pub(crate) const BACKUP_SPREAD_MAX: Duration = Duration::from_secs(12 * 3600);
/// How long a backup holds transactions after its last request, and thus how long they wait if the command is killed.
pub(crate) const BACKUP_HOLD_LEASE: Duration = Duration::from_secs(5);
/// The maximum number of backups that hold a node's transactions at once. A request for another gets 409.
pub(crate) const BACKUP_HOLDS_MAX: usize = 16;
/// How long a download counts as running after its last report. Afterwards, another run may remove its backup.
pub(crate) const BACKUP_DOWNLOAD_LEASE: Duration = Duration::from_secs(10);
/// The number of bytes of a backup that are read and sent at a time.
pub(crate) const BACKUP_PIECE_BYTES: u64 = 256 << 10;

/// The number of non-blank rows of a CSV file among which `kvstore import` looks for the header. A file with a later
/// header is refused.
pub(crate) const IMPORT_HEADER_ROWS_MAX: usize = 10;
/// The number of rows at which `kvstore import` ends a batch.
pub(crate) const IMPORT_BATCH_ROWS: usize = 1000;
/// The number of bytes at which `kvstore import` ends a batch.
pub(crate) const IMPORT_BATCH_BYTES: usize = 1 << 20;
/// The number of batches that `kvstore import` has in flight at once.
pub(crate) const IMPORT_BATCHES: usize = 4;
/// The number of conditional writes that `kvstore revert` has in flight at once.
pub(crate) const REVERT_CONNECTIONS: usize = 64;
/// The number of keys that `kvstore revert` takes from its plan in one round.
pub(crate) const REVERT_ROUND_KEYS: usize = 4096;
/// Such a round also ends when the values to write have this size.
pub(crate) const REVERT_ROUND_BYTES: usize = 8 << 20;
/// A plan of `kvstore revert` that grows beyond this size moves from memory to a temporary file.
pub(crate) const REVERT_PLAN_MEMORY_BYTES: usize = 1 << 20;
/// The maximum length of a line that `kvstore import` reads: one row, encoded as in the body of a put. The import stops
/// at a longer line.
pub(crate) const IMPORT_LINE_BYTES_MAX: usize = PUT_BODY_BYTES_MAX;

/// The maximum number of shards in one data directory.
pub(crate) const SHARDS_MAX: u16 = 1024;
/// The maximum length of `KEY_GROUP_SEPARATOR`.
pub(crate) const GROUP_SEPARATOR_BYTES_MAX: usize = 8;

/// The maximum number of observations of one `kvstore verify`. Each takes about 100 bytes, and all are kept until they
/// are checked. At the limit, the run ends early and reports that.
pub(crate) const VERIFY_RECORDS_MAX: usize = 2_000_000;

/// The time quantum of background work. Each quantum is followed by a pause of the same length, or only by a yield when
/// writers are waiting, so that the core goes idle and the reactor runs (docs/decisions/0002-yields.md).
pub(crate) const TIME_QUANTUM: Duration = Duration::from_micros(200);
/// The time for which a busy core may leave the watchdog's ping unanswered. After that, the core counts as stuck and
/// the process aborts.
pub(crate) const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(2);

// The key versions of an anti-entropy response fit one message.
const _: () = assert!(ANTI_ENTROPY_VERSIONS_MAX + ANTI_ENTROPY_PAGE_ROWS <= MESSAGE_ROWS_MAX);
// The largest WAL record fits its queue. That includes a batch, because values only shrink when they are decoded from
// JSON.
const _: () = assert!(WAL_QUEUE_BYTES_MAX > BATCH_BODY_BYTES_MAX + (16 << 20));
// The shipped proxy configurations take no body that is longer than a batch.
const _: () = assert!(TRANSACTION_BODY_BYTES_MAX <= BATCH_BODY_BYTES_MAX);
// A key percent-encoded byte by byte fits the target.
const _: () = assert!(2 * 3 * KEY_BYTES_MAX + 512 <= TARGET_BYTES_MAX && TARGET_BYTES_MAX < HEAD_BYTES_MAX);
// So does a resume token beside it.
const _: () = assert!(3 * KEY_BYTES_MAX + 64 + WATCH_TOKEN_BYTES_MAX <= TARGET_BYTES_MAX);
// A handshake fits a request head: the topology, three ring names, and about 500 bytes for the rest.
const _: () = assert!(TOPOLOGY_BYTES_MAX + 3 * RING_NAME_BYTES_MAX + 2048 < HEAD_BYTES_MAX);
// The sizes of all prefixes fit a member's status. Each takes two numbers and a boolean.
const _: () = assert!(SIZE_LIMITS_MAX * 56 <= MEMBER_STATUS_BYTES_MAX);
// An update of a follower fits a frame.
const _: () = assert!(2 * FOLLOWER_UPDATE_RANGES_MAX * (KEY_BYTES_MAX + 16) < FRAME_BODY_BYTES_MAX);
// A row of the maximum length fits a frame.
const _: () = assert!(STORED_VALUE_BYTES_MAX <= ROW_VALUE_BYTES_MAX);
const _: () = assert!(ROW_VALUE_BYTES_MAX + KEY_BYTES_MAX + 4096 <= FRAME_BODY_BYTES_MAX);
// The body of the largest put stays below 64 MiB.
const _: () = assert!(PUT_BODY_BYTES_MAX < 64 << 20);
