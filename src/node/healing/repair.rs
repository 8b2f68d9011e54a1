//! Drives anti-entropy, which compares this core's shards with those of the other replicas and sends the rows they
//! lack.
//!
//! For each page that the state machine (`cluster::repair`) asks for, the core scans its shard and sends the peer a
//! checksum of the page. The peer responds that the range is equal, or with its key hashes and versions. In the second
//! case the core writes the rows that the peer lacks.
//!
//! Each core compares one page at a time, which bounds the memory used. The rows of the page are kept until the
//! response arrives, because they may have to be sent.
//!
//! Invariant: while the state machine waits for the result of a page, `Repairing::flight` is not `Nothing`. Code that
//! takes the value out of that field must notify the state machine.
//!
//! A pass that has compared everything is reported to `peer::purging`, which decides from such passes when tombstones
//! may be purged.
//!
//! Local key ranges that are lost to corruption are skipped, and the pass continues after them; `healing::refill`
//! repairs them. If the other member cannot read its rows, it is sent nothing, because it may have had newer ones (see
//! `cluster::read`).

use std::rc::Rc;
use std::time::Duration;

use super::{Arrival, Healing};
use crate::base::hash::KeyHash;
use crate::base::limits::{
    CLOCK_SKEW_MAX, COMPARE_BYTES_MAX, COMPARE_ROWS, FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
};
use crate::base::member::NodeId;
use crate::base::planted::{self, PurgeBug};
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::time::{Instant, millis};
use crate::base::version::Version;
use crate::cluster::PeerState;
use crate::cluster::purge::Pass;
use crate::cluster::repair::{Event, FIRST_AFTER, Job, Own, Repair, Step, lacking};
use crate::node::counters::Metric;
use crate::node::mesh::Part;
use crate::node::peer::links::{Heard, What};
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::rt::Rt;
use crate::store::{Page, ScanRange};
use crate::wire::compare::{Compare, Head, Sum, Window};
use crate::wire::message::{Message, Why};

/// A request fails if it has no response within this time.
const PATIENCE: Duration = Duration::from_secs(10);

// Any page fits into a frame, because a page ends with the row that reaches its byte limit.
const _: () = assert!(
    COMPARE_BYTES_MAX + VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * COMPARE_ROWS <= FRAME_BODY_BYTES_MAX
);

/// The anti-entropy state of one core.
pub(crate) struct Repairing {
    machine: Repair,
    flight: Flight,
    /// The number of the latest request. Responses to earlier requests are ignored.
    asked: u64,
    /// The number of rows that were sent in this pass.
    sent: u64,
    /// What the current pass will prove about tombstones if it completes, or `None` if it cannot prove anything.
    pass: Option<Pass>,
    /// A complete pass that has not been reported to core 0 yet.
    completed: Option<Pass>,
}

/// The step that is in progress for the current page.
enum Flight {
    Nothing,
    /// The local page is being read.
    Reading {
        job: Job,
        range: Box<ScanRange>,
    },
    /// The checksum of the page has been sent, and awaits the peer's response.
    Asked {
        page: Settled,
        since: Instant,
    },
    /// The rows that the peer lacks have been sent. `upto` is the key after which the pass continues.
    Sent {
        rows: u64,
        upto: Option<Box<[u8]>>,
        since: Instant,
    },
}

impl Flight {
    /// Returns when the outstanding request to the peer was sent, or `None` if there is none.
    fn away_since(&self) -> Option<Instant> {
        match self {
            Flight::Asked { since, .. } | Flight::Sent { since, .. } => Some(*since),
            Flight::Nothing | Flight::Reading { .. } => None,
        }
    }
}

/// A page of local rows that is being compared.
struct Settled {
    job: Job,
    /// The rows of the page that are old enough to compare and belong to the peer's shard, in key order.
    rows: Rows,
    /// The last key of the previous page.
    after: Option<Box<[u8]>>,
    /// The key after which the next page begins.
    resume: Option<Box<[u8]>>,
    /// The filter that selected the rows for the checksum.
    window: Window,
}

impl Repairing {
    pub(crate) fn new(rt: &Rt, every: Duration) -> Repairing {
        // The first pass is delayed at random. Otherwise all cores of all members would begin at once after a start of
        // the whole cluster.
        let late = every.min(FIRST_AFTER) / 4 * (rt.entropy() % 256) as u32 / 256;
        Repairing {
            machine: Repair::new(rt.now() + late, every),
            flight: Flight::Nothing,
            asked: 0,
            sent: 0,
            pass: None,
            completed: None,
        }
    }

    /// Takes the latest complete pass that has not been reported yet.
    pub(super) fn take_pass(&mut self) -> Option<Pass> {
        self.completed.take()
    }

