//! Serves `/config`: the settings of the start, overridden by what the members have decided since.

use crate::base::consistency::ConsistencyLevel;
use crate::node::core::ClusterState;
use crate::node::peer::membership::Membership;
use crate::node::shared::settings_report::{SettingSource, SettingsReport};

/// Returns the settings in force. `members` is `None` on a standalone node.
pub(super) fn in_force(at_start: &SettingsReport, cluster: Option<&ClusterState>) -> SettingsReport {
    let mut report = at_start.clone();
    let Some(cluster) = cluster else {
        return report;
    };
    let epoch = &cluster.peers.member_table.epoch;
    let list = &epoch.list;
    let mut names = Vec::new();
    let mut zones = Vec::new();
    let mut places = Vec::new();
    for member in &list.seats {
        names.push(member.name.as_str());
        if member.token_name() != member.name {
            places.push(format!("{}={}", member.name, member.token_name()));
        }
        if !member.zone.is_empty() {
            zones.push(format!("{}={}", member.name, member.zone));
        }
    }
    let is_decided = list.topology().is_ok_and(|list| list != cluster.members.config.topology);
    let replicas = list.zone_replicas().ok().flatten().map(|replicas| replicas.to_string());
    for (name, value) in [
        ("KVSTORE_PEERS", names.join(",")),
        ("CLUSTER_ZONES", zones.join(",")),
        ("CLUSTER_PLACES", places.join(",")),
        ("CLUSTER_REPLICAS", replicas.unwrap_or_default()),
        ("CLUSTER_REPLICATION_FACTOR", list.replication_factor().to_string()),
        ("CLUSTER_VIRTUAL_NODES", list.virtual_nodes.to_string()),
    ] {
        if is_decided {
            report.set(name, value, SettingSource::Vote);
        } else if !cluster.members.config.reconfig.waits {
            report.set_effective(name, value);
        }
    }
    report.set_effective("KVSTORE_ADVERTISE", cluster.members.config.own_name().to_owned());
    // W and R follow N, unless a level applies instead of them.
    for (name, quorum) in
        [("CLUSTER_WRITE_QUORUM", cluster.members.quorums.0), ("CLUSTER_READ_QUORUM", cluster.members.quorums.1)]
    {
        if cluster.members.default_level != ConsistencyLevel::Default
            && let Some(level) = at_start.settings.get("CLUSTER_CONSISTENCY")
        {
            report.settings.insert(name.to_owned(), level.clone());
        }
        if cluster.members.default_level != ConsistencyLevel::LocalQuorum {
            report.set_effective(name, quorum.to_string());
        }
    }
    report
}

/// Describes the consistency of requests that name none. Settings with the same effect have the same description.
pub(super) fn describe_consistency(members: &Membership) -> String {
    if members.default_level == ConsistencyLevel::LocalQuorum {
        return "local_quorum".to_owned();
    }
    let (w, r) = members.quorums;
    format!("W={w} R={r}")
}
