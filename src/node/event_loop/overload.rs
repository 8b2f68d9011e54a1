//! The part of the event loop that reviews the limits of an overloaded core.

use std::time::Duration;

use super::EventLoop;
use crate::base::consistency::ConsistencyLevel;
use crate::cluster::quorum::Required;
use crate::node::api::overload::class::Class;
use crate::node::api::overload::{ClusterTimes, Overload};
use crate::node::coordinator::Coordinator;
use crate::node::shared::request_kind::RequestKind;

pub(super) fn for_core(coordinator: &Coordinator) -> Overload {
    let times = coordinator.cluster.as_ref().map(|cluster| {
        let config = &cluster.members.config;
        ClusterTimes { hedge_delay_max: config.hedge_delay_max(), network_timeout: config.timeout }
    });
    Overload::new(coordinator.controls_overload, times)
}

/// Returns the time that the requests of a class take without any queue.
fn distance_of(class: Class, coordinator: &Coordinator) -> Duration {
    let round_trips = round_trip_of(class, coordinator) * class.round_trips();
    match class.kind {
        // A transaction also joins a group if only those of other cores write its key.
        RequestKind::Transaction | RequestKind::ContendedTransaction => round_trips.max(coordinator.group_wait()),
        _ => round_trips,
    }
}

/// Returns the time of a round trip to the members that the requests of a class need.
fn round_trip_of(class: Class, coordinator: &Coordinator) -> Duration {
    let admission = coordinator.admission();
    let needed = match class.kind {
        RequestKind::Get | RequestKind::MultiGet | RequestKind::Scan => admission.read_quorum(class.level),
        RequestKind::Write | RequestKind::Batch => admission.write_quorum(class.level),
        _ if class.level == ConsistencyLevel::All => admission.write_quorum(ConsistencyLevel::All),
        _ => admission.write_quorum(ConsistencyLevel::Quorum),
    };
    // A request that is denied asks nobody.
    let to_replicas = needed.map_or(Duration::ZERO, |needed| coordinator.replicas().base_round_trip(needed));
    if class.has_proposer() {
        to_replicas.max(coordinator.replicas().base_round_trip_to_proposer())
    } else {
        to_replicas
    }
}

/// True for reads of keys that leave some replica out. A limit on the others may be due to one slow member.
fn is_hedged(class: Class, coordinator: &Coordinator) -> bool {
    let needed = coordinator.admission().read_quorum(class.level);
    let asks_all = matches!(needed, Ok(Required::Global(acks)) if acks.count == acks.of);
    matches!(class.kind, RequestKind::Get | RequestKind::MultiGet) && !asks_all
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
        let is_stalled = !std::mem::take(&mut self.coordinator.has_replied);
        let changes = self.clients.overload.review(self.now, is_stalled, |class| distance_of(class, self.coordinator));
        self.counters.limits.set(self.clients.overload.reports());
        self.coordinator.writable.extend(changes.probed);
        let limits_hedged_reads =
            self.clients.overload.limited_classes().any(|class| is_hedged(class, self.coordinator));
        if let Some(cluster) = &mut self.coordinator.cluster {
            let latencies = &mut cluster.members.peers.latencies;
            latencies.set_reads_overloaded(limits_hedged_reads);
            if changes.doubts_distance {
                latencies.forget_queues();
            }
        }
        for (kind, timeout) in &changes.begun {
            let line = format!(
                "overloaded: `{}` requests are given up or time out after about {} ms, so those that would be queued \
                 for more than half as long are refused",
                kind.name(),
                timeout.as_millis()
            );
            self.coordinator.shards.logger.warn_once_a_minute(kind.name(), &line);
        }
        if changes.has_new_backlog {
            let left = self.clients.conns.iter().filter(|(_, conn)| conn.has_client_left());
            self.coordinator.writable.extend(left.map(|(token, _)| *token));
        }
    }
}
