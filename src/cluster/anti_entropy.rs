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
//! A core compares one page at a time, and then pauses for [`PAUSE_PER_WORK`] times as long as the page took. That time
//! includes the other member's work and its wait for the disk, so a busy cluster is compared more slowly. It leaves out
//! the round trip of a ping. A pass that would miss its deadline pauses less (see `pace`).
//!
//! A core has one schedule for its routine passes, and one for its full passes. What outlasts a pass or a restart is in
//! `store::repair_state`.

mod pace;

use std::collections::VecDeque;
use std::time::Duration;

use self::pace::Pace;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::wire::anti_entropy::KeyVersion;

/// The delay between startup and the first pass, unless `REPAIR_INTERVAL` is shorter. Writes that a crash has lost
/// should not wait hours for repair.
pub(crate) const FIRST_AFTER: Duration = Duration::from_secs(60);
/// The ratio of the pause after a page to the time that the page took. A pass on time uses about 5 % of a core.
pub(crate) const PAUSE_PER_WORK: u32 = 19;
/// The longest pause after a successful page.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(20);
/// The minimum delay before a failed page is retried. The delay is otherwise the time that the page took, but some
/// pages fail at once.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(2);
/// After this many consecutive failures, a member is skipped until the next pass.
pub(crate) const FAILURES_MAX: u32 = 3;

/// The minimum delay before a page is retried after a `Busy` reply. Only a few comparisons may wait for each core of a
/// member.
const BUSY_RETRY_AFTER: Duration = Duration::from_millis(200);
/// This many consecutive `Busy` replies count as one failure of a page.
const BUSY_PER_FAILURE: u32 = 20;

/// A pair of a local shard and a shard of another member. The keys that belong to both are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Job {
    /// The index of the local shard among this core's shards.
    pub at: usize,
    pub node: NodeId,
    /// The shard of the member `node`.
    pub shard: u16,
}

/// The anti-entropy schedule of one core. Only that core calls it, and must answer each [`Step::Page`] with exactly one
/// event.
#[derive(Debug)]
pub(crate) struct AntiEntropy {
    interval: Duration,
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
    is_complete: bool,
    pace: Pace,
}

/// An input of the anti-entropy state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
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
pub(crate) enum Step {
    /// Nothing to do before [`AntiEntropy::due`].
    Idle,
    /// The pass has ended. The flag is true if the pass had jobs, and left nothing out.
    Ended { whole: bool },
    /// Plan the jobs of a pass, and answer with [`Event::Planned`].
    Plan,
    /// Compare the next page of the job: as many rows after the key `after` as fit.
    Page { job: Job, after: Option<Box<[u8]>> },
}

impl AntiEntropy {
    /// Returns a schedule whose passes are `interval` apart, measured from the end of one to the start of the next.
    #[must_use]
    pub(crate) fn new(now: Instant, interval: Duration) -> AntiEntropy {
        AntiEntropy {
            interval,
            due: now + interval.min(FIRST_AFTER),
            jobs: VecDeque::new(),
            after: None,
            began: None,
            failures: 0,
            busy: 0,
            is_complete: true,
            pace: Pace::default(),
        }
    }

    /// Returns when the next `Tick` is due, or `None` while a page is in flight.
    #[must_use]
    pub(crate) fn due(&self) -> Option<Instant> {
        self.began.is_none().then_some(self.due)
    }

    pub(crate) fn interval(&self) -> Duration {
        self.interval
    }

    pub(crate) fn pace(&self) -> &Pace {
        &self.pace
    }

    pub(crate) fn pace_mut(&mut self) -> &mut Pace {
        &mut self.pace
    }

    /// Returns the unfinished jobs of the current pass, each with the key up to which it is done.
    pub(crate) fn open_jobs(&self) -> impl Iterator<Item = (Job, Option<&[u8]>)> {
        self.jobs.iter().enumerate().map(|(at, job)| (*job, self.after.as_deref().filter(|_| at == 0)))
    }

