//! Pure. The errors of the client API, and the single mapping from each error to its status, code and message.

use std::borrow::Cow;
use std::fmt;

use crate::base::condition::proposal::Rejection;
use crate::base::condition::transaction::Declined;
use crate::base::limits::{
    KEY_BYTES_MAX, MGET_BODY_KEYS_MAX, MGET_BYTES_MAX, MGET_KEYS_MAX, TRANSACTION_READ_BYTES_MAX,
};
use crate::base::quote::quoted;
use crate::base::units::show_bytes;
use crate::base::version::Version;
use crate::cluster::change::ChangeError;
use crate::data_dir::backup::folder::BackupError;
use crate::http::query::BadPercent;
use crate::http::server::status::{Reject, Status};
use crate::node::api::auth::scope::OutsideScope;
use crate::node::api::auth::tokens::BadToken;
use crate::node::api::request::bad_body::BodyError;
use crate::node::api::request::routes::ENDPOINTS;
use crate::node::api::response::past_errors;
use crate::node::core::admission::Denied;
use crate::node::messages::outcome::{PartialBatch, PastFailure};
use crate::node::peer::link::accept::{HandshakeRejection, WRONG_IDENTITY_STATUS};
use crate::node::shared::connection_limit::ConnectionLimit;
use crate::node::shared::failure::{Failure, FreeSpace};
use crate::node::shared::prefix_usage::PrefixUsage;

const FOREIGN_HOST: &str =
    "this Host is not a name of this node; use localhost, an IP address or a name it was started with (-host-names)";

const CROSS_SITE: &str = "requests from web pages of other sites are refused; the site can be listed in -cors-origins";

const NO_ORIGIN: &str = "a web page of another site sent this request without an Origin; give its <img> or other \
    element the attribute crossorigin, or fetch in mode cors, from a site that is in -cors-origins";

const USE_TLS: &str = "this port speaks TLS: use https://";

const TOO_MANY_WATCHES: &str =
    "too many clients watch or wait here; ask another node, or watch a prefix instead of many keys";

const ABANDONED: &str =
    "the node was stalled, and the client has closed the connection since; nothing was done; outcome: not_applied";

const LIMIT: &str = "limit must be a whole number above 0";

const AFTER: &str = "X-KV-After must be a version in the form of X-KV-Version";

const UNMATCHED: &str = "the key has no value of the version that If-Match names";

const TOO_LATE: &str = "the request has arrived after its X-KV-Until, and was not applied";

const TOO_LATE_TO_REPEAT: &str = "X-KV-Until has passed, so this attempt was not applied; no answer to an earlier one is \
    stored any more, or there was none; outcome: unknown";

const KEY_REUSED: &str = "this Idempotency-Key was used for this key with another request; nothing was done; \
    use a new one for each operation";

const NO_RECEIPTS: &str = "an Idempotency-Key with X-KV-Until, on an increment or on a transaction needs this release on \
    all members, and one runs 0.18.0 or has not been reached yet; nothing was done; upgrade or start it";

const NO_WEBDAV: &str = "PROPFIND needs Depth: 0 and a path that ends in /; list keys with /scan";

const NOT_LOCKED: &str = "the request has an ID, but the state is not locked; nothing was done";

const REPAIR_DISABLED: &str = "this node compares no replicas, because it runs alone or with REPAIR_INTERVAL=0s";

const ENCODED: &str = "compressed bodies are not supported, because the value would come back without its \
                       Content-Encoding; nothing was stored; send it as it is";

const CONDITIONAL: &str =
    "writes under If-Unmodified-Since or of a part (Content-Range) are not supported; nothing was done";

