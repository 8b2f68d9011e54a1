//! Pure. The options of a write: its consistency level, expiry, condition and idempotency key.
//!
//! The first three can be given in the query or in a JSON body, and below `/kv/` a condition can also be a header
//! field. An option that is given in both the query and the body must have the same value in both.

use std::num::NonZeroU64;
use std::time::Duration;

use super::bad_body::BodyError;
use super::etags::{self, IF_MATCH, IF_NONE_MATCH};
use super::routes::{BYTES_PATH, IDEMPOTENCY_KEY};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Effect, Increment};
use crate::base::consistency::ConsistencyLevel;
use crate::base::hash::KeyHash;
use crate::base::limits::{EXPIRY_AHEAD_MAX, EXPIRY_TIME_MS_MIN, IDEMPOTENCY_KEY_BYTES_MAX, TTL_MAX, TTL_MIN};
use crate::base::record::{OwnedEntry, State};
use crate::base::row_meta::Metadata;
use crate::base::units::parse_seconds;
use crate::base::version::Version;
use crate::http::fields;
use crate::http::server::request::Request;
use crate::node::api::auth::tokens::tenant_of;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::expiry::Expiry;
use crate::node::shared::quota::Tenant;

pub(crate) const BAD_TTL: &str =
    "ttl is a whole number from 1 second to 10 years or, with a unit as in 250ms, 90s, 30m, 12h, 7d, at least 100ms";
pub(crate) const BAD_EXPIRY_TIME: &str = "ends is a whole number of milliseconds since 1970, at most 10 years ahead";
const EXPIRY_TOO_EARLY: &str = "ends counts milliseconds since 1970, and this time before 2001 would delete the key; \
                                multiply seconds by 1000, or give a duration as ttl";
const TTL_AND_EXPIRY_TIME: &str = "ttl and ends both set the expiry; send only one of them";
pub(super) const BAD_IF: &str = "if is absent, present, any, a version in the form of X-KV-Version, or present,VERSION";
const BAD_NUMBER: &str =
    "by, min and max are whole numbers of 64 bits, such as 5 or -5, without a plus sign or leading zeros";
const EMPTY_RANGE: &str = "min is above max, so no result could be within the bounds";
const NOTHING_TO_KEEP: &str = "ttl=keep is for puts; an increment always keeps an existing expiry";
pub(super) const KEEP_AND_EXPIRY: &str = "ttl=keep excludes ends and any other ttl";
pub(super) const KEEP_IN_BATCH: &str =
    "ttl=keep is a conditional write, and a batch takes no condition; send it to /put";
/// The value of `ttl` with which a put keeps the current expiry.
pub(super) const KEEP: &[u8] = b"keep";

/// The options of one write request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteOptions {
    pub level: ConsistencyLevel,
    pub expiry: Option<Expiry>,
    pub condition: Option<Condition>,
    /// True for `if=present,VERSION`, where `condition` names the version, and for an increment with `if=present`.
    pub if_present: bool,
    /// True for `ttl=keep`.
    pub keeps_expiry: bool,
    /// All versions that `If-Match` accepts, if there are several. `condition` then names the highest.
    pub any_of: Vec<Version>,
    /// The value of `X-KV-Until`. The write is not applied after this time.
    pub until_ms: Option<NonZeroU64>,
    pub(crate) idempotency_key: Option<Box<IdempotencyKey>>,
}

/// The `Idempotency-Key` of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdempotencyKey {
    /// The value without its quotes.
    pub text: Box<[u8]>,
    /// The hash by which the row of a put, a deletion or a change of expiry names its request. That is all that 0.18.0
    /// stores, so a request that it would refuse has none.
    row_hash: Option<u64>,
    /// Whose share of the core's transactions the request uses.
    pub tenant: Tenant,
}

/// Parses a value of `ttl`. Returns `None` if it is malformed or out of range.
pub(crate) fn parse_ttl(text: &[u8]) -> Option<Duration> {
    let text = str::from_utf8(text).ok()?;
    let ttl = parse_seconds(text)?;
    (TTL_MIN..=TTL_MAX).contains(&ttl).then_some(ttl)
}

/// Parses a value of `ttl` that may also be `none`.
pub(super) fn parse_ttl_or_none(text: &[u8]) -> Option<Expiry> {
    match text {
        b"none" => Some(Expiry::Never),
        _ => parse_ttl(text).map(Expiry::After),
    }
}

