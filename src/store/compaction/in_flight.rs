//! A future that runs in its own task until its result is needed, such as the next read or the last write of a merge.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use crate::base::notify::Notify;
use crate::rt::Rt;

/// A handle to a spawned task and its result. If the handle is dropped, the task still runs to completion.
pub(crate) struct InFlight<T>(Rc<ResultSlot<T>>);

struct ResultSlot<T> {
    result: Cell<Option<T>>,
    /// Notified when the result is available.
    done: Notify,
}

impl<T: 'static> InFlight<T> {
    /// Spawns `work`. It starts to run when the caller next awaits something.
    pub(crate) fn start(rt: &Rt, work: impl Future<Output = T> + 'static) -> InFlight<T> {
        let slot = Rc::new(ResultSlot { result: Cell::new(None), done: Notify::default() });
        let task = Rc::clone(&slot);
        rt.spawn(async move {
            task.result.set(Some(work.await));
            task.done.notify();
        });
        InFlight(slot)
    }

    /// Waits for the task to finish, and returns its result.
    pub(crate) async fn join(self) -> T {
        poll_fn(|cx| match self.0.result.take() {
            Some(result) => Poll::Ready(result),
            None => {
                self.0.done.register(cx);
                Poll::Pending
            }
        })
        .await
    }
}
