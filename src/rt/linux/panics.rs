//! A panic on a core or on one of its I/O threads aborts the process, even where panics unwind, as they do in tests.
//! Otherwise only that thread would end, and its shards would stop responding.

use std::future::{Future, poll_fn};
use std::pin::pin;

/// Aborts the process if it is dropped by a panic.
pub(super) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

/// Aborts the process if `task` panics, before the executor can catch the panic.
pub(super) async fn abort_on_panic<T>(task: impl Future<Output = T>) -> T {
    let mut task = pin!(task);
    poll_fn(|cx| {
        let _abort = AbortOnPanic;
        task.as_mut().poll(cx)
    })
    .await
}
