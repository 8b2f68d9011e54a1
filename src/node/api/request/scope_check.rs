//! Pure. Decides whether a token with prefixes may perform an operation.
//!
//! Every request becomes an [`Op`] in `request::decode`, which ends with this check. The check sees the keys and ranges
//! that will be executed, whether they came from the path, the query, a cursor or the body.

use super::op::{DataOp, KeyWrite, NodeOp, Op, ScanRequest};
use crate::node::api::auth::scope::Scope;
use crate::node::api::auth::tokens::BadToken;
use crate::node::api::response::error::ApiError;

/// Refuses an operation that reaches beyond `scope`. The match has no wildcard, so a new operation does not compile
/// until it has a rule here.
pub(super) fn check(scope: &Scope, op: &Op<'_>) -> Result<(), ApiError> {
    let op = match op {
        Op::Data(op) => return check_keys(scope, op),
        Op::Node(op) => op,
    };
    match op {
        NodeOp::Collection(prefix) => Ok(scope.check(prefix)?),
        NodeOp::Backup(_)
        | NodeOp::Compaction { .. }
        | NodeOp::Repair { .. }
        | NodeOp::Reconfigure(_)
        | NodeOp::Config
        | NodeOp::Top { .. } => Err(BadToken::Scoped.into()),
        // These responses contain neither keys nor values. A peer authenticates in its handshake.
        NodeOp::Metrics { .. }
        | NodeOp::Cluster
        | NodeOp::Health
        | NodeOp::Ready
        | NodeOp::OpenApi
        | NodeOp::Page(_)
        | NodeOp::Root { .. }
        | NodeOp::Options { .. }
        | NodeOp::Peer => Ok(()),
    }
}

fn check_keys(scope: &Scope, op: &DataOp<'_>) -> Result<(), ApiError> {
    let checked = match op {
        DataOp::Get { key, .. } | DataOp::Write(KeyWrite { key, .. }) => scope.check(key),
        DataOp::Batch(items, ..) => items.iter().try_for_each(|item| scope.check(item.key.as_bytes())),
        DataOp::Transaction(request) => request.items.iter().try_for_each(|item| scope.check(item.key.as_bytes())),
        // Decoding has left out the locks that are beyond the scope.
        DataOp::TerraformState(request) => scope.check(request.key.as_bytes()),
        DataOp::MultiGet { keys, .. } => keys.iter().try_for_each(|key| scope.check(key)),
        DataOp::Scan(ScanRequest { from, to, .. }) => scope.check_range(from.as_deref(), to.as_deref()),
        DataOp::Past(request) => return check_keys(scope, &request.read),
        DataOp::DeletePrefix(request) => scope.check(&request.prefix),
        DataOp::Watch(watch) => scope.check(&watch.keys.prefix),
    };
    Ok(checked?)
}

#[cfg(test)]
mod tests;