/// Parses a value of `if`. Returns the condition, and the value for [`WriteOptions::if_present`].
pub(crate) fn parse_condition(text: &[u8]) -> Option<(Condition, bool)> {
    match text.strip_prefix(b"present,") {
        Some(version) => Some((Condition::Is(Version::parse(version)?), true)),
        None => Some((Condition::parse(text)?, false)),
    }
}

/// Parses a value of `ends`, the expiry time in milliseconds since 1970.
pub(crate) fn parse_expiry_time(text: &[u8]) -> Option<u64> {
    let digits = str::from_utf8(text).ok().filter(|text| !text.starts_with('+'));
    digits?.parse().ok()
}

/// Returns the time in `X-KV-Until`, if the header fields have one.
pub(super) fn parse_until(head_fields: &[u8]) -> Result<Option<NonZeroU64>, ApiError> {
    let mut times =
        fields::values(head_fields, fields::UNTIL_FIELD).map(|text| NonZeroU64::new(parse_expiry_time(text)?));
    match (times.next(), times.next()) {
        (None, _) => Ok(None),
        (Some(Some(time_ms)), None) => Ok(Some(time_ms)),
        _ => Err(ApiError::BadParameter("X-KV-Until is one whole number of milliseconds since 1970")),
    }
}

/// Returns the expiry that `ttl` or `ends` requests. An `ends` of 0 means no expiry, because many languages send 0 for
/// an unset field.
pub(super) fn expiry_of(ttl: Option<Expiry>, expires_at_ms: Option<u64>) -> Result<Option<Expiry>, &'static str> {
    let expires_at_ms = expires_at_ms.filter(|expires_at_ms| *expires_at_ms != 0);
    match (ttl, expires_at_ms) {
        (Some(_), Some(_)) => Err(TTL_AND_EXPIRY_TIME),
        _ => Ok(ttl.or(expires_at_ms.map(Expiry::At))),
    }
}

pub(in crate::node::api) fn check_expiry(expiry: Option<Expiry>, now_ms: u64) -> Result<(), &'static str> {
    match expiry {
        Some(Expiry::At(ends)) => check_expiry_time(ends, now_ms),
        _ => Ok(()),
    }
}

/// Refuses an `ends` that is too far ahead, or so early that it must have another unit.
pub(crate) fn check_expiry_time(ends: u64, now_ms: u64) -> Result<(), &'static str> {
    let latest_ms = now_ms + EXPIRY_AHEAD_MAX.as_millis() as u64;
    if ends > latest_ms {
        Err(BAD_EXPIRY_TIME)
    } else if ends < EXPIRY_TIME_MS_MIN {
        Err(EXPIRY_TOO_EARLY)
    } else {
        Ok(())
    }
}

impl WriteOptions {
    /// Parses the options in a request head. `ttl`, `ends` and `condition` are the raw values from its query.
    pub(super) fn from_head(
        request: &Request<'_>,
        level: ConsistencyLevel,
        [ttl, ends, condition]: [Option<&[u8]>; 3],
    ) -> Result<WriteOptions, ApiError> {
        let condition = condition.map(|word| parse_condition(word).ok_or(ApiError::BadCondition(BAD_IF)));
        let (condition, if_present) = condition.transpose()?.unzip();
        let (condition, any_of) = if request.is_conditional {
            with_header_condition(request.fields, condition)?
        } else {
            (condition, Vec::new())
        };
        let keeps_expiry = ttl == Some(KEEP);
        let ttl = ttl.filter(|_| !keeps_expiry);
        let ttl = ttl.map(|text| parse_ttl_or_none(text).ok_or(ApiError::BadParameter(BAD_TTL)));
        let ends = ends.map(|text| parse_expiry_time(text).ok_or(ApiError::BadParameter(BAD_EXPIRY_TIME)));
        Ok(WriteOptions {
            level,
            expiry: expiry_of(ttl.transpose()?, ends.transpose()?).map_err(ApiError::BadParameter)?,
            condition,
            if_present: if_present == Some(true),
            keeps_expiry,
            any_of,
            until_ms: if request.has_checked_fields { parse_until(request.fields)? } else { None },
            idempotency_key: None,
        })
    }

