//! Tests `kvstore repair` on real nodes.

use crate::process::{command, output, scratch};
use crate::three_nodes::{ThreeNodes, wait_until};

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
    // A healthy node may not be ready yet, and `status` fails until it is.
    wait_until("ready after a repair", || {
        let ended = output(command(dir.path()).args(["status", &url]));
        let is_shown = ended.out().contains("last full repair ended 20");
        if ended.status.success() && is_shown { Ok(()) } else { Err(format!("{ended:?}")) }
    });
    nodes.kill(2);
    nodes.wait_until_failure_detected();
    assert_prints("repair", 3, "a member is down");
}
