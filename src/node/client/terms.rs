//! Pure. What a write asks for besides its key and value: replicas, a time to live, a condition.
//!
//! Each may stand in the query or in a JSON body, and a condition below `/kv/` in a header field too. What is said twice
//! must agree.

use std::time::Duration;

use super::body::BadBody;
use super::refusal::Refusal;
use super::routes::BYTES_PATH;
use crate::base::condition::Condition;
use crate::base::fields::Fields;
use crate::base::hash::KeyHash;
use crate::base::level::Level;
use crate::base::limits::{IDEMPOTENCY_KEY_BYTES_MAX, TTL_MAX, TTL_MIN};
use crate::base::record::State;
use crate::base::units::parse_seconds;
use crate::base::version::Version;
use crate::http::fields;
use crate::http::request::Request;

pub(crate) const BAD_TTL: &str = "ttl is from 1 second to 10 years: a whole number of seconds, or with a unit as in 90s, 30m, 12h, 7d";
pub(super) const BAD_IF: &str =
    "if is absent, present, any, or a version as X-KV-Version spells it";
pub(super) const IF_IN_BATCH: &str =
    "a batch takes no condition; send each conditional write to /put or /delete";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Terms {
    pub level: Level,
    pub ttl: Option<Duration>,
    pub condition: Option<Condition>,
    /// Hash of the `Idempotency-Key` of a conditional write.
    pub attempt: Option<u64>,
}

/// Reads a value of `ttl`.
pub(crate) fn ttl_of(text: &[u8]) -> Option<Duration> {
    let text = str::from_utf8(text).ok()?;
    let ttl = match text.strip_suffix('d') {
        Some(days) => Duration::from_secs(24 * 3600) * days.parse::<u16>().ok()?.into(),
        None => parse_seconds(text)?,
    };
    (TTL_MIN..=TTL_MAX).contains(&ttl).then_some(ttl)
}

impl Terms {
    /// What the head of a request says. `ttl`, `condition`: as they stand in its query.
    pub(super) fn of_head(
        request: &Request<'_>,
        level: Level,
        [ttl, condition]: [Option<&[u8]>; 2],
    ) -> Result<Terms, Refusal> {
        let ttl = ttl.map(|text| ttl_of(text).ok_or(Refusal::BadParameter(BAD_TTL)));
        let condition =
            condition.map(|word| Condition::of_word(word).ok_or(Refusal::BadCondition(BAD_IF)));
        let mut condition = condition.transpose()?;
        if request.is_conditional {
            for (name, value) in fields::pairs(request.fields) {
                if let Some(found) = condition_in(name, value)?
                    && condition.replace(found).is_some()
                {
                    return Err(Refusal::BadCondition(
                        "a write has one condition: if, If-Match or If-None-Match",
                    ));
                }
            }
        }
        Ok(Terms {
            level,
            ttl: ttl.transpose()?,
            condition,
            attempt: None,
        })
    }

    /// What head and body say together.
    pub(super) fn and(self, body: Terms, request: &Request<'_>) -> Result<Terms, Refusal> {
        let said = |level| (level != Level::Default).then_some(level);
        let condition = one_of(self.condition, body.condition, "conditions")?;
        Ok(Terms {
            level: one_of(said(self.level), said(body.level), "consistencies")?.unwrap_or_default(),
            ttl: one_of(self.ttl, body.ttl, "times to live")?,
            condition,
            attempt: condition.map_or(Ok(None), |_| attempt_of(request))?,
        })
    }

    /// The fields of the row that is written now. The mark covers all that was asked for, so that another request which
    /// comes with the same `Idempotency-Key` is not taken for this one.
    pub(super) fn fields(&self, state: State<'_>, now_ms: u64) -> Fields {
        let value = match state {
            State::Live { value, .. } => Some(value),
            State::Deleted => None,
        };
        let mark = self
            .attempt
            .zip(self.condition)
            .map(|(attempt, condition)| {
                let value = value.map_or(0, |value| KeyHash::of(value).token());
                let ttl = self.ttl.unwrap_or_default().as_millis();
                KeyHash::of(format!("{attempt} {condition} {ttl} {value}").as_bytes()).token()
            });
        Fields {
            mark,
            ..Fields::ending(self.ttl, state, now_ms)
        }
    }
}

fn one_of<T: PartialEq>(
    query: Option<T>,
    body: Option<T>,
    what: &str,
) -> Result<Option<T>, BadBody> {
    match (query, body) {
        (Some(query), Some(body)) if query != body => Err(BadBody::new(format!(
            "the query and the body ask for different {what}"
        ))),
        (query, body) => Ok(query.or(body)),
    }
}

/// Refuses the header fields of a write that would not be heeded, if it has any of that kind.
pub(super) fn judge_fields(request: &Request<'_>) -> Result<(), Refusal> {
    let is_unknown = |name: &str| {
        ["If-Unmodified-Since", "Content-Range"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name))
    };
    if fields::pairs(request.fields)
        .iter()
        .any(|(name, _)| is_unknown(name))
    {
        return Err(Refusal::Conditional);
    }
    match request.path.starts_with(BYTES_PATH) {
        true => Ok(()),
        false => Err(Refusal::BadCondition(
            "If-Match and If-None-Match hold for writes below /kv/; /put and /delete take if=",
        )),
    }
}

fn condition_in(name: &str, value: &[u8]) -> Result<Option<Condition>, Refusal> {
    let is = |known: &str| known.eq_ignore_ascii_case(name);
    let (found, rule) = match value.trim_ascii() {
        b"*" if is("If-Match") => return Ok(Some(Condition::Present)),
        tag if is("If-Match") => (
            tag.strip_prefix(b"\"")
                .and_then(|tag| Version::parse(tag.strip_suffix(b"\"")?))
                .map(Condition::Is),
            "If-Match of a write is * or one ETag, with its double quotes and without W/",
        ),
        tag if is("If-None-Match") => (
            (tag == b"*").then_some(Condition::Absent),
            "If-None-Match of a write is *",
        ),
        _ => return Ok(None),
    };
    found.map(Some).ok_or(Refusal::BadCondition(rule))
}

fn attempt_of(request: &Request<'_>) -> Result<Option<u64>, Refusal> {
    let pairs = fields::pairs(request.fields).into_iter();
    let mut keys = pairs.filter(|(name, _)| name.eq_ignore_ascii_case("Idempotency-Key"));
    let Some((_, key)) = keys.next() else {
        return Ok(None);
    };
    let is_printable = key.iter().all(|byte| matches!(byte, b' '..=b'~'));
    match is_printable
        && (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len())
        && keys.next().is_none()
    {
        true => Ok(Some(KeyHash::of(key).token())),
        false => Err(Refusal::BadCondition(
            "Idempotency-Key comes once, with 1 to 64 printable ASCII characters",
        )),
    }
}
