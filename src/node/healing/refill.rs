//! Fills the gaps that damaged blocks have left in this core's shards, from the other replicas.
//!
//! ```text
//!  gap ─▶ every shard of every other member that has keys of it: Scan ─▶ Page ─▶ our log ─▶ next page ..
//!                                                                    └─ all have sent all they have ─▶ close the gap
//! ```
//!
//! *All* must have sent theirs, because each may hold what no other does; until then reads of these keys go to other
//! replicas, as if the block were still there. What only the damaged bytes held is lost. A member with a gap of its own
//! sends what is left: it may be this filling that has found its damage, and then both wait for each other's rows.
//!
//! Nothing is kept over a restart: the gap is in the manifest, and is begun anew. Rows come with their versions, so
//! what arrives twice changes nothing. Where no other member keeps the keys, the gap stays.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::repair::overlapping;
use super::{Arrival, Healing};
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::record::Row;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::node::counters::Metric;
use crate::node::mailbox::Asker;
use crate::node::peer::links::{Heard, What};
use crate::node::peer::membership::Membership;
use crate::node::shards::{Shards, Then};
use crate::store::format::edit::TableMeta;
use crate::wire::message::{Message, Scan};

/// How often a core looks for gaps: an allocation or two.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// A gap that could not be filled is tried again after this time, doubled up to the maximum.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// A page that is not there within this time counts as failed.
const PATIENCE: Duration = Duration::from_secs(10);

/// The filling of one core's gaps, one after the other.
pub(crate) struct Refilling {
    due: Instant,
    failures: u32,
    /// Number of the last request.
    asked: u64,
    job: Option<Job>,
    /// Jobs that wait for another attempt, with what they have got.
    halted: Vec<Job>,
}

/// A gap that is being filled.
struct Job {
    /// Index of its shard among those of this core.
    at: usize,
    gap: TableMeta,
    /// Members, and shards of theirs, that have still to send rows. The first one is being asked.
    from: VecDeque<(NodeId, u16)>,
    /// The key after which its next page begins.
    after: Option<Box<[u8]>>,
}

impl Refilling {
    pub(crate) fn new(now: Instant) -> Refilling {
        Refilling {
            due: now + LOOK_EVERY,
            failures: 0,
            asked: 0,
            job: None,
            halted: Vec::new(),
        }
    }

    /// When [`Healing::look_at_gaps`] has something to do.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    /// Begins with a gap, or goes on with it. `from`: who is to send rows.
    fn begin(&mut self, at: usize, gap: TableMeta, from: VecDeque<(NodeId, u16)>) {
        let mut halted = self.halted.iter();
        let known = halted.position(|job| job.at == at && job.gap.id == gap.id);
        let known = known.map(|known| self.halted.remove(known));
        // Whoever has come with another number of shards since then is asked anew, and so are all others.
        let goes_on = |job: &Job| {
            let sent = from.len().checked_sub(job.from.len());
            sent.is_some_and(|sent| from.iter().skip(sent).eq(&job.from))
        };
        self.job = known.filter(goes_on).or(Some(Job {
            at,
            gap,
            from,
            after: None,
        }));
    }

    /// Forgets who has sent what.
    pub(super) fn begin_anew(&mut self) {
        self.asked += 1;
        self.job = None;
        self.halted.clear();
    }

    /// Gives up for now.
    fn fail(&mut self, now: Instant) {
        self.halted.extend(self.job.take());
        let pause = RETRY_AFTER * (1 << self.failures.min(5));
        self.failures += 1;
        self.due = now + pause.min(RETRY_MAX);
    }
}

impl Healing {
    /// Begins with the next gap, or gives up one whose rows do not come.
    pub(crate) fn look_at_gaps(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        if self.refilling.due > now {
            return;
        }
        if self.refilling.job.is_some() {
            return self.refilling.fail(now);
        }
        self.refilling.due = now + LOOK_EVERY;
        let gaps = shards.open().flat_map(|(at, store)| {
            let gaps = store.gaps().into_iter();
            gaps.map(move |gap| (at, gap))
        });
        let gaps: Vec<(usize, TableMeta)> = gaps.collect();
        // Another one each time, so that one which cannot be filled holds up no other.
        let turn = self.refilling.failures as usize;
        let Some((at, gap)) = gaps.get(turn % gaps.len().max(1)).cloned() else {
            return;
        };
        let Some(from) = sources(shards, members, at) else {
            self.refilling.due = now + RETRY_AFTER;
            return;
        };
        self.refilling.begin(at, gap, from);
        self.ask_for_rows(shards, members);
    }

