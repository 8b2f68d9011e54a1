//! Makes the replicas converge in the background. There are four mechanisms:
//!
//! - Hinted handoff (`handoff`) keeps the writes that a replica has missed in `hint_log`, in the format of `hint_row`,
//!   and sends them when that member is back.
//! - Anti-entropy (`healing::repair`) compares the local rows with those of each other replica, page by page, to find
//!   differences that no node knows of. It sends the rows that the other replica lacks.
//! - Range repair (`healing::refill`) fetches the key ranges that a local shard has lost to corruption from all other
//!   replicas, and writes the rows to the local log.
//! - Shard rebuild (`healing::renewal`) replaces a shard that cannot be opened with an empty one, once all other
//!   replicas are intact. Range repair then fills it.
//!
//! Rows keep the versions of their writes, so nothing that is sent here undoes a newer write. Nothing here counts
//! towards a quorum. Writes that this node has missed reach it through the hinted handoff and anti-entropy of the other
//! members.
//!
//! The receiving side is in `node::replica`, which applies these rows like any other write from a peer and answers the
//! comparisons. Read repair is part of a read, in `node::router`.

pub(super) mod handoff;
pub mod hint_log;
pub mod hint_row;
mod refill;
mod renewal;
pub(crate) mod repair;

use std::rc::Rc;
use std::task::{Context, Poll};

use self::handoff::{News, ShardHints};
use self::refill::Refilling;
use self::renewal::{Looked, Renewal};
use self::repair::Repairing;
use super::counters::{Metric, Snapshot};
use super::mailbox::Mailbox;
use super::mesh::{Kind, Msg};
use super::peer::membership::Membership;
use super::peer::purging::Purging;
use super::purge_status::PurgeMessage;
use super::shards::Shards;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::rt::Rt;
use crate::store::Page;

/// The background repair of one core's shards. The event loop lends it the shards and the membership for each call.
pub(crate) struct Healing {
    /// The hints and dirty slices of each shard of this core, in the order of the shards.
    pub hints: Vec<ShardHints>,
    /// The anti-entropy of this core's shards, or `None` if it is disabled.
    repairing: Option<Repairing>,
    /// Decides from complete anti-entropy passes which tombstones may be purged. Only core 0 has it.
    pub purging: Option<Box<Purging>>,
    refilling: Refilling,
    renewal: Renewal,
    /// Receives the results of background tasks.
    mailbox: Rc<Mailbox<Arrival>>,
}

/// The result of a background task.
enum Arrival {
    /// The result of a task for the hinted handoff from the shard with this index on this core to this member.
    Handoff((usize, NodeId), News),
    /// A page of local rows that anti-entropy is to compare with a peer's. An error holds the key up to which the rows
    /// are unreadable, if that is known.
    OwnPage(Result<Page, Option<Box<[u8]>>>),
    /// Whether a gap could be closed. `asked` is the number of the range repair request.
    GapClosed { asked: u64, closed: bool },
    /// The result of an attempt to open the shard with index `at` on this core.
    Looked { at: usize, looked: Looked },
}

impl Healing {
    pub(crate) fn new(rt: &Rt, members: &Membership) -> Healing {
        let every = members.config.comparing.every;
        Healing {
            hints: Vec::new(),
            repairing: every.map(|every| Repairing::new(rt, every)),
            purging: None,
            refilling: Refilling::new(rt.now()),
            renewal: Renewal::new(rt.now()),
            mailbox: Rc::default(),
        }
    }

    /// Returns when [`Healing::look_at_repair`], [`Healing::look_at_gaps`] or [`Healing::look_at_closed`] is next due.
    pub(crate) fn wake_at(&self) -> Instant {
        let refill = self.refilling.due().min(self.renewal.due());
        let repair = self.repairing.as_ref().map(Repairing::due);
        repair.map_or(refill, |due| due.min(refill))
    }

    /// Is ready when a background task has finished.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.mailbox.poll_any(cx)
    }

    /// Returns the number of task results that wait to be handled.
    pub(crate) fn arrived(&self) -> usize {
        self.mailbox.len()
    }

    /// Handles the oldest task result. Returns false if there is none.
    pub(crate) fn take_arrival(&mut self, shards: &mut Shards, members: &mut Membership) -> bool {
        match self.mailbox.pop() {
            Some(Arrival::Handoff(of, news)) => self.on_news(shards, members, of, news),
            Some(Arrival::OwnPage(page)) => self.on_own_page(shards, members, page),
            Some(Arrival::GapClosed { asked, closed }) => self.on_gap_closed(shards, asked, closed),
            Some(Arrival::Looked { at, looked }) => self.on_looked(shards, at, looked),
            None => return false,
        }
        true
    }

    /// Reports a complete anti-entropy pass to core 0 and, on core 0, advances the purge limit.
    pub(crate) fn look_at_purging(&mut self, shards: &mut Shards, members: &mut Membership) {
        let pass = self.repairing.as_mut().and_then(Repairing::take_pass);
        match (&mut self.purging, pass) {
            (Some(purging), Some(pass)) => purging.on_pass(0, pass),
            (None, Some(pass)) => {
                let message = Box::new(PurgeMessage::Pass(pass));
                shards.port.send(0, Msg(Kind::Purge(message)));
            }
            (_, None) => {}
        }
        if let Some(purging) = &mut self.purging {
            purging.advance(members, &mut shards.port);
        }
    }

    /// Handles a message from another core about the purging of tombstones.
    pub(crate) fn on_purge_message(
        &mut self,
        members: &mut Membership,
        core: usize,
        message: PurgeMessage,
    ) {
        match (message, &mut self.purging) {
            (PurgeMessage::Pass(pass), Some(purging)) => purging.on_pass(core, pass),
            (PurgeMessage::Pass(_), None) => {}
            (PurgeMessage::State(state), _) => members.peers.adopt_purge_state(state),
        }
    }

    /// Returns for each [`NodeId`] whether this core's shards have dirty slices to send to that member.
    pub(crate) fn owing(&self, members: &Membership) -> Vec<bool> {
        let nodes = members.peers.roster.nodes();
        let owes = |node| self.hints.iter().any(|hints| hints.owes(node));
        nodes.map(owes).collect()
    }

    /// Adds the members of a new epoch as targets for hints.
    pub(crate) fn enlist(&mut self, shards: &Shards, members: &Membership) {
        for hints in &mut self.hints {
            hints.enlist(members.peers.roster.names(), shards.owners.shards());
        }
    }

    /// Adapts to a new placement, in which this node shares other slices with the other members: drops obsolete dirty
    /// slices and restarts range repair.
    pub(crate) fn regroup(&mut self, members: &Membership) {
        self.hints
            .iter_mut()
            .for_each(|hints| hints.confine(members));
        self.refilling.begin_anew();
    }

    /// Adds the bytes of pending hints and the number of dirty slices to a core's metrics.
    pub(crate) fn add_to(&self, snapshot: &mut Snapshot) {
        for hints in &self.hints {
            snapshot.add(Metric::HintBytes, hints.pending());
            snapshot.add(Metric::DirtySlices, hints.dirty());
        }
    }
}
