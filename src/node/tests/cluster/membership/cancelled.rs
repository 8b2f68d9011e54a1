//! Tests of a member that returns with its old directory after its replacement was cancelled.

use super::*;

#[test]
#[ignore = "long run"]
fn a_member_that_was_declared_lost_catches_up_when_the_change_is_cancelled() {
    for (seed, replacement, restarts) in [(0, "b:1", false), (1, "d:1", false), (2, "b:1", true)] {
        let mut cluster = three_members(seed);
        cluster.slow_down_streaming(A, 1000);
        cluster.slow_down_streaming(C, 1000);
        let (uuid, old_files) = (cluster.setup(B).uuid.get(), cluster.stop_and_snapshot(B));
        fill(&cluster, A, "w=2", KEYS);
        if replacement == "b:1" {
            cluster.wipe(B, 201);
            cluster.boot(B);
        }
        cluster.request_change(A, &format!(r#"{{"replace":{{"b:1":"{replacement}"}},"lost":["b:1"]}}"#));
        cluster.world.run_for(Duration::from_secs(5));
        assert_eq!(cluster.request(A, &put("during", "v")), "200 OK");
        if restarts {
            [A, C].into_iter().for_each(|node| cluster.boot(node));
            cluster.world.run_for(Duration::from_secs(5));
        }
        let response = cluster.request(A, &post("/cluster", "").replacen("POST", "DELETE", 1));
        assert!(response.starts_with("20"), "{}: {response}", cluster.seed());
        cluster.world.run_for(SETTLE_TIME);
        assert!(cluster.metric(A, "dirty_slices") > 0, "{}: kvstore status would succeed", cluster.seed());

        cluster.setup(B).uuid.set(uuid);
        cluster.restore(B, &old_files);
        cluster.world.run_for(SETTLE_TIME);
        for node in [A, C] {
            assert_eq!(cluster.metric(node, "dirty_slices"), 0, "{}", cluster.seed());
            cluster.world.kill(ip_of(node));
        }
        cluster.wait_for_health(B, "\"status\":\"degraded\"");
        cluster.assert_has_all_keys(B, "r=1");
        assert_eq!(cluster.request(B, &get("/get?key=during&r=1")), "200 v", "{}", cluster.seed());
    }
}
