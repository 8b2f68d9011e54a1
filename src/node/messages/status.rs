//! Pure. The status of a node, as `/health`, `/ready`, `/metrics` and `/cluster` report it.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::purge::{PurgeReport, PurgeWarning, Reason};
use crate::base::member::NodeId;
use crate::data_dir::backup::label::Origin;
use crate::node::shared::access_warning::AccessWarning;
use crate::node::shared::cluster_view::ClusterView;
use crate::node::shared::counters::cpu_usage::cpu_fields;
use crate::node::shared::counters::{Metric, Snapshot};
use crate::rt::linux::Backend;
use crate::rt::usage::Usage;

/// Fewer tombstones than this take too little space to be mentioned.
const NOTABLE_TOMBSTONES_MIN: u64 = 10_000;

/// The endpoint for which the status is collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StatusPurpose {
    Health,
    /// The front page, with the state as one word. If `endpoints` is true, it also lists the other endpoints.
    FrontPage {
        endpoints: bool,
    },
    Metrics,
    /// The metrics in Prometheus format.
    Prometheus,
    /// The state of anti-entropy.
    Repair,
}

impl StatusPurpose {
    /// True if the response must come soon, regardless of what the other cores are doing.
    pub(crate) fn is_health(self) -> bool {
        matches!(self, StatusPurpose::Health | StatusPurpose::FrontPage { .. })
    }
}

/// The status of the whole node.
#[derive(Debug)]
pub(crate) struct NodeStatus {
    /// The counters, summed over the cores that have replied.
    pub sum: Snapshot,
    pub cores: usize,
    pub shards: u16,
    pub uptime: Duration,
    pub wall_ms: u64,
    pub stopping: bool,
    /// `None` in simulation.
    pub backend: Option<Backend>,
    /// `None` on a standalone node.
    pub members: Option<MembersStatus>,
    pub access_warnings: Vec<AccessWarning>,
    /// Collected only for the metrics and for the cluster status.
    pub usage: Option<Usage>,
}

/// This node's view of the other members.
#[derive(Debug)]
pub(crate) struct MembersStatus {
    pub view: ClusterView,
    /// The replication factor N.
    pub replication_factor: u16,
    /// True if other replicas should have this node's rows, so that they can repair its damage.
    pub has_redundancy: bool,
    /// Describes the consistency of requests that name none.
    pub consistency: String,
    /// The name of each other member.
    pub names: Vec<(NodeId, String)>,
    /// `None` unless this node was restored from a backup.
    pub restored: Option<RestoreReport>,
    pub purge_report: PurgeReport,
    pub purge_warning: Option<PurgeWarning>,
    /// Names the members that are too old for this release.
    pub upgrade_warning: Option<String>,
}

/// What a restored member reports in its status.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoreReport {
    pub backup: Origin,
    /// Release 0.18.0 requires this field. It is empty.
    pub accepted: BTreeSet<String>,
}

impl NodeStatus {
    /// The node's state as one word.
    pub(crate) fn state_name(&self) -> &'static str {
        let members = self.members.as_ref();
        let full = self.sum.get(Metric::ShardsFull) > 0;
        let low = self.sum.get(Metric::ShardsLow) > 0;
        let lost = self.sum.get(Metric::Gaps) + self.sum.get(Metric::ShardsClosed);
        let damaged = lost > 0;
        match members.map_or("ok", |members| members.view.status()) {
            _ if self.stopping => "stopping",
            "ok" | "degraded" if full => "disk_full",
            "ok" if damaged && members.is_some_and(|members| members.has_redundancy) => "degraded",
            "ok" if damaged => "damaged",
            "ok" if low => "disk_low",
            "ok" if !self.access_warnings.is_empty() => "access_warning",
            seen => seen,
        }
    }

    /// Why tombstones are not being purged in the normal way, if they are not.
    pub(crate) fn purge_warning(&self) -> Option<&PurgeWarning> {
        self.members.as_ref()?.purge_warning.as_ref()
    }

    /// Says what the tombstones wait for, if they are most of the stored rows.
    pub(crate) fn tombstone_note(&self) -> Option<String> {
        let tombstones = self.sum.get(Metric::Tombstones);
        if tombstones < NOTABLE_TOMBSTONES_MIN || tombstones <= self.sum.stored_rows / 2 {
            return None;
        }
        let percent = (100 * tombstones).checked_div(self.sum.stored_rows)?;
        let is_replicated = self.members.as_ref().is_some_and(|members| members.replication_factor > 1);
        let awaited = match self.purge_warning().map(|warning| (warning.reason, warning.members.join(", "))) {
            Some((Reason::MemberDown, names)) => format!("GC_GRACE to pass and for {names} to return"),
            Some((Reason::RepairIncomplete, names)) => format!("anti-entropy on {names}"),
            None if is_replicated => "GC_GRACE to pass, for anti-entropy, and then for a compaction".to_owned(),
            _ => "GC_GRACE to pass, and then for a compaction".to_owned(),
        };
        Some(format!("{percent} % of the stored rows are tombstones, which wait for {awaited}"))
    }

    /// Names the kinds of request that have lately been refused for overload, if there are any.
    pub(crate) fn overload_warning(&self) -> Option<String> {
        let kinds: Vec<String> = self.sum.overloaded.iter().map(|kind| format!("`{kind}`")).collect();
        let advice = "send fewer, add capacity, or give the clients a longer timeout";
        (!kinds.is_empty()).then(|| format!("{} requests are refused for overload: {advice}", kinds.join(", ")))
    }

    /// The fields about memory and CPU that the JSON of `/metrics` and the status report share.
    pub(crate) fn usage_fields(&self) -> Vec<(&'static str, u64)> {
        // A core that has not replied is probably the busiest, so the figures of the others would mislead.
        let has_all_cores = self.sum.cores.len() == self.cores;
        let mut fields = if has_all_cores { cpu_fields(&self.sum.cores, self.uptime) } else { Vec::new() };
        fields.extend(self.usage.map(|usage| ("resident_bytes", usage.resident_bytes)));
        fields
    }

    /// True if the node is ready for requests; see [`not_ready_reasons`].
    pub(crate) fn is_ready(&self) -> bool {
        let view = self.members.as_ref().map(|members| &members.view);
        not_ready_reasons(view, self.stopping).is_empty()
    }
}

/// The reasons why a load balancer should send no requests to this node now. The list is empty if the node is ready.
/// `view` is `None` on a standalone node.
///
/// A full disk is not a reason: the node still serves reads, and the other replicas store what is written through it.
/// Also, disks of the same size fill up together, so no node would be left to read from.
pub(crate) fn not_ready_reasons(view: Option<&ClusterView>, stopping: bool) -> Vec<&'static str> {
    let mut reasons = view.map_or_else(Vec::new, ClusterView::not_ready_reasons);
    if stopping {
        reasons.push("stopping");
    }
    reasons
}
