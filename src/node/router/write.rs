//! One write: whose key it is, its version, and the replicas that must have it.
//!
//! ```text
//!  write ─▶ shard ─┬─ another core's ──▶ Ask::Write ─▶ its write_for ─┐
//!                  └─ ours ──▶ write_for: stamp ◀─────────────────────┘
//!                                 ├─ alone ──────▶ log ─▶ Written
//!                                 └─ in a cluster ▶ machine ─ Send ─┬─ this node ──▶ apply ─▶ on_own_write ─┐
//!                                                                   └─ a peer ─────▶ event_of ──────────────┴─▶ on_write
//!                                                                                       ─▶ Answer, Hint, Finished
//! ```
//!
//! The core that owns the key coordinates, whether or not this node is a replica of it; versions are stamped here, once.
//! A write to a majority asks first what it must exceed (`canvass`), and counts only where no more is promised (`motion`).
//! The rows are kept until the machine is finished: a hint may still need them long after the client has been answered.
//! If the client goes away, nothing changes: the write still goes to all replicas.
//!
//! Invariants: everything a machine asks for is done before it is given the next event; an event for a ticket that is
//! gone does nothing.

use std::collections::VecDeque;
use std::rc::Rc;

use super::outcome::Denied;
use super::{NOBODY, Router, Waiting};
use crate::base::hash::KeyHash;
use crate::base::level::Level;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::record::{OwnedRow, Row};
use crate::base::slices::Slice;
use crate::base::version::Version;
use crate::cluster::REPLICAS_MAX;
use crate::cluster::layout::Layout;
use crate::cluster::quorum::Need;
use crate::cluster::write::{self, Write};
use crate::node::counters::Written;
use crate::node::mailbox::{Asker, Place};
use crate::node::mesh::{Ask, Failure, Heed, Left, Reply};
use crate::node::peer::links::{Heard, What};
use crate::node::peer::peers::NotSent;
use crate::node::shards::Then;
use crate::wire::message::{Message, Why};
use crate::wire::order::Order;

/// Rows that share one preference list and one shard of this core, and who wants them written.
#[derive(Clone)]
pub(super) struct Draft {
    pub client: Asker,
    pub rows: Vec<OwnedRow>,
    /// Of the first key.
    pub hash: KeyHash,
    pub shard: u16,
    pub needed: Need,
    /// In which the rows were found to share their replicas.
    pub epoch: u64,
}

/// A write on its way to its replicas.
pub(super) struct Writing {
    machine: Write,
    _planned_by: Rc<Layout>,
    draft: Draft,
    version: Version,
    /// Replicas that have stored it under a higher promise, and the highest of those.
    outbid: Vec<NodeId>,
    promised: Version,
    /// Who is owed a hint if the row of a round is chosen. Until then it must not outlive the disks that promised it.
    unhinted: Option<Vec<NodeId>>,
}

impl Writing {
    pub(super) fn note_outbid(&mut self, node: NodeId, by: Version) {
        self.outbid.push(node);
        self.promised = self.promised.max(by);
    }
}

impl Router {
    /// Returns W for a request that asks for `level`, or why the request is refused.
    pub(crate) fn write_needed(&self, level: Level) -> Result<Need, Denied> {
        let Some(cluster) = &self.cluster else {
            return self.needed(level, 1);
        };
        let write = true;
        let serves = cluster.members.may_serve(write);
        serves.map_err(|why| Denied::NotServing { why, write })?;
        self.needed(level, cluster.members.quorums.0)
    }

    /// The number of replicas that `level` means for this node.
    pub(super) fn needed(&self, level: Level, default: u16) -> Result<Need, Denied> {
        let copies = self.copies();
        let needed = level.needed(default, copies);
        needed
            .map(|count| Need { count, of: copies })
            .ok_or(Denied::Level { copies })
    }