    /// Returns when [`Healing::look_at_repair`] is next due.
    pub(crate) fn due(&self) -> Instant {
        let overdue = self.flight.away_since().map(|since| since + PATIENCE);
        let due = overdue.or(self.machine.due());
        due.unwrap_or(Instant(u64::MAX))
    }
}

impl Healing {
    /// Advances anti-entropy if a timer is due or a request has timed out.
    pub(crate) fn look_at_repair(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        let due = self.repairing.as_ref().filter(|of| of.due() <= now);
        let event = match due.map(|repairing| repairing.flight.away_since()) {
            None => return,
            Some(None) => Event::Tick,
            Some(Some(_)) => Event::Failed,
        };
        self.repair_goes_on(shards, members, event);
    }

    /// Passes an event to the state machine, and executes the step that it returns.
    fn repair_goes_on(&mut self, shards: &Shards, members: &mut Membership, event: Event) {
        let now = shards.rt.now();
        let Some(repairing) = &mut self.repairing else {
            return;
        };
        repairing.flight = Flight::Nothing;
        let mut step = repairing.machine.on(now, event);
        if step == Step::Plan {
            let (jobs, whole) = jobs(shards, members);
            // After a change of `-peers`, this node may hold rows for other members that no comparison covers. The pass
            // then proves nothing about tombstones.
            let is_moving = self.hints.iter().any(|it| it.owes_unshared(members));
            repairing.pass = pass_from_now(shards, members).filter(|_| whole && !is_moving);
            if jobs.is_empty() {
                // This core shares no keys with other members, so it has nothing to send.
                repairing.completed = repairing.pass.take().or(repairing.completed);
            }
            step = repairing.machine.on(now, Event::Planned { jobs, whole });
        }
        match step {
            Step::Idle | Step::Plan => {}
            Step::Ended { whole } => repairing.end_pass(shards, members, whole),
            Step::Page { job, after } => self.read_page(shards, members, job, after),
        }
    }

    /// Reads the next local page of `job` in a background task.
    fn read_page(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        job: Job,
        after: Option<Box<[u8]>>,
    ) {
        let Some(store) = shards.store_at(job.at).map(Rc::clone) else {
            return self.repair_goes_on(shards, members, Event::Unreadable { upto: None });
        };
        let range = Box::new(ScanRange {
            after,
            dead: true,
            apart: true,
            slices: Some(Box::new(members.shared_slices(job.node))),
            ..ScanRange::default()
        });
        let (scanned, rows_max) = (range.clone(), members.config.comparing.rows);
        if let Some(repairing) = &mut self.repairing {
            repairing.flight = Flight::Reading { job, range };
        }
        let (mailbox, logger) = (Rc::clone(&self.mailbox), shards.logger.clone());
        shards.rt.spawn(async move {
            let page = store.scan(&scanned, rows_max, COMPARE_BYTES_MAX).await;
            let page = page.map_err(|error| {
                logger.unreadable(&error);
                error.upto
            });
            mailbox.push(Arrival::OwnPage(page));
        });
    }

