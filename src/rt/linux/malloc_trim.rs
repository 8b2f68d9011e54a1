//! A thread that returns freed heap memory to the operating system.
//!
//! The allocator keeps freed memory for later allocations, which after a burst of large values can be a gigabyte.
//! Returning it takes milliseconds, so no serving core does it.

#![cfg_attr(target_env = "gnu", expect(unsafe_code, reason = "calls of the allocator"))]

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// The delay between a request and the trim. One trim then serves all requests of a burst, and a busy node does not
/// release memory that it needs again immediately.
const PAUSE: Duration = Duration::from_secs(2);

/// After [`keep_little`], buffers above this size are returned to the operating system as soon as they are freed.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD_BYTES: libc::c_int = 128 << 10;

/// After [`keep_buffers`], freed buffers up to this size are reused, and each core keeps up to twice as much.
const KEPT_BUFFER_BYTES: usize = 8 << 20;

/// The handle through which cores request a trim after freeing a lot of memory.
#[derive(Clone)]
pub(super) struct HeapTrimmer(SyncSender<()>);

impl HeapTrimmer {
    /// Starts the thread, which ends with the last handle. Without it the node merely takes more memory.
    pub(super) fn start() -> HeapTrimmer {
        let (sender, requests) = sync_channel(1);
        let thread = std::thread::Builder::new().name("heap".into());
        drop(thread.spawn(move || serve(&requests)));
        HeapTrimmer(sender)
    }

    pub(super) fn trim(&self) {
        // A full channel means that a request is already pending.
        self.0.try_send(()).unwrap_or_default();
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread serves no core")]
fn serve(requests: &Receiver<()>) {
    while requests.recv().is_ok() {
        std::thread::sleep(PAUSE);
        while requests.try_recv().is_ok() {}
        trim();
    }
}

/// Makes the allocator return large buffers to the operating system as soon as they are freed. Otherwise it keeps and
/// splits them, which takes up to twice the memory in use. This costs time, so it is meant for nodes with little
/// memory.
#[cfg(target_env = "gnu")]
pub(crate) fn keep_little() {
    // SAFETY: it takes no pointers; a value that is refused changes nothing.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES) };
}

/// Does nothing: only glibc's allocator has this setting.
#[cfg(not(target_env = "gnu"))]
pub(crate) fn keep_little() {}

/// Makes the allocator reuse the buffers of long scans. Their page faults would take 7 % of a node's time, and most of
/// an export's. glibc raises its thresholds to the largest buffer that was freed. `mallopt` would also keep them from
/// rising further.
pub(crate) fn keep_buffers() {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(KEPT_BUFFER_BYTES)));
}

#[cfg(target_env = "gnu")]
fn trim() {
    // SAFETY: it takes no pointers, and the allocator locks what it works on.
    unsafe { libc::malloc_trim(0) };
}

/// Does nothing: only glibc's allocator has `malloc_trim`.
#[cfg(not(target_env = "gnu"))]
fn trim() {}
