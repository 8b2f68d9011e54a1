//! Pure. Decodes an HTTP request into an operation (`Op`), using the route table in `request::routes`.
//!
//! A request is validated completely before any part of it is executed. The checks run in this order: access (Host,
//! Origin, token), path, method, parameters, headers, body, and the prefixes of the token. The `Content-Type` of a
//! request is ignored, because curl and hey send misleading ones.

use std::borrow::Cow;
use std::str::FromStr;

use self::bad_body::BodyError;
use self::etags::TagLists;
use self::op::{DataOp, NodeOp, Op, PrefixDeleteRequest};
use self::routes::{ALLOW_ANY, BYTES_PATH, MGET_PATH, ROUTES, Route, Target, required_right};
use self::write_options::{KEEP_IN_BATCH, WriteOptions};
use super::auth::access_policy;
use super::auth::access_policy::AccessPolicy;
use super::auth::scope::Scope;
use super::auth::tokens::{Grant, Right};
use super::response::error::ApiError;
use super::response::row_format::RowFormat;
use super::ui;
use crate::base::consistency::ConsistencyLevel;
use crate::base::history::read_time::ReadTime;
use crate::base::limits::{
    BATCH_BODY_BYTES_MAX, CHANGE_REQUEST_BYTES_MAX, KEY_BYTES_MAX, MGET_BODY_BYTES_MAX, PUT_BODY_BYTES_MAX,
    TRANSACTION_BODY_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::base::record::{is_receipt_key, is_reserved_key};
use crate::base::version::Version;
use crate::cluster::change::ChangeError;
use crate::http::query::BadQuery;
use crate::http::server::parser::UNWANTED_BODY_BYTES_MAX;
use crate::http::server::request::{Method, Request};
use crate::http::{fields, query};
use crate::node::coordinator::batch::{BatchItem, Content};

mod backup_query;
pub(crate) mod bad_body;
pub mod body;
mod checksum;
mod delete_query;
pub(super) mod etags;
mod headers;
pub(super) mod key_list;
mod multi_row_query;
pub(super) mod op;
mod past_query;
pub(super) mod refused;
pub(super) mod routes;
mod scope_check;
pub(super) mod tfstate;
mod transaction;
mod unknown_name;
mod update_query;
pub(crate) mod watch_query;
pub(crate) mod write_options;

/// The result of decoding a request head: a complete operation, or one that still needs its body.
enum DecodedHead<'a> {
    /// An operation that takes no body.
    Complete(Op<'a>),
    Put(WriteOptions),
    PutBytes(Cow<'a, [u8]>, WriteOptions),
    Batch(WriteOptions),
    Transaction(ConsistencyLevel),
    TerraformState(Box<tfstate::StateHead>),
    /// A deletion. If the key is `None`, it is in the body.
    Delete(Option<Cow<'a, [u8]>>, WriteOptions),
    DeletePrefix(Box<PrefixDeleteRequest>),
    MultiGet(ConsistencyLevel, RowFormat, Option<ReadTime>),
    Reconfigure,
}

/// What decoding finds out about a request's token and route.
#[derive(Default)]
pub(crate) struct Caller<'p> {
    /// The token, if it is known and the route needs one.
    pub grant: Option<&'p Grant>,
    /// The path of the route, or nothing.
    pub route: &'static [u8],
    /// The prefixes of the token, if it has any and the route needs a token.
    scope: Option<&'p Scope>,
}

impl Caller<'_> {
    /// Returns the name of the token, or nothing.
    #[inline]
    pub(crate) fn name(&self) -> &str {
        self.grant.map_or("", |grant| &grant.name)
    }
}

/// A body length that is allowed after any head. [`body_limit`] never returns less.
pub(crate) const ANY_BODY_BYTES_MAX: u32 = UNWANTED_BODY_BYTES_MAX as u32;

/// Returns the maximum body length that the parser may accept after this head, or `None` if [`decode`] will refuse the
/// request regardless of its body.
pub(crate) fn body_limit(request: &Request<'_>, policy: &AccessPolicy, checks_host: bool) -> Option<usize> {
    let route = check_access(request, policy, checks_host, &mut Caller::default()).ok()?;
    match decode_head(route, request, policy).ok()? {
        DecodedHead::Complete(_) | DecodedHead::Delete(..) | DecodedHead::DeletePrefix(_) => {
            Some(UNWANTED_BODY_BYTES_MAX)
        }
        DecodedHead::MultiGet(..) => Some(MGET_BODY_BYTES_MAX),
        DecodedHead::Reconfigure => Some(CHANGE_REQUEST_BYTES_MAX),
        DecodedHead::Put(_) => Some(PUT_BODY_BYTES_MAX),
        DecodedHead::PutBytes(..) => Some(VALUE_BYTES_MAX),
        DecodedHead::Batch(_) => Some(BATCH_BODY_BYTES_MAX),
        DecodedHead::Transaction(_) => Some(TRANSACTION_BODY_BYTES_MAX),
        DecodedHead::TerraformState(_) => Some(tfstate::body_limit(request.method)),
    }
}

/// Validates a complete request and returns its operation. If `checks_host` is true, `Host` must name this node (see
/// `auth::access_policy::is_own_host`).
#[inline(always)] // Saves a copy of the operation.
pub(crate) fn decode<'a, 'p>(
    request: &Request<'a>,
    policy: &'p AccessPolicy,
    checks_host: bool,
    caller: &mut Caller<'p>,
) -> Result<Op<'a>, ApiError> {
    let route = check_access(request, policy, checks_host, caller)?;
    match (route.map(|route| route.target), request.method, caller.scope) {
        // The general way has the same result, but copies the operation three times.
        (Some(target @ (Target::Get | Target::Bytes)), Method::Get, None)
            if !request.has_checked_fields && request.body.is_empty() =>
        {
            read(target, request)
        }
        (.., scope) => decode_allowed(route, request, policy, scope),
    }
}

