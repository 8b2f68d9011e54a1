//! The real OpenTofu keeps its state and its lock in three nodes, with the configuration of the manual.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use serde_json::Value;

use crate::conda;
use crate::process::{command_of, scratch};
use crate::three_nodes::{ThreeNodes, wait_until};

const TOKEN: &str = "a-token-for-opentofu";
const SETTINGS: [(&str, &str); 2] =
    [("CLIENT_TOKEN", TOKEN), ("CLUSTER_SECRET", "a-secret-of-the-members-of-this-cluster")];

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
    tofu: PathBuf,
    dir: PathBuf,
}

impl User {
    fn new(tofu: &Path, shared: &Path, port: u16) -> User {
        let manual = include_str!("../../docs/integrations.md");
        let (_, rest) = manual.split_once("```hcl\n").expect("a configuration");
        let (backend, _) = rest.split_once("```").expect("its end");
        let tofu = tofu.to_owned();
        let dir = shared.join(port.to_string());
        fs::create_dir(&dir).expect("a scratch directory");
        let text = backend.replace(":8081", &format!(":{port}")) + RESOURCE;
        fs::write(dir.join("main.tf"), text).expect("a scratch file");
        let user = User { tofu, dir };
        finish(user.start("init"), true);
        user
    }

    fn start(&self, line: &str) -> Child {
        let mut command = command_of(&self.tofu, &self.dir);
        command.args(line.split(' ')).env("HOME", &self.dir);
        command.envs([("PATH", "/usr/bin:/bin"), ("TF_HTTP_PASSWORD", TOKEN)]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("OpenTofu starts")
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
    let output = run.wait_with_output().expect("it is our child");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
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
    let before = bob.resource_id();
    let printed = resume(runs, false);
    assert!(printed.contains("HTTP error: 409"), "{printed}");
    assert_eq!(bob.resource_id(), before);
}
