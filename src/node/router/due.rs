//! The coordinator's timers: request deadlines, hedged requests, delayed retries and the timeouts of status requests.

use std::collections::VecDeque;
use std::time::Duration;

use super::{Router, Waiting};
use crate::base::time::Instant;
use crate::cluster::{read, write};
use crate::node::mailbox::Asker;
use crate::node::peer::links::Heard;

/// The time after which an unanswered read or quorum query is also sent to further replicas.
const HEDGE_AFTER: Duration = Duration::from_millis(20);
/// The delay before a request is retried that failed only because this node has just started.
const EARLY_PAUSE: Duration = Duration::from_millis(50);

impl Router {
    /// True if this node has just started. A replica may then report itself as bootstrapping only because it has not
    /// heard from this node yet.
    pub(super) fn is_early(&self) -> bool {
        self.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.members.peers.is_new())
    }

    /// Calls `begin` after `EARLY_PAUSE`, to restart a request.
    pub(super) fn again_soon(&mut self, begin: impl FnOnce(&mut Router) + 'static) {
        let ticket = self.waiting.insert(Waiting::Paused(Box::new(begin)));
        self.shards.wake_after(EARLY_PAUSE, Asker::Request(ticket));
    }

    pub(super) fn resume(&mut self, ticket: u64) {
        if let Some(Waiting::Paused(begin)) = self.waiting.remove(ticket) {
            begin(self);
        }
    }

    /// The next time at which a deadline, hedged request, anti-entropy step, connection attempt or ping is due.
    pub(crate) fn wake_at(&mut self) -> Option<Instant> {
        let survey = self.surveys.front().map(|(at, _)| *at);
        let own = [survey, self.watches.tick_at, self.shards.followers_due_at()];
        let own = own.into_iter().flatten().min();
        let Some(cluster) = &mut self.cluster else {
            return own;
        };
        // Most requests are finished long before their deadline.
        for queue in [&mut cluster.deadlines, &mut cluster.hedges] {
            while queue
                .front()
                .is_some_and(|(_, ticket)| self.waiting.get(*ticket).is_none())
            {
                queue.pop_front();
            }
        }
        let front = |queue: &VecDeque<(Instant, u64)>| queue.front().map(|(at, _)| *at);
        [
            own,
            front(&cluster.deadlines),
            front(&cluster.hedges),
            Some(cluster.healing.wake_at()),
            cluster.changing.wake_at(),
            Some(cluster.members.peers.wake_at()),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Handles all timers that are due.
    pub(crate) fn look_at_dues(&mut self) {
        let now = self.now();
        self.end_surveys(now);
        self.look_at_watches(now);
        self.shards.look_at_followers(now);
        while let Some(ticket) = self
            .cluster
            .as_mut()
            .and_then(|cluster| due(&mut cluster.hedges, now))
        {
            match self.waiting.get(ticket) {
                Some(Waiting::Canvass(_)) => self.widen_canvass(ticket),
                _ => self.on_read(ticket, read::Event::Hedge),
            }
        }
        while let Some(ticket) = self
            .cluster
            .as_mut()
            .and_then(|cluster| due(&mut cluster.deadlines, now))
        {
            match self.waiting.get(ticket) {
                Some(Waiting::Writing(_)) => self.on_write(ticket, write::Event::Deadline),
                Some(Waiting::Reading(_)) => self.on_read(ticket, read::Event::Deadline),
                Some(Waiting::Canvass(_)) => self.end_canvass(ticket),
                Some(Waiting::Forwarded(_)) => self.on_forwarded(ticket, Heard::Lost),
                _ => self.on_scan_overdue(ticket),
            }
        }
    }

    /// Like [`Router::set_deadline`], and also schedules a hedged request after `HEDGE_AFTER`.
    pub(super) fn set_hedged_deadline(&mut self, ticket: u64) {
        let now = self.now();
        if let Some(cluster) = &mut self.cluster {
            cluster
                .deadlines
                .push_back((now + cluster.members.config.timeout, ticket));
            cluster.hedges.push_back((now + HEDGE_AFTER, ticket));
        }
    }

    /// Sets the deadline of the request with this ticket to `NETWORK_TIMEOUT` from now.
    pub(super) fn set_deadline(&mut self, ticket: u64) {
        let now = self.now();
        if let Some(cluster) = &mut self.cluster {
            cluster
                .deadlines
                .push_back((now + cluster.members.config.timeout, ticket));
        }
    }
}

/// Removes and returns the first ticket of the queue if it is due.
pub(super) fn due(queue: &mut VecDeque<(Instant, u64)>, now: Instant) -> Option<u64> {
    let &(at, ticket) = queue.front()?;
    (at <= now).then(|| {
        queue.pop_front();
        ticket
    })
}
