//! A semaphore that limits how many files a core opens temporarily, so that descriptors remain for operations that must
//! not fail.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// The number of permits. With two cores and the lowest descriptor limit at which they start, this leaves enough
/// descriptors for flushes and compactions.
const PERMITS_MAX: usize = 4;

/// The limiter of one core, shared by all its tasks.
#[derive(Clone, Default)]
pub(super) struct FdLimiter(Rc<State>);

#[derive(Default)]
struct State {
    count: Cell<usize>,
    waiting: RefCell<VecDeque<Waker>>,
}

/// A permit to have one file open. It is released when dropped.
pub(super) struct FdPermit(Rc<State>);

impl FdLimiter {
    /// Waits until another file may be open.
    pub(super) async fn acquire(&self) -> FdPermit {
        let state = &self.0;
        poll_fn(|cx| {
            if state.count.get() >= PERMITS_MAX {
                state.waiting.borrow_mut().push_back(cx.waker().clone());
                return Poll::Pending;
            }
            state.count.update(|count| count + 1);
            Poll::Ready(())
        })
        .await;
        FdPermit(Rc::clone(state))
    }
}

impl Drop for FdPermit {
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
    fn acquire_waits_until_a_permit_is_released() {
        let limiter = FdLimiter::default();
        let mut cx = Context::from_waker(Waker::noop());
        let mut acquire = || {
            let mut visit = Box::pin(limiter.acquire());
            match visit.as_mut().poll(&mut cx) {
                Poll::Ready(visit) => Some(visit),
                Poll::Pending => None,
            }
        };
        let mut open: Vec<FdPermit> = (0..PERMITS_MAX).filter_map(|_| acquire()).collect();
        assert!(open.len() == PERMITS_MAX && acquire().is_none());
        open.pop();
        assert!(acquire().is_some());
    }
}