/// Decodes a request that has passed [`check_access`], and checks the rights that depend on its operation.
#[inline(never)]
fn decode_allowed<'a>(
    route: Option<&Route>,
    request: &Request<'a>,
    policy: &AccessPolicy,
    scope: Option<&Scope>,
) -> Result<Op<'a>, ApiError> {
    let head = decode_head(route, request, policy)?;
    if request.has_checked_fields {
        headers::check(route, request)?;
    }
    let mut decoded = decode_body(request, head);
    if matches!(&decoded, Ok(Op::Data(DataOp::Transaction(transaction))) if transaction.writes()) {
        policy.tokens.authorize(request.authorization, Right::Write)?;
    }
    if let (Some(scope), Ok(op)) = (scope, &mut decoded) {
        if let Op::Data(DataOp::TerraformState(request)) = op {
            // A token for `a/` may use the state `a/lock`, but neither see nor release `a.lock`.
            request.locks.retain(|lock| scope.check(lock.key.as_bytes()).is_ok());
        }
        if let Op::Node(NodeOp::Metrics { scope: shown, .. }) = op {
            *shown = Some(Box::new(scope.clone()));
        }
        scope_check::check(scope, op)?;
    }
    decoded
}

/// Completes the operation of a decoded head with the body of the request.
#[inline]
fn decode_body<'a>(request: &Request<'a>, head: DecodedHead<'a>) -> Result<Op<'a>, ApiError> {
    match head {
        DecodedHead::Complete(op) => check_no_body(request).map(|()| op),
        DecodedHead::DeletePrefix(deletion) => {
            check_no_body(request).map(|()| Op::Data(DataOp::DeletePrefix(deletion)))
        }
        DecodedHead::MultiGet(level, format, time) => {
            Ok(past_query::read_at(request, multi_row_query::mget_body(request.body, (level, format))?, time))
        }
        DecodedHead::Transaction(level) => transaction::decode_body(request, level),
        DecodedHead::TerraformState(head) => tfstate::decode_body(request, *head),
        DecodedHead::Reconfigure => {
            let bad = |error: BodyError| {
                ApiError::Change(ChangeError::Bad(format!(
                    "the body is not a valid membership change: {:.300}",
                    error.text
                )))
            };
            let change = body::document(request.body, r#"{"add":["host:port"]}"#).map_err(bad)?;
            Ok(Op::Node(NodeOp::Reconfigure(Some(change))))
        }
        DecodedHead::Put(write_options) => {
            let (key, content, body_options) = body::parse_put(request.body)?;
            let write_options = write_options.merge(&body_options, request)?;
            Ok(Op::write(key_bytes(key), content, write_options))
        }
        DecodedHead::PutBytes(key, write_options) => {
            let write_options = write_options.merge(&WriteOptions::default(), request)?;
            Ok(Op::write(key, Content::of(request.body), write_options))
        }
        DecodedHead::Batch(write_options) => {
            let (items, body_options) = body::parse_batch(request.body)?;
            batch(items, &write_options.merge(&body_options, request)?)
        }
        DecodedHead::Delete(key, write_options) => {
            let (body_key, body_options) = body::parse_delete(request.body)?;
            let key = match (key, body_key.map(key_bytes)) {
                (Some(key), Some(other)) if key != other => {
                    return Err(BodyError::new("the URL and the body name different keys").into());
                }
                (key, body_key) => key.or(body_key).ok_or(ApiError::MissingKey(NO_KEY))?,
            };
            Ok(Op::write(key, Content::Deleted, write_options.merge(&body_options, request)?))
        }
    }
}

/// Refuses a body that would be ignored. That of a `PROPFIND` only lists the properties that its sender would like.
fn check_no_body(request: &Request<'_>) -> Result<(), ApiError> {
    if body::is_empty(request.body) || request.method == Method::Propfind {
        Ok(())
    } else {
        Err(BodyError::new("this request takes no body; its options are query parameters").into())
    }
}

/// Returns the operation of a batch. Items without an expiry get that of the whole batch.
fn batch<'a>(mut items: Vec<BatchItem<'a>>, options: &WriteOptions) -> Result<Op<'a>, ApiError> {
    if options.keeps_expiry {
        return Err(ApiError::BadCondition(KEEP_IN_BATCH));
    }
    if let Some(expiry) = options.expiry {
        for item in &mut items {
            item.expiry.get_or_insert(expiry);
        }
    }
    Ok(Op::Data(DataOp::Batch(items, options.level, options.until_ms)))
}