    /// Handles a page of local rows by sending its checksum to the peer. An error holds the key up to which the rows
    /// are unreadable, if that is known.
    pub(super) fn on_own_page(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        page: Result<Page, Option<Box<[u8]>>>,
    ) {
        let Some(repairing) = &mut self.repairing else {
            return;
        };
        let flight = std::mem::replace(&mut repairing.flight, Flight::Nothing);
        let Flight::Reading { job, range } = flight else {
            return;
        };
        let Page { rows, resume } = match page {
            Ok(page) => page,
            Err(upto) => return self.repair_goes_on(shards, members, Event::Unreadable { upto }),
        };
        let window = window(shards, members);
        repairing.check_pass(shards, members);
        let theirs = part_of(members, job);
        let mut sum = Sum::default();
        let is_old_enough = |row: &Row<'_>| {
            let hash = KeyHash::of(row.key);
            let old_enough = !window.is_young(row.entry.version) && theirs.holds(hash);
            if old_enough && window.holds(&row.entry) {
                sum.add(Head::of(hash, row.entry.version));
            }
            old_enough
        };
        let rows: Rows = rows.iter().filter(is_old_enough).collect();
        let Some(last) = rows.last() else {
            return self.repair_goes_on(shards, members, Event::Done { upto: resume });
        };
        let Some(slices) = range.slices else {
            return self.repair_goes_on(shards, members, Event::Failed);
        };
        let message = Message::Compare(Compare {
            shard: job.shard,
            of: shards.owners.shards(),
            part: shards.first() + job.at as u16,
            window,
            sum,
            after: range.after.as_deref(),
            to: last.key,
            slices,
        });
        if !repairing.ask(members, job.node, KeyHash::of(last.key), &message) {
            return self.repair_goes_on(shards, members, Event::Failed);
        }
        let page = Settled {
            job,
            rows,
            after: range.after,
            resume,
            window,
        };
        let since = shards.rt.now();
        repairing.flight = Flight::Asked { page, since };
    }

    /// Handles a member's response to the request with the number `asked`.
    pub(crate) fn on_compared(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        asked: u64,
        heard: Heard,
    ) {
        let asking = self.repairing.as_mut();
        let Some(repairing) =
            asking.filter(|of| of.asked == asked && of.flight.away_since().is_some())
        else {
            // This response is late, and says nothing about what is in flight now.
            return;
        };
        let event = match (
            std::mem::replace(&mut repairing.flight, Flight::Nothing),
            heard,
        ) {
            (Flight::Asked { page, .. }, Heard::Same) => Event::Done { upto: page.resume },
            (Flight::Asked { page, .. }, Heard::Refused(Why::Unreadable)) => {
                Event::Unreadable { upto: page.resume }
            }
            (_, Heard::Refused(Why::Busy))
                if repairing.machine.retry_when_less_busy(shards.rt.now()) =>
            {
                return;
            }
            (Flight::Asked { page, .. }, Heard::Heads { heads, resume }) => {
                return self.send_lacking(shards, members, page, (heads, resume));
            }
            (Flight::Sent { rows, upto, .. }, Heard::Written) => {
                repairing.sent += rows;
                shards.counters.add(Metric::RowsRepaired, rows);
                Event::Done { upto }
            }
            _ => Event::Failed,
        };
        self.repair_goes_on(shards, members, event);
    }

    /// Sends the rows of the page that the member lacks. `heads` lists the member's key hashes and versions up to the
    /// key `told` or, if that is `None`, to the end of the page.
    fn send_lacking(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        page: Settled,
        (mut heads, told): (Vec<Head>, Option<Box<[u8]>>),
    ) {
        let Settled {
            job,
            rows,
            after,
            resume,
            window,
        } = page;
        if let Some(told) = &told
            && (Some(told) <= after.as_ref() || rows.last().is_none_or(|row| row.key < &told[..]))
        {
            // The response is invalid, because its end key lies outside the page. The pass would never end, or would
            // skip rows.
            return self.repair_goes_on(shards, members, Event::Failed);
        }
        let known = |row: &Row<'_>| told.as_ref().is_none_or(|told| row.key <= &told[..]);
        let own: Vec<Own> = rows
            .iter()
            .take_while(known)
            .map(|row| Own {
                head: Head::of(KeyHash::of(row.key), row.entry.version),
                over_older_only: !window.holds(&row.entry),
            })
            .collect();
        let lacks = lacking(&own, &mut heads);
        let lacks: Vec<Row<'_>> = lacks.into_iter().filter_map(|at| rows.get(at)).collect();
        let upto = told.or(resume);
        let Some(first) = lacks.first() else {
            return self.repair_goes_on(shards, members, Event::Done { upto });
        };
        let (hash, rows) = (KeyHash::of(first.key), lacks.len() as u64);
        let message = Message::Write { rows: lacks };
        let since = shards.rt.now();
        let Some(repairing) = &mut self.repairing else {
            return;
        };
        if repairing.ask(members, job.node, hash, &message) {
            repairing.flight = Flight::Sent { rows, upto, since };
        } else {
            self.repair_goes_on(shards, members, Event::Failed);
        }
    }
}

impl Repairing {
    /// Lowers what the pass proves if the wall clock has gone back. It disqualifies the pass if the epoch has changed
    /// or the clock is no longer confirmed.
    fn check_pass(&mut self, shards: &Shards, members: &Membership) {
        let both = self.pass.zip(pass_from_now(shards, members));
        let both = both.filter(|(pass, now)| pass.epoch == now.epoch);
        self.pass = both.map(|(pass, now)| Pass {
            sent_ms: pass.sent_ms.min(now.sent_ms),
            ..pass
        });
    }

    /// Counts a finished pass and, if it was complete, keeps it for the report to core 0.
    fn end_pass(&mut self, shards: &Shards, members: &Membership, whole: bool) {
        self.check_pass(shards, members);
        let counts = whole || planted::is_purge_bug(PurgeBug::PartialPassCounts);
        if let Some(pass) = self.pass.take().filter(|_| counts) {
            self.completed = Some(pass);
        }
        let metric = if whole {
            Metric::RepairPasses
        } else {
            Metric::RepairPassesCut
        };
        shards.counters.count(metric);
        let sent = std::mem::take(&mut self.sent);
        if sent > 0 {
            let line = format!("repair: {sent} rows that other replicas lacked were sent to them");
            shards.logger.warn(&line);
        }
    }

