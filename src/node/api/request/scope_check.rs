//! Pure. Decides whether a token with prefixes may perform an operation.
//!
//! Every request becomes an [`Op`] in `request::decode`, which ends with this check. The check sees the keys and ranges
//! that will be executed, whether they came from the path, the query, a cursor or the body.

use super::op::{KeyWrite, Op};
use crate::node::api::auth::scope::Scope;
use crate::node::api::auth::tokens::BadToken;

/// Refuses an operation that reaches beyond `scope`. The match has no wildcard, so a new operation does not compile
/// until it has a rule here.
pub(super) fn check(scope: &Scope, op: &Op<'_>) -> Result<(), BadToken> {
    let is_inside = match op {
        Op::Get { key, .. } | Op::Write(KeyWrite { key, .. }) => scope.contains(key),
        Op::Batch(items, _) => items.iter().all(|item| scope.contains(item.key.as_bytes())),
        Op::MultiGet { keys, .. } => keys.iter().all(|key| scope.contains(key)),
        Op::Scan { from, to, .. } => scope.contains_range(from.as_deref(), to.as_deref()),
        Op::DeletePrefix(request) => scope.contains(&request.prefix),
        Op::Watch(watch) => scope.contains(&watch.keys.prefix),
        Op::Backup(_) | Op::Reconfigure(_) => return Err(BadToken::Scoped),
        // These responses contain neither keys nor values. A peer authenticates in its handshake.
        Op::Metrics { .. }
        | Op::Cluster
        | Op::Health
        | Op::Ready
        | Op::OpenApi
        | Op::Page(_)
        | Op::Root { .. }
        | Op::Options { .. }
        | Op::Peer => true,
    };
    is_inside.then_some(()).ok_or(BadToken::OutsideScope)
}

#[cfg(test)]
mod tests;
