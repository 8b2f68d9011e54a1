//! Pure. Finds the replicas for which Paxos rounds stop waiting.
//!
//! A round that has its majority also waits for the replicas at which its clients are connected, so that they can read
//! their writes there. All other requests for the key wait meanwhile, which a hung disk must not make them do for long.
//! A disk that only has a queue is still awaited: without that backpressure, its queue would grow until the requests
//! that need it time out.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::member::NodeId;
use crate::base::time::Instant;

/// A replica is hung if a round has waited this long for it, and it has stored no other proposal meanwhile.
pub(in crate::node::coordinator) const CLIENT_REPLICA_WAIT: Duration = Duration::from_millis(300);

/// What one core knows of the progress of each replica.
#[derive(Default)]
pub(in crate::node::coordinator) struct HungReplicas(BTreeMap<NodeId, Progress>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    StoredAt(Instant),
    Hung,
}

impl HungReplicas {
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.0.get(&node) == Some(&Progress::Hung)
    }

    /// Notes that a replica has stored a proposal, or any write that has passed its deadline.
    pub(in crate::node::coordinator) fn on_stored(&mut self, node: NodeId, now: Instant) {
        self.0.insert(node, Progress::StoredAt(now));
    }

    /// Notes that a round has waited `CLIENT_REPLICA_WAIT` for a replica. Returns true if that replica is hung.
    pub(in crate::node::coordinator) fn on_late(&mut self, node: NodeId, now: Instant) -> bool {
        let progress = self.0.entry(node).or_insert(Progress::Hung);
        if matches!(*progress, Progress::StoredAt(at) if now.since(at) >= CLIENT_REPLICA_WAIT) {
            *progress = Progress::Hung;
        }
        *progress == Progress::Hung
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_hung_only_while_it_stores_nothing() {
        let node = NodeId(1);
        let mut hung = HungReplicas::default();
        let start = Instant::default();
        hung.on_stored(node, start + CLIENT_REPLICA_WAIT / 2);
        assert!(!hung.on_late(node, start + CLIENT_REPLICA_WAIT) && !hung.contains(node));
        assert!(hung.on_late(node, start + 2 * CLIENT_REPLICA_WAIT) && hung.contains(node));
        hung.on_stored(node, start + 9 * CLIENT_REPLICA_WAIT);
        assert!(!hung.contains(node));
    }
}