    /// Asks for the next page; closes the gap if there is none.
    fn ask_for_rows(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        let refilling = &mut self.refilling;
        let Some(job) = &refilling.job else {
            return;
        };
        refilling.due = now + PATIENCE;
        refilling.asked += 1;
        let Some((node, shard)) = job.from.front() else {
            let Some(store) = shards.store_at(job.at).map(Rc::clone) else {
                return refilling.fail(now);
            };
            let id = job.gap.id;
            let (mailbox, asked) = (Rc::clone(&self.mailbox), refilling.asked);
            return shards.rt.spawn(async move {
                let closed = store.close_gap(id).await.is_ok();
                mailbox.push(Arrival::GapClosed { asked, closed });
            });
        };
        let message = Message::Scan(Scan {
            shard: *shard,
            rows_max: Scan::REMAINS,
            from: Some(&job.gap.smallest),
            after: job.after.as_deref(),
            to: Some(&job.gap.largest),
            slices: Some(Box::new(members.shared_slices(*node))),
        });
        let request = (refilling.asked, What::Refill);
        let sent = members.peers.send(*node, None, request, &message);
        if sent.is_err() {
            refilling.fail(now);
        }
    }

    /// Takes in a member's answer to request number `asked`.
    pub(crate) fn on_refill(
        &mut self,
        shards: &mut Shards,
        members: &mut Membership,
        asked: u64,
        heard: Heard,
    ) {
        let now = shards.rt.now();
        let refilling = &mut self.refilling;
        let Some(job) = refilling.job.as_mut().filter(|_| refilling.asked == asked) else {
            return;
        };
        let Heard::Page { rows, resume } = heard else {
            return refilling.fail(now);
        };
        if resume.is_none() {
            job.from.pop_front();
        }
        if planted::is(Bug::GapClosedEarly) {
            job.from.clear();
        }
        job.after = resume;
        let (shard, of) = (shards.first() + job.at as u16, shards.owners.shards());
        let ours = |row: &Row<'_>| KeyHash::of(row.key).shard(of) == shard;
        let rows: Vec<Row<'_>> = rows.iter().filter(ours).collect();
        if rows.is_empty() {
            return self.ask_for_rows(shards, members);
        }
        let asker = Asker::Refill(asked);
        match shards.log(shard, &rows, asker, Then::Applied) {
            Ok(()) => shards.counters.add(Metric::RowsRefilled, rows.len() as u64),
            Err(_) => refilling.fail(now),
        }
    }

    /// Takes in whether the rows of that page are on the disk.
    pub(crate) fn on_refilled(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        asked: u64,
        done: bool,
    ) {
        if self.refilling.job.is_none() || self.refilling.asked != asked {
            return;
        }
        match done {
            true => self.ask_for_rows(shards, members),
            false => self.refilling.fail(shards.rt.now()),
        }
    }

    /// Takes in whether a gap could be closed.
    pub(super) fn on_gap_closed(&mut self, shards: &Shards, asked: u64, closed: bool) {
        let now = shards.rt.now();
        if self.refilling.asked != asked || !closed {
            return self.refilling.fail(now);
        }
        let Some(job) = self.refilling.job.take() else {
            return;
        };
        self.refilling.failures = 0;
        self.refilling.due = now;
        let line = format!(
            "shard {}: the other replicas have sent what they have of the rows that were lost to damage",
            shards.first() + job.at as u16
        );
        shards.logger.warn(&line);
    }
}

/// Which shards of which members may have rows of a shard of ours; `None`: some cannot be asked now, or there are none.
pub(super) fn sources(
    shards: &Shards,
    members: &Membership,
    at: usize,
) -> Option<VecDeque<(NodeId, u16)>> {
    members.may_serve(false).ok()?;
    let (ours, of) = (shards.first() + at as u16, shards.owners.shards());
    let nodes = members.peers.roster.nodes();
    let mut sources = VecDeque::new();
    for node in nodes.filter(|node| *node != members.config.me) {
        if members.shared_slices(node).is_empty() {
            continue;
        }
        if members.peers.state(node) != PeerState::Up {
            return None;
        }
        let theirs = overlapping(ours, of, members.peers.shards(node));
        sources.extend(theirs.map(|shard| (node, shard)));
    }
    (!sources.is_empty()).then_some(sources)
}
