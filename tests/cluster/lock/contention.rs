//! Many `kvstore lock` commands compete for one lock while nodes and holders are killed.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use super::{Running, SHORT_LEASE, assert_lease_was_too_short, lock};
use crate::process::scratch;
use crate::three_nodes::{SHORT_TIMEOUT, ThreeNodes, wait_until};

const COMMANDS: usize = 20;

/// The command of holder `$1`. All its processes keep the file `busy` locked, so the kernel detects any overlap. It
/// ignores SIGTERM, and ends when it reads a line.
const SCRIPT: &str = "trap '' TERM; exec 9>>busy; flock -n 9 || echo $1 >>overlaps; \
    (setsid sleep 120 &); echo $KVSTORE_FENCE $1 >>holders; read line";

/// Returns the fencing token and the number of each holder so far.
fn holders(dir: &Path) -> Vec<(String, usize)> {
    let text = fs::read_to_string(dir.join("holders")).unwrap_or_default();
    let lines = text.split_inclusive('\n');
    let holder = |line: &str| {
        let (fence, number) = line.strip_suffix('\n')?.split_once(' ')?;
        Some((fence.to_owned(), number.parse().ok()?))
    };
    lines.filter_map(holder).collect()
}

#[test]
#[ignore = "long run"]
fn twenty_lock_commands_on_three_nodes_never_overlap_while_nodes_and_holders_are_killed() {
    let mut cluster = ThreeNodes::start(&[SHORT_TIMEOUT]);
    let scratch = scratch();
    let dir = scratch.path();
    let ports = [0, 1, 2].map(|at| cluster.port(at));
    let start = |number: usize| {
        let urls = [0, 1, 2].map(|at| format!("localhost:{}", ports[(number + at) % 3]));
        let mut command = lock(dir, &urls.join(","), &format!("-q {SHORT_LEASE}"));
        command.args(["sh", "-c", SCRIPT, "sh", &number.to_string()]);
        Running::start(command.stdin(Stdio::piped()))
    };
    let mut commands: Vec<Running> = (0..COMMANDS).map(start).collect();
    for turn in 0..COMMANDS {
        wait_until(&format!("held for time {turn}"), || {
            let statuses: Vec<_> = commands.iter_mut().map(Running::status).collect();
            let holders = holders(dir);
            // A command that has ended before it could record itself competes again.
            for (number, status) in statuses.into_iter().enumerate() {
                if let Some(status) = status.filter(|_| holders.iter().all(|holder| holder.1 != number)) {
                    assert_lease_was_too_short(status);
                    commands[number] = start(number);
                }
            }
            let is_held = holders.len() > turn;
            is_held.then_some(()).ok_or(format!("{holders:?}"))
        });
        let holder = &mut commands[holders(dir)[turn].1];
        let node = turn / 5 % 3;
        match turn % 5 {
            0 => cluster.kill(node),
            3 => cluster.start_node(node),
            _ => {}
        }
        let is_running = holder.status().is_none();
        match turn {
            1 | 9 | 15 if is_running => holder.signal("KILL"),
            4 | 11 if is_running => holder.signal("STOP"),
            // Without a majority, the lease runs out.
            7 => {
                cluster.kill((node + 1) % 3);
                assert_eq!(holder.exit_code(), Some(4));
                cluster.start_node((node + 1) % 3);
            }
            // The command reads the end of its input.
            _ => drop(holder.0.stdin.take()),
        }
    }
    let holders = holders(dir);
    assert!(!dir.join("overlaps").exists(), "{holders:?}");
    assert!(holders.is_sorted_by(|a, b| a.0 < b.0), "{holders:?}");
    assert_eq!(holders.len(), COMMANDS);
}