    /// Writes one key; the version of the row says only whether it has fields. `Ok`: the outcome goes to `place` later.
    pub(crate) fn write(
        &mut self,
        row: Row<'_>,
        needed: Need,
        written: Written,
        place: Place,
    ) -> Result<(), Failure> {
        let shard = KeyHash::of(row.key).shard(self.shards.owners.shards());

        let asker = Asker::Client { place, written };
        self.write_rows((shard, needed), &mut [row], asker)
    }

    /// Stamps rows of one shard with one version and writes them, whichever core owns it. `Ok`: the asker is told the
    /// outcome later.
    pub(super) fn write_rows(
        &mut self,
        (shard, needed): (u16, Need),
        rows: &mut [Row<'_>],
        asker: Asker,
    ) -> Result<(), Failure> {
        // Even a shard that is closed has its writes coordinated here, for the other replicas.
        let is_ours = self.shards.is_ours(shard);
        if is_ours && self.cluster.is_none() && !self.holds_back(rows.iter().map(|row| row.key)) {
            return self.stamp_and_log(shard, rows, asker);
        }
        if is_ours {
            let rows = rows.iter().map(OwnedRow::of).collect();
            self.write_for(asker, (shard, needed), rows, self.epoch());
            return Ok(());
        }
        let core = self.shards.way_to(shard)?;
        let ask = Ask::Write {
            shard,
            rows: rows.iter().map(OwnedRow::of).collect(),
            needed,
            epoch: self.epoch(),
        };
        self.shards.ask(core, asker, ask);
        Ok(())
    }

    /// Stamps and writes rows of a shard of ours. The asker is told the version.
    pub(super) fn write_for(
        &mut self,
        client: Asker,
        (shard, needed): (u16, Need),
        rows: Vec<OwnedRow>,
        epoch: u64,
    ) {
        let hash = KeyHash::of(rows.first().map_or(&[], |row| &row.key));
        let draft = Draft {
            client,
            rows,
            hash,
            shard,
            needed,
            epoch,
        };
        if self.cluster.is_none() {
            return match self.holds_back(draft.rows.iter().map(|row| &row.key[..])) {
                true => self.decisions.held.push_back(draft),
                false => self.write_alone(&draft),
            };
        }
        let Some(draft) = self.unless_split(draft) else {
            return;
        };
        if self.heed_of(needed) == Heed::Nothing || planted::is(Bug::StampedUnasked) {
            let version = self.shards.stamp();
            return self.start_write(draft, version, self.me());
        }
        match self.enough_are_alive(hash, needed) {
            Ok(()) => self.canvass_for_write(draft),
            Err(failure) => self.reply(client, Reply::Written(Err(failure))),
        }
    }

    /// Whether a write to so many replicas gets its version only when others have answered.
    pub(crate) fn is_stamped_later(&self, needed: Need) -> bool {
        self.heed_of(needed) != Heed::Nothing
    }

    pub(super) fn write_alone(&mut self, draft: &Draft) {
        let mut rows: Vec<Row<'_>> = draft.rows.iter().map(OwnedRow::as_row).collect();
        if let Err(failure) = self.stamp_and_log(draft.shard, &mut rows, draft.client) {
            self.reply(draft.client, Reply::Written(Err(failure)));
        }
    }

    fn stamp_and_log(
        &mut self,
        shard: u16,
        rows: &mut [Row<'_>],
        asker: Asker,
    ) -> Result<(), Failure> {
        let version = stamp(
            rows.iter_mut().map(|row| &mut row.entry.version),
            self.shards.stamp(),
        );
        self.shards.log(shard, rows, asker, Then::Stamped(version))
    }

    /// Sends a write to its replicas under this version; the outcome goes to its client. `door`: the node that has the
    /// client, whose copy is waited for so that it can be read there.
    pub(super) fn start_write(&mut self, mut draft: Draft, version: Version, door: Option<NodeId>) {
        let version = stamp(
            draft.rows.iter_mut().map(|row| &mut row.entry.version),
            version,
        );
        let mut targets = [NOBODY; REPLICAS_MAX];
        let targets = self.targets(draft.hash, &mut targets);
        let mut actions = Vec::with_capacity(REPLICAS_MAX);
        let Some(layout) = self.layout() else {
            return self.reply(draft.client, Reply::Written(Err(Failure::Closed)));
        };
        let quorum = layout.quorum(Slice::of(draft.hash.token()), targets, draft.needed);
        let machine = Write::to(targets, quorum, door, &mut actions);
        let ticket = self.waiting.reserve();
        self.set_deadline(ticket);
        let writing = Box::new(Writing {
            machine,
            version,
            _planned_by: layout,
            outbid: Vec::new(),
            promised: Version::ZERO,
            unhinted: matches!(draft.client, Asker::Decision(_)).then(Vec::new),
            draft,
        });
        self.drive_write(ticket, writing, actions);
    }

    /// Passes an event to the machine of a write, and does what it asks for.
    pub(super) fn on_write(&mut self, ticket: u64, event: write::Event) {
        let is_write = matches!(self.waiting.get_mut(ticket), Some(Waiting::Writing(_)));
        let Some(Waiting::Writing(mut writing)) =
            is_write.then(|| self.waiting.lend(ticket)).flatten()
        else {
            return;
        };
        let mut actions = Vec::new();
        writing.machine.on(event, &mut actions);
        self.drive_write(ticket, writing, actions);
    }

    /// Takes in whether this node's own copy is durable.
    pub(super) fn on_own_write(&mut self, ticket: u64, outcome: Result<(), Failure>) {
        let Some(me) = self.me() else {
            return;
        };
        let event = match outcome {
            Ok(()) => write::Event::Applied(me),
            Err(Failure::Outbid(by)) => {
                self.note_outbid(ticket, (me, by), What::Write);
                write::Event::Applied(me)
            }
            Err(Failure::Full(_)) => write::Event::Refused(me, write::Refusal::Full),
            Err(Failure::Busy) => write::Event::Refused(me, write::Refusal::Busy),
            Err(Failure::Closed) => write::Event::Refused(me, write::Refusal::Closed),
            Err(_) => write::Event::Lost(me),
        };
        self.on_write(ticket, event);
    }

    /// Does what the machine asks for, and passes it the events that follow at once.
    fn drive_write(&mut self, ticket: u64, mut writing: Box<Writing>, first: Vec<write::Action>) {
        let mut actions = VecDeque::from(first);
        let mut more = Vec::new();
        while let Some(action) = actions.pop_front() {
            match action {
                write::Action::Send(node) => match self.send_write(node, ticket, &writing) {
                    Ok(()) => {}
                    // Its own copy comes first, so nobody has the write yet. If others stored it now, reads through
                    // this node would not show what it has acknowledged.
                    Err(write::Refusal::Busy) if self.is_me(node) => {
                        self.reply(writing.draft.client, Reply::Written(Err(Failure::Busy)));
                        return self.waiting.free(ticket);
                    }
                    // The machine is told only after everything it asked for has been done.
                    Err(refusal) => more.push(write::Event::Refused(node, refusal)),
                },
                write::Action::Hint(node) => match &mut writing.unhinted {
                    Some(nodes) => nodes.push(node),
                    None => self.owe(node, &writing),
                },
                write::Action::Answer(outcome) => self.answer_write(&mut writing, outcome),
                write::Action::Finished => return self.waiting.free(ticket),
            }
            if actions.is_empty() {
                let mut next = Vec::new();
                for event in more.drain(..) {
                    writing.machine.on(event, &mut next);
                }
                actions.extend(next);
            }
        }
        self.waiting.give_back(ticket, Waiting::Writing(writing));
    }

    fn answer_write(&mut self, writing: &mut Writing, outcome: write::Outcome) {
        let Draft {
            client,
            shard,
            needed,
            ..
        } = writing.draft;
        let outcome = match outcome {
            write::Outcome::Stored { .. }
                if !writing.outbid.is_empty()
                    && !writing.machine.has_majority_without(&writing.outbid) =>
            {
                match client {
                    Asker::Decision(_) => Err(Failure::Outbid(writing.promised)),
                    _ => return self.appeal(writing.draft.clone()),
                }
            }
            _ => written(outcome, writing.version, needed.count)
                .map_err(|why| self.blame(why, shard)),
        };
        for node in writing
            .unhinted
            .take_if(|_| outcome.is_ok())
            .unwrap_or_default()
        {
            self.owe(node, writing);
        }
        self.reply(client, Reply::Written(outcome));
    }

    fn send_write(
        &mut self,
        node: NodeId,
        ticket: u64,
        writing: &Writing,
    ) -> Result<(), write::Refusal> {
        let rows: Vec<Row<'_>> = writing.draft.rows.iter().map(OwnedRow::as_row).collect();
        let heed = self.heed_of(writing.draft.needed);
        if self.is_me(node) {
            let asker = Asker::Request(ticket);
            let sent = self.shards.apply(writing.draft.shard, &rows, heed, asker);
            return sent.map_err(|failure| match failure {
                Failure::Full(_) => write::Refusal::Full,
                Failure::Closed => write::Refusal::Closed,
                _ => write::Refusal::Busy,
            });
        }
        let message = self.write_message(node, rows, heed);
        let hash = Some(writing.draft.hash);
        let request = (ticket, What::Write);
        self.send(node, hash, request, &message)
            .map_err(|not_sent| match not_sent {
                NotSent::Down => write::Refusal::Closed,
                NotSent::Busy => write::Refusal::Busy,
            })
    }

    /// What has a member store these rows. One of an earlier version has promised nothing.
    pub(super) fn write_message<'a>(
        &self,
        node: NodeId,
        rows: Vec<Row<'a>>,
        heed: Heed,
    ) -> Message<'a> {
        match heed == Heed::Nothing || self.is_old(node) {
            true => Message::Write { rows },
            false => Message::Order(Order::Put { rows }),
        }
    }