/// The reason for an error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ApiError {
    UnknownPath,
    Method {
        allow: &'static str,
    },
    /// The key is missing. The text says where it was expected.
    MissingKey(&'static str),
    KeyTooLong {
        bytes: usize,
    },
    /// A write has a condition that is not supported.
    Conditional,
    /// A write has a malformed condition. The text says what is allowed.
    BadCondition(&'static str),
    /// The value does not meet the `If-Match` condition of a read.
    Unmatched,
    /// A put or a batch has arrived after the time in its `X-KV-Until`.
    TooLate,
    /// The request needs a receipt, and not all members are known to handle those.
    NoReceipts,
    /// The range of a read has no byte of the value, which has this length.
    BeyondValue {
        length: usize,
    },
    /// A `PROPFIND` asks for more than whether a directory exists.
    NoWebDav,
    /// The body is compressed or has another content encoding.
    Encoded,
    BadLimit,
    /// The value of `format` is invalid. The text says what is allowed.
    BadFormat(&'static str),
    /// The value of another parameter is invalid. The text says what is allowed.
    BadParameter(&'static str),
    /// A multi-get exceeds its limit of keys or bytes.
    TooManyKeys,
    /// The values of a multi-get exceed `MGET_BYTES_MAX`.
    TooManyValueBytes,
    TooManyWatches,
    /// A write has waited during a stall of the core, and its client has closed the connection.
    Abandoned,
    TooManyConnections(ConnectionLimit),
    Backup(BackupError),
    Change(ChangeError),
    /// The consistency level is malformed.
    BadLevel,
    /// A query parameter that the request does not take. The text names it, and the known ones.
    UnknownParameter(String),
    /// One of kvstore's own header fields that the request does not take. The text names it, and the known ones.
    UnknownHeader(String),
    /// A parameter that is given more than once.
    Repeated(&'static str),
    BadAfter,
    /// The upgrade request of a connecting peer is rejected.
    Peer(HandshakeRejection),
    /// The coordinator has refused to start the request.
    Denied(Denied),
    /// The path or the query has invalid percent-encoding.
    Percent,
    /// The request could not be read to its end.
    Unreadable(Reject),
    /// The body is longer than the node's memory limit can ever allow.
    BodyBeyondMemory {
        bytes_max: usize,
    },
    /// The body is longer than its route allows.
    BodyTooLarge {
        bytes_max: usize,
    },
    Body(BodyError),
    /// The request comes from a web page of another site.
    CrossSite,
    /// The same, but the browser does not name the site, as for an `<img>`.
    NoOrigin,
    /// `Host` is not a name of this node.
    ForeignHost,
    /// TLS is required.
    Unencrypted,
    Token(BadToken),
    OutsideScope(OutsideScope),
    /// The request writes a value below a prefix that is beyond its size limit.
    QuotaExceeded(Box<PrefixUsage>),
    /// The token has no allowance for the next `seconds`.
    RateLimited {
        per_second: u64,
        seconds: u64,
    },
    Store(Failure),
    /// The key's row has refused a conditional write.
    Rejected {
        why: Rejection,
        /// The version of the row, or zero if there is none.
        version: Version,
        /// The expiry time to report.
        expiry_ms: Option<u64>,
    },
    /// The current rows do not allow a transaction.
    Declined(Declined),
    /// The write of a Terraform state names a lock, and there is none.
    NotLocked,
    /// A repair is requested of a node without anti-entropy.
    RepairDisabled,
    /// `at` has none of the forms of a time.
    BadTime,
    Past(PastFailure),
    /// Only some items of a batch were written.
    PartialBatch(PartialBatch),
    /// The deletion of a prefix has failed, after it had certainly deleted this many keys.
    PartialDeletion {
        deleted: u64,
        cause: Box<ApiError>,
    },
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem().text)
    }
}

impl std::error::Error for ApiError {}

impl From<BadPercent> for ApiError {
    fn from(_: BadPercent) -> ApiError {
        ApiError::Percent
    }
}

impl From<BodyError> for ApiError {
    fn from(bad: BodyError) -> ApiError {
        ApiError::Body(bad)
    }
}

impl From<BadToken> for ApiError {
    fn from(bad: BadToken) -> ApiError {
        ApiError::Token(bad)
    }
}

impl From<OutsideScope> for ApiError {
    fn from(why: OutsideScope) -> ApiError {
        ApiError::OutsideScope(why)
    }
}

impl From<HandshakeRejection> for ApiError {
    fn from(why: HandshakeRejection) -> ApiError {
        ApiError::Peer(why)
    }
}

impl From<Denied> for ApiError {
    fn from(denied: Denied) -> ApiError {
        ApiError::Denied(denied)
    }
}

impl From<PastFailure> for ApiError {
    fn from(failure: PastFailure) -> ApiError {
        if let PastFailure::Failed(failure) = failure { failure.into() } else { ApiError::Past(failure) }
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> ApiError {
        ApiError::Store(failure)
    }
}

/// The content of an error response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Problem<'a> {
    pub status: Status,
    /// The error code for programs, which is the field `error` of the JSON form.
    pub code: &'static str,
    /// The message for people. It echoes at most the start of a key or of a parameter's name from the request.
    pub text: Cow<'a, str>,
}

/// Returns the status, code and message for a failed read or write.
fn describe_failure(failure: Failure) -> (Status, &'static str, Cow<'static, str>) {
    match failure {
        Failure::NotApplied { alive, needed } => (
            Status::ServiceUnavailable,
            "unavailable",
            format!("{alive} of the {needed} replicas needed can be reached; nothing was done; outcome: not_applied")
                .into(),
        ),
        Failure::Uncertain { acks, needed } => (
            Status::ServiceUnavailable,
            "uncertain",
            format!("{acks} of the {needed} replicas needed have confirmed; it may have been stored; outcome: unknown")
                .into(),
        ),
        Failure::Unavailable { alive, needed } if alive < needed => (
            Status::ServiceUnavailable,
            "unavailable",
            format!("too few replicas can be read: {alive} of the {needed} needed").into(),
        ),
        Failure::Unavailable { .. } => (
            Status::ServiceUnavailable,
            "unavailable",
            "too few replicas can take the newest value, so a later read might not find it".into(),
        ),
        Failure::TimedOut { answered, needed } => (
            Status::GatewayTimeout,
            "timeout",
            format!("{answered} of the {needed} replicas needed answered in time").into(),
        ),
        Failure::Full(free_space) => (Status::InsufficientStorage, "disk_full", describe_full_disk(free_space)),
        Failure::NoHistory { since_ms } => past_errors::not_covered(since_ms),
        Failure::FutureVersion => past_errors::future_version(None),
        Failure::RecordUnreachable(members) => (
            Status::ServiceUnavailable,
            "unavailable",
            format!(
                "the request depends on a transaction whose record is on {members}, and too few of these members can \
                 be reached; nothing was done; outcome: not_applied"
            )
            .into(),
        ),
        Failure::MemberSilent(member) => (
            Status::ServiceUnavailable,
            "unavailable",
            format!("member {member} did not answer in time; nothing was done, try again; outcome: not_applied").into(),
        ),
        Failure::Damaged(file) => (
            Status::ServiceUnavailable,
            "damaged",
            format!("this part of the keys cannot be served, nothing was done: {file}").into(),
        ),
        other => {
            let (status, code, text) = describe_fixed_failure(other);
            (status, code, text.into())
        }
    }
}

fn describe_full_disk(free_space: FreeSpace) -> Cow<'static, str> {
    let cause = match free_space {
        FreeSpace::ReadOnly => {
            return "the data directory is on a read-only file system; reads go on, nothing was done; mount it \
                    writable, or under systemd list it in ReadWritePaths="
                .into();
        }
        FreeSpace::Exhausted => {
            return "the disk has no room, even for deletions; reads go on, nothing was done; remove snapshots or other \
                    files from the file system, or enlarge it; docs/full-disk.md has the steps"
                .into();
        }
        FreeSpace::Bytes(bytes) => format!(
            "the disk has no room for writes: the {} MiB that are left are kept for deletions; reads and deletions go on",
            bytes >> 20
        ),
        FreeSpace::NoneForReceipts => "the disk has no room for writes; reads and deletions go on".into(),
        FreeSpace::NoInodes => "the file system has room, but no inodes for new files (df -i); reads go on".into(),
        FreeSpace::Unknown => "the disk is full, or else read-only, as the replica's log tells; reads go on, and if \
                               deletions do not, remove snapshots or other files"
            .into(),
    };
    format!(
        "{cause}; nothing was done; delete something or make room, and writes work again; deleted and expired keys \
         leave tombstones, which take space for GC_GRACE; docs/full-disk.md has the steps"
    )
    .into()
}

/// Returns the status, code and message for a failure whose message has no variable part.
fn describe_fixed_failure(failure: Failure) -> (Status, &'static str, &'static str) {
    let unavailable = Status::ServiceUnavailable;
    match failure {
        Failure::Stale => {
            (Status::GatewayTimeout, "stale", "no replica that can be read has the version asked for with X-KV-After")
        }
        Failure::Contended | Failure::Preempted(_) => {
            (unavailable, "contended", "too many concurrent writes to this key; nothing was done, try again")
        }
        Failure::Undecided | Failure::Unanswered(_) => (
            unavailable,
            "unknown",
            "outcome: unknown; a failure or a concurrent write interrupted consensus on this write; it may or may not be in effect",
        ),
        Failure::NoLocalReplica => (Status::BadRequest, "bad_consistency", NO_LOCAL_REPLICA),
        Failure::ZoneFilling => (unavailable, "joining", ZONE_FILLING),
        Failure::Busy => (unavailable, "overloaded", "overloaded; nothing was done, try again"),
        Failure::Closed => (unavailable, "stopping", "the node is stopping; nothing was done"),
        Failure::LogFailed => {
            (unavailable, "stopping", "a write to the log failed, perhaps because the disk is full; nothing was done")
        }
        Failure::Unknown => (
            unavailable,
            "unknown",
            "outcome: unknown; the log failed during this write; it may or may not have been stored",
        ),
        Failure::Unreadable => {
            (Status::InternalServerError, "unreadable", "stored data cannot be read; see the node's log")
        }
        // Only `Lost` reaches this arm. The others have counts or names in their message, so `describe_failure`
        // handles them.
        Failure::Lost
        | Failure::Full(_)
        | Failure::Damaged(_)
        | Failure::RecordUnreachable(_)
        | Failure::MemberSilent(_)
        | Failure::NoHistory { .. }
        | Failure::FutureVersion
        | Failure::NotApplied { .. }
        | Failure::Uncertain { .. }
        | Failure::Unavailable { .. }
        | Failure::TimedOut { .. } => (unavailable, "unavailable", "a replica was lost during the request; try again"),
    }
}

fn describe_rejection(why: Rejection) -> (Status, &'static str, Cow<'static, str>) {
    let (status, code, text) = match why {
        Rejection::ConditionFalse => {
            (Status::PreconditionFailed, "unmatched", "the condition is false; nothing was done")
        }
        Rejection::NoValue => (Status::NotFound, "not_found", "the key has no value; nothing was done"),
        Rejection::NotAnInteger => (
            Status::Conflict,
            "not_an_integer",
            "the value is not a decimal integer of 64 bits without a plus sign, leading zeros or white space; nothing was done",
        ),
        Rejection::Overflow => {
            (Status::Conflict, "overflow", "the result does not fit into a signed integer of 64 bits; nothing was done")
        }
        Rejection::OutOfBounds => (
            Status::PreconditionFailed,
            "out_of_bounds",
            "the result would be below min or above max; nothing was done",
        ),
    };
    (status, code, text.into())
}

fn describe_declined(declined: &Declined) -> (Status, &'static str, Cow<'static, str>) {
    match declined {
        Declined::Rejected { item, why, .. } => {
            let (status, code, text) = describe_rejection(*why);
            (status, code, format!("items[{item}]: {text}").into())
        }
        Declined::LocksTooLarge { bytes } => {
            let text = format!(
                "the keys of this transaction hold {} MiB of values, which its locks could not rewrite in time; \
                 nothing was done; split it, or raise NETWORK_TIMEOUT in a cluster",
                bytes >> 20
            );
            (Status::BadRequest, "too_many_keys", text.into())
        }
        Declined::TooLate => (Status::Gone, "too_late", TOO_LATE_TO_REPEAT.into()),
        Declined::KeyReused => (Status::UnprocessableContent, "idempotency_key_reused", KEY_REUSED.into()),
        Declined::BeyondSizeLimit => unreachable!("the operation adds the limit"),
        Declined::ReadsTooLarge => {
            let limit = TRANSACTION_READ_BYTES_MAX >> 20;
            let text = format!("a transaction reads up to {limit} MiB of values; nothing was done");
            (Status::BadRequest, "too_many_keys", text.into())
        }
    }
}

/// Returns the `outcome` of a failed write: `unknown` if it may have been applied, and otherwise `not_applied`.
fn outcome_of(failure: Failure) -> &'static str {
    match failure {
        Failure::Unknown | Failure::Uncertain { .. } | Failure::Undecided | Failure::Unanswered(_) => "unknown",
        _ => "not_applied",
    }
}