fn key_bytes(key: Cow<'_, str>) -> Cow<'_, [u8]> {
    match key {
        Cow::Borrowed(key) => key.as_bytes().into(),
        Cow::Owned(key) => key.into_bytes().into(),
    }
}

/// Checks access and the encoding of the query. Returns the route, or `None` for `OPTIONS *`.
#[inline(always)]
fn check_access<'p>(
    request: &Request<'_>,
    policy: &'p AccessPolicy,
    checks_host: bool,
    caller: &mut Caller<'p>,
) -> Result<Option<&'static Route>, ApiError> {
    // Behind a proxy on the same host, `Host` is often the proxy's name for this node. A valid token therefore
    // overrides the check, since a page that uses DNS rebinding cannot know one.
    let is_own_host = |host| access_policy::is_own_host(host, &policy.host_names);
    if checks_host && !is_own_host(request.host) && !policy.tokens.knows(request.authorization) {
        return Err(ApiError::ForeignHost);
    }
    if request.is_cross_site() && !policy.allows_origin(request.origin) {
        return Err(match request.origin {
            Some(_) => ApiError::CrossSite,
            None => ApiError::NoOrigin,
        });
    }
    if request.path == b"*" {
        return Ok(None);
    }
    let route = route_of(request.path);
    caller.route = route.map_or(&[], |route| route.path);
    if let Some(needed) = required_right(route, request.method) {
        match policy.tokens.identify(request.authorization, needed, &mut caller.grant) {
            Ok(scope) => caller.scope = scope,
            Err(_) if backup_query::is_allowed_download(caller.grant, route, request) => {}
            Err(bad) => return Err(bad.into()),
        }
    }
    if let Err(bad) = query::check(request.query)
        && !route.is_some_and(Route::ignores_query)
    {
        return Err(bad.into());
    }
    match route {
        Some(_) => Ok(route),
        None => Err(ApiError::UnknownPath),
    }
}

