//! Pure. Decodes an HTTP request into an operation ([`Op`]), using the route table in `routes`.
//!
//! A request is validated completely before any part of it is executed. The checks run in this order: access (Host,
//! Origin, token), path, method, parameters, body. The `Content-Type` of a request is ignored, because curl and hey
//! send misleading ones.

use std::borrow::Cow;
use std::str::FromStr;

use super::admission::{self, Admission};
use super::body::{self, BadBody, Item};
use super::etags::TagLists;
use super::refusal::Refusal;
use super::routes::{self, ALLOW_ANY, BYTES_PATH, ROUTES, Route, Target, needs};
use super::rows::Shown;
use super::terms::{self, Terms};
use super::tokens::Right;
use super::ui;
use super::watch::Wanted;
use crate::base::level::Level;
use crate::base::limits::{
    BATCH_BODY_BYTES_MAX, KEY_BYTES_MAX, ORDER_BYTES_MAX, PUT_BODY_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::base::text;
use crate::base::version::Version;
use crate::cluster::change::{self, Declined};
use crate::http::parser::UNWANTED_BODY_BYTES_MAX;
use crate::http::query::{self, BadQuery};
use crate::http::request::{Method, Request};
use crate::node::backups::{Name, Order};
use crate::node::router::batch::{Change, Content};

mod many;
mod watching;

/// The operation that a request asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Op<'a> {
    Get {
        key: Cow<'a, [u8]>,
        level: Level,
        /// The minimum version that the read must return (`X-KV-After`).
        after: Version,
        /// The versions in the conditional headers, if a header lists several.
        tags: Option<Box<TagLists>>,
    },
    Put(Item<'a>, Terms),
    /// A write whose value may be any bytes.
    PutBytes {
        key: Cow<'a, [u8]>,
        value: Cow<'a, [u8]>,
        terms: Terms,
    },
    Delete {
        key: Cow<'a, [u8]>,
        terms: Terms,
    },
    Batch(Vec<Change<'a>>, Level),
    Scan {
        from: Option<Cow<'a, [u8]>>,
        to: Option<Cow<'a, [u8]>>,
        rows_max: Option<u64>,
        level: Level,
        shown: Shown,
        /// True to return the rows in descending key order. This requires a limit.
        reverse: bool,
    },
    /// A multi-get. The keys are sorted in byte order, without duplicates.
    Several {
        keys: Vec<Vec<u8>>,
        level: Level,
        shown: Shown,
    },
    /// A watch stream or a long poll.
    Watch(Box<Wanted>),
    Backup(Box<Order>),
    /// The OpenAPI description of the API.
    Description,
    /// A file of the status page.
    Page(&'static ui::File),
    /// A peer's request to upgrade the connection to a link.
    Peer,
    Metrics {
        /// True for the Prometheus text format, and false for JSON.
        prometheus: bool,
    },
    /// The list of members, with the status of each.
    Cluster,
    /// A membership change. `None` cancels the change in progress.
    Change(Option<Box<change::Order>>),
    Health,
    Ready,
    /// `GET /`: the node's state in one word. If `endpoints` is true, the list of endpoints follows.
    Front {
        endpoints: bool,
    },
    /// `OPTIONS`: the allowed methods, and for a CORS preflight the header fields that the page wants to send.
    Options {
        allow: &'static str,
        wanted: Cow<'a, [u8]>,
    },
}

/// The maximum number of bytes of an unknown parameter's name that an error message shows.
const PARAMETER_BYTES_SHOWN: usize = 64;

/// The result of decoding a request head: a complete operation, or one that still needs its body.
enum Asked<'a> {
    Whole(Op<'a>),
    Put(Terms),
    PutBytes(Cow<'a, [u8]>, Terms),
    Batch(Terms),
    /// A deletion. If the key is `None`, it is in the body.
    Delete(Option<Cow<'a, [u8]>>, Terms),
    Change,
}

/// A body length that is allowed after any head. [`judge`] never returns less.
pub(crate) const ANY_BODY_BYTES_MAX: u32 = UNWANTED_BODY_BYTES_MAX as u32;

/// Returns the maximum body length that the parser may accept after this head, or `None` if [`decode`] will refuse the
/// request regardless of its body.
pub(crate) fn judge(request: &Request<'_>, admission: &Admission, guarded: bool) -> Option<usize> {
    match decode_head(request, admission, guarded).ok()? {
        Asked::Whole(_) | Asked::Delete(..) => Some(UNWANTED_BODY_BYTES_MAX),
        Asked::Change => Some(ORDER_BYTES_MAX),
        Asked::Put(_) => Some(PUT_BODY_BYTES_MAX),
        Asked::PutBytes(..) => Some(VALUE_BYTES_MAX),
        Asked::Batch(_) => Some(BATCH_BODY_BYTES_MAX),
    }
}

/// Validates a complete request and returns its operation. If `guarded` is true, `Host` must name this node (see
/// [`admission::is_ours`]).
pub(crate) fn decode<'a>(
    request: &Request<'a>,
    admission: &Admission,
    guarded: bool,
) -> Result<Op<'a>, Refusal> {
    match decode_head(request, admission, guarded)? {
        Asked::Whole(op) => Ok(op),
        Asked::Change => {
            let order = serde_json::from_str(&text::decode(request.body).text);
            let bad = |error| {
                Refusal::Change(Declined::Bad(format!(
                    "the body is not a valid membership change: {:.300}",
                    format!("{error}")
                )))
            };
            Ok(Op::Change(Some(order.map_err(bad)?)))
        }
        Asked::Put(terms) => {
            let (key, content, said) = body::put_at(request.body)?;
            let terms = terms.and(&said, request)?;
            Ok(match content {
                Content::Text(value) => Op::Put(Item { key, value }, terms),
                Content::Bytes(value) => Op::PutBytes {
                    key: key_bytes(key),
                    value: value.into(),
                    terms,
                },
                Content::Deleted => unreachable!("the body of a put has a value"),
            })
        }
        Asked::PutBytes(key, terms) => Ok(Op::PutBytes {
            key,
            value: request.body.into(),
            terms: terms.and(&Terms::default(), request)?,
        }),
        Asked::Batch(terms) => {
            let (mut items, said) = body::batch_at(request.body)?;
            let terms = terms.and(&said, request)?;
            if let Some(expiry) = terms.expiry {
                for item in &mut items {
                    item.expiry.get_or_insert(expiry);
                }
            }
            Ok(Op::Batch(items, terms.level))
        }
        Asked::Delete(Some(key), terms) => Ok(Op::Delete {
            key,
            terms: terms.and(&body::delete_terms(request.body)?, request)?,
        }),
        Asked::Delete(None, _) if request.body.is_empty() => Err(Refusal::MissingKey(NO_KEY)),
        Asked::Delete(None, terms) => {
            let (key, said) = body::delete_at(request.body)?;
            Ok(Op::Delete {
                key: key_bytes(key),
                terms: terms.and(&said, request)?,
            })
        }
    }
}

fn key_bytes(key: Cow<'_, str>) -> Cow<'_, [u8]> {
    Cow::Owned(key.into_owned().into_bytes())
}

/// Checks access, finds the route, and decodes everything that does not depend on the body.
fn decode_head<'a>(
    request: &Request<'a>,
    admission: &Admission,
    guarded: bool,
) -> Result<Asked<'a>, Refusal> {
    // Behind a proxy on the same host, `Host` is often the proxy's name for this node. A valid token therefore
    // overrides the check, since a page that uses DNS rebinding cannot know one.
    let is_ours = |host| admission::is_ours(host, &admission.host_names);
    if guarded && !is_ours(request.host) && !admission.tokens.knows(request.authorization) {
        return Err(Refusal::ForeignHost);
    }
    if request.is_cross_site() && !admission.lists(request.origin) {
        return Err(Refusal::CrossSite);
    }
    if request.path == b"*" {
        return Ok(Asked::Whole(options(request, ALLOW_ANY)));
    }
    let route = ROUTES.iter().find(|route| route.leads_to(request.path));
    if let Some(needed) = needs(route, request.method) {
        admission.tokens.judge(request.authorization, needed)?;
    }
    query::check(request.query)?;
    let route = route.ok_or(Refusal::UnknownPath)?;
    if route.target == Target::Front && matches!(request.method, Method::Get | Method::Head) {
        let tokens = &admission.tokens;
        let endpoints = tokens.judge(request.authorization, Right::Read).is_ok();
        return Ok(Asked::Whole(Op::Front { endpoints }));
    }
    asked(route, request)
}

/// Returns the values of the `known` query parameters. Any other parameter is refused, because a misspelt `consistency`
/// would otherwise silently weaken the request's guarantee.
fn parameters<'a, const N: usize>(
    request: &Request<'a>,
    known: &'static [&'static str; N],
) -> Result<query::Values<'a, N>, Refusal> {
    query::take(request.query, known).map_err(|bad| bad_query(bad, known))
}

