//! Tests of members that are older than the previous release. The network lowers the protocol version in
//! a node's handshakes. Like an old release, that node still accepts the others.

use super::*;
use crate::rt::sim::net::Rewrite;
use crate::wire::hello::PROTOCOL_VERSION_MIN;

const ADVICE: &str = "upgrade all members to 0.18.0 first, or stop all nodes and upgrade them together";

fn version_field(version: u16) -> String {
    format!("X-KV-Speaks: {version}\r\n")
}

/// Restarts a node, whose handshakes have this protocol version from now on.
pub(super) fn boot_as(cluster: &TestCluster, node: u16, version: u16) {
    let [from, to] = [PROTOCOL_VERSION, version].map(|version| version_field(version).into_bytes());
    cluster.world.set_rewrite(ip_of(node), Rewrite { from, to });
    cluster.boot(node);
    cluster.world.run_for(SETTLE_TIME);
}

#[test]
fn an_old_member_gets_403_and_the_advice_whatever_else_is_wrong_with_it() {
    let cluster = TestCluster::running(1);
    let old = handshake_request(&cluster).replace(&version_field(PROTOCOL_VERSION), &version_field(13));
    let with_other_directory = old.replace(&uuid(101), &uuid(7));
    let with_other_topology = old.replace("X-KV-Topology: ", "X-KV-Topology: 0000000000000007\r\nX-Before: ");
    let without_version = old.replace(&version_field(13), "");
    for request in [old, with_other_directory, with_other_topology, without_version] {
        let response = cluster.request(A, &request);
        assert!(response.starts_with("403 ") && response.contains(ADVICE), "{response}");
    }
    assert!(cluster.logged(A, "peer b:1 was turned away: a:1 cannot work with the older release of b:1"));
}

#[test]
#[ignore = "long run"]
fn an_old_member_is_named_holds_up_purging_and_misses_nothing() {
    let mut cluster = with_majorities(1);
    cluster.repair_every = Some(Duration::from_secs(2));
    cluster.gc_grace = Some(Duration::from_secs(5));
    let cluster = cluster.started();
    cluster.expect(A, "PUT /kv/deleted?w=3", "1", "200");
    cluster.world.run_for(SETTLE_TIME);
    let members = cluster.file(A, "EPOCH");
    boot_as(&cluster, C, PROTOCOL_VERSION_MIN - 1);

    let warning = format!("a:1 cannot work with the older release of c:1: {ADVICE}");
    assert!(cluster.logged(A, &format!("peer c:1: {warning}")));
    cluster.wait_for_health(A, &format!(r#"{{"name":"c:1","state":"mismatch"}}],"upgrade_warning":"{warning}""#));
    cluster.expect(A, "DELETE /kv/deleted", "", "20");
    cluster.expect(A, "PUT /kv/added?if=absent", "2", "200");
    let change = cluster.request(A, &post("/cluster", r#"{"remove":["c:1"],"lost":["c:1"]}"#));
    assert!(change.starts_with("409 ") && change.contains(&warning), "{change}");
    cluster.world.run_for(3 * SETTLE_TIME);
    let health = cluster.request(A, &get("/health"));
    assert!(health.contains(r#""reason":"older_version""#) && health.contains("held up"), "{health}");
    assert_eq!(cluster.file(A, "EPOCH"), members);

    boot_as(&cluster, C, PROTOCOL_VERSION_MIN);
    for node in cluster.nodes() {
        cluster.wait_for_health(node, "\"status\":\"ok\"");
        assert!(!cluster.request(node, &get("/health")).contains("upgrade"));
        cluster.expect(node, "GET /scan?r=1", "", "200 {\"added\":\"2\"}\n");
    }
}

#[test]
fn a_node_serves_no_data_while_old_members_outnumber_it() {
    let cluster = TestCluster::running(0);
    cluster.expect(A, "PUT /kv/k?w=3", "1", "200");
    boot_as(&cluster, B, PROTOCOL_VERSION_MIN - 1);
    cluster.expect(A, "GET /kv/k", "", "200 1");
    boot_as(&cluster, C, PROTOCOL_VERSION_MIN - 1);
    cluster.assert_refuses(A, &format!("the older release of b:1, c:1: {ADVICE}"));
    let (refusal, _) = cluster.send_line(A, "GET /kv/k | Accept: application/json", "");
    assert!(refusal.starts_with(r#"503 {"error":"upgrading""#), "{refusal}");
    boot_as(&cluster, B, PROTOCOL_VERSION);
    cluster.expect(A, "GET /kv/k", "", "200 1");
}
