//! Pure. Builds the shell command that starts a node on a restored directory.

use crate::cli::args::shell::quoted_line;
use crate::data_dir::backup::label::RecordedReplication;
use crate::data_dir::member_list::MemberList;

/// Returns the command for a standalone node. `url` is the source of the backup, if known, and supplies the port.
pub(super) fn for_single_node(program: &str, dir: &str, url: Option<&str>) -> String {
    let port = url.and_then(|url| Some(url.rsplit_once(':')?.1));
    // Ports 80 and 443 belong to a proxy, not to the node.
    let port = port.filter(|port| !["80", "443"].contains(port));
    let port = port.into_iter().flat_map(|port| ["-port", port]);
    quoted_line([program].into_iter().chain(port).chain(["-dir", dir]))
}

/// Returns the command for a member of a cluster.
pub(super) fn for_member(
    program: &str,
    dir: &str,
    list: &MemberList,
    replication: Option<RecordedReplication>,
) -> String {
    let mut settings = Vec::new();
    let n = replication.map_or(list.n, |recorded| recorded.in_force.n);
    settings.push(format!("CLUSTER_REPLICATION_FACTOR={n}"));
    let quorums = replication.map(RecordedReplication::chosen_quorums).unwrap_or_default();
    settings.extend(quorums.write.map(|w| format!("CLUSTER_WRITE_QUORUM={w}")));
    settings.extend(quorums.read.map(|r| format!("CLUSTER_READ_QUORUM={r}")));
    settings.push(format!("CLUSTER_VIRTUAL_NODES={}", list.topology.virtual_nodes()));
    let zones: Vec<String> = list.zones().iter().map(|(name, zone)| format!("{name}={zone}")).collect();
    if !zones.is_empty() {
        settings.push(format!("CLUSTER_ZONES={}", zones.join(",")));
    }
    let zone_replicas = list.topology.zone_replicas();
    settings.extend(zone_replicas.map(|replicas| format!("CLUSTER_REPLICAS={replicas}")));
    let me = list.me.as_deref().unwrap_or_default();
    let names = list.names();
    let port = me.rsplit(':').next().unwrap_or(me);
    let peers = names.join(",");
    let mut words = vec!["env"];
    words.extend(settings.iter().map(String::as_str));
    words.extend([program, "-port", port, "-dir", dir, "-advertise", me]);
    // With only itself in `-peers`, a node cannot grow. With fewer members than a quorum, it is valid only if it may.
    if names.len() > 1 {
        words.extend(["-peers", &peers]);
    }
    if names.len() < usize::from(quorums.write.max(quorums.read).unwrap_or(0).max(2)) {
        words.push("-join");
    }
    quoted_line(words)
}
