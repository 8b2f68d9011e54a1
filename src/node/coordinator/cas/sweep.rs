//! Closes the promises that their proposers have abandoned, by reading each key as its proposer. This settles the write
//! of a proposer that has died, and lets streaming begin.

use std::time::Duration;

use crate::base::time::Instant;
use crate::node::coordinator::Coordinator;
use crate::node::core::Core;
use crate::node::messages::address::CoordinatorTicket;
use crate::node::messages::mesh::{CasRequest, Reply};
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;

/// The interval between checks. A promise is abandoned if no row has fulfilled it after one or two intervals.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The promises that one core closes at a time. Rounds that time out on an overloaded disk leave many. If all of those
/// were closed at once, the new rounds would time out too, and keep the disk overloaded for ever.
const CLOSING_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Sweep {
    checked_at: Instant,
    /// The keys from the last check that have not had their turn.
    abandoned: Vec<Box<[u8]>>,
    closing: usize,
}

impl Sweep {
    /// Looks for abandoned promises of the local replica, if a check is due.
    #[inline]
    fn check(&mut self, shards: &Shards, members: &Membership) {
        let now = shards.rt.now();
        if now >= self.checked_at + SWEEP_INTERVAL {
            self.checked_at = now;
            self.abandoned = shards.open().flat_map(|(_, store)| store.acceptor.sweep_promises()).collect();
            let me = members.config.me;
            self.abandoned.retain(|key| members.placement.is_replica(shards.partitioner().hash(key).slice(), me));
        }
    }

    /// Returns the request that closes another promise, if there is room for it.
    #[inline]
    fn next_request(&mut self, shards: &Shards, members: &Membership) -> Option<CasRequest> {
        if self.abandoned.is_empty() || self.closing >= CLOSING_MAX {
            return None;
        }
        self.closing += 1;
        // The other replicas have the same keys. In the same order, their rounds would preempt those of this node.
        let key = self.abandoned.swap_remove((shards.rt.entropy() % self.abandoned.len() as u64) as usize);
        // This node must propose, because another member's majority read might not include this replica.
        let forwarded_by = Some(members.config.me);
        Some(CasRequest { forwarded_by, ..CasRequest::read(key, members.replication_factor()) })
    }
}

impl Coordinator {
    /// Starts the rounds that are due.
    pub(crate) fn sweep_promises(&mut self, core: &mut Core) {
        while let Some(cluster) = &core.cluster
            && !core.shards.rt.stop().is_raised()
            && cluster.members.may_propose(&cluster.peers)
        {
            self.cas.sweep.check(&core.shards, &cluster.members);
            let Some(request) = self.cas.sweep.next_request(&core.shards, &cluster.members) else {
                return;
            };
            self.start_cas(core, CoordinatorTicket::Sweep.into(), request);
        }
    }

    /// Starts the next round. After a failure, which it would probably share, that is left to the event loop.
    pub(in crate::node::coordinator) fn on_promise_swept(&mut self, core: &mut Core, reply: &Reply) {
        self.cas.sweep.closing -= 1;
        if matches!(reply, Reply::Got(Ok(_))) {
            self.sweep_promises(core);
        }
    }
}
