//! Builds and tests the Go client, with the Go that `.ci/install` has installed, or else with the one in `PATH`.

use std::path::Path;
use std::process::Command;

use super::{ROOT, example, example_in, run_scenarios};
use crate::node::real_clients::is_installed;
use crate::process::{Node, Run, output, program, scratch};
use crate::three_nodes::peer_list;

const MODULE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/go");

/// Returns a command that finds Go and downloads nothing. All builds detect races, so that they share their cache.
fn with_go(program: &str, dir: impl AsRef<Path>) -> Command {
    let path = format!("{ROOT}/target/conda/go/bin:{}", std::env::var("PATH").unwrap_or_default());
    let mut command = Command::new(program);
    command.current_dir(dir).env("PATH", path).env("GOTOOLCHAIN", "local").env("GOPROXY", "off");
    command.env("GOFLAGS", "-race -buildvcs=false").env("CGO_ENABLED", "1").env("CC", "cc");
    command
}

/// A Go that is older than the module requires cannot list it.
fn has_go() -> bool {
    let listed = with_go("go", MODULE).args(["list", "-m"]).output();
    is_installed("Go 1.23", listed.is_ok_and(|listed| listed.status.success()))
}

/// Builds the program of the module's tests, which is also the driver of the scenarios. Returns false without Go.
pub(super) fn build_driver(path: &Path) -> bool {
    if !has_go() {
        return false;
    }
    output(with_go("go", MODULE).args(["test", "-vet=off", "-c", "-o"]).arg(path)).exits(0);
    true
}

#[test]
fn the_tests_and_examples_of_the_go_module_pass() {
    if !has_go() {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[("HISTORY", "1h")], &["-cores", "1"]);
    let mut go = with_go("go", MODULE);
    go.env("KVSTORE_TEST_NODE", peer_list(&[node.port])).env("KVSTORE_BIN", program());
    go.run("test -vet=off -count=1 ./...").exits(0);
}

#[test]
#[ignore = "long run"]
fn the_go_client_avoids_a_silent_node() {
    run_scenarios("silence", &["go"], &[]);
}

#[test]
#[ignore = "long run"]
fn the_go_client_is_not_misled_by_gateways() {
    run_scenarios("gateways", &["go"], &[]);
}

#[test]
#[ignore = "long run"]
fn a_new_project_adds_the_go_module_from_a_clone_and_runs_its_examples() {
    if !has_go() {
        return;
    }
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let outside = tempfile::tempdir().expect("a temporary folder");
    std::os::unix::fs::symlink(ROOT, outside.path().join("kvstore")).expect("a scratch link");
    let project = outside.path().join("service");
    std::fs::create_dir(&project).expect("a scratch folder");
    with_go("go", &project).run("mod init service").exits(0);
    output(with_go("sh", &project).args(["-ec", &example("go", "bash", &node)])).exits(0);
    for (page, want) in [("clients/go/README.md", "Alice\n1\nuser:1\n"), ("docs/clients.md", "Alice\n")] {
        std::fs::write(project.join("main.go"), example_in(page, "go", &node)).expect("a scratch file");
        assert_eq!(with_go("go", &project).run("run .").exits(0).out(), want);
    }
    with_go("go", &project).run("mod verify").exits(0);
}
