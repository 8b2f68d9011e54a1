//! Inspects the pending requests of a core, to find out what they wait for.

use super::{Coordinator, Pending};
use crate::base::hash::KeyHash;
use crate::node::peer::link::state::{RequestKind, RequestTag};
use crate::node::shared::waits::{Cause, Wait, Waits};

impl Coordinator {
    pub(crate) fn waits(&self) -> Waits {
        let mut waits = Waits::default();
        waits.oldest_log_write = self.shards.oldest_log_write();
        waits.lacks_memory = self.shards.rt.memory_pool().has_waiters();
        waits.has_blocked = self.cas.has_blocked();
        waits.holds_commits = self.transactions.is_held();
        waits.proposals = self.cas.proposed_keys().map(KeyHash::fingerprint).collect();
        let reads = self.pending.values().filter(|request| !matches!(request, Pending::Write(_)));
        waits.reads = reads.filter_map(unanswered_key).map(KeyHash::fingerprint).collect();
        let Some(cluster) = &self.cluster else {
            return waits;
        };
        let peers = &cluster.members.peers;
        let now = self.now();
        for (node, tag, sent) in peers.outstanding() {
            let key = self.key_waiting_for(tag);
            let is_scan = matches!(tag.kind, RequestKind::Page(_)) && self.scans.is_open(tag.ticket);
            if key.is_some() || is_scan {
                let name = peers.member_table.name(node).to_owned();
                let cause = match tag.kind {
                    RequestKind::Cas => Cause::Proposer(name),
                    _ => Cause::Member(name),
                };
                waits.add_member(key.map(KeyHash::fingerprint), &Wait { cause, age: now.since(sent) });
            }
        }
        waits
    }

    /// Returns the key of the request that still needs a member's response.
    fn key_waiting_for(&self, RequestTag { ticket, kind }: RequestTag) -> Option<KeyHash> {
        match kind {
            RequestKind::Write | RequestKind::FullRow | RequestKind::Digest | RequestKind::ReadRepair => {
                unanswered_key(self.pending.get(ticket)?)
            }
            RequestKind::QuorumQuery => self.queries.key_of(ticket),
            RequestKind::Cas => self.cas.forwarded_key(ticket),
            _ => None,
        }
    }
}

/// Returns the key of a read or write, unless its client has been answered and only slower replicas are left.
fn unanswered_key(pending: &Pending) -> Option<KeyHash> {
    match pending {
        Pending::LocalRead(read) => Some(read.hash.whole_key()),
        Pending::Read(read) => (!read.is_answered).then_some(read.hash.whole_key()),
        Pending::Write(write) => write.unanswered_key(),
        _ => None,
    }
}
