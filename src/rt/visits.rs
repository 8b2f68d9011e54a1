//! A semaphore that limits how many files a core opens temporarily, so that descriptors remain for operations that must
//! not fail.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// The number of permits. With two cores and the lowest descriptor limit at which they start, this leaves enough
/// descriptors for flushes and compactions.
const VISITS_MAX: usize = 4;

/// The limiter of one core, shared by all its tasks.
#[derive(Clone, Default)]
pub(in crate::rt) struct Visits(Rc<State>);

#[derive(Default)]
struct State {
    count: Cell<usize>,
    waiting: RefCell<VecDeque<Waker>>,
}

/// A permit to have one file open. It is released when dropped.
pub(in crate::rt) struct Visit(Rc<State>);

impl Visits {
    /// Waits until another file may be open.
    pub(in crate::rt) async fn begin(&self) -> Visit {
        let state = &self.0;
        poll_fn(|cx| {
            if state.count.get() >= VISITS_MAX {
                state.waiting.borrow_mut().push_back(cx.waker().clone());
                return Poll::Pending;
            }
            state.count.update(|count| count + 1);
            Poll::Ready(())
        })
        .await;
        Visit(Rc::clone(state))
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        self.0.count.update(|count| count - 1);
        // Wake all waiters, because a single one may have been dropped in the meantime.
        for waker in self.0.waiting.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Context;

    #[test]
    fn one_more_waits_until_another_ends() {
        let visits = Visits::default();
        let mut cx = Context::from_waker(Waker::noop());
        let mut begin = || {
            let mut visit = Box::pin(visits.begin());
            match visit.as_mut().poll(&mut cx) {
                Poll::Ready(visit) => Some(visit),
                Poll::Pending => None,
            }
        };
        let mut open: Vec<Visit> = (0..VISITS_MAX).filter_map(|_| begin()).collect();
        assert!(open.len() == VISITS_MAX && begin().is_none());
        open.pop();
        assert!(begin().is_some());
    }
}
