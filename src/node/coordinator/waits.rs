//! Inspects the pending requests of a core, to find out what they wait for.

use super::{Coordinator, Pending};
use crate::base::hash::KeyHash;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTag, RequestTag};
use crate::node::messages::waits::{Cause, Wait, Waits};

impl Coordinator {
    pub(crate) fn waits(&self, core: &Core) -> Waits {
        let mut waits = Waits::default();
        waits.oldest_log_write = core.shards.oldest_log_write();
        waits.lacks_memory = core.shards.rt.memory_pool().has_waiters();
        waits.has_blocked = self.cas.has_blocked();
        waits.holds_commits = self.transactions.is_held();
        waits.proposals = self.cas.proposed_keys().map(KeyHash::fingerprint).collect();
        let reads = self.pending.values().filter(|request| !matches!(request, Pending::Write(_)));
        waits.reads = reads.flat_map(unanswered_keys).map(KeyHash::fingerprint).collect();
        let Some(cluster) = &core.cluster else {
            return waits;
        };
        let peers = &cluster.peers;
        let now = core.now();
        for (node, tag, sent) in peers.outstanding() {
            let RequestTag::Coordinator(tag) = tag else {
                continue;
            };
            let is_scan = matches!(tag, CoordinatorTag::ScanPage { scan, .. } if self.scans.is_open(scan));
            for key in self.keys_waiting_for(tag).into_iter().map(Some).chain(is_scan.then_some(None)) {
                let name = peers.member_table.name(node).to_owned();
                let cause = match tag {
                    CoordinatorTag::Cas(_) => Cause::Proposer(name),
                    _ => Cause::Member(name),
                };
                waits.add_member(key.map(KeyHash::fingerprint), &Wait { cause, age: now.since(sent) });
            }
        }
        for (key, node, since) in self.cas.held_for_members() {
            let cause = Cause::Proposer(peers.member_table.name(node).to_owned());
            waits.add_member(Some(key.fingerprint()), &Wait { cause, age: now.since(since) });
        }
        waits
    }

    /// Returns the keys of the request that still needs a member's response.
    fn keys_waiting_for(&self, tag: CoordinatorTag) -> Vec<KeyHash> {
        match tag {
            CoordinatorTag::Read(ticket, _)
            | CoordinatorTag::MultiRead { ticket, .. }
            | CoordinatorTag::Write(ticket) => self.pending.get(ticket).map(unanswered_keys).unwrap_or_default(),
            CoordinatorTag::Query(ticket) => Vec::from_iter(self.queries.key_of(ticket)),
            CoordinatorTag::Cas(ticket) => Vec::from_iter(self.cas.forwarded_key(ticket)),
            CoordinatorTag::SuccessorSearch(_) | CoordinatorTag::Probe | CoordinatorTag::ScanPage { .. } => Vec::new(),
        }
    }
}

/// Returns the keys of a read or write, unless its client has been answered and only slower replicas are left.
fn unanswered_keys(pending: &Pending) -> Vec<KeyHash> {
    match pending {
        Pending::LocalRead(read) => vec![read.hash.whole_key()],
        Pending::Read(read) if !read.is_answered => vec![read.hash.whole_key()],
        Pending::MultiRead(multi) => multi.open_keys().collect(),
        Pending::Write(write) => Vec::from_iter(write.unanswered_key()),
        _ => Vec::new(),
    }
}
