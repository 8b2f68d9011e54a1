//! A notification that wakes a single waiting task on the same core.
//!
//! The task checks its condition and registers within one poll, and the code that changes the condition notifies it.
//! Nothing else runs on the core between the check and the registration, so no wake-up is lost. A notification without
//! a waiting task is not remembered: the state is in the condition, not in the [`Bell`].

use std::cell::Cell;
use std::task::{Context, Waker};

/// Holds the waker of at most one waiting task.
#[derive(Default)]
pub(crate) struct Bell {
    waiting: Cell<Option<Waker>>,
}

impl Bell {
    /// Makes the next notification wake the task of `cx`. Replaces any task that was registered before.
    pub(crate) fn register(&self, cx: &Context<'_>) {
        let waker = match self.waiting.take() {
            Some(waker) if waker.will_wake(cx.waker()) => waker,
            _ => cx.waker().clone(),
        };
        self.waiting.set(Some(waker));
    }

    /// Wakes the waiting task, if there is one.
    pub(crate) fn ring(&self) {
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

    struct Sleeper;

    impl Wake for Sleeper {
        fn wake(self: Arc<Self>) {}
    }

    #[test]
    fn a_ring_reaches_the_waiter_once() {
        let sleeper = Arc::new(Sleeper);
        let waker = Waker::from(Arc::clone(&sleeper));
        let bell = Bell::default();
        bell.ring();
        bell.register(&Context::from_waker(&waker));
        bell.register(&Context::from_waker(&waker));
        // The references belong to the test, its waker, and the single registered clone.
        assert_eq!(Arc::strong_count(&sleeper), 3);
        bell.ring();
        assert_eq!(Arc::strong_count(&sleeper), 2);
    }
}
