//! Pure. The route table: paths, methods, query parameters, headers and required rights. Request decoding and the
//! OpenAPI description are both derived from it.

use crate::http::Method;
use crate::http::fields::{PREFIX_LENGTH_FIELD, UNTIL_FIELD};
use crate::node::api::auth::tokens::Right;
use crate::wire::hello;

/// The path prefix of the raw-bytes API, in which the rest of the path is the key and the body is the value.
pub(in crate::node::api) const BYTES_PATH: &[u8] = b"/kv/";

pub(super) const TFSTATE_PATH: &[u8] = b"/tfstate/";

pub(in crate::node::api) const MGET_PATH: &[u8] = b"/mget";

pub(super) const IDEMPOTENCY_KEY: &str = "Idempotency-Key";

/// One entry of the route table.
pub(in crate::node::api) struct Route {
    /// The path. One that ends with a slash matches everything below it, except for `/` itself.
    pub path: &'static [u8],
    pub target: Target,
    /// The allowed methods, as the value of an `Allow` field.
    pub allow: &'static str,
    /// The right that the client's token must grant, if tokens are configured. `None` means that no token is needed.
    required_right: Option<Right>,
}

/// The endpoint that a route leads to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node::api) enum Target {
    Put,
    Get,
    MultiGet,
    Batch,
    Transaction,
    TerraformState,
    Scan,
    History,
    Watch,
    Delete,
    Increment,
    Expire,
    Bytes,
    Backup,
    BackupHold,
    BackupDownload,
    Compact,
    Repair,
    Metrics,
    Cluster,
    Config,
    Top,
    Health,
    Ready,
    OpenApi,
    Page,
    Peer,
    Root,
}

const READS: &str = "GET, HEAD, OPTIONS";
const READER: Option<Right> = Some(Right::Read);
const WRITER: Option<Right> = Some(Right::Write);

/// All routes, the most frequently used first.
#[rustfmt::skip]
pub(in crate::node::api) const ROUTES: &[Route] = &[
    route(b"/get", Target::Get, READS, READER),
    route(b"/put", Target::Put, "POST, PUT, OPTIONS", WRITER),
    route(b"/batch", Target::Batch, "POST, OPTIONS", WRITER),
    route(b"/delete", Target::Delete, "POST, DELETE, OPTIONS", WRITER),
    route(b"/scan", Target::Scan, READS, READER),
    // Writes to this route, `/tfstate`, `/cluster`, `/backup`, `/compact` and `/repair` need a higher right; see
    // `required_right`.
    route(BYTES_PATH, Target::Bytes, "GET, HEAD, POST, PUT, DELETE, PROPFIND, OPTIONS", READER),
    route(b"/incr", Target::Increment, "POST, OPTIONS", WRITER),
    route(b"/expire", Target::Expire, "POST, OPTIONS", WRITER),
    // Only its body tells whether a transaction needs the right to write; see `request::decode`.
    route(b"/txn", Target::Transaction, "POST, OPTIONS", READER),
    // `POST /mget` only reads.
    route(MGET_PATH, Target::MultiGet, "GET, HEAD, POST, OPTIONS", READER),
    route(b"/history", Target::History, READS, READER),
    route(b"/watch", Target::Watch, READS, READER),
    route(TFSTATE_PATH, Target::TerraformState, "GET, HEAD, POST, PUT, DELETE, LOCK, UNLOCK, OPTIONS", READER),
    route(b"/metrics", Target::Metrics, READS, READER),
    route(b"/cluster", Target::Cluster, "GET, HEAD, POST, DELETE, OPTIONS", READER),
    // Monitors and load balancers have no token.
    route(b"/health", Target::Health, READS, None),
    route(b"/ready", Target::Ready, READS, None),
    // Peers authenticate in the handshake that begins with this request.
    route(hello::PATH.as_bytes(), Target::Peer, "GET", None),
    // Load balancers probe `/` by default. A client without a token sees only the node's state.
    route(b"/", Target::Root, READS, None),
    route(b"/backup", Target::Backup, "GET, HEAD, POST, DELETE, OPTIONS", READER),
    route(b"/backup/hold", Target::BackupHold, "POST, OPTIONS", WRITER),
    route(b"/backup/download", Target::BackupDownload, "POST, OPTIONS", WRITER),
    route(b"/compact", Target::Compact, "GET, HEAD, POST, OPTIONS", READER),
    route(b"/repair", Target::Repair, "GET, HEAD, POST, OPTIONS", READER),
    route(b"/top", Target::Top, READS, READER),
    route(b"/config", Target::Config, READS, Some(Right::Maintain)),
    route(b"/openapi.json", Target::OpenApi, READS, READER),
    // A browser has no token until the status page has prompted for one.
    route(b"/ui", Target::Page, READS, None),
    route(b"/ui/", Target::Page, READS, None),
    route(b"/favicon.ico", Target::Page, READS, None),
];

