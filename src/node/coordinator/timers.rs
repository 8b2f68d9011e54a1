//! The coordinator's timers: request deadlines, hedged requests, delayed retries and the timeouts of status requests.

use std::time::Duration;

use super::{Coordinator, Pending};
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::{read, write};
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::counters::Metric;
use crate::node::shared::deadlines::pop_due;
use crate::node::shared::mailbox::ReplyTo;

/// The delay before a request is retried that failed only because this node has just started.
const STARTUP_RETRY_DELAY: Duration = Duration::from_millis(50);

/// What a deadline belongs to, with its ticket.
#[derive(Clone, Copy)]
pub(super) enum Timer {
    Request(u64),
    Scan(u64),
}

impl Coordinator {
    /// True if this node has just started. A replica may then report itself as bootstrapping only because it has not
    /// heard from this node yet.
    pub(super) fn has_just_started(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.members.peers.has_just_started())
    }

    /// Calls `begin` after `STARTUP_RETRY_DELAY`, to restart a request.
    pub(super) fn retry_later(&mut self, begin: impl FnOnce(&mut Coordinator) + 'static) {
        let ticket = self.pending.insert(Pending::Delayed(Box::new(begin)));
        self.shards
            .wake_after(STARTUP_RETRY_DELAY, ReplyTo::Request(ticket));
    }

    pub(super) fn run_delayed(&mut self, ticket: u64) {
        if let Some(Pending::Delayed(begin)) = self.pending.remove(ticket) {
            begin(self);
        }
    }

    /// The next time at which a deadline, hedged request, anti-entropy step, connection attempt or ping is due.
    pub(crate) fn wake_at(&mut self) -> Option<Instant> {
        let local = [
            self.admin.wake_at(),
            self.watches.tick_at,
            self.shards.subscribers_due_at(),
        ];
        let local = local.into_iter().flatten().min();
        let Some(cluster) = &mut self.cluster else {
            return local;
        };
        // Most requests are finished long before their deadline.
        let is_finished = |ticket| self.pending.get(ticket).is_none();
        while cluster
            .deadlines
            .front()
            .is_some_and(|(_, timer)| match *timer {
                Timer::Request(ticket) => is_finished(ticket),
                Timer::Scan(ticket) => !self.scans.is_open(ticket),
            })
        {
            cluster.deadlines.pop_front();
        }
        while cluster
            .hedges
            .front()
            .is_some_and(|(_, ticket)| is_finished(*ticket))
        {
            cluster.hedges.pop_front();
        }
        [
            local,
            cluster.deadlines.front().map(|(at, _)| *at),
            cluster.hedges.front().map(|(at, _)| *at),
            Some(cluster.repair.wake_at()),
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
        while let Some(ticket) = self
            .cluster
            .as_mut()
            .and_then(|cluster| pop_due(&mut cluster.hedges, now))
        {
            match self.pending.get(ticket) {
                Some(Pending::QuorumQuery(_)) => {
                    if self.widen_query(ticket) {
                        self.count_hedge();
                    }
                }
                _ => self.on_read_event(ticket, read::Event::Hedge),
            }
        }
        while let Some(timer) = self
            .cluster
            .as_mut()
            .and_then(|cluster| pop_due(&mut cluster.deadlines, now))
        {
            match timer {
                Timer::Request(ticket) => self.on_deadline(ticket),
                Timer::Scan(ticket) => {
                    let (scans, mut core) = self.scans();
                    scans.on_deadline(&mut core, ticket);
                }
            }
        }
    }

    fn on_deadline(&mut self, ticket: u64) {
        match self.pending.get(ticket) {
            Some(Pending::Write(_)) => self.on_write_event(ticket, write::Event::Deadline),
            Some(Pending::Read(_)) => self.on_read_event(ticket, read::Event::Deadline),
            Some(Pending::QuorumQuery(_)) => self.finish_query(ticket),
            Some(Pending::ForwardedCas(_)) => {
                self.on_forwarded_response(ticket, PeerResponse::Lost)
            }
            _ => {}
        }
    }

    /// Like [`Coordinator::set_deadline`], and also schedules a hedged request for when the replicas `asked` are late.
    pub(super) fn set_hedged_deadline(
        &mut self,
        ticket: u64,
        now: Instant,
        asked: impl Iterator<Item = NodeId>,
    ) {
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        let timeout = cluster.members.config.timeout;
        cluster
            .deadlines
            .push_back((now + timeout, Timer::Request(ticket)));
        let delay = cluster.members.peers.latencies.start_request(asked);
        let due = now + delay.min(timeout / 2);
        let place = cluster.hedges.partition_point(|(at, _)| *at <= due);
        cluster.hedges.insert(place, (due, ticket));
    }

    /// Counts a hedged request that has been sent.
    pub(super) fn count_hedge(&mut self) {
        self.shards.counters.count(Metric::Hedges);
        if let Some(cluster) = &mut self.cluster {
            cluster.members.peers.latencies.on_hedge();
        }
    }

    /// Sets the deadline of the request with this ticket to `NETWORK_TIMEOUT` from now.
    pub(super) fn set_deadline(&mut self, ticket: u64) {
        let now = self.now();
        if let Some(cluster) = &mut self.cluster {
            cluster
                .deadlines
                .push_back((now + cluster.members.config.timeout, Timer::Request(ticket)));
        }
    }
}
