//! Long-lived handles on read-only files, of which there may be more than the process can keep open.
//!
//! ```text
//!  descriptors   0 ───────────────────────┬──────────── limit / 4 ┬────── the rest ── limit
//!                cores, logs, tables      │ + clients             │ + what is open for a moment: flush, compaction,
//!                                         │                       │   reads of the tables beyond
//! ```
//!
//! The kernel assigns the lowest free descriptor, so a descriptor's number shows how many are in use. A file whose
//! descriptor is in the first range above stays open. Any other file is opened for each read.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::disk::IoClass;
use super::file::{File, Mode};
use super::semaphore::Permits;
use super::{Inner, Rt};

/// A handle on a read-only file. The file must not be renamed or removed, because it may be reopened by its path.
pub(crate) struct ReadHandle {
    rt: Rt,
    path: PathBuf,
    len: u64,
    /// The open file, or `None` if the file is opened for each read.
    cached: RefCell<Option<Rc<File>>>,
}

impl Rt {
    /// Opens `path` for reading, now and later.
    pub(crate) async fn open_reader(&self, path: &Path) -> io::Result<ReadHandle> {
        let mut reader = ReadHandle { rt: self.clone(), path: path.to_owned(), len: 0, cached: RefCell::default() };
        let len = reader.file().await?.0.len();
        reader.len = len;
        Ok(reader)
    }
}

impl ReadHandle {
    /// Length in bytes, as found at open.
    #[must_use]
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// As [`File::read_at`].
    pub(crate) async fn read_at(&self, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        self.read_as(IoClass::Read, pos, len).await
    }

    pub(crate) async fn read_as(&self, class: IoClass, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        let (file, _permit) = self.file().await?;
        file.read_as(class, pos, len).await
    }

    /// As [`File::inspect`].
    pub(crate) fn inspect(&self, pos: u64, len: usize) -> Option<Vec<u8>> {
        self.cached.borrow().as_ref()?.inspect(pos, len)
    }

    /// Returns the open file. If it cannot stay open, also returns the permit that must be held until it is closed.
    async fn file(&self) -> io::Result<(Rc<File>, Option<Permits<'_>>)> {
        if let Some(file) = &*self.cached.borrow() {
            return Ok((Rc::clone(file), None));
        }
        let permit = match &self.rt.0 {
            Inner::Linux(core) => Some(core.temporary_files().acquire(1).await),
            Inner::Sim(_) => None,
        };
        let file = Rc::new(self.rt.open(&self.path, Mode::Read).await?);
        if file.may_stay_open() {
            self.cached.replace(Some(Rc::clone(&file)));
            return Ok((file, None));
        }
        Ok((file, permit))
    }
}
