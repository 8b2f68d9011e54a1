//! The requests that are held back from their proposer, because it may not be relied on or is taking a key over.
//!
//! A held request is routed again when a probe is answered, when an awaited round ends, and every `RECHECK_INTERVAL`.
//! It fails once it has been held for `NETWORK_TIMEOUT` in all, however many members and proposers it has passed.

use std::time::Duration;

use super::Cas;
use super::forward::RoutedCas;
use crate::base::limits::HELD_FOR_PROPOSERS_MAX;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::standing::RECHECK_INTERVAL;
use crate::node::coordinator::Coordinator;
use crate::node::core::Core;
use crate::node::messages::address::Timer;
use crate::node::shared::failure::Failure;

#[derive(Default)]
pub(in crate::node::coordinator) struct HeldRequests {
    /// In order of arrival.
    pub(super) requests: Vec<HeldRequest>,
    retry_at: Option<Instant>,
}

pub(super) struct HeldRequest {
    pub request: RoutedCas,
    /// When the request was last routed.
    pub since: Instant,
    /// The member that it waits for. `None` stands for a round of this node.
    pub awaited: Option<NodeId>,
}

impl HeldRequests {
    pub(in crate::node::coordinator) fn is_empty(&self) -> bool {
        self.requests.is_empty()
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

impl Cas {
    /// Holds a request back for a member or for a round of this node. It fails instead if a limit is reached.
    pub(super) fn hold(&mut self, core: &mut Core, request: RoutedCas, awaited: Option<NodeId>) {
        let has_time = request.cas.held_for < core.replicas().timeout();
        if has_time && self.held.requests.len() < HELD_FOR_PROPOSERS_MAX {
            self.held.requests.push(HeldRequest { request, since: core.now(), awaited });
            return self.held.retry_within(core, RECHECK_INTERVAL);
        }
        // A sender whose request has time left would take it to a second proposer after any refusal but `Contended`.
        let could_move_on = has_time && request.cas.forwarded_by.is_some();
        match awaited {
            Some(node) if !could_move_on => self.give_up_on(core, &request, node),
            _ => self.fail(&request, Failure::Contended),
        };
    }
}

impl Coordinator {
    /// Routes the held requests again, if that is due.
    pub(in crate::node::coordinator) fn retry_held_cas(&mut self, core: &mut Core, now: Instant) {
        let held = &mut self.cas.held;
        if held.retry_at.take_if(|at| *at <= now).is_some() {
            for HeldRequest { mut request, since, .. } in std::mem::take(&mut held.requests) {
                request.cas.held_for += now.since(since);
                self.with_cas(core, |cas, core| cas.forward_if_alive(core, request));
            }
        }
    }
}
