//! Pure. Anti-entropy: when and how fast a core compares its shards with the other replicas, and which rows those
//! replicas must be sent.
//!
//! A pass has these steps:
//! 1. When a pass is due, the driver plans its jobs. Each job pairs a local shard with one shard of another member.
//! 2. The driver reads a page of local rows, and sends their checksum to that member.
//! 3. If the member's checksum differs, it returns its key hashes and versions, and is sent the rows that it lacks.
//! 4. After a pause, the next page or the next job follows. After the last job, the core waits for the next pass.
//!
//! Anti-entropy finds missed writes for which there is no hint, because the coordinator died or its hint log was lost,
//! even if no client reads them. Each side only sends the rows that the other lacks. Rows that this node lacks are
//! found in the other member's pass, so remote rows are never fetched. Rows keep their versions, so a duplicate or late
//! delivery changes nothing.
//!
//! A core compares one page at a time, and then pauses for [`REST_PER_WORK`] times as long as the page took. That time
//! includes the other member's work and the waits in both queues, so a busy cluster is compared more slowly.
//!
//! The replicas do not remember up to which version they are equal. Comparing only newer rows would avoid most of the
//! scan, but would never find rows that were lost below that version.
//!
//! This module does no I/O and persists nothing. After a restart, a pass starts from the beginning.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::time::Instant;
use crate::wire::compare::Head;

/// The delay between startup and the first pass, unless `REPAIR_INTERVAL` is shorter. Writes that a crash has lost
/// should not wait hours for repair.
pub const FIRST_AFTER: Duration = Duration::from_secs(60);
/// The ratio of the pause after a page to the time that the page took. It limits anti-entropy to about 5 % of a core.
pub const REST_PER_WORK: u32 = 19;
/// The longest pause after a successful page.
pub const REST_MAX: Duration = Duration::from_secs(20);
/// The minimum delay before a failed page is retried. The delay is otherwise the time that the page took, but some
/// pages fail at once.
pub const RETRY_AFTER: Duration = Duration::from_secs(2);
/// After this many consecutive failures, a member is skipped until the next pass.
pub const FAILURES_MAX: u32 = 3;

/// The minimum delay before a page is retried after a `Busy` reply. Each core of a member serves only one comparison at
/// a time.
const BUSY_RETRY_AFTER: Duration = Duration::from_millis(200);
/// This many consecutive `Busy` replies count as one failure of a page.
const BUSY_PER_FAILURE: u32 = 20;

/// A pair of a local shard and a shard of another member. The keys that belong to both are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job {
    /// The index of the local shard among this core's shards.
    pub at: usize,
    pub node: NodeId,
    /// The shard of the member `node`.
    pub shard: u16,
}

/// The anti-entropy schedule of one core. Only that core calls it, and must answer each [`Step::Page`] with exactly one
/// event.
#[derive(Debug)]
pub struct Repair {
    every: Duration,
    due: Instant,
    jobs: VecDeque<Job>,
    /// The key up to which the first job is done.
    after: Option<Box<[u8]>>,
    /// The start of the page that is in flight, if there is one.
    began: Option<Instant>,
    failures: u32,
    /// The number of consecutive `Busy` replies for the current page.
    busy: u32,
    /// True if the current pass has skipped nothing so far.
    whole: bool,
}

/// An input of the anti-entropy state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Time has passed.
    Tick,
    /// The jobs of a new pass. The flag is true if no replica was left out.
    Planned { jobs: Vec<Job>, whole: bool },
    /// The member has all of this node's rows up to the key `upto` or, if that is `None`, up to the end of the job.
    Done { upto: Option<Box<[u8]>> },
    /// The comparison failed, or the delivery of the missing rows was not confirmed.
    Failed,
    /// One of the two sides cannot read its rows up to the key `upto` or, if that is `None`, up to the end of the job.
    Unreadable { upto: Option<Box<[u8]>> },
}

/// What the driver must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing to do before [`Repair::due`].
    Idle,
    /// The pass has ended. The flag is true if the pass had jobs, and left nothing out.
    Ended { whole: bool },
    /// Plan the jobs of a pass, and answer with [`Event::Planned`].
    Plan,
    /// Compare the next page of the job: as many rows after the key `after` as fit.
    Page { job: Job, after: Option<Box<[u8]>> },
}

impl Repair {
    /// Returns a schedule whose passes are `every` apart, measured from the end of one to the start of the next.
    #[must_use]
    pub fn new(now: Instant, every: Duration) -> Repair {
        Repair {
            every,
            due: now + every.min(FIRST_AFTER),
            jobs: VecDeque::new(),
            after: None,
            began: None,
            failures: 0,
            busy: 0,
            whole: true,
        }
    }

    /// Returns when the next `Tick` is due, or `None` while a page is in flight.
    #[must_use]
    pub fn due(&self) -> Option<Instant> {
        self.began.is_none().then_some(self.due)
    }

