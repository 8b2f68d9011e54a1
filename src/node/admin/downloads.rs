//! Pure. The runs of `kvstore backup -to` and `-into` that use this node (docs/internals/backups.md).
//!
//! A run reports its state. Its backup is a leftover once it has failed, or its reports have stopped.

use std::collections::BTreeMap;

use crate::base::limits::{BACKUP_DOWNLOAD_LEASE, BACKUPS_MAX};
use crate::base::time::Instant;
use crate::data_dir::backup::is_download;
use crate::node::messages::backup::DownloadState;

/// The runs in progress, by the names of their backups, and the outcome of earlier ones.
#[derive(Default)]
pub(super) struct Downloads {
    /// When the lease of each run ends.
    runs: BTreeMap<String, Instant>,
    /// When a run was last verified, or a backup that was made by name was last sent.
    pub succeeded_ms: Option<u64>,
    /// When the first run since the last verified one began.
    pub unverified_since_ms: Option<u64>,
}

impl Downloads {
    /// Starts the lease of a run whose first report was lost.
    pub(super) fn on_create(&mut self, name: &str, now: Instant, wall_ms: u64) {
        if is_download(name) && !self.runs.contains_key(name) {
            self.on_report(name, DownloadState::Running, now, wall_ms);
        }
    }

    pub(super) fn on_report(&mut self, name: &str, state: DownloadState, now: Instant, wall_ms: u64) {
        self.runs.remove(name);
        match state {
            DownloadState::Running => {
                if self.runs.len() >= BACKUPS_MAX {
                    // The names sort by time.
                    self.runs.pop_first();
                }
                self.runs.insert(name.to_owned(), now + BACKUP_DOWNLOAD_LEASE);
                self.unverified_since_ms.get_or_insert(wall_ms);
            }
            DownloadState::Verified => {
                self.succeeded_ms = Some(wall_ms);
                self.unverified_since_ms = None;
            }
            DownloadState::Failed | DownloadState::Damaged => {}
        }
    }

    /// Records that the last piece of a backup is being sent.
    pub(super) fn on_sent(&mut self, name: &str, wall_ms: u64) {
        if !is_download(name) {
            self.succeeded_ms = Some(wall_ms);
        }
    }

    pub(super) fn on_remove(&mut self, name: &str) {
        self.runs.remove(name);
    }

    /// True if the backup with this name belongs to a run that has ended.
    pub(super) fn is_leftover(&self, name: &str, now: Instant) -> bool {
        is_download(name) && self.runs.get(name).is_none_or(|until| now >= *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use DownloadState::{Failed, Running, Verified};

    const RUN: &str = "download-2026-12-26T031500.123Z-0a9f";
    const START: Instant = Instant(0);

    #[test]
    fn a_backup_is_a_leftover_once_its_run_has_failed_or_stopped_reporting() {
        let mut downloads = Downloads::default();
        assert!(downloads.is_leftover(RUN, START), "it is from before a restart");
        downloads.on_report(RUN, Running, START, 1);
        downloads.on_create(RUN, START, 1);
        let lapsed = START + BACKUP_DOWNLOAD_LEASE;
        assert!(!downloads.is_leftover(RUN, START) && downloads.is_leftover(RUN, lapsed));
        downloads.on_report(RUN, Running, lapsed, 2);
        assert!(!downloads.is_leftover(RUN, lapsed));
        downloads.on_report(RUN, Failed, lapsed, 2);
        assert!(downloads.is_leftover(RUN, lapsed));
        for named in ["nightly", "download-1", "download-2026-12-26", &RUN.replace("0a9f", "mine")] {
            assert!(!downloads.is_leftover(named, lapsed), "{named}");
        }
    }

    #[test]
    fn a_run_succeeds_only_by_saying_so() {
        let mut downloads = Downloads::default();
        for wall_ms in [1, 2] {
            downloads.on_report(RUN, Running, START, wall_ms);
            downloads.on_sent(RUN, wall_ms);
            downloads.on_remove(RUN);
        }
        assert_eq!((downloads.succeeded_ms, downloads.unverified_since_ms), (None, Some(1)));
        downloads.on_report(RUN, Verified, START, 3);
        assert_eq!((downloads.succeeded_ms, downloads.unverified_since_ms), (Some(3), None));
    }

    #[test]
    fn a_run_whose_first_report_was_lost_has_a_lease() {
        let mut downloads = Downloads::default();
        downloads.on_create(RUN, START, 1);
        assert!(!downloads.is_leftover(RUN, START) && downloads.is_leftover(RUN, START + BACKUP_DOWNLOAD_LEASE));
    }

    #[test]
    fn the_number_of_runs_is_limited() {
        let mut downloads = Downloads::default();
        for number in 0..=BACKUPS_MAX {
            downloads.on_report(&RUN.replace("0a9f", &format!("{number:04x}")), Running, START, 1);
        }
        assert_eq!(downloads.runs.len(), BACKUPS_MAX);
    }
}