    /// Keeps the write for a replica that has missed it.
    fn owe(&mut self, node: NodeId, writing: &Writing) {
        if let Some(cluster) = &mut self.cluster {
            let (members, healing) = (&cluster.members, &mut cluster.healing);
            healing.owe(
                &self.shards,
                members,
                node,
                writing.draft.shard,
                &writing.draft.rows,
            );
        }
    }
}

/// Gives rows a version; each goes on saying whether it has fields. Returns that of the last.
fn stamp<'a>(rows: impl Iterator<Item = &'a mut Version>, version: Version) -> Version {
    rows.fold(version, |_, row| {
        *row = version.with_fields(row.has_fields());
        *row
    })
}

/// What a peer's answer to a write tells the machine.
pub(super) fn event_of(node: NodeId, heard: &Heard) -> write::Event {
    match heard {
        Heard::Written | Heard::Outbid(_) => write::Event::Applied(node),
        Heard::Refused(Why::Busy | Why::Outdated) => {
            write::Event::Refused(node, write::Refusal::Busy)
        }
        Heard::Refused(Why::Full) => write::Event::Refused(node, write::Refusal::Full),
        Heard::Refused(Why::Closed | Why::Unsupported) => {
            write::Event::Refused(node, write::Refusal::Closed)
        }
        _ => write::Event::Lost(node),
    }
}

/// What a client is told about a write.
fn written(outcome: write::Outcome, version: Version, needed: u16) -> Result<Version, Failure> {
    match outcome {
        write::Outcome::Stored { .. } => Ok(version),
        write::Outcome::Unknown { acks } => Err(Failure::Uncertain { acks, needed }),
        write::Outcome::NotApplied { why } => Err(match why {
            write::NotApplied::Unavailable { alive, needed } => {
                Failure::NotApplied { alive, needed }
            }
            write::NotApplied::Refused(write::Refusal::Busy) => Failure::Busy,
            write::NotApplied::Refused(write::Refusal::Full) => Failure::Full(Left::Unknown),
            write::NotApplied::Refused(write::Refusal::Closed) => Failure::Closed,
        }),
    }
}
