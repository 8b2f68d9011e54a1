//! Pure. Builds the shell command that starts a node on a restored directory.

use crate::cli::args::shell::quoted_line;
use crate::data_dir::backup::label::RecordedReplication;
use crate::data_dir::members_file::member_list::MemberList;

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
    match replication {
        Some(recorded) => settings.push(format!("CLUSTER_REPLICATION_FACTOR={}", recorded.in_force.n)),
        // The node restores N itself at startup, and derives W and R from the N in the operator's settings.
        None if list.is_decided => {}
        None => settings.push(format!("CLUSTER_REPLICATION_FACTOR={}", list.topology.replication_factor())),
    }
    let quorums = replication.map(RecordedReplication::chosen_quorums).unwrap_or_default();
    settings.extend(quorums.write.map(|w| format!("CLUSTER_WRITE_QUORUM={w}")));
    settings.extend(quorums.read.map(|r| format!("CLUSTER_READ_QUORUM={r}")));
    settings.push(format!("CLUSTER_VIRTUAL_NODES={}", list.topology.virtual_nodes()));
    for (setting, pairs) in [("CLUSTER_ZONES", list.zones()), ("CLUSTER_PLACES", list.token_names())] {
        let pairs: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        if !pairs.is_empty() {
            settings.push(format!("{setting}={}", pairs.join(",")));
        }
    }
    let zone_replicas = list.topology.zone_replicas();
    settings.extend(zone_replicas.map(|replicas| format!("CLUSTER_REPLICAS={replicas}")));
    let me = &*list.me;
    let names = list.names();
    let port = me.rsplit(':').next().unwrap_or(me);
    let peers = names.join(",");
    let mut words = vec!["env"];
    words.extend(settings.iter().map(String::as_str));
    words.extend([program, "-port", port, "-dir", dir, "-advertise", me, "-peers", &peers]);
    // A cluster with one member, or with fewer members than a quorum, is valid only if it may grow, which `-join`
    // declares.
    let needed = quorums.write.max(quorums.read).unwrap_or(0).max(2);
    if names.len() < usize::from(needed) {
        words.push("-join");
    }
    quoted_line(words)
}