#[inline(always)]
fn route_of(path: &[u8]) -> Option<&'static Route> {
    ROUTES.iter().find(|route| route.matches(path))
}

/// Decodes everything that does not depend on the body.
fn decode_head<'a>(
    route: Option<&Route>,
    request: &Request<'a>,
    policy: &AccessPolicy,
) -> Result<DecodedHead<'a>, ApiError> {
    let Some(route) = route else {
        return Ok(DecodedHead::Complete(options(request, ALLOW_ANY)));
    };
    if route.target == Target::Root && matches!(request.method, Method::Get | Method::Head) {
        let tokens = &policy.tokens;
        let endpoints = tokens.authorize(request.authorization, Right::Read).is_ok();
        return Ok(DecodedHead::Complete(Op::Node(NodeOp::Root { endpoints })));
    }
    decode_route(route, request)
}

/// Returns the values of the `known` query parameters. Any other parameter is refused, because a misspelt `consistency`
/// would otherwise silently weaken the request's guarantee.
#[inline(always)] // Makes the names constants.
fn parameters<'a, const N: usize>(
    request: &Request<'a>,
    known: &'static [&'static str; N],
) -> Result<query::Values<'a, N>, ApiError> {
    query::take(request.query, known, |name| is_cache_buster(request, name)).map_err(|bad| bad_query(bad, known))
}

/// True for the parameter `_` of a read, which libraries such as jQuery add to get past caches.
#[inline(always)]
fn is_cache_buster(request: &Request<'_>, name: &[u8]) -> bool {
    name == b"_" && is_read(request.method, request.path)
}

/// True if the method and the path show that a request changes nothing.
#[inline(always)]
fn is_read(method: Method, path: &[u8]) -> bool {
    matches!(method, Method::Get | Method::Head | Method::Options | Method::Propfind) || path == MGET_PATH
}

fn bad_query(bad: BadQuery<'_>, known: &'static [&'static str]) -> ApiError {
    match bad {
        BadQuery::Percent => ApiError::Percent,
        BadQuery::Repeated(name) => ApiError::Repeated(name),
        BadQuery::Unknown(name) => {
            let name = unknown_name::shortened(name);
            let advice = unknown_name::advice(unknown_name::nearest(&name, known), known);
            ApiError::UnknownParameter(format!("unknown parameter {name}{advice}"))
        }
    }
}

/// Decodes the method and the parameters of a request that has passed the access checks.
fn decode_route<'a>(route: &Route, request: &Request<'a>) -> Result<DecodedHead<'a>, ApiError> {
    if matches!(request.method, Method::Post | Method::Put | Method::Delete) {
        check_write_headers(request)?;
    }
    let op = match (route.target, request.method) {
        (_, Method::Options) => options(request, route.allow),
        (Target::Get | Target::Bytes, Method::Get | Method::Head) => read(route.target, request)?,
        (Target::Put, Method::Post | Method::Put) => {
            return Ok(DecodedHead::Put(put_options(request)?));
        }
        (Target::Batch, Method::Post) => {
            let [consistency, replicas, ttl, ends] = parameters(request, &routes::BATCH_PARAMS)?;
            let options = [ttl.as_deref(), ends.as_deref(), None];
            return WriteOptions::from_head(request, level(consistency, replicas)?, options).map(DecodedHead::Batch);
        }
        (Target::Bytes, Method::Post | Method::Put) => {
            let key = key_from_path(request.path)?;
            check_new_key(&key)?;
            return Ok(DecodedHead::PutBytes(key, put_options(request)?));
        }
        (Target::Delete, Method::Post | Method::Delete) => return delete_key_or_prefix(request),
        (Target::Bytes, Method::Delete) => {
            let key = Some(key_from_path(request.path)?);
            return delete(request, key, parameters(request, &routes::KV_DELETE_PARAMS)?);
        }
        (Target::Increment, Method::Post) => update_query::increment(request)?,
        (Target::Expire, Method::Post) => update_query::expire(request)?,
        (Target::Transaction, Method::Post) => {
            return transaction::decode_head(request).map(DecodedHead::Transaction);
        }
        (Target::Scan, Method::Get | Method::Head) => multi_row_query::scan(request)?,
        (Target::Watch, Method::Get | Method::Head) => watch_query::stream(request)?,
        (Target::MultiGet, Method::Get | Method::Head) => multi_row_query::mget(request)?,
        (Target::MultiGet, Method::Post) => {
            let (level, format, time) = multi_row_query::mget_head(request)?;
            return Ok(DecodedHead::MultiGet(level, format, time));
        }
        _ => return decode_other_route(route, request),
    };
    Ok(DecodedHead::Complete(op))
}

