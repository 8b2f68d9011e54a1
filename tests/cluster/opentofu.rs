//! The real OpenTofu and Terraform keep their state and its lock in three nodes, with the configuration of the manual.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::cluster::conda;
use crate::process::{self, command_of, scratch};
use crate::three_nodes::{ThreeNodes, wait_for_log, wait_until};

const TOKEN: &str = "a-token-for-opentofu";
const SETTINGS: [(&str, &str); 2] =
    [("CLIENT_TOKEN", TOKEN), ("CLUSTER_SECRET", "a-secret-of-the-members-of-this-cluster")];

/// What GitLab's wrappers export.
const GITLAB: [(&str, &str); 2] = [("TF_HTTP_LOCK_METHOD", "POST"), ("TF_HTTP_UNLOCK_METHOD", "DELETE")];

/// A built-in resource that every run replaces. Its command fails if another run is in it, waits while the file `pause`
/// exists, and logs the resource's id.
const RESOURCE: &str = r#"
resource "terraform_data" "it" {
  triggers_replace = uuid()
  provisioner "local-exec" {
    working_dir = ".."
    command     = "mkdir held && while [ -e pause ]; do sleep 0.1; done && echo ${self.id} >>ids && rmdir held"
  }
}
"#;

/// A working directory whose back end is one node.
struct User {
    program: PathBuf,
    dir: PathBuf,
}

impl User {
    fn new(program: &Path, shared: &Path, port: u16) -> User {
        User::with_edits(program, &shared.join(port.to_string()), port, &[])
    }

