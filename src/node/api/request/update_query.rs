//! Pure. Decodes `POST /incr` and `POST /expire`, which change a key's row without sending a value.

use super::op::{DataOp, KeyWrite, Op};
use super::write_options::{IdempotencyKey, WriteOptions};
use super::{check_new_key, key_from_query, level, parameters, routes};
use crate::base::condition::Condition;
use crate::base::condition::proposal::{Effect, parse_integer};
use crate::http::server::request::Request;
use crate::node::api::response::error::ApiError;
use crate::node::coordinator::batch::Content;

const ONLY_IF_PRESENT: &str = "an increment takes only if=present; min and max bound its result";
const NO_EXPIRY: &str =
    "/expire needs one of these in the query: a ttl such as 30m, ttl=none to remove the expiry, or an ends above 0";

/// Decodes `POST /incr`.
pub(super) fn increment<'a>(request: &Request<'a>) -> Result<Op<'a>, ApiError> {
    let [key, by, min, max, ttl, ends, consistency, replicas, condition] = parameters(request, &routes::INCR_PARAMS)?;
    let key = key_from_query(key)?;
    check_new_key(&key)?;
    let options = [ttl.as_deref(), ends.as_deref(), None];
    let mut write_options = WriteOptions::from_head(request, level(consistency, replicas)?, options)?;
    let numbers = [by, min, max].map(|text| text.as_deref().map(parse_integer));
    let effect = write_options.increment(numbers).map_err(ApiError::BadParameter)?;
    write_options.condition = Some(Condition::Any);
    write_options.if_present = match condition.as_deref() {
        None => false,
        Some(b"present") => true,
        Some(_) => return Err(ApiError::BadCondition(ONLY_IF_PRESENT)),
    };
    if request.has_idempotency_key {
        write_options.idempotency_key = Some(IdempotencyKey::parse(request)?);
    }
    Ok(Op::Data(DataOp::Write(KeyWrite { key, content: Content::of(b""), effect, options: write_options })))
}

/// Decodes `POST /expire`.
pub(super) fn expire<'a>(request: &Request<'a>) -> Result<Op<'a>, ApiError> {
    let [key, ttl, ends, condition, consistency, replicas] = parameters(request, &routes::EXPIRE_PARAMS)?;
    let key = key_from_query(key)?;
    let removes = ttl.as_deref() == Some(b"none");
    let options = [ttl.as_deref().filter(|_| !removes), ends.as_deref(), condition.as_deref()];
    let mut write_options = WriteOptions::from_head(request, level(consistency, replicas)?, options)?;
    if write_options.expiry.is_some() == removes {
        return Err(ApiError::BadParameter(NO_EXPIRY));
    }
    write_options.condition.get_or_insert(Condition::Any);
    Ok(Op::Data(DataOp::Write(KeyWrite {
        key,
        content: Content::of(b""),
        effect: Effect::KeepValue,
        options: write_options.merge(&WriteOptions::default(), request)?,
    })))
}
