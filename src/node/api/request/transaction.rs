//! Pure. Decodes `POST /txn`.

use super::op::{DataOp, Op, TransactionRequest};
use super::write_options::merge_levels;
use super::{body, level, parameters, routes};
use crate::base::consistency::ConsistencyLevel;
use crate::http::fields;
use crate::http::server::request::Request;
use crate::node::api::auth::tokens::tenant_of;
use crate::node::api::response::error::ApiError;

const NO_IDEMPOTENCY: &str = "a transaction takes no Idempotency-Key; to make a retry safe, let it create a receipt \
                              key with \"if\":\"absent\"";
const NO_AFTER: &str = "X-KV-After is for the read of one key; a transaction always reads from a majority";

/// Returns the consistency level in the query.
pub(super) fn decode_head(request: &Request<'_>) -> Result<ConsistencyLevel, ApiError> {
    let [consistency, replicas] = parameters(request, &routes::TXN_PARAMS)?;
    let mut idempotency_keys = fields::values(request.fields, "Idempotency-Key");
    if idempotency_keys.next().is_some() {
        return Err(ApiError::BadCondition(NO_IDEMPOTENCY));
    }
    if request.after.is_some() {
        return Err(ApiError::BadParameter(NO_AFTER));
    }
    level(consistency, replicas)
}

pub(super) fn decode_body<'a>(request: &Request<'a>, in_query: ConsistencyLevel) -> Result<Op<'a>, ApiError> {
    let (items, in_body) = body::parse_transaction(request.body)?;
    let level = merge_levels(in_query, in_body)?;
    Ok(Op::Data(DataOp::Transaction(TransactionRequest { items, level, tenant: tenant_of(request.authorization) })))
}