    /// Merges these options from the head with those from the body, and adds the idempotency key, which makes
    /// the write conditional.
    pub(super) fn merge(self, body: &WriteOptions, request: &Request<'_>) -> Result<WriteOptions, ApiError> {
        let condition_of = |options: &WriteOptions| Some((options.condition?, options.if_present));
        let condition = merge_option(condition_of(&self), condition_of(body), "conditions")?;
        let keeps_expiry = self.keeps_expiry || body.keeps_expiry;
        if keeps_expiry && self.expiry.or(body.expiry).is_some() {
            return Err(BodyError::new(KEEP_AND_EXPIRY).into());
        }
        let condition = condition.map(|(condition, _)| condition);
        let condition = condition.or(keeps_expiry.then_some(Condition::Any));
        if let (Some(Expiry::After(_)), Some(Expiry::At(_))) | (Some(Expiry::At(_)), Some(Expiry::After(_))) =
            (self.expiry, body.expiry)
        {
            return Err(BodyError::new(TTL_AND_EXPIRY_TIME).into());
        }
        let (idempotency_key, condition) = if request.has_idempotency_key {
            let mut key = IdempotencyKey::parse(request)?;
            if self.until_ms.is_none() {
                key.row_hash = Some(row_hash_of(request, &key, condition.is_some()));
            }
            (Some(key), condition.or(Some(Condition::Any)))
        } else {
            (None, condition)
        };
        Ok(WriteOptions {
            level: merge_levels(self.level, body.level)?,
            expiry: merge_option(self.expiry, body.expiry, "times to live")?,
            condition,
            if_present: self.if_present || body.if_present,
            keeps_expiry,
            any_of: self.any_of,
            until_ms: self.until_ms,
            idempotency_key,
        })
    }

    /// Returns the effect of a put or a deletion with these options.
    #[inline]
    pub(super) fn put_effect(&self) -> Effect {
        if self.keeps_expiry { Effect::KeepExpiry } else { Effect::Replace }
    }

    /// Returns the effect of an increment with these options. A number is `None` if it is absent, and `Some(None)` if
    /// it is malformed.
    pub(super) fn increment(&self, [by, min, max]: [Option<Option<i64>>; 3]) -> Result<Effect, &'static str> {
        let by = by.unwrap_or(Some(1)).ok_or(BAD_NUMBER)?;
        let min = min.unwrap_or(Some(i64::MIN)).ok_or(BAD_NUMBER)?;
        let max = max.unwrap_or(Some(i64::MAX)).ok_or(BAD_NUMBER)?;
        let ttl_ms = match self.expiry {
            _ if min > max => return Err(EMPTY_RANGE),
            _ if self.keeps_expiry => return Err(NOTHING_TO_KEEP),
            Some(Expiry::After(ttl)) => NonZeroU64::new(ttl.as_millis() as u64),
            _ => None,
        };
        Ok(Effect::Increment(Increment { by, min, max, ttl_ms }))
    }

    /// Returns the text by which two writes of a key are compared if they have the same `Idempotency-Key`. It must be
    /// the same in all releases, because a retry may reach any member.
    pub(in crate::node::api) fn describe(&self, state: State<'_>, effect: Effect) -> String {
        let value = match state {
            State::Live { value, .. } => KeyHash::of(value).fingerprint(),
            State::Deleted => 0,
        };
        let expiry = match self.expiry {
            // A retry may meet other rules.
            None | Some(Expiry::Never | Expiry::ByRule(_)) => "0".to_owned(),
            Some(Expiry::After(ttl)) => ttl.as_millis().to_string(),
            Some(Expiry::At(expires_at_ms)) => format!("at {expires_at_ms}"),
        };
        format!("{} {expiry} {value}{}", self.describe_condition(), effect.idempotency_suffix())
    }

    /// Returns the beginning of that text.
    pub(in crate::node::api) fn describe_condition(&self) -> String {
        let present = if self.if_present { "present," } else { "" };
        format!("{present}{}", self.condition.unwrap_or(Condition::Any))
    }

    /// True if the write has an `Idempotency-Key` that its row can stand in for, as long as there are no receipts.
    pub(in crate::node::api) fn has_row_hash(&self) -> bool {
        self.idempotency_key.as_ref().is_some_and(|key| key.row_hash.is_some())
    }

    /// Returns the entry to write, with its row metadata but without a version.
    pub(in crate::node::api) fn entry(&self, state: State<'_>, effect: Effect, now_ms: u64) -> OwnedEntry {
        let row_hash = self.idempotency_key.as_ref().and_then(|key| key.row_hash);
        let idempotency_hash = row_hash.map(|row_hash| {
            let text = format!("{row_hash} {}", self.describe(state, effect));
            KeyHash::of(text.as_bytes()).fingerprint()
        });
        let (meta, state) = match self.expiry {
            // A time in the past must not delete a counter that exists.
            Some(Expiry::At(expiry_ms)) if effect.increment().is_some() => {
                let expiry_ms = Some(expiry_ms);
                (Metadata { expiry_ms, ..Metadata::default() }, state)
            }
            Some(expiry) => expiry.apply(state, now_ms),
            None => (Metadata::default(), state),
        };
        Metadata { idempotency_hash, ..meta }.wrap(Version::ZERO, state)
    }
}

