//! A thread that gives freed memory back to the system.
//!
//! The allocator keeps what was freed for the next allocation: after a burst of large values that may be a gigabyte
//! which nobody uses. Giving it back takes milliseconds, so no serving core does it.

#![cfg_attr(
    target_env = "gnu",
    expect(unsafe_code, reason = "calls of the allocator")
)]

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// Between a wish and its fulfilment, so that one call serves all wishes of a burst, and a busy node does not give away
/// what it needs again at once.
const PAUSE: Duration = Duration::from_secs(2);

/// Larger buffers go back at once after [`keep_little`].
#[cfg(target_env = "gnu")]
const KEPT_BYTES_MAX: libc::c_int = 128 << 10;

/// Where cores say that they have freed much.
#[derive(Clone)]
pub(super) struct Heap(SyncSender<()>);

impl Heap {
    /// Starts the thread, which ends with the last handle. Without it the node merely takes more memory.
    pub(super) fn start() -> Heap {
        let (wish, wishes) = sync_channel(1);
        let thread = std::thread::Builder::new().name("heap".into());
        drop(thread.spawn(move || serve(&wishes)));
        Heap(wish)
    }

    pub(super) fn trim(&self) {
        // Full: the thread has been asked already.
        self.0.try_send(()).unwrap_or_default();
    }
}

#[expect(clippy::disallowed_methods, reason = "this thread serves no core")]
fn serve(wishes: &Receiver<()>) {
    while wishes.recv().is_ok() {
        std::thread::sleep(PAUSE);
        while wishes.try_recv().is_ok() {}
        trim();
    }
}

/// Has large buffers go back to the system as soon as they are freed. The allocator would keep them and cut them up,
/// which takes up to twice the memory that is in use. It costs time, so it is for nodes with little memory.
#[cfg(target_env = "gnu")]
pub fn keep_little() {
    // SAFETY: it takes no pointers; a value that is refused changes nothing.
    unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, KEPT_BYTES_MAX) };
}

/// Other allocators decide for themselves.
#[cfg(not(target_env = "gnu"))]
pub fn keep_little() {}

#[cfg(target_env = "gnu")]
fn trim() {
    // SAFETY: it takes no pointers, and the allocator locks what it works on.
    unsafe { libc::malloc_trim(0) };
}

/// Other allocators decide for themselves.
#[cfg(not(target_env = "gnu"))]
fn trim() {}
