//! A client that checks that deleted and expired keys never come back, in plans with a short `GC_GRACE`.
//!
//! The other clients write their keys again and again, which would hide an old value that returns. This client writes
//! each key once, and later deletes it or overwrites it with a value that expires. From then on, every quorum read of
//! the key must find nothing. Its values fill memtables, so that compactions have occasion to purge the tombstones.
//!
//! A flipped bit may destroy the last copy of a tombstone, so the deletions that began before it are no longer checked.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::client::client_host;
use super::cluster::SimCluster;
use super::connection::{Connection, plain_request};
use super::plan::Plan;
use super::recorder::Recorder;
use super::{Violation, advance};
use crate::base::checksummed;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::cluster::purge::Watermarks;
use crate::data_dir::purge_file;
use crate::http::Method;
use crate::rt::Rt;

/// The id of this client.
const ID: u16 = 600;
/// How long this client works, and so how long faults continue. It is several times `GC_GRACE`.
const WORK_DURATION: Duration = Duration::from_secs(30);
/// In a healed cluster, the anti-entropy passes that allow purging must complete within this time.
const PURGEABLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of keys that have a value at a time. A member that goes down thus holds some keys that are deleted in its
/// absence.
const LIVE_KEYS: usize = 6;
const VALUE_BYTES: usize = 1_500;
/// A value with `ttl=1s` has expired this long after its write was answered.
const EXPIRED_AFTER: Duration = Duration::from_millis(1_100);

/// The keys that must be absent.
pub(super) type Absent = Rc<RefCell<Vec<Deleted>>>;

#[derive(Clone, Copy)]
pub(super) struct Deleted {
    key: u32,
    absent_from: Instant,
    /// The number of bits that had been flipped when the deletion began.
    flips: u64,
}

struct Deleter {
    rt: Rt,
    rng: fastrand::Rng,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    connection: Connection,
    absent: Absent,
}

/// Starts the client, if the plan has one.
pub(super) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Option<Absent> {
    cluster.step(&format!("GC_GRACE is {:?}", plan.short_grace()?));
    let deleter = Deleter::new(cluster, ID, (plan, recorder), Absent::default());
    let absent = Rc::clone(&deleter.absent);
    deleter.rt.clone().spawn(deleter.work());
    Some(absent)
}

/// Starts a client that reads every deleted key from all replicas. All faults must have been healed.
pub(super) fn audit(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>, absent: Absent) {
    recorder.count(|counts| counts.faulty_purges += u64::from(counts.skews + counts.flips > 0));
    let mut auditor = Deleter::new(cluster, ID + 1, (plan, recorder), absent);
    auditor.rt.clone().spawn(async move {
        let keys = auditor.absent.take();
        for deleted @ Deleted { key, .. } in keys {
            if !auditor.expect_absent(deleted, "all").await {
                let text = format!("{} cannot be read although all is healed", name(key));
                auditor.recorder.report_violation(text);
            }
        }
        auditor.finish();
    });
}

/// Waits until every node may purge the tombstones from before `healed_ms`, when the faults ended.
pub(super) fn until_purgeable(
    cluster: &mut SimCluster,
    plan: &Plan,
    recorder: &Recorder,
    healed_ms: u64,
) -> Result<(), Violation> {
    let path = plan.options.dir.join(purge_file::FILE);
    let until = cluster.world.now() + PURGEABLE_TIMEOUT;
    for node in cluster.node_ids() {
        loop {
            let bytes = cluster.disk(node).read_durable(&path).unwrap_or_default();
            let stored: Watermarks = checksummed::decode(&bytes, u32::MAX).unwrap_or_default();
            if stored.purgeable_ms >= healed_ms {
                break;
            }
            if cluster.world.now() > until {
                // Setting a slow clock right is a step forward, which fewer than three members trust only after a day.
                if plan.nodes < 3 && recorder.counts().skews > 0 {
                    recorder.count(|counts| counts.excused_late_purge += 1);
                    return Ok(());
                }
                let text = format!("node {node} does not purge although all is healed: {stored:?}");
                return Err(Violation(text));
            }
            advance(cluster, Duration::from_secs(1))?;
        }
    }
    Ok(())
}

/// Returns the name of a key. The prefix keeps it out of the ranges that the other clients scan and watch.
fn name(key: u32) -> String {
    format!("deleted{key}")
}