/// Decodes a request to one of the less frequently used endpoints.
fn decode_other_route<'a>(route: &Route, request: &Request<'a>) -> Result<DecodedHead<'a>, ApiError> {
    let without_parameters = |op| parameters(request, &[]).map(|[]| Op::Node(op));
    let op = match (route.target, request.method) {
        (Target::Metrics, Method::Get | Method::Head) => {
            Op::Node(NodeOp::Metrics { prometheus: wants_prometheus(request)?, scope: None })
        }
        (Target::History, Method::Get | Method::Head) => past_query::history(request)?,
        (Target::Config, Method::Get | Method::Head) => without_parameters(NodeOp::Config)?,
        (Target::Cluster, Method::Get | Method::Head) => without_parameters(NodeOp::Cluster)?,
        (Target::Cluster, Method::Post) => {
            return parameters(request, &[]).map(|[]| DecodedHead::Reconfigure);
        }
        (Target::Cluster, Method::Delete) => without_parameters(NodeOp::Reconfigure(None))?,
        (Target::Compact, Method::Get | Method::Head | Method::Post) => {
            without_parameters(NodeOp::Compaction { starts: request.method == Method::Post })?
        }
        (Target::Repair, Method::Get | Method::Head | Method::Post) => {
            without_parameters(NodeOp::Repair { starts: request.method == Method::Post })?
        }
        (Target::Bytes, Method::Propfind) => collection(request)?,
        (Target::Top, Method::Get | Method::Head) => {
            let [cluster] = parameters(request, &routes::TOP_PARAMS)?;
            let of_cluster = multi_row_query::parse_switch(cluster)
                .map_err(|_| ApiError::BadParameter("cluster is true or false"))?;
            Op::Node(NodeOp::Top { of_cluster })
        }
        (Target::TerraformState, _) => {
            let head = tfstate::decode_head(request, route.allow)?;
            return Ok(DecodedHead::TerraformState(Box::new(head)));
        }
        (Target::Peer, Method::Get) => Op::Node(NodeOp::Peer),
        (Target::Health, Method::Get | Method::Head) => Op::Node(NodeOp::Health),
        (Target::Ready, Method::Get | Method::Head) => Op::Node(NodeOp::Ready),
        (Target::Backup, Method::Get | Method::Head | Method::Post | Method::Delete) => backup_query::backup(request)?,
        (Target::BackupHold, Method::Post) => backup_query::hold(request)?,
        (Target::BackupDownload, Method::Post) => backup_query::report(request)?,
        (Target::OpenApi, Method::Get | Method::Head) => without_parameters(NodeOp::OpenApi)?,
        (Target::Page, Method::Get | Method::Head) => {
            Op::Node(NodeOp::Page(ui::File::at(request.path).ok_or(ApiError::UnknownPath)?))
        }
        _ => return Err(ApiError::Method { allow: route.allow }),
    };
    Ok(DecodedHead::Complete(op))
}

