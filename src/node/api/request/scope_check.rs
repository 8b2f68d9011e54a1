//! Pure. Decides whether a token with prefixes may perform an operation.
//!
//! Every request becomes an [`Op`] in `request::decode`, which ends with this check. The check sees the keys and ranges
//! that will be executed, whether they came from the path, the query, a cursor or the body.

use super::op::{KeyWrite, Op};
use crate::node::api::auth::scope::Scope;
use crate::node::api::auth::tokens::BadToken;
use crate::node::api::response::error::ApiError;

/// Refuses an operation that reaches beyond `scope`. The match has no wildcard, so a new operation does not compile
/// until it has a rule here.
pub(super) fn check(scope: &Scope, op: &Op<'_>) -> Result<(), ApiError> {
    let checked = match op {
        Op::Get { key, .. } | Op::Write(KeyWrite { key, .. }) => scope.check(key),
        Op::Batch(items, _) => items.iter().try_for_each(|item| scope.check(item.key.as_bytes())),
        Op::Transaction(request) => request.items.iter().try_for_each(|item| scope.check(item.key.as_bytes())),
        // Decoding has left out the locks that are beyond the scope.
        Op::TerraformState(request) => scope.check(request.key.as_bytes()),
        Op::MultiGet { keys, .. } => keys.iter().try_for_each(|key| scope.check(key)),
        Op::Scan { from, to, .. } => scope.check_range(from.as_deref(), to.as_deref()),
        Op::Past(request) => return check(scope, &request.read),
        Op::DeletePrefix(request) => scope.check(&request.prefix),
        Op::Collection(prefix) => scope.check(prefix),
        Op::Watch(watch) => scope.check(&watch.keys.prefix),
        Op::Backup(_) | Op::Compaction { .. } | Op::Repair { .. } | Op::Reconfigure(_) | Op::Top { .. } => {
            return Err(BadToken::Scoped.into());
        }
        // These responses contain neither keys nor values. A peer authenticates in its handshake.
        Op::Metrics { .. }
        | Op::Cluster
        | Op::Health
        | Op::Ready
        | Op::OpenApi
        | Op::Page(_)
        | Op::Root { .. }
        | Op::Options { .. }
        | Op::Peer => Ok(()),
    };
    Ok(checked?)
}

#[cfg(test)]
mod tests;
