//! Pure. Decodes the queries of `/watch` and of long polls.

use std::time::Duration;

use super::op::{DataOp, LongPoll, Op, WatchMode, WatchRequest};
use super::routes::WATCH_PARAMS;
use super::{NO_KEY, parameters, validate_key};
use crate::base::changefeed::WatchedKeys;
use crate::base::changefeed::durable::StateReason;
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::{KEY_BYTES_MAX, POLL_WAIT_MAX, WATCH_FAILOVER_MAX, WATCH_HEARTBEAT, WATCH_HEARTBEAT_MIN};
use crate::base::units::parse_seconds;
use crate::base::version::Version;
use crate::http::fields;
use crate::http::server::request::{Accept, Request};
use crate::node::api::response::error::ApiError;
use crate::node::watch::resume_token::WatchStart;

const BAD_FAILOVER: &str = "failover is at most 24 hours: a whole number of seconds, or with a unit as in 30s, 5m, 1h";
const BAD_HEARTBEAT: &str = "heartbeat is from 1 to 15 seconds: a whole number, or with a unit as in 1500ms, 5s";

pub(crate) fn parse_failover(text: &[u8]) -> Option<Duration> {
    str::from_utf8(text).ok().and_then(parse_seconds).filter(|failover| *failover <= WATCH_FAILOVER_MAX)
}

fn parse_heartbeat(text: &[u8]) -> Option<Duration> {
    let heartbeat = parse_seconds(str::from_utf8(text).ok()?)?;
    (WATCH_HEARTBEAT_MIN..=WATCH_HEARTBEAT).contains(&heartbeat).then_some(heartbeat)
}

/// Decodes a request to `/watch`.
pub(super) fn stream(request: &Request<'_>) -> Result<Op<'static>, ApiError> {
    let [prefix, key, after, state, failover, heartbeat] = parameters(request, &WATCH_PARAMS)?;
    let exact = key.is_some();
    let prefix = match (prefix, key) {
        (Some(_), Some(_)) => {
            return Err(ApiError::BadParameter("watch takes key or prefix, not both"));
        }
        (Some(prefix), None) if prefix.len() > KEY_BYTES_MAX => {
            return Err(ApiError::KeyTooLong { bytes: prefix.len() });
        }
        (None, Some(key)) => validate_key(key, NO_KEY)?,
        (prefix, None) => prefix.unwrap_or_default(),
    };
    let without_token = match state.as_deref() {
        None | Some(b"yes" | b"true" | b"True" | b"1") => WatchStart::State(StateReason::Start),
        Some(b"no" | b"false" | b"False" | b"0") => WatchStart::Present,
        Some(_) => return Err(ApiError::BadParameter("state is yes or no")),
    };
    let failover = failover.map_or(Some(Duration::ZERO), |text| parse_failover(&text));
    let failover = failover.ok_or(ApiError::BadParameter(BAD_FAILOVER))?;
    let heartbeat = heartbeat.map_or(Some(WATCH_HEARTBEAT), |text| parse_heartbeat(&text));
    let heartbeat = heartbeat.ok_or(ApiError::BadParameter(BAD_HEARTBEAT))?;
    // An `EventSource` reconnects with its original query, so `Last-Event-ID` is newer than `after` and takes
    // precedence.
    let pairs = fields::pairs(request.fields);
    let last = pairs.iter().find(|(name, _)| name.eq_ignore_ascii_case("Last-Event-ID"));
    let after = last.map(|(_, id)| *id).or(after.as_deref()).filter(|token| !token.is_empty());
    let keys = WatchedKeys { prefix: prefix.into(), exact };
    Ok(Op::Data(DataOp::Watch(Box::new(WatchRequest {
        start: Some(after.map_or(without_token, |token| WatchStart::parse(token, &keys))),
        keys,
        failover,
        heartbeat,
        mode: if Accept::names(request.fields, "text/event-stream") { WatchMode::Events } else { WatchMode::Lines },
        authorization: request.authorization.map(Box::from),
    }))))
}

/// Decodes a long poll, which is a read of one key with the parameter `wait`.
pub(super) fn poll(
    request: &Request<'_>,
    key: &[u8],
    (level, after): (ConsistencyLevel, Version),
    wait: &[u8],
) -> Result<Op<'static>, ApiError> {
    let wait = str::from_utf8(wait).ok().and_then(parse_seconds).filter(|wait| *wait <= POLL_WAIT_MAX);
    let wait = wait.ok_or(ApiError::BadParameter(
        "wait is at most 10 minutes: a whole number of seconds, or with a unit as in 500ms, 30s, 5m",
    ))?;
    Ok(Op::Data(DataOp::Watch(Box::new(WatchRequest {
        keys: WatchedKeys { prefix: key.into(), exact: true },
        start: None,
        failover: Duration::ZERO,
        heartbeat: WATCH_HEARTBEAT,
        mode: WatchMode::LongPoll(LongPoll { wait, level, after }),
        authorization: request.authorization.map(Box::from),
    }))))
}