impl Deleter {
    fn new(cluster: &SimCluster, id: u16, (plan, recorder): (&Rc<Plan>, &Rc<Recorder>), absent: Absent) -> Deleter {
        let rt = cluster.world.boot(client_host(id), 1).remove(0);
        recorder.busy.update(|busy| busy + 1);
        Deleter {
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x6465_6c65),
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            connection: Connection::new(&rt),
            absent,
            rt,
        }
    }

    async fn work(mut self) {
        let until = self.rt.now() + WORK_DURATION;
        let mut live = VecDeque::new();
        for key in 0.. {
            // A put with an unknown outcome might take effect after a deletion, so its key is not used.
            if self.write(Method::Put, key, "").await {
                live.push_back(key);
            }
            if let Some(oldest) = live.front().filter(|_| live.len() > LIVE_KEYS)
                && self.remove(*oldest).await
            {
                live.pop_front();
            }
            let drawn = self.rng.choice(self.absent.borrow().iter()).copied();
            if let Some(deleted) = drawn.filter(|deleted| deleted.absent_from <= self.rt.now()) {
                self.expect_absent(deleted, "quorum").await;
            }
            if self.rt.now() >= until {
                break;
            }
            let pause = Duration::from_millis(self.rng.u64(100..600));
            self.rt.sleep(pause).await;
        }
        self.finish();
    }

    /// Deletes the key, or gives it a value that expires. Returns whether no further attempt is to be made.
    async fn remove(&mut self, key: u32) -> bool {
        // Nodes with wrong clocks disagree about the time of an expiry.
        let expires = key.is_multiple_of(4) && !self.plan.faults.skews;
        let flips = self.recorder.counts().flips;
        let (is_done, delay) = if expires {
            (self.write(Method::Put, key, "&ttl=1s").await, EXPIRED_AFTER)
        } else {
            (self.write(Method::Delete, key, "").await, Duration::ZERO)
        };
        if is_done {
            let absent_from = self.rt.now() + delay;
            self.absent.borrow_mut().push(Deleted { key, absent_from, flips });
        }
        is_done || expires
    }

    /// Returns whether a majority has acknowledged the write.
    async fn write(&mut self, method: Method, key: u32, more: &str) -> bool {
        let target = format!("{}?consistency=quorum{more}", name(key));
        let reply = self.send(method, &target).await;
        matches!(reply, Reply::Answer { status: 200, .. })
    }

    /// Reports a violation if the key has a value. Returns whether the read was answered.
    async fn expect_absent(&mut self, deleted: Deleted, consistency: &str) -> bool {
        let Deleted { key, flips, .. } = deleted;
        let target = format!("{}?consistency={consistency}", name(key));
        match self.send(Method::Get, &target).await {
            Reply::Answer { status: 200, .. } if flips == self.recorder.counts().flips => {
                let text = format!("{} has come back after it was deleted", name(key));
                self.recorder.report_violation(text);
                true
            }
            reply => matches!(reply, Reply::Answer { status: 200 | 404, .. }),
        }
    }

    async fn send(&mut self, method: Method, target: &str) -> Reply {
        let node = self.rng.u16(1..=self.plan.nodes);
        let request = plain_request(method, target, || vec![b'v'; VALUE_BYTES]);
        let timeout = self.plan.timeout * 2 + Duration::from_secs(1);
        self.connection.send(node, &[request], timeout).await.remove(0).0
    }

    fn finish(mut self) {
        self.connection.close();
        self.recorder.busy.update(|busy| busy - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{NODES_MAX, Plan};
    use super::super::run_plan;
    use crate::base::bugs;
    use crate::base::bugs::Bug;

    #[test]
    #[ignore = "long run"]
    fn purging_by_age_alone_is_caught() {
        let plans = (0..2_000).map(|seed| Plan::draw(seed, NODES_MAX));
        let mut plans = plans.filter(|plan| plan.short_grace().is_some());
        bugs::inject(Some(Bug::PurgedByAgeAlone));
        let caught = plans.find(|plan| run_plan(plan).is_err_and(|violation| violation.0.contains("has come back")));
        bugs::inject(None);
        let plan = caught.expect("some deleted key comes back");
        assert_eq!(run_plan(&plan).err(), None);
    }
}
