//! Pure. The startup banner. It has the same lines as that of the original implementation, with additional rows after
//! `Read Quorum`.
//!
//! Scripts wait for `kv-store Node running on port`, so that part is printed only once the node accepts clients.

use super::log::escape;
use crate::base::units::{show_duration, show_size};
use crate::cli::VERSION;
use crate::cli::config::cluster::{Replication, requires_auth};
use crate::cli::config::settings::Join;
use crate::cli::config::{Settings, local_node};
use crate::node::Started;
use crate::rt::linux::Backend;
use crate::rt::tls::Mode;

const RULE: &str = "===============================================";

/// The values in the banner that are determined at startup and are not settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts<'a> {
    pub replication: Replication,
    pub shards: u16,
    pub cores: usize,
    /// The memtable size, after the memory limit has been applied.
    pub memtable_bytes: u64,
    /// The memory limit and its source.
    pub memory: &'a str,
    /// The listen addresses as `host:port`, separated by commas.
    pub listen: &'a str,
}

/// Returns the first part of the banner, which is printed before the shards are opened.
///
/// `has_members` is true if the data directory records its members, so that the stored replicas per
/// zone apply instead of the setting.
pub(crate) fn starting_on(
    backend: Option<Backend>,
    settings: &Settings,
    has_members: bool,
    facts: &Facts<'_>,
) -> String {
    let mut text = format!("{RULE}\n kv-store Starting...\n{RULE}\n");
    let replication = &facts.replication;
    for (name, value) in [
        ("Port:", settings.port.to_string()),
        ("Data Directory:", escape(&settings.dir)),
        ("MemTable Size:", show_size(facts.memtable_bytes)),
        ("Virtual Nodes:", settings.virtual_nodes.to_string()),
        ("Replication (N):", replication.replication_factor.to_string()),
        ("Write Quorum (W):", replication.write_quorum.to_string()),
        ("Read Quorum (R):", replication.read_quorum.to_string()),
        ("Shards:", facts.shards.to_string()),
        ("Cores:", facts.cores.to_string()),
        ("Memory Limit:", facts.memory.to_string()),
        ("Listen:", facts.listen.to_string()),
        ("Version:", VERSION.to_string()),
    ] {
        text.push_str(&format!("{name:<18}{value}\n"));
    }
    if let Some(backend) = backend {
        text.push_str(&format!("{:<18}{backend}\n", "I/O Backend:"));
    }
    let members = replication.members;
    if members > 1 {
        text.push_str(&format!("{:<18}{members} members\n", "Cluster:"));
    }
    if let Some(replicas) = &settings.zone_replicas
        && (!has_members || settings.reform)
    {
        text.push_str(&format!("{:<18}{replicas}\n", "Zone Replicas:"));
    }
    if let Some(level) = settings.default_level.name() {
        text.push_str(&format!("{:<18}{level}, instead of W and R\n", "Consistency:"));
    }
    // A node that is waiting to join adopts the N of the cluster that adds it, so its own capped N is not worth a note.
    let may_wait = members == 1 && settings.join != Join::No;
    if replication.replication_factor < settings.replication_factor && !may_wait {
        let nodes = if members == 1 { "node" } else { "nodes" };
        text.push_str(&format!(
            "{:<18}{members} {nodes}, so N is {} instead of {}\n",
            "Copies:", replication.replication_factor, settings.replication_factor
        ));
    }
    if !settings.history.is_zero() {
        text.push_str(&format!("{:<18}{}\n", "History:", show_duration(settings.history)));
    }
    if settings.token.is_set() {
        text.push_str(&format!("{:<18}with a token\n", "Clients:"));
    }
    match settings.tls.mode {
        Mode::Off => {}
        Mode::Offer => text.push_str(&format!("{:<18}offered\n", "TLS:")),
        Mode::Require => text.push_str(&format!("{:<18}required\n", "TLS:")),
    }
    text.push_str(&format!("{:<18}{}\n", "Status Page:", status_page(settings)));
    let is_open = settings.listen.iter().any(|address| !address.is_loopback());
    if is_open && !requires_auth(settings, members as usize) {
        text.push_str("WARNING: no access control: everybody who can reach these addresses may read and write\n");
    }
    text.push_str(&format!("{RULE}\n"));
    text
}

