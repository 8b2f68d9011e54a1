//! Makes a recovered shard writable, by starting a new manifest, a new WAL segment and the commit loop.
//!
//! A disk that is completely full or read-only does not prevent reads. Such a shard serves reads, rejects writes as on
//! a full disk, and retries until it can write.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::scrub::quarantine_table;
use crate::store::Store;
use crate::store::error::FileError;
use crate::store::format::{DAMAGED_SUFFIX, TMP_SUFFIX, blob_id, table_id};
use crate::store::space::footprint::first_bytes;
use crate::store::space::reserve::is_out_of_space;
use crate::store::wal::chunked_replay::UnappliedWal;
use crate::store::wal::queue::WriteStall;
use crate::store::wal::replay::Resume;

/// The interval between attempts to make the shard writable.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between attempts to replace a manifest on a full file system. A shutdown waits for it.
const MANIFEST_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Store {
    /// Applies the unapplied part of the WAL, and makes the shard writable now or as soon as the disk allows. A full or
    /// read-only disk is not an error.
    pub(super) async fn become_writable_when_possible(
        self: &Rc<Self>,
        mut resume: Resume,
        unapplied: Option<UnappliedWal>,
    ) -> Result<(), FileError> {
        // A limit on file sizes looks like a full disk, but only a restart lifts it, so retrying would be useless.
        let needed = first_bytes(self.options.wal_segment_bytes);
        if self.rt.file_bytes_max() < needed {
            let why = format!("the limit on file sizes is below {} KiB, the size of a log segment", needed >> 10);
            let error = io::Error::new(io::ErrorKind::FileTooLarge, why);
            return Err(FileError::io(&self.dir.join("wal"))(error));
        }
        self.history.open(self).await?;
        let refused = match self.try_become_writable(&mut resume).await {
            Err(error) if error.io.is_some_and(still_allows_reads) => Some(error),
            result => {
                result?;
                None
            }
        };
        self.shared.add(self);
        self.history.create(self).await;
        if let Some(unapplied) = &unapplied
            && let Err(error) = self.replay_unapplied(unapplied).await
        {
            // The shard may be opened again, or replaced, so no job or cached block may outlive this attempt.
            self.closing.set(true);
            self.scheduler.wait_until(|| !self.scheduler.has_running_jobs()).await;
            self.shared.cache().erase_shard(self.options.shard);
            return Err(error);
        }
        let Some(refused) = refused else {
            self.start_commit_loop();
            return Ok(());
        };
        let log = self.shared.log();
        let shard = self.options.shard;
        log(&format!("shard {shard}: opened for reading only, because its disk rejects writes: {refused}"));
        let store = Rc::clone(self);
        self.scheduler.job_started();
        self.rt.spawn(async move {
            store.retry_until_writable(resume).await;
            store.scheduler.job_ended();
        });
        Ok(())
    }

    /// Returns true if the shard rejects writes because its file system is read-only.
    pub(crate) fn is_disk_read_only(&self) -> bool {
        self.admission.is_disk_read_only.get()
    }

    async fn retry_until_writable(self: &Rc<Self>, mut resume: Resume) {
        loop {
            self.rt.sleep(RETRY_INTERVAL).await;
            if self.closing.get() {
                return;
            }
            match self.try_become_writable(&mut resume).await {
                Ok(()) => break,
                Err(error) if error.io.is_some_and(still_allows_reads) => {}
                Err(error) => return self.fail(&error.to_string()),
            }
        }
        self.start_commit_loop();
        let shard = self.options.shard;
        (self.shared.log())(&format!("shard {shard}: the disk accepts writes again"));
        self.shared.wake();
    }

    /// Starts a new manifest and a new WAL segment, after which background jobs may run. It may be called again after
    /// an error for which [`still_allows_reads`] is true.
    async fn try_become_writable(&self, resume: &mut Resume) -> Result<(), FileError> {
        let result = self.start_manifest_and_wal(resume).await;
        let result = match result {
            Err(error) if error.io.is_some_and(|kind| is_out_of_space(&kind.into())) => {
                if self.admission.reserve.release().await {
                    self.start_manifest_and_wal(resume).await
                } else {
                    Err(error)
                }
            }
            result => result,
        };
        let error_kind = result.as_ref().err().and_then(|error| error.io);
        self.admission.is_disk_read_only.set(error_kind == Some(io::ErrorKind::ReadOnlyFilesystem));
        result?;
        // What cannot be removed now is released with the next flush.
        self.wal.release(self.manifest.flushed_seq()).await.ok();
        self.remove_orphans().await;
        self.is_writable.set(true);
        self.repair_file.save_after_recovery(self).await;
        Ok(())
    }

    /// Starts the commit loop.
    fn start_commit_loop(self: &Rc<Self>) {
        if self.wal.retained_bytes() > self.options.wal_flush_threshold() {
            self.freeze();
        }
        self.update_admission();
        let store = Rc::downgrade(self);
        self.wal.set_reclaim_hook(Rc::new(move || store.upgrade().is_some_and(|store| store.try_reclaim_space())));
        let store = Rc::downgrade(self);
        self.wal.set_pre_write_hook(Box::new(move || {
            let store = store.upgrade().expect("the commit loop holds its store");
            Box::pin(async move { store.upgrade_row_format().await })
        }));
        let store = Rc::downgrade(self);
        self.manifest.space_hook.get_or_init(|| {
            Box::new(move || {
                let store = store.upgrade().expect("the writer of an edit holds its store");
                Box::pin(async move { store.find_space_for_manifest().await })
            })
        });
        self.rt.spawn(Rc::clone(self).run_commit_loop());
    }

    /// Releases the reserve, or else rejects writes for a while, as after a start without space. Returns false if the
    /// shard is closing.
    async fn find_space_for_manifest(&self) -> bool {
        if self.admission.reserve.release().await {
            return true;
        }
        if self.wal.stall() != WriteStall::RejectAll {
            let shard = self.options.shard;
            (self.shared.log())(&format!("shard {shard}: no room for the manifest, so writes are refused; make room"));
        }
        self.admission.is_manifest_blocked.set(true);
        self.update_admission();
        self.rt.sleep(MANIFEST_RETRY_INTERVAL).await;
        self.admission.is_manifest_blocked.set(false);
        !self.closing.get()
    }

    async fn start_manifest_and_wal(&self, resume: &mut Resume) -> Result<(), FileError> {
        // Free space first, because on a full disk the new files must fit where the unused ones were.
        let wal = self.dir.join("wal");
        resume.remove_unused_files(&self.rt, &wal).await.map_err(FileError::io(&wal))?;
        if !self.gaps().is_empty() {
            // The shard may have been reset by a process that ended before it had synced the exchange.
            let shards = self.options.dir.join("shards");
            self.rt.sync_dir(&shards).await.map_err(FileError::io(&shards))?;
        }
        let manifest = self.manifest.begin_small().await;
        manifest.map_err(FileError::io(&self.dir))?;
        let sst = self.dir.join("sst");
        let created = self.rt.create_dir(&sst).await;
        created.map_err(FileError::io(&sst))?;
        // The WAL must know the free space before it allocates any.
        self.update_admission();
        let log = self.wal.start(resume).await;
        log.map_err(FileError::io(&wal))
    }

    /// Unlinks the files in `sst/` that neither the manifest nor a table lists: leftovers of unfinished jobs, and
    /// corrupt files whose gaps are closed. It may run only before the first job. A failure is harmless, because the
    /// next open tries again.
    async fn remove_orphans(&self) {
        debug_assert!(!self.is_writable.get(), "the output of a running job would look like an orphan");
        let sst = self.dir.join("sst");
        let Ok(names) = self.rt.list(&sst).await else {
            return;
        };
        let gaps = self.gaps();
        for name in names {
            let orphan = match table_id(&name) {
                Some(id) if gaps.iter().any(|gap| gap.id == id) => {
                    quarantine_table(self, id).await;
                    false
                }
                Some(id) => !self.state.borrow().references_table(id),
                None => {
                    blob_id(&name).is_some_and(|id| !self.state.borrow().blobs.contains(id))
                        || name.ends_with(TMP_SUFFIX)
                        || gaps.is_empty() && name.ends_with(DAMAGED_SUFFIX)
                }
            };
            if orphan && self.rt.remove(&sst.join(name)).await.is_err() {
                self.counters.unlink_failures.update(|count| count + 1);
            }
        }
    }
}

/// Returns true if a disk that fails writes with this error can still be read.
fn still_allows_reads(kind: io::ErrorKind) -> bool {
    kind == io::ErrorKind::ReadOnlyFilesystem || is_out_of_space(&kind.into())
}
