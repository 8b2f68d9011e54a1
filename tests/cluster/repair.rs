//! Tests `kvstore repair` on real nodes.

use crate::process::{command, output, scratch};
use crate::three_nodes::ThreeNodes;

#[test]
fn repair_succeeds_only_with_all_replicas_and_status_says_when() {
    let mut nodes = ThreeNodes::start(&[]);
    nodes.wait_until_healthy();
    nodes.put(0, "key", "value");
    let dir = scratch();
    let url = format!("127.0.0.1:{}", nodes.port(0));
    let assert_prints = |name: &str, code: i32, text: &str| {
        let ended = output(command(dir.path()).args([name, &url]));
        let printed = String::from_utf8_lossy(if code == 0 { &ended.stdout } else { &ended.stderr });
        assert!(ended.status.code() == Some(code) && printed.contains(text), "{ended:?}");
    };
    assert_prints("repair", 0, "compared with all other replicas");
    assert_prints("status", 0, "last full repair ended 20");
    nodes.kill(2);
    nodes.wait_until_failure_detected();
    assert_prints("repair", 3, "a member is down");
}