const LEVELS: &str = "consistency is one, quorum or all, or local_quorum; instead of it, w (writes) or r (reads) may be \
    a number of replicas";

const NO_LOCAL_REPLICA: &str = "local_quorum needs a replica in this node's zone, and a requested key has none there; \
    nothing was done; use another consistency, or give the zone replicas with kvstore cluster set replicas=..";

const ZONE_FILLING: &str = "local_quorum needs a replica in this node's zone, which is still receiving its first ones; \
    nothing was done, try again";

const NO_ZONE: &str = "local_quorum needs a node with a zone, and this node has none; use another consistency, or set \
    the zones with CLUSTER_ZONES or kvstore cluster set zone:HOST:PORT=..";

const LOCAL_CONDITION: &str = "a conditional write needs a majority of the replicas in all zones, so it cannot use \
    local_quorum, nor can a transaction; leave consistency out, or use quorum or all";

/// Returns the status, code and message for a partly written batch. They are based on the failure of the first item
/// that failed.
fn describe_partial_batch(partly: &PartialBatch) -> (Status, &'static str, Cow<'static, str>) {
    let failed = partly.failed.len();
    let items = partly.items;
    let failure = partly.failure;
    let (status, code, text) = describe_failure(failure);
    let text = format!("{failed} of {items} items failed (the others are stored): {text}");
    (status, code, text.into())
}

