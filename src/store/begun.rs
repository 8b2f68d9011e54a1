//! A future that runs in its own task until its result is needed, such as the next read or the last write of a merge.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use crate::base::bell::Bell;
use crate::rt::Rt;

/// A handle to a spawned task and its result. If the handle is dropped, the task still runs to completion.
pub(crate) struct Begun<T>(Rc<Place<T>>);

struct Place<T> {
    result: Cell<Option<T>>,
    /// Notified when the result is available.
    done: Bell,
}

impl<T: 'static> Begun<T> {
    /// Spawns `work`. It starts to run when the caller next awaits something.
    pub(crate) fn start(rt: &Rt, work: impl Future<Output = T> + 'static) -> Begun<T> {
        let place = Rc::new(Place {
            result: Cell::new(None),
            done: Bell::default(),
        });
        let task = Rc::clone(&place);
        rt.spawn(async move {
            task.result.set(Some(work.await));
            task.done.ring();
        });
        Begun(place)
    }

    /// Waits for the task to finish, and returns its result.
    pub(crate) async fn end(self) -> T {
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
