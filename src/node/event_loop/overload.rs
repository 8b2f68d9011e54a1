//! The part of the event loop that reviews the limits of an overloaded core.

use std::time::Duration;

use super::EventLoop;
use crate::base::consistency::ConsistencyLevel;
use crate::cluster::quorum::Required;
use crate::node::api::overload::class::Class;
use crate::node::api::overload::{ClusterTimes, Overload};
use crate::node::core::Core;
use crate::node::router::Router;
use crate::node::shared::request_kind::RequestKind;

pub(super) fn for_core(router: &Router) -> Overload {
    let times = router.core.cluster.as_ref().map(|cluster| {
        let config = &cluster.members.config;
        ClusterTimes { hedge_delay_max: config.hedge_delay_max(), network_timeout: config.timeout }
    });
    Overload::new(router.coordinator.controls_overload, times)
}

/// Returns the time that the requests of a class take without any queue.
fn distance_of(class: Class, router: &Router) -> Duration {
    let round_trips = round_trip_of(class, &router.core) * class.round_trips();
    match class.kind {
        // A transaction also joins a group if only those of other cores write its key.
        RequestKind::Transaction | RequestKind::ContendedTransaction => {
            round_trips.max(router.coordinator.group_wait(&router.core))
        }
        _ => round_trips,
    }
}

/// Returns the time of a round trip to the members that the requests of a class need.
fn round_trip_of(class: Class, core: &Core) -> Duration {
    let admission = core.admission();
    let needed = match class.kind {
        RequestKind::Get | RequestKind::MultiGet | RequestKind::Scan => admission.read_quorum(class.level),
        RequestKind::Write | RequestKind::Batch => admission.write_quorum(class.level),
        _ if class.level == ConsistencyLevel::All => admission.write_quorum(ConsistencyLevel::All),
        _ => admission.write_quorum(ConsistencyLevel::Quorum),
    };
    // A request that is denied asks nobody.
    let to_replicas = needed.map_or(Duration::ZERO, |needed| core.replicas().base_round_trip(needed));
    if class.has_proposer() { to_replicas.max(core.replicas().base_round_trip_to_proposer()) } else { to_replicas }
}

/// True for reads of keys that leave some replica out. A limit on the others may be due to one slow member.
fn is_hedged(class: Class, core: &Core) -> bool {
    let needed = core.admission().read_quorum(class.level);
    let asks_all = matches!(needed, Ok(Required::Global(acks)) if acks.count == acks.of);
    matches!(class.kind, RequestKind::Get | RequestKind::MultiGet) && !asks_all
}

impl EventLoop<'_> {
    #[inline]
    pub(super) fn poll_overload(&mut self) {
        match self.clients.overload.review_at {
            None => self.router.core.outbox.has_replied = false,
            Some(at) if at <= self.now => self.review_overload(),
            Some(_) => {}
        }
    }

    #[cold]
    fn review_overload(&mut self) {
        let core = &mut self.router.core;
        let has_replied = std::mem::take(&mut core.outbox.has_replied);
        let is_stalled =
            !has_replied || core.cluster().is_some_and(|cluster| cluster.peers.has_silent_member(self.now));
        let changes = self.clients.overload.review(self.now, is_stalled, |class| distance_of(class, self.router));
        self.counters.limits.set(self.clients.overload.reports());
        self.router.core.outbox.writable.extend(changes.probed);
        let limits_hedged_reads =
            self.clients.overload.limited_classes().any(|class| is_hedged(class, &self.router.core));
        if let Some(cluster) = &mut self.router.core.cluster {
            let latencies = &mut cluster.peers.latencies;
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
            self.router.core.shards.logger.warn_once_a_minute(kind.name(), &line);
        }
        if changes.has_new_backlog {
            let left = self.clients.conns.iter().filter(|(_, conn)| conn.has_client_left());
            self.router.core.outbox.writable.extend(left.map(|(token, _)| *token));
        }
    }
}
