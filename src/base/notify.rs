//! A notification that wakes a single waiting task on the same core.
//!
//! The task checks its condition and registers within one poll, and the code that changes the condition notifies it.
//! Nothing else runs on the core between the check and the registration, so no wake-up is lost. A notification without
//! a waiting task is not remembered: the state is in the condition, not in the [`Notify`].

use std::cell::Cell;
use std::task::{Context, Waker};

/// Holds the waker of at most one waiting task.
#[derive(Default)]
pub(crate) struct Notify {
    waiting: Cell<Option<Waker>>,
}

impl Notify {
    /// Makes the next notification wake the task of `cx`. Replaces any task that was registered before.
    pub(crate) fn register(&self, cx: &Context<'_>) {
        let waker = match self.waiting.take() {
            Some(waker) if waker.will_wake(cx.waker()) => waker,
            _ => cx.waker().clone(),
        };
        self.waiting.set(Some(waker));
    }

    /// Wakes the waiting task, if there is one.
    pub(crate) fn notify(&self) {
        if let Some(waker) = self.waiting.take() {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;

    struct NoopWaker;

    #[expect(clippy::manual_noop_waker, reason = "the test counts its references")]
    impl Wake for NoopWaker {
        fn wake(self: Arc<Self>) {}
    }

    #[test]
    fn notify_wakes_the_registered_task_once() {
        let noop = Arc::new(NoopWaker);
        let waker = Waker::from(Arc::clone(&noop));
        let notify = Notify::default();
        notify.notify();
        notify.register(&Context::from_waker(&waker));
        notify.register(&Context::from_waker(&waker));
        // The references belong to the test, its waker, and the single registered clone.
        assert_eq!(Arc::strong_count(&noop), 3);
        notify.notify();
        assert_eq!(Arc::strong_count(&noop), 2);
    }
}
