//! The Python client and the recipes of `docs/recipes.md`, on three nodes with default settings.
//!
//! `scenarios.py` has the workloads and their invariants. It prints a line such as `kill 2` or `start 2`, and goes on
//! when it gets a line back.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use crate::node::real_clients::{is_installed, runs};
use crate::process::finish;
use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, peer_list};

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/applications/scenarios.py");
const PACKAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/python-packages");

/// Lets the Python programs of a command import the client, and the packages that were installed for the tests.
pub(super) fn with_python_client(program: &str) -> Command {
    let root = env!("CARGO_MANIFEST_DIR");
    let mut command = Command::new(program);
    command.env("PYTHONPATH", format!("{root}/clients/python:{PACKAGES}"));
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

/// Says whether the Python client can run. The first call installs its dependency, if that is missing.
pub(super) fn has_python() -> bool {
    static HAS_PARSER: LazyLock<bool> = LazyLock::new(|| {
        let import = with_python_client("python3").args(["-c", "import httptools"]).output();
        import.is_ok_and(|import| import.status.success())
            || runs("python3", &["-m", "pip", "install", "--upgrade", "--target", PACKAGES, "httptools"])
    });
    is_installed("Python 3.11", runs("python3", &["-c", "import sys; assert sys.version_info >= (3, 11)"]))
        && is_installed("httptools from pip", *HAS_PARSER)
}

fn run_scenario(name: &str, settings: &[(&str, &str)]) {
    if !has_python() {
        return;
    }
    let mut nodes = ThreeNodes::start(settings);
    let mut python = with_python_client("python3");
    python.args([SCENARIOS, name, &peer_list(&nodes.ports)]);
    run_with_faults(&mut python, &mut nodes);
}

/// Runs a script, and does to the nodes what it asks for.
pub(super) fn run_with_faults(python: &mut Command, nodes: &mut ThreeNodes) {
    let mut script = python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it was found before");
    let mut replies = script.stdin.take().expect("a pipe");
    for line in BufReader::new(script.stdout.take().expect("a pipe")).lines() {
        let line = line.expect("text");
        match line.split_once(' ') {
            Some(("kill", at)) => nodes.kill(at.parse().expect("a number")),
            Some(("stop", at)) => nodes.stop(at.parse().expect("a number")),
            Some(("start", at)) => nodes.start_node(at.parse().expect("a number")),
            Some(("freeze", at)) => nodes.node(at.parse().expect("a number")).signal("STOP"),
            Some(("thaw", at)) => nodes.node(at.parse().expect("a number")).signal("CONT"),
            _ => panic!("unknown request: {line}"),
        }
        writeln!(replies).expect("the script waits for this");
    }
    finish(script).exits(0);
}

#[test]
fn the_client_pages_retries_and_resumes_a_watch() {
    run_scenario("client", &[]);
}

#[test]
#[ignore = "long run"]
fn an_update_and_a_payment_apply_once() {
    run_scenario("updates", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn a_popular_product_is_sold_once_to_each_buyer() {
    run_scenario("sales", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn a_guard_key_and_quorum_reads_prevent_overlaps() {
    run_scenario("bookings", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn an_outbox_that_is_scanned_from_its_start_loses_no_event() {
    run_scenario("outbox", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn events_are_stored_once_and_expire_by_their_own_time() {
    run_scenario("events", &[]);
}

#[test]
#[ignore = "long run"]
fn leases_let_each_job_finish_once() {
    run_scenario("queue", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn the_sqlite_mirror_fetches_the_state_only_once() {
    run_scenario("mirror", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn a_session_is_its_users_own_and_stays_logged_out() {
    run_scenario("sessions", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn a_rate_limit_holds_and_says_how_long_to_wait() {
    run_scenario("rates", &[SHORT_TIMEOUT]);
}

#[test]
#[ignore = "long run"]
fn workers_renew_leases_limit_attempts_and_rarely_compete() {
    run_scenario("workers", &[SHORT_TIMEOUT]);
}

#[test]
fn threads_and_forks_share_a_client_that_resets_what_it_gives_up() {
    run_scenario("sharing", &[]);
}
