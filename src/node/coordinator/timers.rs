//! The coordinator's timers: request deadlines, hedged requests, delayed retries and the timeouts of status requests.

use std::time::Duration;

use super::context::{RequestContext, Timer};
use super::{Coordinator, Pending};
use crate::base::time::Instant;
use crate::cluster::{read, write};
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::deadlines::pop_due;
use crate::node::shared::mailbox::ReplyTo;

/// The delay before a request is retried that failed only because this node has just started.
pub(super) const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(50);

impl Coordinator {
    /// Calls `begin` after `STARTUP_RETRY_DELAY`, to restart a request.
    pub(super) fn retry_later(&mut self, begin: impl FnOnce(&mut Coordinator) + 'static) {
        let ticket = self.pending.insert(Pending::Delayed(Box::new(begin)));
        self.shards.wake_after(STARTUP_RETRY_DELAY, ReplyTo::Request(ticket));
    }

    pub(super) fn run_delayed(&mut self, ticket: u64) {
        if let Some(Pending::Delayed(begin)) = self.pending.remove(ticket) {
            begin(self);
        }
    }

    /// The next time at which a deadline, hedged request, connection attempt or ping is due.
    pub(crate) fn wake_at(&mut self) -> Option<Instant> {
        let local = [
            self.admin.wake_at(),
            self.watches.tick_at,
            self.past.upkeep.wake_at(),
            self.transactions.wake_at(&self.shards),
            self.shards.subscribers_due_at(),
        ];
        let local = local.into_iter().flatten().min();
        let Some(cluster) = &mut self.cluster else {
            return local;
        };
        let is_pending = |timer| match timer {
            Timer::Request(ticket) => self.pending.get(ticket).is_some(),
            Timer::Query(ticket) => self.queries.is_pending(ticket),
            Timer::ForwardedCas(ticket) => self.cas.is_forwarded(ticket),
            Timer::Scan(ticket) => self.scans.is_open(ticket),
        };
        // Most requests are finished long before their deadline.
        for queue in [&mut cluster.deadlines, &mut cluster.hedges] {
            while queue.front().is_some_and(|timer| !is_pending(timer.1)) {
                queue.pop_front();
            }
        }
        [
            local,
            cluster.deadlines.front().map(|(at, _)| *at),
            cluster.hedges.front().map(|(at, _)| *at),
            cluster.reconfig.wake_at(),
            Some(cluster.members.peers.wake_at()),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Handles all timers that are due.
    pub(crate) fn poll_timers(&mut self) {
        let now = self.now();
        if self.admin.wake_at().is_some_and(|at| at <= now) {
            self.with_admin(|admin, core| admin.poll_timers(core, now));
        }
        let (watches, mut core) = self.watches();
        watches.poll(&mut core, now);
        self.shards.poll_subscribers(now);
        self.transactions.poll(&RequestContext::new(&mut self.shards, &mut self.cluster), now);
        while let Some(timer) = self.cluster.as_mut().and_then(|cluster| pop_due(&mut cluster.hedges, now)) {
            match timer {
                Timer::Query(ticket) => self.hedge_query(ticket),
                Timer::Request(ticket) => self.hedge_read(ticket, now),
                Timer::Scan(ticket) => {
                    let (scans, mut core) = self.scans();
                    scans.on_retry(&mut core, ticket);
                }
                Timer::ForwardedCas(ticket) => self.with_cas(|cas, core| cas.check_proposer(core, ticket)),
            }
        }
        while let Some(timer) = self.cluster.as_mut().and_then(|cluster| pop_due(&mut cluster.deadlines, now)) {
            match timer {
                Timer::Request(ticket) => match self.pending.get(ticket) {
                    Some(Pending::Write(_)) => self.on_write_event(ticket, write::Event::Deadline),
                    Some(Pending::Read(_)) => self.on_read_event(ticket, read::Event::Deadline),
                    _ => {}
                },
                Timer::Query(ticket) => self.finish_query(ticket),
                Timer::ForwardedCas(ticket) => {
                    self.with_cas(|cas, core| cas.on_forwarded_response(core, ticket, PeerResponse::Lost))
                }
                Timer::Scan(ticket) => {
                    let (scans, mut core) = self.scans();
                    scans.on_deadline(&mut core, ticket);
                }
            }
        }
    }
}
