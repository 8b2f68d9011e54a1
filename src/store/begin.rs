//! Makes a recovered shard writable, by starting a new manifest, a new WAL segment and the commit loop.
//!
//! A disk that is completely full or read-only does not prevent reads. Such a shard serves reads, rejects writes as on
//! a full disk, and retries until it can write.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::Store;
use super::backlog::Backlog;
use super::footprint::first_bytes;
use super::format::{ASIDE_SUFFIX, TMP_SUFFIX, table_id};
use super::replay::Resume;
use super::reserve::is_full;
use super::unreadable::Unreadable;

/// The interval between attempts to make the shard writable.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

impl Store {
    /// Applies the unapplied part of the WAL, and makes the shard writable now or as soon as the disk allows. A full or
    /// read-only disk is not an error.
    pub(super) async fn begin_when_possible(
        self: &Rc<Self>,
        mut resume: Resume,
        backlog: Option<Backlog>,
    ) -> Result<(), Unreadable> {
        // A limit on file sizes looks like a full disk, but only a restart lifts it, so retrying would be useless.
        let needed = first_bytes(self.options.wal_segment_bytes);
        if self.rt.file_bytes_max() < needed {
            let why = format!(
                "the limit on file sizes is below {} KiB, the size of a log segment",
                needed >> 10
            );
            let error = io::Error::new(io::ErrorKind::FileTooLarge, why);
            return Err(Unreadable::io(&self.dir.join("wal"))(error));
        }
        let refused = match self.begin(&mut resume).await {
            Err(error) if error.io.is_some_and(lets_read) => Some(error),
            begun => {
                begun?;
                None
            }
        };
        self.shared.add(self);
        if let Some(backlog) = &backlog {
            self.catch_up(backlog).await?;
        }
        let Some(refused) = refused else {
            self.take_writes();
            return Ok(());
        };
        let (log, shard) = (self.shared.log(), self.options.shard);
        log(&format!(
            "shard {shard}: opened for reading only, because its disk rejects writes: {refused}"
        ));
        let store = Rc::clone(self);
        self.jobs.update(|jobs| jobs + 1);
        self.rt.spawn(async move {
            store.keep_trying(resume).await;
            store.jobs.update(|jobs| jobs - 1);
            store.ended.ring();
        });
        Ok(())
    }

    async fn keep_trying(self: &Rc<Self>, mut resume: Resume) {
        loop {
            self.rt.sleep(RETRY_PAUSE).await;
            if self.closing.get() {
                return;
            }
            match self.begin(&mut resume).await {
                Ok(()) => break,
                Err(error) if error.io.is_some_and(lets_read) => {}
                Err(error) => return self.fail(&error.to_string()),
            }
        }
        self.take_writes();
        let shard = self.options.shard;
        (self.shared.log())(&format!("shard {shard}: the disk accepts writes again"));
        self.shared.wake();
    }

    /// Starts a new manifest and a new WAL segment, after which background jobs may run. It may be called again after
    /// an error for which [`lets_read`] is true.
    async fn begin(&self, resume: &mut Resume) -> Result<(), Unreadable> {
        let begun = self.begin_files(resume).await;
        let begun = match begun {
            Err(error) if error.io.is_some_and(|kind| is_full(&kind.into())) => {
                match self.reserve.give().await {
                    true => self.begin_files(resume).await,
                    false => Err(error),
                }
            }
            begun => begun,
        };
        begun?;
        // What cannot be removed now is released with the next flush.
        self.wal.release(self.manifest.flushed_seq()).await.ok();
        self.sweep_orphans().await;
        self.has_begun.set(true);
        Ok(())
    }

    /// Starts the commit loop.
    fn take_writes(self: &Rc<Self>) {
        if self.wal.held_bytes() > self.options.wal_bytes_kept() {
            self.freeze();
        }
        self.regulate();
        let store = Rc::downgrade(self);
        self.wal.set_relief(Rc::new(move || {
            store.upgrade().is_some_and(|store| store.makes_room())
        }));
        let store = Rc::downgrade(self);
        self.wal.set_leave(Box::new(move || {
            let store = store.upgrade().expect("the commit loop holds its store");
            Box::pin(async move { store.admit_fields().await })
        }));
        self.rt.spawn(Rc::clone(self).commit());
    }

    async fn begin_files(&self, resume: &mut Resume) -> Result<(), Unreadable> {
        // Free space first, because on a full disk the new files must fit where the unused ones were.
        let wal = self.dir.join("wal");
        resume
            .clear(&self.rt, &wal)
            .await
            .map_err(Unreadable::io(&wal))?;
        let manifest = self.manifest.begin_small().await;
        manifest.map_err(Unreadable::io(&self.dir))?;
        let sst = self.dir.join("sst");
        let made = self.rt.create_dir(&sst).await;
        made.map_err(Unreadable::io(&sst))?;
        // The WAL must know the free space before it allocates any.
        self.regulate();
        let log = self.wal.begin(resume).await;
        log.map_err(Unreadable::io(&wal))
    }

    /// Unlinks the files in `sst/` that the manifest does not list: leftovers of unfinished jobs, and corrupt tables
    /// whose gaps are closed. It may run only before the first job. A failure is harmless, because the next open tries
    /// again.
    async fn sweep_orphans(&self) {
        let sst = self.dir.join("sst");
        let Ok(names) = self.rt.list(&sst).await else {
            return;
        };
        let gaps = self.gaps();
        for name in names {
            let orphan = match table_id(&name) {
                Some(id) if gaps.iter().any(|gap| gap.id == id) => {
                    self.keep_aside(id).await;
                    false
                }
                Some(id) => !self.state.borrow().names_table(id),
                None => {
                    name.ends_with(TMP_SUFFIX) || gaps.is_empty() && name.ends_with(ASIDE_SUFFIX)
                }
            };
            if orphan && self.rt.remove(&sst.join(name)).await.is_err() {
                self.counters.unlink_failures.update(|count| count + 1);
            }
        }
    }
}

/// Returns true if a disk that fails writes with this error can still be read.
fn lets_read(kind: io::ErrorKind) -> bool {
    kind == io::ErrorKind::ReadOnlyFilesystem || is_full(&kind.into())
}