fn describe_partial_deletion(deleted: u64, cause: &ApiError) -> (Status, &'static str, Cow<'static, str>) {
    let Problem { status, code, text } = cause.problem();
    let text = format!("keys deleted so far: {deleted}; for the remaining keys: {text}");
    (status, code, text.into())
}

fn describe_denied(denied: &Denied) -> (Status, &'static str, Cow<'_, str>) {
    match denied {
        Denied::Level { replication_factor } => {
            let text = format!(
                "a key has {replication_factor} copies here: w and r are numbers from 1 to {replication_factor}"
            );
            (Status::BadRequest, "bad_consistency", text.into())
        }
        Denied::Minority { least } => {
            let text = format!(
                "a conditional write needs a majority, as does a transaction or an Idempotency-Key: w is at least {least} here"
            );
            (Status::BadRequest, "bad_consistency", text.into())
        }
        Denied::LocalCondition => (Status::BadRequest, "bad_consistency", LOCAL_CONDITION.into()),
        Denied::NoZone => (Status::BadRequest, "bad_consistency", NO_ZONE.into()),
        Denied::NotServing { why, .. } => {
            let text = why.why.as_str().into();
            (Status::ServiceUnavailable, why.code, text)
        }
    }
}

fn describe_peer_rejection(why: &HandshakeRejection) -> (Status, &'static str, Cow<'_, str>) {
    match why {
        HandshakeRejection::Mismatch(why) => (Status::Forbidden, "not_a_peer", why.text.as_str().into()),
        HandshakeRejection::TryLater(why) => (Status::ServiceUnavailable, "not_member", why.text.as_str().into()),
        HandshakeRejection::WrongIdentity(why) => (WRONG_IDENTITY_STATUS, "other_directory", why.text.as_str().into()),
    }
}