/// Returns the consistency level that the query or the body asks for.
#[inline]
pub(super) fn merge_levels(query: ConsistencyLevel, body: ConsistencyLevel) -> Result<ConsistencyLevel, BodyError> {
    let explicit = |level| (level != ConsistencyLevel::Default).then_some(level);
    merge_option(explicit(query), explicit(body), "consistencies").map(Option::unwrap_or_default)
}

/// Returns the option from the query or the body, or an error that names `what` if the two differ.
fn merge_option<T: PartialEq>(query: Option<T>, body: Option<T>, what: &str) -> Result<Option<T>, BodyError> {
    match (query, body) {
        (Some(query), Some(body)) if query != body => {
            Err(BodyError::new(format!("the query and the body ask for different {what}")))
        }
        (query, body) => Ok(query.or(body)),
    }
}

/// Refuses a write whose conditional header fields would not be honoured. It is called only for requests that have such
/// fields.
pub(super) fn check_conditional_headers(request: &Request<'_>) -> Result<(), ApiError> {
    let has = |name| fields::values(request.fields, name).next().is_some();
    // RFC 9110 13.1.4: `If-Unmodified-Since` is ignored if `If-Match` is present.
    if has("Content-Range") || has("If-Unmodified-Since") && !has(IF_MATCH) {
        return Err(ApiError::Conditional);
    }
    if request.path.starts_with(BYTES_PATH) {
        Ok(())
    } else {
        Err(ApiError::BadCondition(
            "If-Match and If-None-Match hold only for writes below /kv/; /put, /delete, /incr and /expire take if=",
        ))
    }
}

/// Returns the single condition of a write, from its query or its header fields, and the value for
/// [`WriteOptions::any_of`].
fn with_header_condition(
    fields: &[u8],
    in_query: Option<Condition>,
) -> Result<(Option<Condition>, Vec<Version>), ApiError> {
    let (if_match, any_of) = etags::if_match_of_write(fields)?.unzip();
    let mut conditions: Vec<Condition> = in_query.into_iter().chain(if_match).collect();
    for value in fields::values(fields, IF_NONE_MATCH) {
        if value != b"*" {
            return Err(ApiError::BadCondition("If-None-Match of a write is *"));
        }
        conditions.push(Condition::Absent);
    }
    match conditions[..] {
        [] | [_] => Ok((conditions.pop(), any_of.unwrap_or_default())),
        _ => Err(ApiError::BadCondition("a write has one condition: if, If-Match or If-None-Match")),
    }
}

impl IdempotencyKey {
    /// Parses the header of a request that has one.
    #[inline(never)]
    pub(super) fn parse(request: &Request<'_>) -> Result<Box<IdempotencyKey>, ApiError> {
        let mut keys = fields::values(request.fields, IDEMPOTENCY_KEY);
        let key = keys.next().unwrap_or_default();
        let is_single = keys.next().is_none();
        let is_valid = |key: &[u8]| {
            let is_printable = key.iter().all(|byte| matches!(byte, b' '..=b'~'));
            is_single && is_printable && (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len())
        };
        let quoted = key.strip_prefix(b"\"");
        let unquoted = quoted.and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(key);
        if !is_valid(key) && !is_valid(unquoted) {
            return Err(ApiError::BadCondition("Idempotency-Key comes once, with 1 to 64 printable ASCII characters"));
        }
        let tenant = tenant_of(request.authorization);
        Ok(Box::new(IdempotencyKey { text: unquoted.into(), row_hash: None, tenant }))
    }
}

/// Returns the hash of an `Idempotency-Key` for rows. In it, the quotes count if the write has a condition.
fn row_hash_of(request: &Request<'_>, key: &IdempotencyKey, has_condition: bool) -> u64 {
    let as_sent = fields::values(request.fields, IDEMPOTENCY_KEY).next().filter(|_| has_condition);
    KeyHash::of(as_sent.unwrap_or(&key.text)).fingerprint()
}