// The query parameters of each endpoint. `Route::parameters` maps routes and methods to these lists.
pub(super) const GET_PARAMS: [&str; 4] = ["key", "consistency", "r", "at"];
pub(super) const KV_GET_PARAMS: [&str; 4] = ["consistency", "r", "wait", "at"];
pub(super) const PUT_PARAMS: [&str; 5] = ["consistency", "w", "ttl", "ends", "if"];
pub(super) const INCR_PARAMS: [&str; 9] = ["key", "by", "min", "max", "ttl", "ends", "consistency", "w", "if"];
pub(super) const EXPIRE_PARAMS: [&str; 6] = ["key", "ttl", "ends", "if", "consistency", "w"];
pub(super) const BATCH_PARAMS: [&str; 4] = ["consistency", "w", "ttl", "ends"];
pub(super) const TXN_PARAMS: [&str; 2] = ["consistency", "w"];
pub(super) const KV_DELETE_PARAMS: [&str; 3] = ["consistency", "w", "if"];
pub(super) const DELETE_PARAMS: [&str; 9] =
    ["key", "consistency", "w", "if", "prefix", "limit", "cursor", "start", "end"];
pub(super) const MGET_PARAMS: [&str; 5] = ["key", "format", "consistency", "r", "at"];
pub(super) const MGET_POST_PARAMS: [&str; 4] = ["format", "consistency", "r", "at"];
pub(super) const SCAN_PARAMS: [&str; 15] = [
    "start",
    "end",
    "prefix",
    "limit",
    "consistency",
    "r",
    "format",
    "keys",
    "count",
    "reverse",
    "cursor",
    "delimiter",
    "sizes",
    "at",
    "thorough",
];
pub(super) const HISTORY_PARAMS: [&str; 6] = ["key", "limit", "cursor", "format", "consistency", "r"];
pub(super) const METRICS_PARAMS: [&str; 1] = ["format"];
pub(super) const TOP_PARAMS: [&str; 1] = ["cluster"];
pub(super) const WATCH_PARAMS: [&str; 6] = ["prefix", "key", "after", "state", "failover", "heartbeat"];
pub(super) const TFSTATE_PARAMS: [&str; 1] = ["ID"];
pub(super) const BACKUP_PARAMS: [&str; 1] = ["name"];
pub(super) const BACKUP_GET_PARAMS: [&str; 2] = ["name", "part"];
pub(super) const BACKUP_HOLD_PARAMS: [&str; 2] = ["name", "step"];
pub(super) const BACKUP_DOWNLOAD_PARAMS: [&str; 2] = ["name", "state"];

/// Every method that some route allows, for the response to `OPTIONS *`.
pub(super) const ALLOW_ANY: &str = "GET, HEAD, POST, PUT, DELETE, PROPFIND, LOCK, UNLOCK, OPTIONS";