fn status_page(settings: &Settings) -> String {
    let address = local_node::address(settings);
    let scheme = if settings.tls.mode == Mode::Require { "" } else { "http://" };
    format!("{scheme}{address}/ui")
}

/// Returns the second part of the banner, which is printed once all shards are open and every core accepts connections.
#[must_use]
pub(crate) fn running(port: u16, started: &Started) -> String {
    format!(
        "✓ Loaded {} SSTables in {}\n\
         ✓ Replayed {} WAL entries in {}\n\
         ✓ Hinted Handoff: ACTIVE\n\
         {RULE}\n kv-store Node running on port {port}\n{RULE}\n",
        started.tables,
        show_duration(started.tables_time),
        started.wal_entries,
        show_duration(started.wal_time),
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::consistency::ConsistencyLevel;
    use crate::cluster::ring::zone_replicas::ZoneReplicas;

    #[test]
    fn the_banner_keeps_the_lines_and_order_of_the_original() {
        let settings = Settings { replication_factor: 1, ..Settings::defaults() };
        let facts = Facts {
            replication: Replication { replication_factor: 1, write_quorum: 1, read_quorum: 1, members: 1 },
            shards: 2,
            cores: 2,
            memtable_bytes: 64 << 20,
            memory: "3072 MB (3/4 of the machine's)",
            listen: "127.0.0.1:8081,[::1]:8081",
        };
        let started = Started {
            tables: 0,
            tables_time: Duration::from_micros(123),
            wal_entries: 0,
            wal_time: Duration::from_micros(45),
            ..Started::default()
        };
        let text = starting_on(Some(Backend::IoUring), &settings, false, &facts) + &running(8081, &started);
        let expected = format!(
            "\
===============================================
 kv-store Starting...
===============================================
Port:             8081
Data Directory:   ./data/node1
MemTable Size:    64 MB
Virtual Nodes:    10
Replication (N):  1
Write Quorum (W): 1
Read Quorum (R):  1
Shards:           2
Cores:            2
Memory Limit:     3072 MB (3/4 of the machine's)
Listen:           127.0.0.1:8081,[::1]:8081
Version:          {VERSION}
I/O Backend:      io_uring
Status Page:      http://127.0.0.1:8081/ui
===============================================
✓ Loaded 0 SSTables in 123µs
✓ Replayed 0 WAL entries in 45µs
✓ Hinted Handoff: ACTIVE
===============================================
 kv-store Node running on port 8081
===============================================
"
        );
        assert_eq!(text, expected);
    }

    #[test]
    fn the_banner_reports_a_capped_n_and_missing_access_control() {
        let mut settings = Settings::defaults();
        settings.listen = vec!["0.0.0.0".parse().unwrap()];
        settings.dir = "a\nPort: 1".to_string();
        let facts = Facts {
            replication: Replication { replication_factor: 1, write_quorum: 1, read_quorum: 1, members: 1 },
            shards: 1,
            cores: 1,
            memtable_bytes: 64 << 20,
            memory: "",
            listen: "0.0.0.0:8081",
        };
        let text = starting_on(None, &settings, false, &facts);
        assert!(text.contains("\nCopies:           1 node, so N is 1 instead of 3\n"), "{text}");
        assert!(text.contains("\nWARNING: no access control"), "{text}");
        assert!(text.contains("a\\nPort: 1\n"), "no line is forged: {text}");
        settings.token.value = Some("0123456789abcdef".to_string());
        let text = starting_on(None, &settings, false, &facts);
        assert!(!text.contains("WARNING") && !text.contains("0123"), "{text}");
        assert!(text.contains("\nClients:          with a token\n"), "{text}");
        settings.default_level = ConsistencyLevel::LocalQuorum;
        settings.zone_replicas = ZoneReplicas::parse("east:1").ok();
        let text = starting_on(None, &settings, false, &facts);
        let rows = "\nZone Replicas:    east:1\nConsistency:      local_quorum, instead of W and R\n";
        assert!(text.contains(rows), "{text}");
        let text = starting_on(None, &settings, true, &facts);
        assert!(!text.contains("Zone Replicas"), "{text}");
        settings.reform = true;
        let text = starting_on(None, &settings, true, &facts);
        assert!(text.contains(rows), "{text}");
    }
}
