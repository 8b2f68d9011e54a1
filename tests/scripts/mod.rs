//! The scripts of tests/scripts, each run once as people run it, with small sizes.
//!
//! They use free ports, and folders below `target/tmp`, so that they can run at the same time. If a script takes too
//! long, `timeout` asks it to end, and it stops its nodes as after Ctrl-C.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::process::TEST_SETTINGS;

fn script(name: &str, settings: &[(&str, &str)]) -> Command {
    let built = || env!("CARGO_BIN_EXE_kvstore").into();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let mut command = Command::new("timeout");
    command
        .args(["--kill-after=20", "300"])
        .arg(folder.join(name))
        .current_dir(env!("CARGO_TARGET_TMPDIR"))
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("TMPDIR", env!("CARGO_TARGET_TMPDIR"))
        .env("KVSTORE_BIN", std::env::var_os("KVSTORE_BIN").unwrap_or_else(built))
        .env("PORT", "0")
        .envs(TEST_SETTINGS)
        .envs(settings.iter().copied())
        .stdin(Stdio::null());
    command
}

fn curl_is_missing() -> bool {
    let missing = Command::new("curl").arg("--version").output().is_err();
    if missing {
        println!("skipped: curl is not installed");
    }
    missing
}

fn assert_script_passes(name: &str, settings: &[(&str, &str)]) {
    if curl_is_missing() {
        return;
    }
    let run = script(name, settings).output().expect("timeout is there");
    let out = String::from_utf8_lossy(&run.stdout);
    let errors = String::from_utf8_lossy(&run.stderr);
    assert!(run.status.success(), "{}\n{out}\n{errors}", run.status);
    assert!(out.ends_with(" passed, 0 failed\n"), "{out}\n{errors}");
    assert!(out.contains("\nPASS  "), "{out}");
    assert!(!out.contains("\nFAIL  "), "{out}\n{errors}");
}

#[test]
#[ignore = "long run"]
fn ingress_script_passes() {
    assert_script_passes("ingress_script.sh", &[]);
}

#[test]
fn cluster_script_passes() {
    assert_script_passes("test_cluster.sh", &[]);
}

#[test]
#[ignore = "long run"]
fn failover_script_passes() {
    assert_script_passes("test_failover.sh", &[("KEYS", "60")]);
}

#[test]
#[ignore = "long run"]
fn scaling_script_passes() {
    assert_script_passes("test_scaling.sh", &[("SECONDS_OF_LOAD", "12")]);
}

#[test]
#[ignore = "long run"]
fn recovery_script_passes() {
    assert_script_passes("test_recovery.sh", &[("ROUNDS", "1"), ("ANSWERS_MIN", "100")]);
}

#[test]
#[ignore = "long run"]
fn load_scripts_pass() {
    let few = [("CONNECTIONS", "3"), ("REQUESTS", "50"), ("KEYS", "600")];
    for name in ["test_read_intensity.sh", "test_write_intensity.sh", "test_mixed_workload.sh"] {
        assert_script_passes(name, &few);
    }
}

/// The commands that `start_cluster.sh` suggests work, and SIGTERM makes it stop all three nodes.
#[test]
fn start_cluster_suggests_working_commands_and_stops_its_nodes() {
    if curl_is_missing() {
        return;
    }
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("target/tmp is writable");
    let dir_path = dir.path().to_str().expect("the path is UTF-8");
    let mut child =
        script("start_cluster.sh", &[("DIR", dir_path)]).stdout(Stdio::piped()).spawn().expect("timeout is there");
    let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
    let mut printed = String::new();
    while !printed.contains("Ctrl-C stops") {
        let read = out.read_line(&mut printed).expect("it prints text");
        assert!(read > 0, "it ended:\n{printed}");
    }
    let mut commands = printed.lines().map(str::trim).filter(|line| line.starts_with("curl "));
    let mut answer = || {
        let command = commands.next().expect("it says what to try");
        let run = |_| Command::new("sh").args(["-c", command]).env("no_proxy", "*").output();
        // A value takes a moment to reach the other nodes, and a peer's status takes a moment to reach all cores.
        let mut tries = (0..500).map(run).map(|output| output.expect("a shell").stdout);
        let is_early = |answer: &Vec<u8>| answer == b"Not Found\n" || answer.starts_with(b"{\"status\":\"degraded\"");
        tries.find(|answer| !is_early(answer)).unwrap_or_default()
    };
    assert_eq!(answer(), b"OK", "{printed}");
    assert_eq!(answer(), b"Alice Smith", "{printed}");
    assert!(answer().starts_with(b"{\"status\":\"ok\""), "{printed}");
    let kill = format!("kill -TERM {}", child.id());
    let sent = Command::new("sh").args(["-c", &kill]).status();
    assert!(sent.expect("a shell").success());
    out.read_to_string(&mut printed).expect("it prints text");
    let status = child.wait().expect("it is our child");
    // `timeout` passes the signal on and the script's exit code back.
    assert!(status.success(), "{status}\n{printed}");
    assert!(printed.contains("\nstopped; the data is in "), "{printed}");
    for at in 1..=3 {
        let node = dir.path().join(format!("node{at}/NODE"));
        assert!(node.exists(), "the data stays");
    }
}