/// Refuses a write with header fields that would not be honoured: an unsupported condition, or a content encoding.
fn check_write_headers(request: &Request<'_>) -> Result<(), ApiError> {
    if request.is_conditional {
        write_options::check_conditional_headers(request)?;
    }
    if request.is_encoded { Err(ApiError::Encoded) } else { Ok(()) }
}

const NO_KEY: &str = "missing query parameter: key";

#[inline(always)]
fn key_from_query(key: Option<Cow<'_, [u8]>>) -> Result<Cow<'_, [u8]>, ApiError> {
    validate_key(key.unwrap_or_default(), NO_KEY)
}

fn options<'a>(request: &Request<'a>, allow: &'static str) -> Op<'a> {
    Op::Node(NodeOp::Options { allow, requested_headers: access_policy::requested_headers(request.fields).into() })
}

/// Returns the key of a path below `/kv/`, which is the rest of the path including any slashes.
fn key_from_path(path: &[u8]) -> Result<Cow<'_, [u8]>, ApiError> {
    let key = query::decode_path(&path[BYTES_PATH.len()..])?;
    validate_key(key, "missing key: it must follow /kv/")
}

/// Decodes a `PROPFIND`, which may only ask whether a directory exists.
fn collection(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    if !request.path.ends_with(b"/") || !fields::values(request.fields, "Depth").eq([b"0"]) {
        return Err(ApiError::NoWebDav);
    }
    let prefix = query::decode_path(&request.path[BYTES_PATH.len()..])?;
    parameters(request, &[]).map(|[]| Op::Node(NodeOp::Collection(prefix.into())))
}

/// Refuses to create a key that is not UTF-8. A scan could not return it, because its response is JSON.
fn check_new_key(key: &[u8]) -> Result<(), BodyError> {
    match str::from_utf8(key) {
        Ok(_) => Ok(()),
        Err(_) => Err(BodyError::new("a key must be UTF-8")),
    }
}

/// Checks the length of a key. `missing` is the error text for an empty key.
#[inline(always)]
fn validate_key<'a>(key: Cow<'a, [u8]>, missing: &'static str) -> Result<Cow<'a, [u8]>, ApiError> {
    match key.len() {
        0 => Err(ApiError::MissingKey(missing)),
        bytes if bytes > KEY_BYTES_MAX => Err(ApiError::KeyTooLong { bytes }),
        // Clients may read and delete keys that are not UTF-8, and never find a value. That must also hold for the key
        // of a transaction record or a receipt, so the request goes to a longer key.
        _ if is_reserved_key(&key) || is_receipt_key(&key) => Ok([&key[..], &[0]].concat().into()),
        _ => Ok(key),
    }
}

/// Returns true if the metrics are requested in the Prometheus format. `?format=` decides. Without it, that format is
/// used if `Accept` names `text/plain` or OpenMetrics but not JSON. Wildcards do not count, so curl and browsers get
/// JSON, as from the original Go program.
fn wants_prometheus(request: &Request<'_>) -> Result<bool, ApiError> {
    let [format] = parameters(request, &routes::METRICS_PARAMS)?;
    match format.as_deref() {
        None => {
            let accept = &request.accept;
            Ok(!accept.json && (accept.text_plain || accept.openmetrics))
        }
        Some(b"prometheus") => Ok(true),
        Some(b"json") => Ok(false),
        Some(_) => Err(ApiError::BadFormat("format is json or prometheus")),
    }
}

/// Returns the write options in the head of a put, whose key and value are in the path or the body.
fn put_options(request: &Request<'_>) -> Result<WriteOptions, ApiError> {
    if request.query.is_none() && !request.is_conditional && !request.has_checked_fields {
        return Ok(WriteOptions::default());
    }
    let [consistency, replicas, ttl, ends, condition] = parameters(request, &routes::PUT_PARAMS)?;
    WriteOptions::from_head(
        request,
        level(consistency, replicas)?,
        [ttl.as_deref(), ends.as_deref(), condition.as_deref()],
    )
}