fn bad_query(bad: BadQuery<'_>, known: &'static [&'static str]) -> Refusal {
    match bad {
        BadQuery::Percent => Refusal::Percent,
        BadQuery::Repeated(name) => Refusal::Repeated(name),
        BadQuery::Unknown(name) => {
            let shown = name.get(..PARAMETER_BYTES_SHOWN).unwrap_or(name);
            let name = String::from_utf8_lossy(shown).into_owned();
            Refusal::Parameter { name, known }
        }
    }
}

/// Decodes the method and the parameters of a request that has passed the access checks.
fn asked<'a>(route: &Route, request: &Request<'a>) -> Result<Asked<'a>, Refusal> {
    if matches!(request.method, Method::Post | Method::Put | Method::Delete) {
        may_write(request)?;
    }
    let op = match (route.target, request.method) {
        (_, Method::Options) => options(request, route.allow),
        (Target::Get, Method::Get | Method::Head) => {
            let [key, word, copies] = parameters(request, &routes::OF_GET)?;
            get(request, in_query(key)?, level(word, copies)?, None)?
        }
        (Target::Bytes, Method::Get | Method::Head) => {
            let [word, copies, wait] = parameters(request, &routes::OF_READ)?;
            get(request, in_path(request.path)?, level(word, copies)?, wait)?
        }
        (Target::Put, Method::Post | Method::Put) => {
            return Ok(Asked::Put(terms_of_put(request)?));
        }
        (Target::Batch, Method::Post) => {
            let [word, copies, ttl, ends] = parameters(request, &routes::OF_BATCH)?;
            let options = [ttl.as_deref(), ends.as_deref(), None];
            return Terms::of_head(request, level(word, copies)?, options).map(Asked::Batch);
        }
        (Target::Bytes, Method::Put) => {
            let key = in_path(request.path)?;
            // A scan could not return any other key, because its response is JSON.
            if std::str::from_utf8(&key).is_err() {
                return Err(BadBody::new("a key must be UTF-8").into());
            }
            return Ok(Asked::PutBytes(key, terms_of_put(request)?));
        }
        (Target::Delete, Method::Post | Method::Delete) => {
            let [key, others @ ..] = parameters(request, &routes::OF_DELETE)?;
            let key = key.map(|key| judge_key(key, NO_KEY)).transpose()?;
            return delete(request, key, others);
        }
        (Target::Bytes, Method::Delete) => {
            let key = Some(in_path(request.path)?);
            return delete(request, key, parameters(request, &routes::OF_REMOVE)?);
        }
        (Target::Peer, Method::Get) => Op::Peer,
        (Target::Scan, Method::Get | Method::Head) => many::scan(request)?,
        (Target::Watch, Method::Get | Method::Head) => watching::stream(request)?,
        (Target::Metrics, Method::Get | Method::Head) => Op::Metrics {
            prometheus: wants_prometheus(request)?,
        },
        (Target::Cluster, Method::Get | Method::Head) => Op::Cluster,
        (Target::Cluster, Method::Post) => return parameters(request, &[]).map(|[]| Asked::Change),
        (Target::Cluster, Method::Delete) => parameters(request, &[]).map(|[]| Op::Change(None))?,
        (Target::Health, Method::Get | Method::Head) => Op::Health,
        (Target::Ready, Method::Get | Method::Head) => Op::Ready,
        (Target::Several, Method::Get | Method::Head) => many::several(request)?,
        (Target::Backup, Method::Get | Method::Head | Method::Post | Method::Delete) => {
            backup(request)?
        }
        (Target::Description, Method::Get | Method::Head) => Op::Description,
        (Target::Page, Method::Get | Method::Head) => {
            Op::Page(ui::File::at(request.path).ok_or(Refusal::UnknownPath)?)
        }
        _ => return Err(Refusal::Method { allow: route.allow }),
    };
    Ok(Asked::Whole(op))
}