    /// Sends a request to the other member. Returns false if it could not be sent.
    fn ask(
        &mut self,
        members: &mut Membership,
        node: NodeId,
        hash: KeyHash,
        message: &Message<'_>,
    ) -> bool {
        self.asked += 1;
        let request = (self.asked, What::Comparison);
        let sent = members.peers.send(node, Some(hash), request, message);
        sent.is_ok()
    }
}

/// Plans a pass: pairs this core's shards with the overlapping shards of each other replica that is up, beginning with
/// the member after this one. Also returns whether all replicas are up.
fn jobs(shards: &Shards, members: &Membership) -> (Vec<Job>, bool) {
    // A node that does not serve may hold the data of another member. In a joint epoch, joining members would be sent
    // every row twice.
    if members.may_serve(false).is_err() || members.layout.next.is_some() {
        return (Vec::new(), false);
    }
    let (me, of) = (members.config.me, shards.owners.shards());
    let nodes = members.peers.roster.names().len() as u16;
    let others = (me.0 + 1..nodes).chain(0..me.0).map(NodeId);
    let (others, away): (Vec<NodeId>, Vec<NodeId>) = others
        .filter(|node| !members.shared_slices(*node).is_empty())
        .partition(|node| members.peers.state(*node) == PeerState::Up);
    let mut jobs = Vec::new();
    for (at, ours) in shards.owners.shards_of(shards.rt.core()).enumerate() {
        for node in &others {
            let theirs = overlapping(ours, of, members.peers.shards(*node));
            jobs.extend(theirs.map(|shard| Job {
                at,
                node: *node,
                shard,
            }));
        }
    }
    (jobs, away.is_empty())
}

/// Returns what a complete pass would prove if it began now. It proves nothing during a membership change, or while the
/// clock, which determines the age of rows, is not confirmed.
fn pass_from_now(shards: &Shards, members: &Membership) -> Option<Pass> {
    let is_stable = members.layout.next.is_none();
    let settle_ms = millis(members.config.settle_time());
    (is_stable && members.peers.clocks.is_confirmed()).then(|| Pass {
        epoch: members.layout.number,
        began: shards.rt.now(),
        sent_ms: shards.wall_ms.saturating_sub(settle_ms),
    })
}

/// Returns the filter for the rows to compare. It excludes rows so recent that they may still be in flight, and
/// tombstones that may be purged. Any other tombstone is sent even to a replica that has no row for its key, because an
/// old value may still reach that replica.
fn window(shards: &Shards, members: &Membership) -> Window {
    let before = |span| Version::at_ms(shards.wall_ms.saturating_sub(millis(span))).hlc;
    let replicated = Version::at_ms(members.peers.purge.limit_ms).hlc;
    Window {
        young_from: before(members.config.comparing.age_min),
        young_to: Version::at_ms(shards.wall_ms + millis(CLOCK_SKEW_MAX)).hlc,
        graves_from: before(members.config.gc_grace).min(replicated),
    }
}

/// Returns the part of the hash range that the other member's shard in `job` holds.
fn part_of(members: &Membership, job: Job) -> Part {
    Part {
        of: members.peers.shards(job.node).max(1),
        part: job.shard,
    }
}

/// Returns the shards of another member that share keys with the local shard `ours`. This node has `of` shards, and the
/// other member has `theirs`. Both divide the same range of hashes evenly.
pub(crate) fn overlapping(ours: u16, of: u16, theirs: u16) -> std::ops::Range<u16> {
    let (ours, of, theirs) = (u32::from(ours), u32::from(of), u32::from(theirs));
    let first = ours * theirs / of;
    let end = ((ours + 1) * theirs).div_ceil(of);
    first as u16..end as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_in_one_pair_of_overlapping_shards() {
        let mut rng = fastrand::Rng::with_seed(4);
        for _ in 0..2_000 {
            let (of, theirs) = (rng.u16(1..20), rng.u16(1..20));
            let hash = KeyHash::of(&rng.u64(..).to_le_bytes());
            let pairs = (0..of)
                .flat_map(|ours| overlapping(ours, of, theirs).map(move |shard| (ours, shard)));
            let pair = (hash.shard(of), hash.shard(theirs));
            let holding = pairs.filter(|found| *found == pair).count();
            assert_eq!(holding, 1, "{of} {theirs} {pair:?}");
        }
        assert_eq!(overlapping(1, 4, 4), 1..2);
        assert_eq!(overlapping(0, 2, 3), 0..2);
    }
}
