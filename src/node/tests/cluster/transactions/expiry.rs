//! Tests of transactions that meet an expiry.

use super::*;

/// Starts a cluster in which the clock of B is behind, and lets a lease expire on the other clocks. Returns the version
/// of the lease, which is written with `option`.
fn with_expiring_lease(option: &str) -> (TestCluster, String) {
    let cluster = with_majorities(1).started();
    cluster.world.set_skew_ms(ip_of(B), -300);
    let version = cluster.expect(A, &format!("PUT /kv/lease?ttl=1s{option}"), "ada", "200");
    cluster.world.run_for(Duration::from_secs(1));
    cluster.expect(B, "GET /kv/lease", "", "200 ada");
    (cluster, version)
}

#[test]
#[ignore = "long run"]
fn an_expiry_on_which_a_transaction_has_relied_holds_on_a_slower_clock() {
    let job = json!({"key": "job", "value": "v"});
    let relying = [
        (txn([json!({"key": "lease", "if": "absent"}), job.clone()]), "200"),
        (txn([json!({"key": "lease", "if": "present", "value": "bob"})]), "412"),
        (txn([json!({"key": "lease"})]), "200"),
    ];
    for option in ["", "&if=absent"] {
        for (request, status) in &relying {
            let (cluster, version) = with_expiring_lease(option);
            let response = cluster.request(A, request);
            assert!(response.starts_with(status) && !response.contains("ada"), "{response}");
            let still_held = json!({"key": "lease", "if": format!("present,{version}")});
            let response = cluster.request(B, &txn([still_held, job.clone()]));
            assert!(response.starts_with("412"), "{option} {request}: {response}");
            cluster.expect(B, "POST /expire?key=lease&ttl=1m", "", "404");
            // The election recipe relies on the version of an expired value.
            cluster.expect(B, &format!("PUT /kv/lease?if={version}"), "ada", "200");
        }
    }
}

#[test]
fn only_the_expiry_of_a_plain_write_is_waited_for() {
    for (option, waits) in [("", true), ("&if=absent", false)] {
        let (cluster, _) = with_expiring_lease(option);
        let began = cluster.world.now();
        assert!(cluster.request(A, &txn([json!({"key": "lease", "if": "absent"})])).starts_with("200"));
        assert_eq!(cluster.world.now().since(began) > Duration::from_millis(800), waits);
    }
}

#[test]
fn a_value_that_expires_while_its_reader_waits_for_an_intent_is_not_returned() {
    let cluster = with_majorities(1).started();
    interrupt_apply(&cluster, "k", "700ms");
    let response = cluster.request(B, &txn([json!({"key": "k95"})]));
    assert!(response.starts_with("200") && !response.contains("new"), "{response}");
}

#[test]
fn a_transaction_takes_no_locks_while_it_waits_for_an_expiry() {
    let (cluster, _) = with_expiring_lease("");
    cluster.world.end_stalls();
    let request = txn([json!({"key": "lease", "if": "present", "value": "bob"}), json!({"key": "job", "value": "v"})]);
    let _waiting = cluster.start_request(A, &request);
    let [earlier, later] = [(); 2].map(|()| {
        cluster.world.run_for(Duration::from_millis(300));
        let mut files = cluster.snapshot(C);
        files.retain(|(path, _)| path.to_string_lossy().contains("/wal/"));
        files
    });
    assert!(!earlier.is_empty() && earlier == later, "a replica has logged something during the wait");
}