    /// Handles a `Busy` reply to the current page by scheduling a retry. Returns false if the caller must report
    /// [`Event::Failed`] instead.
    pub(crate) fn retry_when_less_busy(&mut self, now: Instant) -> bool {
        self.busy = (self.busy + 1) % BUSY_PER_FAILURE;
        if self.busy > 0 {
            self.rest(now, self.work(now).max(BUSY_RETRY_AFTER));
        }
        self.busy > 0
    }

    /// Handles an event, and returns what to do next.
    pub fn on(&mut self, now: Instant, event: Event) -> Step {
        match event {
            Event::Tick if self.began.is_some() || now < self.due => return Step::Idle,
            Event::Tick if self.jobs.is_empty() => return Step::Plan,
            Event::Tick => {}
            Event::Planned { jobs, whole } => {
                self.whole = whole && !jobs.is_empty();
                self.jobs = jobs.into();
            }
            Event::Done { upto } => {
                (self.failures, self.busy) = (0, 0);
                self.after = upto;
                if self.after.is_none() {
                    self.jobs.pop_front();
                }
                return self.rest(now, (REST_PER_WORK * self.work(now)).min(REST_MAX));
            }
            Event::Failed => {
                self.failures += 1;
                if self.failures >= FAILURES_MAX
                    && let Some(Job { node, .. }) = self.leave_out()
                {
                    self.jobs.retain(|job| job.node != node);
                }
                return self.rest(now, self.work(now).max(RETRY_AFTER));
            }
            Event::Unreadable { upto } => {
                match upto.filter(|upto| Some(upto) > self.after.as_ref()) {
                    Some(upto) => {
                        self.whole = false;
                        self.after = Some(upto);
                    }
                    None => drop(self.leave_out()),
                }
                return self.rest(now, RETRY_AFTER);
            }
        }
        match self.jobs.front() {
            None => self.rest(now, Duration::ZERO),
            Some(job) => {
                self.began = Some(now);
                let after = self.after.clone();
                Step::Page { job: *job, after }
            }
        }
    }

    /// Drops the current job without completing it, which makes the pass incomplete.
    fn leave_out(&mut self) -> Option<Job> {
        self.failures = 0;
        self.after = None;
        self.whole = false;
        self.jobs.pop_front()
    }

    /// Returns how long the current page has taken.
    fn work(&self, now: Instant) -> Duration {
        self.began.map_or(Duration::ZERO, |began| now.since(began))
    }

    /// Schedules the next page after the given pause or, if no job is left, ends the pass.
    fn rest(&mut self, now: Instant, rest: Duration) -> Step {
        self.began = None;
        self.due = now + rest;
        if !self.jobs.is_empty() {
            return Step::Idle;
        }
        self.due = now + self.every;
        let whole = self.whole;
        Step::Ended { whole }
    }
}

/// A local row that is being compared.
#[derive(Clone, Copy, Debug)]
pub struct Own {
    pub head: Head,
    /// True for a tombstone that is so old that the other replica may have purged it. It is sent only if that replica
    /// has an older version of the key.
    pub over_older_only: bool,
}

