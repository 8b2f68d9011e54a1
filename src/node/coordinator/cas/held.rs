//! The requests that are held back from their proposer, because it is quiet or is taking a key over.

use std::time::Duration;

use super::forward::RoutedCas;
use crate::base::time::Instant;
use crate::node::coordinator::Coordinator;
use crate::node::core::Core;
use crate::node::messages::address::Timer;

/// The longest time after which a held request is routed again. The answer to a probe, or the end of an awaited round,
/// does that at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(in crate::node::coordinator) struct HeldRequests {
    /// In order of arrival.
    pub(super) requests: Vec<RoutedCas>,
    retry_at: Option<Instant>,
}

impl HeldRequests {
    pub(in crate::node::coordinator) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn push(&mut self, core: &mut Core, request: RoutedCas) {
        self.requests.push(request);
        self.retry_within(core, RETRY_INTERVAL);
    }

    /// Has the requests routed again in this iteration of the event loop, or in the next.
    pub(in crate::node::coordinator) fn retry_soon(&mut self, core: &mut Core) {
        self.retry_within(core, Duration::ZERO);
    }

    fn retry_within(&mut self, core: &mut Core, delay: Duration) {
        let due = core.now() + delay;
        if !self.is_empty() && self.retry_at.is_none_or(|at| due < at) {
            self.retry_at = Some(due);
            core.timers.schedule_check(due, Timer::HeldCas);
        }
    }
}

impl Coordinator {
    /// Routes the held requests again, if that is due.
    pub(in crate::node::coordinator) fn retry_held_cas(&mut self, core: &mut Core, now: Instant) {
        let held = &mut self.cas.held;
        if held.retry_at.take_if(|at| *at <= now).is_some() {
            for request in std::mem::take(&mut held.requests) {
                self.with_cas(core, |cas, core| cas.forward_if_alive(core, request));
            }
        }
    }
}
