//! Coordinates a plain write: assigns its version, sends it to the replicas and waits for W acknowledgements.
//!
//! A write passes through these functions, in this order:
//!
//! 1. `Router::write` is the entry point for a client's write of one key. Batches enter at the next step.
//! 2. `Router::write_rows` routes rows to the core that owns their shard, which coordinates the write whether or not
//!    this node is a replica.
//! 3. `Router::write_for` runs on that core and assigns the version, exactly once. A write to a majority first asks a
//!    majority for the newest version (`quorum_query`).
//! 4. On a standalone node, `Router::write_alone` appends the rows to the write-ahead log, and the write ends there.
//! 5. In a cluster, `Router::start_write` creates the state machine that replicates the rows. Paxos proposals enter
//!    here.
//! 6. `Router::drive_write` executes the state machine's actions, at first and after each event: it sends the rows,
//!    stores hints and answers the client.
//!
//! For a write to a majority, a replica that has promised a higher ballot does not count towards that majority
//! (`cas::forward`). The rows are kept until the state machine finishes, because a hint may need them long after the
//! client was answered. If the client disconnects, the write still goes to all replicas.
//!
//! Invariants: all actions of the state machine are executed before it gets the next event, and an event for a freed
//! ticket is ignored.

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

/// A write of rows that share one set of replicas and one shard of this core.
#[derive(Clone)]
pub(super) struct Draft {
    pub client: Asker,
    pub rows: Vec<OwnedRow>,
    /// The hash of the first key.
    pub hash: KeyHash,
    pub shard: u16,
    pub needed: Need,
    /// The epoch in which the rows were found to share their replicas.
    pub epoch: u64,
}

/// A write that has been sent to its replicas and is not finished.
pub(super) struct Writing {
    machine: Write,
    /// Holds the epoch watermark of the links back while the write is in flight.
    _planned_by: Rc<Layout>,
    draft: Draft,
    version: Version,
    /// The replicas that stored the write below a higher promise. `promised` is the highest of those ballots.
    outbid: Vec<NodeId>,
    promised: Version,
    /// For a Paxos proposal, the replicas that missed it. Their hints are stored only once it is chosen; otherwise a
    /// hint could deliver it after the acceptors have lost their promises. `None` for a plain write.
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

    /// The number of replicas that `level` requires, where `default` applies to `Level::Default`.
    pub(super) fn needed(&self, level: Level, default: u16) -> Result<Need, Denied> {
        let copies = self.copies();
        let needed = level.needed(default, copies);
        needed
            .map(|count| Need { count, of: copies })
            .ok_or(Denied::Level { copies })
    }

    /// Starts a client's write of one key. The row's version only indicates whether the row has metadata; the real
    /// version is assigned later. After `Ok`, the outcome is delivered to the request later.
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

    /// Routes rows of one shard to the core that owns it, where they are written with one common version. On a
    /// standalone node, rows of a local shard usually go straight to the log, without being copied. After `Ok`, the
    /// outcome is delivered later as a reply.
    pub(super) fn write_rows(
        &mut self,
        (shard, needed): (u16, Need),
        rows: &mut [Row<'_>],
        asker: Asker,
    ) -> Result<(), Failure> {
        // This core coordinates the writes of its shard even if the shard is closed, because other replicas can store
        // them.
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

    /// Coordinates a write on the core that owns its shard: assigns the version, if necessary after a quorum query, and
    /// starts the write. The reply to `client` carries the version.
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

    /// True if a write with this quorum gets its version only after other replicas have reported their newest one.
    pub(crate) fn is_stamped_later(&self, needed: Need) -> bool {
        self.heed_of(needed) != Heed::Nothing
    }

    /// Completes a write on a standalone node: assigns a version and appends the rows to the local log.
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

    /// Starts to replicate a write under a version that is already chosen, and replies to its client with the outcome.
    /// The last argument is the node that has the client's connection. If that node is a replica, its acknowledgement
    /// is awaited, so that the client can read its own write there.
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

    /// Passes an event to the state machine of a write, and executes the resulting actions.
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

    /// Handles the local replica's result for a write.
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

    /// Executes the actions of a write's state machine, and feeds back the events that they cause immediately.
    fn drive_write(&mut self, ticket: u64, mut writing: Box<Writing>, first: Vec<write::Action>) {
        let mut actions = VecDeque::from(first);
        let mut more = Vec::new();
        while let Some(action) = actions.pop_front() {
            match action {
                write::Action::Send(node) => match self.send_write(node, ticket, &writing) {
                    Ok(()) => {}
                    // The local replica is sent the write first, so no replica has it yet. If the others stored it now,
                    // reads through this node would miss a write that it has acknowledged.
                    Err(write::Refusal::Busy) if self.is_me(node) => {
                        self.reply(writing.draft.client, Reply::Written(Err(Failure::Busy)));
                        return self.waiting.free(ticket);
                    }
                    // The state machine gets the event only after all its actions have been executed.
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

    /// Replies to the client. A plain write that has no majority without preempted replicas goes to the key's proposer
    /// instead.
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

    /// Builds the write message for a replica. Peers before 0.5.0 have no Paxos state, so they get a plain `Write`.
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

    /// Stores a hint for a replica that has missed the write.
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

/// Gives rows a version, keeping each row's metadata flag. Returns the version of the last row.
fn stamp<'a>(rows: impl Iterator<Item = &'a mut Version>, version: Version) -> Version {
    rows.fold(version, |_, row| {
        *row = version.with_fields(row.has_fields());
        *row
    })
}

/// Converts a peer's response to a write into an event for the state machine.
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

/// Converts the state machine's outcome into the result for the client.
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