    /// Abandons the current pass, and makes the next one due. No page may be in flight.
    pub(crate) fn restart(&mut self, now: Instant) {
        *self = AntiEntropy { due: now, ..AntiEntropy::new(now, self.interval) };
    }

    /// Counts the duration of the page in flight from now, because the time so far was no work and needs no pause.
    pub(crate) fn begin_work(&mut self, now: Instant) {
        self.began = self.began.map(|_| now);
    }

    /// Takes a round trip off the duration of the page in flight. The pause would otherwise multiply it by twenty,
    /// although waiting for the network costs neither member any work.
    pub(crate) fn discount(&mut self, round_trip: Duration) {
        self.began = self.began.map(|began| began + round_trip);
        self.pace.on_round_trip(round_trip);
    }

    /// Handles a `Busy` reply to the current page by scheduling a retry. Returns false if the caller must report
    /// [`Event::Failed`] instead.
    pub(crate) fn retry_when_less_busy(&mut self, now: Instant) -> bool {
        self.busy = (self.busy + 1) % BUSY_PER_FAILURE;
        if self.busy > 0 {
            self.pause(now, self.page_duration(now).max(BUSY_RETRY_AFTER));
        }
        self.busy > 0
    }

    /// Handles an event, and returns what to do next.
    pub(crate) fn on(&mut self, now: Instant, event: Event) -> Step {
        match event {
            Event::Tick if self.began.is_some() || now < self.due => return Step::Idle,
            Event::Tick if self.jobs.is_empty() => return Step::Plan,
            Event::Tick => {}
            Event::Planned { jobs, whole: is_complete } => {
                self.is_complete = is_complete && !jobs.is_empty();
                self.jobs = jobs.into();
            }
            Event::Done { upto } => {
                self.failures = 0;
                self.busy = 0;
                self.after = upto;
                if self.after.is_none() {
                    self.jobs.pop_front();
                }
                let pause = self.pace.pause_after(now, self.page_duration(now));
                return self.pause(now, pause);
            }
            Event::Failed => {
                self.failures += 1;
                if self.failures >= FAILURES_MAX
                    && let Some(Job { node, .. }) = self.skip_job()
                {
                    self.jobs.retain(|job| job.node != node);
                }
                return self.pause(now, self.page_duration(now).max(RETRY_AFTER));
            }
            Event::Unreadable { upto } => {
                match upto.filter(|upto| Some(upto) > self.after.as_ref()) {
                    Some(upto) => {
                        self.is_complete = false;
                        self.after = Some(upto);
                    }
                    None => drop(self.skip_job()),
                }
                return self.pause(now, RETRY_AFTER);
            }
        }
        match self.jobs.front() {
            None => self.pause(now, Duration::ZERO),
            Some(job) => {
                self.began = Some(now);
                let after = self.after.clone();
                Step::Page { job: *job, after }
            }
        }
    }

    /// Drops the current job without completing it, which makes the pass incomplete.
    fn skip_job(&mut self) -> Option<Job> {
        self.failures = 0;
        self.after = None;
        self.is_complete = false;
        self.jobs.pop_front()
    }

    /// Returns how long the current page has taken.
    pub(crate) fn page_duration(&self, now: Instant) -> Duration {
        self.began.map_or(Duration::ZERO, |began| now.since(began))
    }

    /// Schedules the next page after the given pause or, if no job is left, ends the pass.
    fn pause(&mut self, now: Instant, pause: Duration) -> Step {
        self.began = None;
        self.due = now + pause;
        if !self.jobs.is_empty() {
            return Step::Idle;
        }
        self.due = now + self.interval;
        self.pace = Pace::default();
        let is_complete = self.is_complete;
        Step::Ended { whole: is_complete }
    }
}

/// A local row that is being compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalRow {
    pub head: KeyVersion,
    /// True for a tombstone that is so old that the other replica may have purged it. It is sent only if that replica
    /// has an older version of the key.
    pub over_older_only: bool,
}