    /// Uses the manual's block after the replacements in `edits`.
    fn with_edits(program: &Path, dir: &Path, port: u16, edits: &[(&str, &str)]) -> User {
        let manual = include_str!("../../docs/integrations.md");
        let (_, rest) = manual.split_once("```hcl\n").expect("a configuration");
        let (backend, _) = rest.split_once("```").expect("its end");
        let mut backend = backend.to_owned();
        for (old, new) in edits {
            assert!(backend.contains(old), "the manual has lost {old:?}");
            backend = backend.replace(old, new);
        }
        fs::create_dir(dir).expect("a scratch directory");
        let text = backend.replace(":8081", &format!(":{port}")) + RESOURCE;
        fs::write(dir.join("main.tf"), text).expect("a scratch file");
        let user = User { program: program.to_owned(), dir: dir.to_owned() };
        finish(user.start("init"), true);
        user
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command_of(&self.program, &self.dir);
        command.args(line.split(' ')).env("HOME", &self.dir).envs(GITLAB);
        // Terraform would otherwise ask its maker for news of a later version.
        command.envs([("PATH", "/usr/bin:/bin"), ("TF_HTTP_PASSWORD", TOKEN), ("CHECKPOINT_DISABLE", "1")]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn start(&self, line: &str) -> Child {
        self.command(line).spawn().expect("the program starts")
    }

    fn apply(&self, lock_timeout: &str) -> Child {
        self.start(&format!("apply -auto-approve -no-color -lock-timeout={lock_timeout}"))
    }

    /// Asserts that somebody else holds the lock, and returns its id.
    fn find_locked(&self) -> String {
        let printed = finish(self.apply("0s"), false);
        let (_, rest) = printed.split_once("ID=").expect(&printed);
        rest.split_whitespace().next().expect("an id").to_owned()
    }

    fn resource_id(&self) -> Value {
        let state: Value = serde_json::from_str(&finish(self.start("state pull"), true)).expect("JSON");
        state["resources"][0]["instances"][0]["attributes"]["id"].clone()
    }
}

/// Waits for a run, and returns all that it has printed.
#[track_caller]
fn finish(run: Child, succeeds: bool) -> String {
    let output = process::finish(run);
    let printed = output.text();
    assert_eq!(output.status.success(), succeeds, "{printed}");
    printed
}

#[test]
#[ignore = "long run"]
fn two_runs_never_both_hold_the_lock_even_while_a_node_is_killed() {
    let Some(tofu) = conda::program("opentofu", "tofu") else {
        return;
    };
    let shared = scratch();
    let mut nodes = ThreeNodes::start(&SETTINGS);
    let [ada, bob] = [0, 1].map(|at| User::new(&tofu, shared.path(), nodes.port(at)));
    let [pause, held, ids] = ["pause", "held", "ids"].map(|name| shared.path().join(name));
    let start_paused = |users: &[&User]| {
        fs::write(&pause, "").expect("a scratch file");
        let runs: Vec<_> = users.iter().map(|user| user.apply("60s")).collect();
        wait_until("a run holds the lock", || held.metadata().map(drop).map_err(|error| error.to_string()));
        runs
    };
    let resume = |runs: Vec<Child>, succeed| {
        fs::remove_file(&pause).expect("it exists");
        runs.into_iter().map(|run| finish(run, succeed)).collect::<String>()
    };

    // The lock outlives the node that has granted it.
    let runs = start_paused(&[&ada]);
    nodes.kill(0);
    bob.find_locked();
    nodes.start_node(0);
    nodes.wait_until_healthy();
    resume(runs, true);

    let runs = start_paused(&[&ada, &bob]);
    nodes.kill(2);
    resume(runs, true);
    let ids = fs::read_to_string(ids).expect("the runs have written it");
    let last = ids.lines().nth(2).expect("three runs");
    assert_eq!(ada.resource_id(), last);

    // A run whose lock was forced cannot save its state.
    let runs = start_paused(&[&ada]);
    finish(bob.start(&format!("force-unlock -force {}", bob.find_locked())), true);
    wait_for_log(nodes.node(1), "force-unlock Terraform state \"infra/prod\", locked by");
    let before = bob.resource_id();
    let printed = resume(runs, false);
    assert!(printed.contains("HTTP error: 409"), "{printed}");
    assert_eq!(bob.resource_id(), before);
}

/// Runs a program with the manual's block, and with the addresses and methods of other back ends.
fn assert_conventions_keep_the_state(program: &Path) {
    let shared = scratch();
    let nodes = ThreeNodes::start(&SETTINGS);
    let gitlab_methods = [("lock_method    =", "#"), ("unlock_method  =", "#")];
    let lock_addresses =
        [("prod\"\n    unlock", "prod/lock\"\n    unlock"), ("prod\"\n    lock_m", "prod/lock\"\n    lock_m")];
    // Each convention comes with whether `force-unlock` is safe in it.
    let conventions = [
        (vec![], true),
        (gitlab_methods.to_vec(), false),
        ([lock_addresses, gitlab_methods].concat(), true),
        ([&lock_addresses[..], &[("username", "update_method = \"PUT\"\n    username")]].concat(), true),
        (vec![("infra/prod", "infra/lock")], true),
    ];
    for (at, (edits, may_force)) in conventions.iter().enumerate() {
        let user = User::with_edits(program, &shared.path().join(at.to_string()), nodes.port(0), edits);
        finish(user.apply("0s"), true);
        finish(user.start("plan"), true);
        if *may_force {
            finish(user.start("force-unlock -force an-id"), true);
        }
        let ids = fs::read_to_string(shared.path().join("ids")).expect("the run has written it");
        assert_eq!(user.resource_id(), ids.lines().nth(at).expect("one line for each run"), "{edits:?}");
    }
}

#[test]
#[ignore = "long run"]
fn opentofu_keeps_its_state_with_the_conventions_of_other_back_ends() {
    if let Some(tofu) = conda::program("opentofu", "tofu") {
        assert_conventions_keep_the_state(&tofu);
    }
}

#[test]
#[ignore = "long run"]
fn terraform_keeps_its_state_with_the_conventions_of_other_back_ends() {
    if let Some(terraform) = conda::program("terraform", "terraform") {
        assert_conventions_keep_the_state(&terraform);
    }
}

#[test]
#[ignore = "long run"]
fn a_run_outlasts_the_restart_of_its_node() {
    let Some(tofu) = conda::program("opentofu", "tofu") else {
        return;
    };
    let shared = scratch();
    let mut nodes = ThreeNodes::start(&SETTINGS);
    let user = User::new(&tofu, shared.path(), nodes.port(0));
    nodes.kill(0);
    let mut run = user.command("apply -auto-approve").env("TF_LOG", "debug").spawn().expect("OpenTofu starts");
    let mut log = BufReader::new(run.stderr.take().expect("a pipe")).lines().map_while(Result::ok);
    // The third retry follows the first attempt by 7 s, and the systemd unit restarts a node after 5 s.
    let third_retry = log.by_ref().filter(|line| line.contains("retrying in")).nth(2);
    nodes.start_node(0);
    let rest: Vec<String> = log.collect();
    finish(run, true);
    assert!(third_retry.is_some(), "{rest:?}");
}