/// Refuses a write with header fields that would not be honoured: an unsupported condition, or a content encoding.
fn may_write(request: &Request<'_>) -> Result<(), Refusal> {
    if request.is_conditional {
        terms::judge_fields(request)?;
    }
    match request.is_encoded {
        true => Err(Refusal::Encoded),
        false => Ok(()),
    }
}

const NO_KEY: &str = "missing query parameter: key";

fn in_query(key: Option<Cow<'_, [u8]>>) -> Result<Cow<'_, [u8]>, Refusal> {
    judge_key(key.unwrap_or_default(), NO_KEY)
}

fn options<'a>(request: &Request<'a>, allow: &'static str) -> Op<'a> {
    Op::Options {
        allow,
        wanted: admission::fields_wanted(request.fields).into(),
    }
}

/// Returns the key of a path below `/kv/`, which is the rest of the path including any slashes.
fn in_path(path: &[u8]) -> Result<Cow<'_, [u8]>, Refusal> {
    let key = query::decode_path(&path[BYTES_PATH.len()..])?;
    judge_key(key, "missing key: it must follow /kv/")
}

/// Checks the length of a key. `missing` is the error text for an empty key.
fn judge_key<'a>(key: Cow<'a, [u8]>, missing: &'static str) -> Result<Cow<'a, [u8]>, Refusal> {
    match key.len() {
        0 => Err(Refusal::MissingKey(missing)),
        bytes if bytes > KEY_BYTES_MAX => Err(Refusal::KeyTooLong { bytes }),
        _ => Ok(key),
    }
}

