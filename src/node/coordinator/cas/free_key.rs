//! Decides whether a client's conditional write is tried in a fast round on this node, which need not be the key's
//! proposer.

use std::rc::Rc;

use super::Cas;
use crate::base::condition::Condition;
use crate::base::condition::proposal::Command;
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::record::OwnedEntry;
use crate::cluster::cas::current_row::CurrentRow;
use crate::cluster::standing::Standing;
use crate::node::coordinator::fast_round::{is_short, plan_fast_round};
use crate::node::core::Core;
use crate::node::messages::address::CoordinatorTicket;
use crate::node::messages::mesh::{CasRequest, Reply};

/// What the local replica says about the key of a request.
pub(super) enum KeyState {
    /// No other write of the key is under way, and the request would write over this row.
    Free(Option<OwnedEntry>),
    /// The row of the last fast round waits for its sync. The held requests are routed again after that.
    Syncing,
    /// The request needs the key's proposer, and an ordinary round or a read.
    Unsuitable,
}

impl Cas {
    /// Looks at the key of a request. `is_proposer` is true if this node would otherwise propose it itself.
    pub(super) fn inspect_key(&self, core: &Core, cas: &CasRequest, is_proposer: bool) -> KeyState {
        let write = match &cas.proposal.command {
            Command::Write(write) if !matches!(write.condition, Condition::Skipped(_)) => write,
            _ => return KeyState::Unsuitable,
        };
        let shards = &core.shards;
        let hash = shards.partitioner().hash(&cas.key);
        let needed = core.replicas().paxos_quorum(cas.proposal.needed);
        let is_usable = plan_fast_round(core, hash, needed, Standing::Responsive).is_some()
            && !self.by_key.contains_key(&cas.key)
            && !self.busy_keys.contains(hash, core.now());
        let Some(store) = shards.local(hash.shard(shards.owners.shards())).filter(|_| is_usable) else {
            return KeyState::Unsuitable;
        };
        if store.holds_reads_of(hash.whole_key()) && cas.forwarded_by.is_none() {
            let store = Rc::clone(store);
            shards.reply_later(CoordinatorTicket::HeldCas.into(), async move {
                store.catch_up(hash.whole_key()).await;
                Reply::Done
            });
            return KeyState::Syncing;
        }
        let now_ms = shards.now_ms();
        let free_row = shards.inspect_in_memory(&cas.key, hash, |row| {
            let current = CurrentRow::of_entry(row, now_ms);
            // Clocks may disagree about such an expiry, so one member judges it for all requests.
            let expiry_ms = current.stored.metadata().0.expiry_ms;
            let is_expiring = expiry_ms.is_some_and(|expiry_ms| expiry_ms.abs_diff(now_ms) < CLOCK_SPREAD_MS);
            let is_suitable = current.is_replaced_by(write)
                && is_short(core, row)
                && current.stored.version <= shards.horizon()
                && (is_proposer || !is_expiring);
            is_suitable.then(|| row.map(|row| row.to_owned()))
        });
        free_row.map_or(KeyState::Unsuitable, KeyState::Free)
    }
}
