//! Pure. How far the full anti-entropy pass has got in one shard, so that it can resume after a restart or a failure.

use serde::{Deserialize, Serialize};

use super::{EpochId, PeerShard};

/// The latest full pass of one shard. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FullPassProgress {
    /// The time from which the interval before the first pass is counted.
    pub created_ms: Option<u64>,
    pub began_ms: Option<u64>,
    /// When the last pass ended that had compared everything.
    pub ended_ms: Option<u64>,
    pub is_unfinished: bool,
    /// True if an operator has asked for the unfinished pass.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_requested: bool,
    /// The epoch for which `jobs` were planned.
    epoch: EpochId,
    jobs: Vec<JobProgress>,
}

/// The progress of the comparison with one shard of another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobProgress {
    peer: PeerShard,
    /// The key up to which all rows have been compared.
    pub after: Option<Box<[u8]>>,
    is_done: bool,
}

impl FullPassProgress {
    /// True if a new pass should begin. A time far in the future came from a wrong clock, and delays nothing. An
    /// unfinished pass is replaced only if it `lacks_member`, because it could then stay unfinished for ever.
    pub(crate) fn is_due(&self, wall_ms: u64, interval_ms: u64, lacks_member: bool) -> bool {
        let last_ms = self.began_ms.or(self.created_ms);
        (!self.is_unfinished || lacks_member) && last_ms.is_some_and(|last_ms| last_ms.abs_diff(wall_ms) >= interval_ms)
    }

    /// Begins a pass, in place of any that is unfinished.
    pub(crate) fn begin(&mut self, wall_ms: u64) {
        self.began_ms = Some(wall_ms);
        self.is_unfinished = true;
        self.is_requested = false;
        self.jobs.clear();
    }

    /// Begins a pass for which an operator waits.
    pub(crate) fn request(&mut self, wall_ms: u64) {
        self.begin(wall_ms);
        self.is_requested = true;
    }

    /// Adds a job for each of `peers` that has none. `is_complete` is false if some replicas are not among them.
    pub(crate) fn plan(&mut self, epoch: EpochId, peers: Vec<PeerShard>, is_complete: bool) {
        self.jobs.retain(|job| self.epoch == epoch && (!is_complete || peers.contains(&job.peer)));
        self.epoch = epoch;
        for peer in peers {
            if self.jobs.iter().all(|job| job.peer != peer) {
                self.jobs.push(JobProgress { peer, after: None, is_done: false });
            }
        }
    }

    pub(crate) fn open_jobs(&self) -> impl Iterator<Item = &JobProgress> {
        self.jobs.iter().filter(|job| !job.is_done)
    }

    pub(crate) fn open_job(&self, peer: &PeerShard) -> Option<&JobProgress> {
        self.open_jobs().find(|job| job.peer == *peer)
    }

    /// Records that `peer` has the rows up to the key `upto` or, if that is `None`, all of them.
    pub(crate) fn advance(&mut self, peer: &PeerShard, upto: Option<Box<[u8]>>) {
        if let Some(job) = self.jobs.iter_mut().find(|job| job.peer == *peer) {
            job.is_done = upto.is_none();
            job.after = upto;
        }
    }

    /// Ends the pass if all its jobs are done, and were planned for `epoch`. The plan must have been complete.
    pub(crate) fn end_if_done(&mut self, epoch: EpochId, wall_ms: u64) {
        if self.epoch == epoch && self.open_jobs().next().is_none() {
            self.ended_ms = Some(wall_ms);
            self.is_unfinished = false;
            self.is_requested = false;
            self.jobs.clear();
        }
    }
}
