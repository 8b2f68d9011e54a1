//! Files that are read for as long as the process runs, of which there may be more than it can keep open.
//!
//! ```text
//!  descriptors   0 ───────────────────────┬──────────── limit / 4 ┬────── the rest ── limit
//!                cores, logs, tables      │ + clients             │ + what is open for a moment: flush, compaction,
//!                                         │                       │   reads of the tables beyond
//! ```
//!
//! The system gives out the lowest free descriptor. So its number tells how many are in use, without any counting: a
//! file whose descriptor lies in the first part stays open, any other is opened for each read.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::file::{File, Mode};
use super::visits::Visit;
use super::{Inner, Rt};

/// A file for reading. It must keep its name.
pub struct Reader {
    rt: Rt,
    path: PathBuf,
    len: u64,
    /// `None`: it is opened for each read.
    kept: RefCell<Option<Rc<File>>>,
}

impl Rt {
    /// Opens `path` for reading, now and later.
    pub async fn open_reader(&self, path: &Path) -> io::Result<Reader> {
        let mut reader = Reader {
            rt: self.clone(),
            path: path.to_owned(),
            len: 0,
            kept: RefCell::default(),
        };
        reader.len = reader.file().await?.0.len();
        Ok(reader)
    }
}

impl Reader {
    /// Length in bytes, as found at open.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// As [`File::read_at`].
    pub async fn read_at(&self, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        let (file, _visit) = self.file().await?;
        file.read_at(pos, len).await
    }

    /// The open file, and the right to have it open if it does not stay so.
    async fn file(&self) -> io::Result<(Rc<File>, Option<Visit>)> {
        if let Some(file) = &*self.kept.borrow() {
            return Ok((Rc::clone(file), None));
        }
        let visit = match &self.rt.0 {
            Inner::Linux(core) => Some(core.visits().begin().await),
            Inner::Sim(_) => None,
        };
        let file = Rc::new(self.rt.open(&self.path, Mode::Read).await?);
        if file.may_stay_open() {
            self.kept.replace(Some(Rc::clone(&file)));
            return Ok((file, None));
        }
        Ok((file, visit))
    }
}