fn describe_reconfig_error(declined: &ChangeError) -> (Status, &'static str, Cow<'_, str>) {
    let text = declined.to_string().into();
    match declined {
        ChangeError::Bad(_) => (Status::BadRequest, "bad_order", text),
        ChangeError::Refused(_) => (Status::Conflict, "change_refused", text),
        ChangeError::NotYet(_) => (Status::Conflict, "change_later", text),
        ChangeError::NotApplied(_) => (Status::ServiceUnavailable, "unavailable", text),
        ChangeError::Unknown => (Status::ServiceUnavailable, "unknown", text),
    }
}

fn describe_backup_error(error: &BackupError) -> (Status, &'static str, Cow<'_, str>) {
    let text = error.to_string().into();
    match error {
        BackupError::NotFound | BackupError::NoSuchFile => (Status::NotFound, "no_such_backup", text),
        BackupError::Full(_) => (Status::InsufficientStorage, "disk_full", text),
        BackupError::Failed(_) => (Status::ServiceUnavailable, "backup_failed", text),
        _ => (Status::Conflict, "backup_conflict", text),
    }
}

fn too_many_keys(error: &ApiError) -> Cow<'static, str> {
    let limit = match error {
        ApiError::TooManyValueBytes => format!("{} MiB of values", MGET_BYTES_MAX >> 20),
        _ => format!("{MGET_KEYS_MAX} keys ({MGET_BODY_KEYS_MAX} with POST)"),
    };
    format!("one request reads up to {limit}; ask for fewer keys").into()
}