/// Decodes the head of a request to `/delete`.
fn delete_key_or_prefix<'a>(request: &Request<'a>) -> Result<DecodedHead<'a>, ApiError> {
    match parameters(request, &routes::DELETE_PARAMS)? {
        [key, consistency, replicas, condition, None, None, None, None, None] => {
            let key = key.map(|key| validate_key(key, NO_KEY)).transpose()?;
            delete(request, key, [consistency, replicas, condition])
        }
        values => delete_query::prefix_head(request, values).map(DecodedHead::DeletePrefix),
    }
}

/// Decodes the head of the deletion of one key. `key` is `None` if the key is in the body.
fn delete<'a>(
    request: &Request<'_>,
    key: Option<Cow<'a, [u8]>>,
    [consistency, replicas, condition]: query::Values<'_, 3>,
) -> Result<DecodedHead<'a>, ApiError> {
    let options = [None, None, condition.as_deref()];
    let write_options = WriteOptions::from_head(request, level(consistency, replicas)?, options)?;
    Ok(DecodedHead::Delete(key, write_options))
}

/// Parses the consistency level from either its name in `?consistency=` or a number of replicas (`w` for writes, `r`
/// for reads).
#[inline(always)]
fn level(consistency: Option<Cow<'_, [u8]>>, replicas: Option<Cow<'_, [u8]>>) -> Result<ConsistencyLevel, ApiError> {
    let level = match (consistency, replicas) {
        (None, None) => return Ok(ConsistencyLevel::Default),
        (Some(consistency), None) => ConsistencyLevel::parse(&consistency),
        (None, Some(replicas)) => number(&replicas).map(ConsistencyLevel::Exactly),
        (Some(_), Some(_)) => None,
    };
    level.ok_or(ApiError::BadLevel)
}

/// Parses a number that consists of digits only. Rust's parser alone would accept a sign.
fn number<T: FromStr>(text: &[u8]) -> Option<T> {
    let text = str::from_utf8(text).ok()?;
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok())?
}

/// Decodes a read from `/get` or below `/kv/`.
fn read<'a>(target: Target, request: &Request<'a>) -> Result<Op<'a>, ApiError> {
    if target == Target::Get {
        let [key, consistency, replicas, at] = parameters(request, &routes::GET_PARAMS)?;
        let key = key_from_query(key)?;
        if let Some(at) = at {
            return past_query::get(request, key, level(consistency, replicas)?, &at, false);
        }
        return get(request, key, level(consistency, replicas)?, None);
    }
    let [consistency, replicas, wait, at] = parameters(request, &routes::KV_GET_PARAMS)?;
    let key = key_from_path(request.path)?;
    if let Some(at) = at {
        return past_query::get(request, key, level(consistency, replicas)?, &at, wait.is_some());
    }
    get(request, key, level(consistency, replicas)?, wait)
}

/// Returns the read of one key, which is a long poll if it has `wait`.
#[inline(always)]
fn get<'a>(
    request: &Request<'_>,
    key: Cow<'a, [u8]>,
    level: ConsistencyLevel,
    wait: Option<Cow<'_, [u8]>>,
) -> Result<Op<'a>, ApiError> {
    let after = match request.after {
        Some(text) => Version::parse(text).ok_or(ApiError::BadAfter)?,
        None => Version::ZERO,
    };
    match wait {
        None => Ok(Op::Data(DataOp::Get { key, level, after, tags: tag_lists(request) })),
        Some(wait) => watch_query::poll(request, &key, (level, after), &wait),
    }
}

#[inline(always)]
fn tag_lists(request: &Request<'_>) -> Option<Box<TagLists>> {
    if request.is_conditional || request.has_range { TagLists::of(request) } else { None }
}

#[cfg(test)]
mod tests;
