//! The coordinator's timers: request deadlines, hedged requests and delayed retries.

use std::time::Duration;

use super::{Coordinator, Pending};
use crate::base::time::Instant;
use crate::cluster::{read, write};
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, Timer};

use crate::node::shared::deadlines::pop_due;

/// The delay before a request is retried that failed only because this node has just started.
pub(super) const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(50);

impl Coordinator {
    /// Calls `begin` after `STARTUP_RETRY_DELAY`, to restart a request.
    pub(super) fn retry_later(&mut self, core: &Core, begin: impl FnOnce(&mut Coordinator, &mut Core) + 'static) {
        let ticket = self.pending.insert(Pending::Delayed(Box::new(begin)));
        core.shards.wake_after(STARTUP_RETRY_DELAY, CoordinatorTicket::Delayed(ticket).into());
    }

    pub(super) fn run_delayed(&mut self, core: &mut Core, ticket: u64) {
        if let Some(Pending::Delayed(begin)) = self.pending.remove(ticket) {
            begin(self, core);
        }
    }

    /// When [`Coordinator::poll_timers`] or the upkeep of history has work next.
    pub(crate) fn wake_at(&self, core: &mut Core) -> Option<Instant> {
        let requests = core.timers.next_at(|timer| match timer {
            Timer::Read(ticket) | Timer::Write(ticket) | Timer::LateReplicas(ticket) | Timer::SilentPeer(ticket) => {
                self.pending.get(ticket).is_some()
            }
            Timer::OwnPromise(ticket) => self.awaits_own_promise(ticket),
            Timer::Query(ticket) => self.queries.is_pending(ticket),
            Timer::ForwardedCas(ticket) => self.cas.is_forwarded(ticket),
            Timer::HeldCas => !self.cas.held.is_empty(),
            Timer::Scan(ticket) | Timer::LatePages(ticket) => self.scans.is_open(ticket),
        });
        [requests, self.past.upkeep.wake_at(), self.transactions.wake_at(&core.shards)].into_iter().flatten().min()
    }

    /// Handles all timers that are due.
    #[inline]
    pub(crate) fn poll_timers(&mut self, core: &mut Core, now: Instant) {
        self.transactions.poll(core, now);
        while let Some(timer) = pop_due(&mut core.timers.checks, now) {
            match timer {
                Timer::Read(ticket) => self.hedge_read(core, ticket, now),
                Timer::Write(ticket) => self.hedge_fast_path(core, ticket),
                Timer::LateReplicas(ticket) => self.on_replicas_late(core, ticket),
                Timer::SilentPeer(ticket) => self.on_peer_silent(core, ticket),
                Timer::OwnPromise(ticket) => self.on_own_promise_late(core, ticket),
                Timer::Query(ticket) => self.hedge_query(core, ticket),
                Timer::ForwardedCas(ticket) => self.with_cas(core, |cas, core| cas.check_proposer(core, ticket)),
                Timer::HeldCas => self.retry_held_cas(core, now),
                Timer::Scan(ticket) => self.scans.on_retry(core, ticket),
                Timer::LatePages(ticket) => self.scans.check_pages(core, ticket),
            }
        }
        while let Some(timer) = pop_due(&mut core.timers.deadlines, now) {
            match timer {
                Timer::Read(ticket) => self.on_read_event(core, ticket, read::Event::Deadline),
                Timer::Write(ticket) => self.on_write_event(core, ticket, write::Event::Deadline),
                Timer::Query(ticket) => self.finish_query(core, ticket),
                Timer::ForwardedCas(ticket) => self.with_cas(core, |cas, core| cas.abandon(core, ticket)),
                Timer::Scan(ticket) => self.scans.on_deadline(core, ticket),
                Timer::HeldCas
                | Timer::LatePages(_)
                | Timer::LateReplicas(_)
                | Timer::SilentPeer(_)
                | Timer::OwnPromise(_) => unreachable!("these are no deadlines"),
            }
        }
    }
}