fn describe_quota(usage: &PrefixUsage) -> (Status, &'static str, Cow<'static, str>) {
    let text = format!(
        "the prefix {} holds about {}, and its limit is {}; delete something there, or raise its max-size; \
         nothing was done; outcome: not_applied",
        quoted(usage.prefix.as_bytes()),
        show_bytes(usage.used_bytes),
        show_bytes(usage.max_bytes)
    );
    (Status::InsufficientStorage, "quota_exceeded", text.into())
}

fn describe_rate(per_second: u64) -> (Status, &'static str, Cow<'static, str>) {
    let text =
        format!("this token is beyond its rate of {per_second} a second; nothing was done; outcome: not_applied");
    (Status::TooManyRequests, "rate_limited", text.into())
}

fn describe_wrong_method(allow: &str) -> (Status, &'static str, Cow<'static, str>) {
    let text = format!("method not allowed; allowed: {allow}");
    (Status::MethodNotAllowed, "method_not_allowed", text.into())
}

fn describe_beyond_value(length: usize) -> (Status, &'static str, Cow<'static, str>) {
    let text = format!("the range selects nothing of the value, whose length is {length}");
    (Status::RangeNotSatisfiable, "bad_range", text.into())
}

fn describe_too_large(bytes_max: usize) -> (Status, &'static str, Cow<'static, str>) {
    let text = format!("body too large: this endpoint takes up to {bytes_max} bytes");
    (Status::ContentTooLarge, "bad_body", text.into())
}

fn describe_beyond_memory(bytes_max: usize) -> (Status, &'static str, Cow<'static, str>) {
    let text = format!("body too large: with its memory limit this node takes up to {bytes_max} bytes");
    (Status::ContentTooLarge, "bad_body", text.into())
}

