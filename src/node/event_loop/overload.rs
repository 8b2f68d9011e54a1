//! The part of the event loop that reviews the limits of an overloaded core.

use super::EventLoop;
use crate::base::limits::OVERLOAD_REVIEW_INTERVAL;
use crate::node::api::overload::{ClusterTimes, Overload};
use crate::node::coordinator::Coordinator;

pub(super) fn for_core(coordinator: &Coordinator) -> Overload {
    let times = coordinator.cluster.as_ref().map(|cluster| {
        let config = &cluster.members.config;
        ClusterTimes { hedge_delay_max: config.hedge_delay_max(), network_timeout: config.timeout }
    });
    Overload::new(coordinator.controls_overload, times)
}

impl EventLoop<'_> {
    #[inline]
    pub(super) fn poll_overload(&mut self) {
        match self.clients.overload.review_at {
            None => self.coordinator.has_replied = false,
            Some(at) if at <= self.now => self.review_overload(),
            Some(_) => {}
        }
    }

    #[cold]
    fn review_overload(&mut self) {
        let has_replied = std::mem::take(&mut self.coordinator.has_replied);
        let silent_since = self.now.earlier_by(OVERLOAD_REVIEW_INTERVAL);
        let cluster = self.coordinator.cluster.as_ref();
        let has_silent_member = cluster.is_some_and(|cluster| cluster.members.peers.is_any_silent(silent_since));
        let changes = self.clients.overload.review(self.now, !has_replied || has_silent_member);
        self.counters.limits.set(self.clients.overload.reports());
        self.coordinator.writable.extend(changes.probed);
        for (kind, timeout) in &changes.begun {
            let line = format!(
                "overloaded: `{}` requests are given up or time out after about {} ms, so those that would wait more \
                 than half as long are refused",
                kind.name(),
                timeout.as_millis()
            );
            self.coordinator.shards.logger.warn_once_a_minute(kind.name(), &line);
        }
        if !changes.begun.is_empty() {
            let left = self.clients.conns.iter().filter(|(_, conn)| conn.has_client_left());
            self.coordinator.writable.extend(left.map(|(token, _)| *token));
        }
    }
}
