//! Tests the deadline of tests. It ends the whole process, so the test starts a second one that hangs.

use std::process::Command;
use std::time::Duration;

use crate::deadline;

/// This variable is set in the process that is to hang.
const HANGS: &str = "KVSTORE_TEST_HANGS";

#[test]
fn a_test_that_hangs_is_named_and_ends_the_run() {
    if std::env::var_os(HANGS).is_some() {
        deadline::renew(Duration::from_millis(10));
        std::thread::sleep(Duration::from_secs(120));
        return;
    }
    let name = "deadline_tests::a_test_that_hangs_is_named_and_ends_the_run";
    let program = std::env::current_exe().expect("the path of this program");
    let output = Command::new(program).args(["--exact", name]).env(HANGS, "1").output().expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains(&format!("{name} has not ended within 10ms")), "{errors}");
}