/// Returns the indices of the local rows that the other replica lacks or has in an older version. Sorts `theirs`.
#[must_use]
pub(crate) fn rows_to_send(local: &[LocalRow], theirs: &mut [KeyVersion]) -> Vec<usize> {
    theirs.sort_unstable();
    let is_missing = |local: &LocalRow| match theirs.binary_search_by_key(&local.head.key, |their| their.key) {
        Ok(at) => theirs[at].version < local.head.version && !bugs::is_active(Bug::OldCopyOverlooked),
        Err(_) => !local.over_older_only,
    };
    (0..local.len()).filter(|at| is_missing(&local[*at])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::version::Version;

    const INTERVAL: Duration = Duration::from_secs(3600);

    #[test]
    fn a_briefly_busy_member_is_not_skipped() {
        let mut now = Instant(0) + FIRST_AFTER;
        let mut anti_entropy = AntiEntropy::new(Instant(0), INTERVAL);
        assert_eq!(anti_entropy.on(now, Event::Tick), Step::Plan);
        let jobs = vec![job(0, 1)];
        let is_complete = true;
        let page = anti_entropy.on(now, Event::Planned { jobs, whole: is_complete });
        for _ in 1..BUSY_PER_FAILURE {
            assert!(anti_entropy.retry_when_less_busy(now));
            now = now + BUSY_RETRY_AFTER;
            assert_eq!(anti_entropy.on(now, Event::Tick), page);
        }
        assert!(!anti_entropy.retry_when_less_busy(now));
        let ended = anti_entropy.on(now, Event::Done { upto: None });
        assert_eq!(ended, Step::Ended { whole: is_complete });
    }

    fn job(at: usize, node: u16) -> Job {
        Job { at, node: NodeId(node), shard: 0 }
    }

    fn seconds(seconds: u64) -> Instant {
        Instant(0) + Duration::from_secs(seconds)
    }

    fn upto(key: &[u8]) -> Event {
        let upto = Some(key.into());
        Event::Done { upto }
    }

    fn planned(jobs: Vec<Job>, is_complete: bool) -> Event {
        Event::Planned { jobs, whole: is_complete }
    }

    const END: Event = Event::Done { upto: None };

    /// Returns a state machine whose pass has begun, with the first page in flight.
    fn started(jobs: Vec<Job>) -> AntiEntropy {
        let mut anti_entropy = AntiEntropy::new(Instant(0), INTERVAL);
        assert_eq!(anti_entropy.on(seconds(59), Event::Tick), Step::Idle);
        assert_eq!(anti_entropy.on(seconds(60), Event::Tick), Step::Plan);
        let first = jobs[0];
        let page = anti_entropy.on(seconds(60), planned(jobs, true));
        let after = None;
        assert_eq!(page, Step::Page { job: first, after });
        anti_entropy
    }

    #[test]
    fn a_pass_covers_all_pages_and_pauses_in_proportion() {
        let mut anti_entropy = started(vec![job(0, 1), job(0, 2)]);
        assert_eq!(anti_entropy.due(), None, "one page at a time");
        assert_eq!(anti_entropy.on(seconds(61), Event::Tick), Step::Idle);
        let now = seconds(60) + Duration::from_millis(10);
        assert_eq!(anti_entropy.on(now, upto(b"k")), Step::Idle);
        let due = now + Duration::from_millis(190);
        assert_eq!(anti_entropy.due(), Some(due));
        let next = Step::Page { job: job(0, 1), after: Some((*b"k").into()) };
        assert_eq!(anti_entropy.on(due, Event::Tick), next);
        assert_eq!(anti_entropy.on(due + Duration::from_secs(20), END), Step::Idle);
        let due = due + Duration::from_secs(20) + PAUSE_MAX;
        assert_eq!(anti_entropy.due(), Some(due));
        let next = Step::Page { job: job(0, 2), after: None };
        assert_eq!(anti_entropy.on(due, Event::Tick), next);
        assert_eq!(anti_entropy.on(due, END), Step::Ended { whole: true });
        assert_eq!(anti_entropy.due(), Some(due + INTERVAL));
        assert_eq!(anti_entropy.on(due + INTERVAL, Event::Tick), Step::Plan);
        assert_eq!(
            anti_entropy.on(due + INTERVAL, planned(Vec::new(), true)),
            Step::Ended { whole: false },
            "nobody is there"
        );
    }

    #[test]
    fn a_pass_that_skips_a_replica_is_incomplete() {
        for is_complete in [true, false] {
            let mut anti_entropy = AntiEntropy::new(Instant(0), INTERVAL);
            assert_eq!(anti_entropy.on(seconds(60), Event::Tick), Step::Plan);
            anti_entropy.on(seconds(60), planned(vec![job(0, 1)], is_complete));
            assert_eq!(anti_entropy.on(seconds(60), END), Step::Ended { whole: is_complete });
        }
    }

    #[test]
    fn a_failed_page_is_retried_and_then_its_member_is_skipped() {
        let mut anti_entropy = started(vec![job(0, 1), job(1, 2), job(1, 1), job(1, 3)]);
        assert_eq!(anti_entropy.on(seconds(60), upto(b"k")), Step::Idle);
        let mut now = seconds(60);
        for _ in 0..FAILURES_MAX {
            let page = anti_entropy.on(now, Event::Tick);
            let after = Some((*b"k").into());
            let same = Step::Page { job: job(0, 1), after };
            assert_eq!(page, same);
            assert_eq!(anti_entropy.on(now, Event::Failed), Step::Idle);
            assert_eq!(anti_entropy.on(now, Event::Tick), Step::Idle, "it pauses");
            now = now + RETRY_AFTER;
        }
        let mut last = Step::Idle;
        for next in [job(1, 2), job(1, 3)] {
            let page = anti_entropy.on(now, Event::Tick);
            let after = None;
            assert_eq!(page, Step::Page { job: next, after });
            last = anti_entropy.on(now, END);
        }
        assert_eq!(last, Step::Ended { whole: false });
        assert_eq!(anti_entropy.due(), Some(now + INTERVAL));
    }

    #[test]
    fn unreadable_rows_are_skipped() {
        let mut anti_entropy = started(vec![job(0, 1), job(1, 1)]);
        anti_entropy.on(seconds(60), upto(b"k"));
        anti_entropy.on(seconds(60), Event::Tick);
        let damaged = |upto: &[u8]| Event::Unreadable { upto: Some(upto.into()) };
        assert_eq!(anti_entropy.on(seconds(60), damaged(b"m")), Step::Idle);
        let next = Step::Page { job: job(0, 1), after: Some((*b"m").into()) };
        assert_eq!(anti_entropy.on(seconds(70), Event::Tick), next);
        // A pass ends even if no progress is reported.
        assert_eq!(anti_entropy.on(seconds(70), damaged(b"m")), Step::Idle);
        let next = Step::Page { job: job(1, 1), after: None };
        assert_eq!(anti_entropy.on(seconds(80), Event::Tick), next);
        assert_eq!(anti_entropy.on(seconds(80), END), Step::Ended { whole: false });
    }

    #[test]
    fn missing_and_older_rows_are_sent() {
        let head = |key: u64, hlc: u64| KeyVersion { key, version: Version { hlc, origin: 0 } };
        let local = [head(9, 5), head(1, 5), head(5, 5), head(3, 5)];
        let local = |over_older_only| local.map(|head| LocalRow { head, over_older_only });
        let mut theirs = [head(5, 4), head(7, 1), head(3, 6), head(9, 5)];
        assert_eq!(rows_to_send(&local(false), &mut theirs), [1, 2]);
        assert_eq!(rows_to_send(&local(false), &mut []), [0, 1, 2, 3]);
        assert_eq!(rows_to_send(&local(true), &mut theirs), [2]);
        assert_eq!(rows_to_send(&[], &mut theirs), [0; 0]);
    }
}
