//! The kinds of background job and their errors, and the steps that all jobs share: dispatching, pausing, and removing
//! files afterwards.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::gc_picker::Collection;
use super::new_tables::NewTables;
use super::pace::Pace;
use super::picker::Compaction;
use crate::store::Store;
use crate::store::error::FileError;
use crate::store::space::reserve::is_out_of_space;

/// The reason why a background job did not finish. Except after `Manifest` and `Release`, nothing has changed and the
/// job may be retried.
#[derive(Debug)]
pub(crate) enum JobError {
    /// The disk is full or has failed. The job is retried later.
    Disk(io::Error),
    /// The flush succeeded, but WAL segments that are no longer needed could not be removed. The next flush tries
    /// again.
    Release(io::Error),
    /// An input is corrupt. The job is retried later, and other work continues.
    Damaged(String),
    /// The manifest could not be written, which is fatal for the shard.
    Manifest(String),
    /// The disk was full, and the reserve has been released. The job is retried at once.
    Retry,
    /// The store is closing.
    Closing,
}

impl From<FileError> for JobError {
    fn from(error: FileError) -> JobError {
        let text = error.to_string();
        match error.io {
            Some(kind) => JobError::Disk(io::Error::new(kind, text)),
            None => JobError::Damaged(text),
        }
    }
}

/// A sequence of background jobs on a core. Jobs in different lanes do not wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    Flush,
    Compact,
}

impl Lane {
    pub(crate) const ALL: [Lane; 2] = [Lane::Flush, Lane::Compact];

    /// The name that the operator sees.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Lane::Flush => "flushing memtables",
            Lane::Compact => "compaction",
        }
    }

    /// Returns the longest backoff after failures. A flush is retried soon, because writers may be waiting for it.
    pub(crate) fn backoff_max(self) -> Duration {
        match self {
            Lane::Flush => Duration::from_secs(2),
            Lane::Compact => Duration::from_secs(60),
        }
    }
}

/// A background job.
pub(crate) enum Work {
    Flush,
    /// Release the WAL segments up to this group.
    ReleaseLog(u64),
    Compact(Compaction),
    /// Scrub the table with this id.
    Scrub(u64),
    /// Read the table with this id and its blobs, to find corruption before a client does.
    Verify(u64),
    Collect(Collection),
}

impl Store {
    /// Runs one job, then unlinks replaced tables that are no longer read or, if the job failed, the files it has made.
    pub(crate) async fn run_job(self: &Rc<Self>, work: &Work, pace: &Pace) -> Result<(), JobError> {
        self.scheduler.job_started();
        let new_tables = NewTables::default();
        let mut result = self.dispatch_job(work, pace, &new_tables).await;
        if matches!(&result, Err(JobError::Disk(error)) if is_out_of_space(error))
            && self.admission.reserve.release().await
        {
            result = Err(JobError::Retry);
        }
        match &result {
            Ok(()) => self.unlink_obsolete().await,
            Err(JobError::Manifest(_)) => {}
            Err(_) => self.discard_new_tables(&new_tables).await,
        }
        if matches!(work, Work::Flush) {
            // A flush reads only the table that it has just written, so corruption means that the disk is at fault.
            let full = match &result {
                // `ResourceBusy` means too many open files, which freeing disk space would not help.
                Err(JobError::Disk(error)) => error.kind() != io::ErrorKind::ResourceBusy,
                result => matches!(result, Err(JobError::Damaged(_))),
            };
            self.scheduler.flush_is_blocked.set(full);
        }
        self.unlink_later();
        self.scheduler.job_ended();
        if let Err(JobError::Manifest(why)) = &result {
            self.fail(why);
        }
        result
    }

    async fn dispatch_job(
        &self,
        work: &Work,
        pace: &Pace,
        new_tables: &NewTables,
    ) -> Result<(), JobError> {
        match work {
            Work::Flush => self.flush_oldest(pace, new_tables).await,
            Work::ReleaseLog(seq) => self.release_log(*seq).await,
            Work::Scrub(table) => self.scrub(*table, pace, new_tables).await,
            Work::Verify(table) => self.verify(*table, pace).await,
            Work::Collect(job) => {
                self.scheduler.is_turn_of_compaction.set(true);
                let done = self.collect_garbage(job, pace, new_tables).await;
                self.admission.compaction_pending_bytes.set(0);
                done
            }
            Work::Compact(job) => {
                self.scheduler.is_turn_of_compaction.set(false);
                if job.from == 0 {
                    self.admission
                        .update_throttle(|throttle| throttle.compaction_started(self.rt.now()));
                }
                let done = self.compact(job, pace, new_tables).await;
                self.admission.compaction_pending_bytes.set(0);
                if job.from == 0 && done.is_ok() {
                    let more = self.levels().level(0).len() >= self.options.l0_files_max;
                    self.admission.update_throttle(|throttle| {
                        throttle.compaction_finished(self.rt.now(), job.upper.len(), more)
                    });
                }
                done
            }
        }
    }

    /// Returns true if level 0 has so many tables that writes are throttled. A long job of the compaction lane must
    /// then make way for a compaction, or writes would stall until the job ends.
    pub(crate) fn is_level_0_long(&self) -> bool {
        self.levels().level(0).len() >= self.admission.l0_throttle_threshold()
    }

    /// Yields if the job has used up its time quantum. Returns `Closing` if the store is closing.
    pub(crate) async fn yield_if_due(&self, pace: &Pace) -> Result<(), JobError> {
        pace.yield_if_due(|| self.shared.has_stalled_writers())
            .await;
        if self.closing.get() {
            Err(JobError::Closing)
        } else {
            Ok(())
        }
    }
}