fn describe_unsupported_condition() -> (Status, &'static str, Cow<'static, str>) {
    (Status::NotImplemented, "conditional_write", CONDITIONAL.into())
}

fn describe_past(failure: &PastFailure) -> (Status, &'static str, Cow<'static, str>) {
    match failure {
        PastFailure::Failed(failure) => describe_failure(*failure),
        PastFailure::NoWindow(key) => past_errors::no_window(key),
        PastFailure::FutureVersion(key) => past_errors::future_version(Some(key)),
        PastFailure::TooEarly { at_ms, since_ms } => past_errors::too_early(*at_ms, *since_ms),
        PastFailure::TooFarAhead { at_ms } => past_errors::too_far_ahead(*at_ms),
    }
}

impl ApiError {
    /// Returns the status, code and message of this error.
    pub(crate) fn problem(&self) -> Problem<'_> {
        let bad = Status::BadRequest;
        let misdirected = Status::MisdirectedRequest;
        let unavailable = Status::ServiceUnavailable;
        let (status, code, text): (_, _, Cow<'_, str>) = match self {
            ApiError::UnknownPath => {
                let text = format!("no such endpoint; there are:\n{ENDPOINTS}");
                (Status::NotFound, "no_such_endpoint", text.into())
            }
            ApiError::Method { allow } => describe_wrong_method(allow),
            ApiError::MissingKey(text) => (bad, "missing_key", (*text).into()),
            ApiError::KeyTooLong { bytes } => {
                (bad, "key_too_long", format!("key is too long: {bytes} bytes, at most {KEY_BYTES_MAX}").into())
            }
            ApiError::BadLimit => (bad, "bad_limit", LIMIT.into()),
            ApiError::BadFormat(text) => (bad, "bad_format", (*text).into()),
            ApiError::BadParameter(text) => (bad, "bad_parameter", (*text).into()),
            ApiError::TooManyKeys | ApiError::TooManyValueBytes => (bad, "too_many_keys", too_many_keys(self)),
            ApiError::TooManyConnections(limit) => (unavailable, "overloaded", limit.refusal().into()),
            ApiError::TooManyWatches => (unavailable, "too_many_watches", TOO_MANY_WATCHES.into()),
            ApiError::Abandoned => (unavailable, "abandoned", ABANDONED.into()),
            ApiError::Backup(error) => describe_backup_error(error),
            ApiError::Change(declined) => describe_reconfig_error(declined),
            ApiError::Percent => (bad, "bad_percent_encoding", BadPercent::TEXT.into()),
            ApiError::Conditional => describe_unsupported_condition(),
            ApiError::BadCondition(rule) => (bad, "bad_condition", (*rule).into()),
            ApiError::Unmatched => (Status::PreconditionFailed, "unmatched", UNMATCHED.into()),
            ApiError::TooLate => (Status::PreconditionFailed, "too_late", TOO_LATE.into()),
            ApiError::NoReceipts => (bad, "no_receipts", NO_RECEIPTS.into()),
            ApiError::BeyondValue { length } => describe_beyond_value(*length),
            ApiError::NoWebDav => (Status::NotImplemented, "no_webdav", NO_WEBDAV.into()),
            ApiError::Encoded => (Status::UnsupportedMediaType, "encoded_body", ENCODED.into()),
            ApiError::BodyBeyondMemory { bytes_max } => describe_beyond_memory(*bytes_max),
            ApiError::BodyTooLarge { bytes_max } => describe_too_large(*bytes_max),
            // The code appears only in the JSON form, which requires a valid head, so the error concerns the body.
            ApiError::Unreadable(reject) => (reject.status, "bad_body", reject.text.into()),
            ApiError::Body(bad) => (bad.status, "bad_body", bad.text.as_str().into()),
            ApiError::Unencrypted => (Status::BadRequest, "tls_required", USE_TLS.into()),
            ApiError::CrossSite => (Status::Forbidden, "cross_site", CROSS_SITE.into()),
            ApiError::NoOrigin => (Status::Forbidden, "cross_site", NO_ORIGIN.into()),
            ApiError::ForeignHost => (misdirected, "foreign_host", FOREIGN_HOST.into()),
            ApiError::OutsideScope(why) => (Status::Forbidden, "outside_prefix", (*why.message).into()),
            ApiError::Token(bad) => bad.describe(),
            ApiError::QuotaExceeded(usage) => describe_quota(usage),
            ApiError::RateLimited { per_second, .. } => describe_rate(*per_second),
            ApiError::Store(failure) => describe_failure(*failure),
            ApiError::Rejected { why, .. } => describe_rejection(*why),
            ApiError::Declined(declined) => describe_declined(declined),
            ApiError::NotLocked => (Status::Conflict, "not_locked", NOT_LOCKED.into()),
            ApiError::RepairDisabled => (Status::Conflict, "repair_disabled", REPAIR_DISABLED.into()),
            ApiError::BadTime => past_errors::bad_time(),
            ApiError::Past(failure) => describe_past(failure),
            ApiError::BadLevel => (bad, "bad_consistency", LEVELS.into()),
            ApiError::Denied(denied) => describe_denied(denied),
            ApiError::UnknownParameter(text) => (bad, "unknown_parameter", text.into()),
            ApiError::UnknownHeader(text) => (bad, "unknown_header", text.into()),
            ApiError::Repeated(name) => {
                let text = format!("query parameter {name} is given more than once");
                (bad, "repeated_parameter", text.into())
            }
            ApiError::BadAfter => (bad, "bad_version", AFTER.into()),
            ApiError::Peer(why) => describe_peer_rejection(why),
            ApiError::PartialBatch(partly) => describe_partial_batch(partly),
            ApiError::PartialDeletion { deleted, cause } => describe_partial_deletion(*deleted, cause),
        };
        Problem { status, code, text }
    }

    /// Returns the outcome of the write: `not_applied` or `unknown`. A read that fails in the store has `not_applied`
    /// too. `None` means that the status is sufficient.
    pub(crate) fn outcome(&self) -> Option<&'static str> {
        match self {
            ApiError::Store(failure) => Some(outcome_of(*failure)),
            // A client that repeated the whole batch would write its stored items again, perhaps over newer values.
            ApiError::PartialBatch(_) => Some("unknown"),
            ApiError::PartialDeletion { cause, .. } => cause.outcome().or(Some("not_applied")),
            ApiError::Change(ChangeError::Unknown) | ApiError::Declined(Declined::TooLate) => Some("unknown"),
            ApiError::Change(ChangeError::NotApplied(_))
            | ApiError::Rejected { .. }
            | ApiError::Abandoned
            | ApiError::NoReceipts
            | ApiError::Declined(_)
            | ApiError::QuotaExceeded(_)
            | ApiError::RateLimited { .. }
            | ApiError::TooManyConnections(_)
            | ApiError::Denied(Denied::NotServing { write: true, .. }) => Some("not_applied"),
            _ => None,
        }
    }

    /// The array positions of the failed items of a batch or a transaction.
    pub(crate) fn failed_items(&self) -> Option<Vec<u32>> {
        match self {
            ApiError::PartialBatch(partly) => Some(partly.failed.clone()),
            ApiError::Declined(Declined::Rejected { item, .. }) => Some(vec![*item as u32]),
            _ => None,
        }
    }

    /// Returns true if the node is overloaded, so that the client should retry soon.
    pub(crate) fn is_overload(&self) -> bool {
        if let ApiError::PartialDeletion { cause, .. } = self {
            return cause.is_overload();
        }
        matches!(
            self,
            ApiError::Store(Failure::Busy)
                | ApiError::TooManyWatches
                | ApiError::TooManyConnections(_)
                | ApiError::Unreadable(Reject { status: Status::ServiceUnavailable, .. })
                | ApiError::PartialBatch(PartialBatch { failure: Failure::Busy, .. })
        )
    }
}