/// Returns true if the metrics are requested in the Prometheus format. `?format=` decides. Without it, that format is
/// used if `Accept` names `text/plain` or OpenMetrics but not JSON. Wildcards do not count, so curl and browsers get
/// JSON, as from the original Go program.
fn wants_prometheus(request: &Request<'_>) -> Result<bool, Refusal> {
    match query::get(request.query, "format")?.as_deref() {
        None => {
            let accept = &request.accept;
            Ok(!accept.json && (accept.text_plain || accept.openmetrics))
        }
        Some(b"prometheus") => Ok(true),
        Some(b"json") => Ok(false),
        Some(_) => Err(Refusal::BadFormat("format is json or prometheus")),
    }
}

/// Returns the write options in the head of a put, whose key and value are in the path or the body.
fn terms_of_put(request: &Request<'_>) -> Result<Terms, Refusal> {
    let [word, copies, ttl, ends, condition] = parameters(request, &routes::OF_PUT)?;
    Terms::of_head(
        request,
        level(word, copies)?,
        [ttl.as_deref(), ends.as_deref(), condition.as_deref()],
    )
}

/// Decodes the head of a deletion. `key` is `None` if the key is in the body.
fn delete<'a>(
    request: &Request<'_>,
    key: Option<Cow<'a, [u8]>>,
    [word, copies, condition]: query::Values<'_, 3>,
) -> Result<Asked<'a>, Refusal> {
    let options = [None, None, condition.as_deref()];
    let terms = Terms::of_head(request, level(word, copies)?, options)?;
    Ok(Asked::Delete(key, terms))
}

/// Parses the consistency level from either `?consistency=one|quorum|all` or a number of replicas (`w` for writes, `r`
/// for reads).
fn level(word: Option<Cow<'_, [u8]>>, copies: Option<Cow<'_, [u8]>>) -> Result<Level, Refusal> {
    let level = match (word, copies) {
        (None, None) => Some(Level::Default),
        (Some(word), None) => Level::of_word(&word),
        (None, Some(copies)) => number(&copies).map(Level::Exactly),
        (Some(_), Some(_)) => None,
    };
    level.ok_or(Refusal::BadLevel)
}

/// Parses a number that consists of digits only. Rust's parser alone would accept a sign.
fn number<T: FromStr>(text: &[u8]) -> Option<T> {
    let text = str::from_utf8(text).ok()?;
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok())?
}

/// Decodes a read of one key, which is a long poll if it has `wait`.
fn get<'a>(
    request: &Request<'_>,
    key: Cow<'a, [u8]>,
    level: Level,
    wait: Option<Cow<'_, [u8]>>,
) -> Result<Op<'a>, Refusal> {
    let after = match request.after {
        Some(text) => Version::parse(text).ok_or(Refusal::BadAfter)?,
        None => Version::ZERO,
    };
    match wait {
        None => Ok(Op::Get {
            key,
            level,
            after,
            tags: request
                .is_conditional
                .then(|| TagLists::of(request.fields))
                .flatten(),
        }),
        Some(wait) => watching::poll(request, &key, (level, after), &wait),
    }
}

