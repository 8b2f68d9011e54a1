//! A read-only memory map of an entire file, for recovery and for offline commands.

#![expect(unsafe_code, reason = "a memory map has no safe wrapper")]

mod sigbus;

use std::io;
use std::path::Path;

use rustix::fs::{Advice, fadvise};

use self::sigbus::SigbusGuard;
use super::paths::with_context;
use super::usage::memory_page_bytes;

/// A memory-mapped file. A page that the disk cannot deliver ends the process with a message (`sigbus.rs`).
pub(in crate::rt) struct Mapped {
    map: memmap2::Mmap,
    _sigbus_guard: SigbusGuard,
}

impl Mapped {
    #[expect(clippy::disallowed_methods, reason = "files are rt's business")]
    pub(super) fn open(path: &Path) -> io::Result<Mapped> {
        let file = std::fs::File::open(path).map_err(|error| with_context("open", path, &error))?;
        // Without direct I/O, a page whose write has failed stays in the page cache as if it were on the disk.
        fadvise(&file, 0, None, Advice::DontNeed).unwrap_or_default();
        let sigbus_guard = SigbusGuard::begin(path);
        // The map is private because some FUSE file systems refuse shared ones.
        // SAFETY: the folder is locked by this process (locks.rs) and a file is mapped only in recovery, before
        // anything writes to it or truncates it; the map outlives the descriptor by design of mmap.
        let map = unsafe { memmap2::MmapOptions::new().map_copy_read_only(&file) }?;
        // The file is read once, from start to end.
        map.advise(memmap2::Advice::Sequential).unwrap_or_default();
        Ok(Mapped { map, _sigbus_guard: sigbus_guard })
    }

    pub(in crate::rt) fn as_slice(&self) -> &[u8] {
        &self.map
    }

    pub(in crate::rt) fn release_before(&self, upto: usize) {
        let advice = memmap2::UncheckedAdvice::DontNeed;
        let pages = upto - upto % memory_page_bytes();
        // SAFETY: the map is read-only and of a file that does not change: a page that is read again is the same.
        let released = unsafe { self.map.unchecked_advise_range(advice, 0, pages) };
        released.unwrap_or_default();
    }
}