/// Returns the indices of the local rows that the other replica lacks or has in an older version. Sorts `theirs`.
#[must_use]
pub fn lacking(own: &[Own], theirs: &mut [Head]) -> Vec<usize> {
    theirs.sort_unstable();
    let lacks = |own: &Own| match theirs.binary_search_by_key(&own.head.key, |their| their.key) {
        Ok(at) => theirs[at].version < own.head.version && !planted::is(Bug::OldCopyOverlooked),
        Err(_) => !own.over_older_only,
    };
    (0..own.len()).filter(|at| lacks(&own[*at])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;

    const EVERY: Duration = Duration::from_secs(3600);

    #[test]
    fn a_member_that_is_busy_for_a_while_is_not_left_out() {
        let mut now = Instant(0) + FIRST_AFTER;
        let mut repair = Repair::new(Instant(0), EVERY);
        assert_eq!(repair.on(now, Event::Tick), Step::Plan);
        let (jobs, whole) = (vec![job(0, 1)], true);
        let page = repair.on(now, Event::Planned { jobs, whole });
        for _ in 1..BUSY_PER_FAILURE {
            assert!(repair.retry_when_less_busy(now));
            now = now + BUSY_RETRY_AFTER;
            assert_eq!(repair.on(now, Event::Tick), page);
        }
        assert!(!repair.retry_when_less_busy(now));
        let ended = repair.on(now, Event::Done { upto: None });
        assert_eq!(ended, Step::Ended { whole });
    }

    fn job(at: usize, node: u16) -> Job {
        Job {
            at,
            node: NodeId(node),
            shard: 0,
        }
    }

    fn seconds(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    fn upto(key: &[u8]) -> Event {
        let upto = Some(key.into());
        Event::Done { upto }
    }

    fn planned(jobs: Vec<Job>, whole: bool) -> Event {
        Event::Planned { jobs, whole }
    }

    const END: Event = Event::Done { upto: None };

    /// Returns a state machine whose pass has begun, with the first page in flight.
    fn begun(jobs: Vec<Job>) -> Repair {
        let mut repair = Repair::new(Instant(0), EVERY);
        assert_eq!(repair.on(seconds(59), Event::Tick), Step::Idle);
        assert_eq!(repair.on(seconds(60), Event::Tick), Step::Plan);
        let first = jobs[0];
        let page = repair.on(seconds(60), planned(jobs, true));
        let after = None;
        assert_eq!(page, Step::Page { job: first, after });
        repair
    }

    #[test]
    fn a_pass_goes_through_all_pages_of_all_jobs_and_rests_in_proportion() {
        let mut repair = begun(vec![job(0, 1), job(0, 2)]);
        assert_eq!(repair.due(), None, "one page at a time");
        assert_eq!(repair.on(seconds(61), Event::Tick), Step::Idle);
        let now = seconds(60) + Duration::from_millis(10);
        assert_eq!(repair.on(now, upto(b"k")), Step::Idle);
        let due = now + Duration::from_millis(190);
        assert_eq!(repair.due(), Some(due));
        let next = Step::Page {
            job: job(0, 1),
            after: Some((*b"k").into()),
        };
        assert_eq!(repair.on(due, Event::Tick), next);
        assert_eq!(repair.on(due + Duration::from_secs(20), END), Step::Idle);
        let due = due + Duration::from_secs(20) + REST_MAX;
        assert_eq!(repair.due(), Some(due));
        let next = Step::Page {
            job: job(0, 2),
            after: None,
        };
        assert_eq!(repair.on(due, Event::Tick), next);
        assert_eq!(repair.on(due, END), Step::Ended { whole: true });
        assert_eq!(repair.due(), Some(due + EVERY));
        assert_eq!(repair.on(due + EVERY, Event::Tick), Step::Plan);
        assert_eq!(
            repair.on(due + EVERY, planned(Vec::new(), true)),
            Step::Ended { whole: false },
            "nobody is there"
        );
    }

    #[test]
    fn a_pass_that_leaves_out_a_replica_is_not_whole() {
        for whole in [true, false] {
            let mut repair = Repair::new(Instant(0), EVERY);
            assert_eq!(repair.on(seconds(60), Event::Tick), Step::Plan);
            repair.on(seconds(60), planned(vec![job(0, 1)], whole));
            assert_eq!(repair.on(seconds(60), END), Step::Ended { whole });
        }
    }

    #[test]
    fn a_member_that_fails_is_tried_at_the_same_place_and_then_left_out() {
        let mut repair = begun(vec![job(0, 1), job(1, 2), job(1, 1), job(1, 3)]);
        assert_eq!(repair.on(seconds(60), upto(b"k")), Step::Idle);
        let mut now = seconds(60);
        for _ in 0..FAILURES_MAX {
            let page = repair.on(now, Event::Tick);
            let after = Some((*b"k").into());
            let same = Step::Page {
                job: job(0, 1),
                after,
            };
            assert_eq!(page, same);
            assert_eq!(repair.on(now, Event::Failed), Step::Idle);
            assert_eq!(repair.on(now, Event::Tick), Step::Idle, "it pauses");
            now = now + RETRY_AFTER;
        }
        let mut last = Step::Idle;
        for next in [job(1, 2), job(1, 3)] {
            let page = repair.on(now, Event::Tick);
            let after = None;
            assert_eq!(page, Step::Page { job: next, after });
            last = repair.on(now, END);
        }
        assert_eq!(last, Step::Ended { whole: false });
        assert_eq!(repair.due(), Some(now + EVERY));
    }

    #[test]
    fn what_cannot_be_read_is_left_out() {
        let mut repair = begun(vec![job(0, 1), job(1, 1)]);
        repair.on(seconds(60), upto(b"k"));
        repair.on(seconds(60), Event::Tick);
        let damaged = |upto: &[u8]| Event::Unreadable {
            upto: Some(upto.into()),
        };
        assert_eq!(repair.on(seconds(60), damaged(b"m")), Step::Idle);
        let next = Step::Page {
            job: job(0, 1),
            after: Some((*b"m").into()),
        };
        assert_eq!(repair.on(seconds(70), Event::Tick), next);
        // A pass ends even if no progress is reported.
        assert_eq!(repair.on(seconds(70), damaged(b"m")), Step::Idle);
        let next = Step::Page {
            job: job(1, 1),
            after: None,
        };
        assert_eq!(repair.on(seconds(80), Event::Tick), next);
        assert_eq!(repair.on(seconds(80), END), Step::Ended { whole: false });
    }

    #[test]
    fn the_other_lacks_what_is_not_there_or_older() {
        let head = |key: u64, hlc: u64| Head {
            key,
            version: Version { hlc, origin: 0 },
        };
        let own = [head(9, 5), head(1, 5), head(5, 5), head(3, 5)];
        let own = |over_older_only| {
            own.map(|head| Own {
                head,
                over_older_only,
            })
        };
        let mut theirs = [head(5, 4), head(7, 1), head(3, 6), head(9, 5)];
        assert_eq!(lacking(&own(false), &mut theirs), [1, 2]);
        assert_eq!(lacking(&own(false), &mut []), [0, 1, 2, 3]);
        assert_eq!(lacking(&own(true), &mut theirs), [2]);
        assert_eq!(lacking(&[], &mut theirs), [0; 0]);
    }
}