/// The list of endpoints that is shown for `/` and for an unknown path.
pub(in crate::node::api) const ENDPOINTS: &str = "  POST /put             {\"key\":\"k\",\"value\":\"v\"}
  GET  /get?key=k
  GET  /mget?key=a&key=b
  POST /mget            {\"keys\":[\"a\",\"b\"]}
  POST /batch           {\"items\":[{\"key\":\"k\",\"value\":\"v\"}]}
  POST /txn             {\"items\":[{\"key\":\"a\",\"by\":-5,\"min\":0},{\"key\":\"b\",\"by\":5}]}
  GET  /scan?start=a&end=z[&limit=n], /scan?prefix=a[&delimiter=/]
  GET  /history?key=k, /get?key=k&at=-10m
  GET  /watch?prefix=a
  POST /delete?key=k, /delete?prefix=p
  POST /incr?key=k[&by=n]
  POST /expire?key=k&ttl=30m
  GET, PUT, DELETE /kv/k   (bytes)
  GET, POST, PUT, DELETE, LOCK, UNLOCK /tfstate/k
  GET, POST, DELETE /backup?name=n
  GET, POST /compact
  GET, POST /repair
  GET  /openapi.json
  GET  /ui              (status page)
  GET  /metrics
  GET  /top[?cluster=true]
  GET, POST, DELETE /cluster
  GET  /config
  GET  /health
  GET  /ready";

const fn route(path: &'static [u8], target: Target, allow: &'static str, required_right: Option<Right>) -> Route {
    Route { path, target, allow, required_right }
}

impl Route {
    pub(super) fn matches(&self, path: &[u8]) -> bool {
        let is_prefix = self.path.len() > 1 && self.path.ends_with(b"/");
        self.path == path || is_prefix && path.starts_with(self.path)
    }

    /// True for the routes that monitors and shared links reach, both of which add parameters of their own.
    pub(super) fn ignores_query(&self) -> bool {
        matches!(self.target, Target::Health | Target::Ready | Target::Root | Target::Page)
    }

    /// Returns those of kvstore's own header fields that this route accepts for `method`.
    pub(super) fn own_headers(&self, method: Method) -> &'static [&'static str] {
        match (self.target, method) {
            (Target::Get | Target::Bytes | Target::TerraformState, Method::Get) => &["X-KV-After"],
            (Target::Put | Target::Increment | Target::Transaction, Method::Post | Method::Put)
            | (Target::Delete | Target::Expire | Target::Bytes, Method::Post | Method::Put | Method::Delete) => {
                &[IDEMPOTENCY_KEY, UNTIL_FIELD]
            }
            (Target::Batch, Method::Post) => &[PREFIX_LENGTH_FIELD, UNTIL_FIELD],
            _ => &[],
        }
    }

    /// Returns the query parameters that this route accepts for `method`.
    pub(in crate::node::api) fn parameters(&self, method: Method) -> &'static [&'static str] {
        match (self.target, method) {
            (Target::Get, _) => &GET_PARAMS,
            (Target::Bytes, Method::Get) => &KV_GET_PARAMS,
            (Target::Bytes, Method::Delete) => &KV_DELETE_PARAMS,
            (Target::Put | Target::Bytes, _) => &PUT_PARAMS,
            (Target::Increment, _) => &INCR_PARAMS,
            (Target::Expire, _) => &EXPIRE_PARAMS,
            (Target::Batch, _) => &BATCH_PARAMS,
            (Target::Transaction, _) => &TXN_PARAMS,
            (Target::TerraformState, Method::Post | Method::Put | Method::Delete) => &TFSTATE_PARAMS,
            (Target::Delete, _) => &DELETE_PARAMS,
            (Target::MultiGet, Method::Post) => &MGET_POST_PARAMS,
            (Target::MultiGet, _) => &MGET_PARAMS,
            (Target::Scan, _) => &SCAN_PARAMS,
            (Target::History, _) => &HISTORY_PARAMS,
            (Target::Watch, _) => &WATCH_PARAMS,
            (Target::Backup, Method::Get) => &BACKUP_GET_PARAMS,
            (Target::Backup, _) => &BACKUP_PARAMS,
            (Target::BackupHold, _) => &BACKUP_HOLD_PARAMS,
            (Target::BackupDownload, _) => &BACKUP_DOWNLOAD_PARAMS,
            (Target::Metrics, _) => &METRICS_PARAMS,
            (Target::Top, _) => &TOP_PARAMS,
            (
                Target::Compact
                | Target::Repair
                | Target::TerraformState
                | Target::Cluster
                | Target::Config
                | Target::Health
                | Target::Ready
                | Target::OpenApi
                | Target::Page
                | Target::Peer
                | Target::Root,
                _,
            ) => &[],
        }
    }
}

/// Returns the right that a request needs. Unknown paths need one too, so that unauthenticated clients cannot find out
/// which paths exist. `OPTIONS` needs none, because a browser sends its preflight request without a token.
pub(in crate::node::api) fn required_right(route: Option<&Route>, method: Method) -> Option<Right> {
    match (route.map(|route| route.target), method) {
        (_, Method::Options) => None,
        (Some(Target::TerraformState), Method::Lock | Method::Unlock)
        | (Some(Target::Bytes | Target::TerraformState), Method::Post | Method::Put | Method::Delete)
        | (Some(Target::Backup), Method::Post | Method::Delete) => WRITER,
        (Some(Target::Cluster), Method::Post | Method::Delete) => Some(Right::Admin),
        (Some(Target::Compact | Target::Repair), Method::Post) => Some(Right::Maintain),
        _ => route.map_or(READER, |route| route.required_right),
    }
}
