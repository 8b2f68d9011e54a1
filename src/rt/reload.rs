//! Reloading of files while the node serves: one thread polls the files and publishes their parsed content to the
//! cores.
//!
//! No core reads the files, because a file system may block. Checking a [`Latest`] costs a core one atomic load. The
//! core takes the lock only after a change, to clone the value.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "one of the places where cores share memory, and its thread"
)]

use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A shared value that is occasionally replaced. Each clone tracks which version it has seen.
#[derive(Clone, Debug)]
pub(crate) struct Latest<T> {
    shared: Arc<(AtomicU64, Mutex<T>)>,
    seen: u64,
}

impl<T: Clone> Latest<T> {
    pub(crate) fn new(value: T) -> Latest<T> {
        Latest { shared: Arc::new((AtomicU64::new(1), Mutex::new(value))), seen: 0 }
    }

    pub(crate) fn get(&self) -> T {
        self.shared.1.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, value: T) {
        *self.shared.1.lock().unwrap_or_else(PoisonError::into_inner) = value;
        self.shared.0.fetch_add(1, Ordering::Release);
    }

    /// The value, unless this handle has returned it before.
    pub(crate) fn changed(&mut self) -> Option<T> {
        let version = self.shared.0.load(Ordering::Acquire);
        (std::mem::replace(&mut self.seen, version) != version).then(|| self.get())
    }
}

/// A fingerprint of a file's metadata. It changes when the file is written, replaced, or given another mode or owner.
/// Symbolic links are followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileFingerprint(Option<(u64, u64, i64, i64)>);

impl FileFingerprint {
    #[must_use]
    pub(crate) fn of(path: &str) -> FileFingerprint {
        let file = std::fs::metadata(path).ok();
        FileFingerprint(file.map(|metadata| (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec())))
    }
}

/// Calls `poll` repeatedly, with `pause` between the calls, on a thread that ends with the process.
pub(crate) fn start(pause: Duration, mut poll: impl FnMut() + Send + 'static) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("reload".to_string());
    let started = thread.spawn(move || {
        loop {
            poll();
            std::thread::sleep(pause);
        }
    });
    started.map(drop)
}
