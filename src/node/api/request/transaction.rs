//! Pure. Decodes `POST /txn`.

use super::op::{DataOp, Op, TransactionRequest};
use super::write_options::{IdempotencyKey, merge_levels, parse_until};
use super::{body, level, parameters, routes};
use crate::base::consistency::ConsistencyLevel;
use crate::http::server::request::Request;
use crate::node::api::auth::tokens::tenant_of;
use crate::node::api::response::error::ApiError;

const NO_AFTER: &str = "X-KV-After is for the read of one key; a transaction always reads from a majority";

/// Returns the consistency level in the query.
pub(super) fn decode_head(request: &Request<'_>) -> Result<ConsistencyLevel, ApiError> {
    let [consistency, replicas] = parameters(request, &routes::TXN_PARAMS)?;
    if request.after.is_some() {
        return Err(ApiError::BadParameter(NO_AFTER));
    }
    level(consistency, replicas)
}

pub(super) fn decode_body<'a>(request: &Request<'a>, in_query: ConsistencyLevel) -> Result<Op<'a>, ApiError> {
    let (items, in_body) = body::parse_transaction(request.body)?;
    let level = merge_levels(in_query, in_body)?;
    let tenant = tenant_of(request.authorization);
    let mut transaction = TransactionRequest { items, level, tenant, idempotency_key: None, until_ms: None };
    if request.has_idempotency_key {
        transaction.idempotency_key = Some(IdempotencyKey::parse(request)?);
        transaction.until_ms = parse_until(request.fields)?;
    }
    Ok(Op::Data(DataOp::Transaction(transaction)))
}