fn backup(request: &Request<'_>) -> Result<Op<'static>, Refusal> {
    let [given] = parameters(request, &routes::OF_BACKUP)?;
    let name = given.as_deref().and_then(Name::new);
    let name = name.ok_or(Refusal::BadParameter(Name::RULE));
    Ok(Op::Backup(Box::new(match request.method {
        Method::Post => Order::Make(name?),
        Method::Delete => Order::Remove(name?),
        _ if given.is_none() => Order::List,
        _ => Order::Send(name?),
    })))
}

impl Op<'_> {
    /// Returns a copy that does not borrow from the request's bytes, for an operation that has to wait.
    pub(crate) fn into_owned(self) -> Op<'static> {
        let own = |bytes: Cow<'_, [u8]>| Cow::Owned(bytes.into_owned());
        let own_item = |item: Item<'_>| Item {
            key: Cow::Owned(item.key.into_owned()),
            value: Cow::Owned(item.value.into_owned()),
        };
        match self {
            Op::Get {
                key,
                level,
                after,
                tags,
            } => Op::Get {
                key: own(key),
                level,
                after,
                tags,
            },
            Op::Put(item, terms) => Op::Put(own_item(item), terms),
            Op::PutBytes { key, value, terms } => Op::PutBytes {
                key: own(key),
                value: own(value),
                terms,
            },
            Op::Delete { key, terms } => Op::Delete {
                key: own(key),
                terms,
            },
            Op::Batch(items, level) => {
                Op::Batch(items.into_iter().map(Change::into_owned).collect(), level)
            }
            Op::Scan {
                from,
                to,
                rows_max,
                level,
                shown,
                reverse,
            } => Op::Scan {
                from: from.map(own),
                to: to.map(own),
                rows_max,
                level,
                shown,
                reverse,
            },
            Op::Several { keys, level, shown } => Op::Several { keys, level, shown },
            Op::Watch(wanted) => Op::Watch(wanted),
            Op::Backup(order) => Op::Backup(order),
            Op::Description => Op::Description,
            Op::Page(file) => Op::Page(file),
            Op::Peer => Op::Peer,
            Op::Metrics { prometheus } => Op::Metrics { prometheus },
            Op::Cluster => Op::Cluster,
            Op::Change(order) => Op::Change(order),
            Op::Health => Op::Health,
            Op::Ready => Op::Ready,
            Op::Front { endpoints } => Op::Front { endpoints },
            Op::Options { allow, wanted } => Op::Options {
                allow,
                wanted: own(wanted),
            },
        }
    }

    /// Returns the key and the write options if this is a write of one key.
    pub(crate) fn single(&self) -> Option<(&[u8], &Terms)> {
        match self {
            Op::Put(item, terms) => Some((item.key.as_bytes(), terms)),
            Op::PutBytes { key, terms, .. } | Op::Delete { key, terms } => Some((key, terms)),
            _ => None,
        }
    }

    /// Returns true if the operation reads or writes keys.
    pub(crate) fn is_for_data(&self) -> bool {
        self.access() != Access::None && !matches!(self, Op::Metrics { .. } | Op::Backup(_))
    }

    /// Returns how the operation accesses stored data.
    pub(crate) fn access(&self) -> Access {
        match self {
            Op::Get { .. } | Op::Metrics { .. } => Access::Read,
            Op::Scan { .. } | Op::Several { .. } | Op::Watch(_) | Op::Backup(_) => Access::Scan,
            Op::Put(..) | Op::PutBytes { .. } | Op::Delete { .. } | Op::Batch(..) => Access::Write,
            Op::Health
            | Op::Cluster
            | Op::Change(_)
            | Op::Ready
            | Op::Description
            | Op::Page(_)
            | Op::Peer
            | Op::Front { .. }
            | Op::Options { .. } => Access::None,
        }
    }
}

/// The kind of access to stored data. It determines which requests of one connection must not overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Scan,
    Write,
    None,
}

#[cfg(test)]
mod tests;
