//! Client commands that reach a node that is not a member, or a member that has missed writes.

use super::run;
use crate::fleet::Fleet;
use crate::process::{command, output, scratch};
use crate::trio::{Trio, until};

#[test]
fn commands_go_to_the_next_url_when_the_first_node_is_no_member() {
    let (mut fleet, scratch) = (Fleet::start(&[]), scratch());
    fleet.begin(3);
    let (dir, urls) = (
        scratch.path(),
        format!("{},{}", fleet.name(3), fleet.name(0)),
    );
    for (line, wanted) in [
        ("put -if absent k 1", ""),
        ("get k", "1"),
        ("scan -keys k", "k\n"),
        ("export -prefix k", "\"rows\":1"),
        ("del -prefix k", "1 key deleted"),
        ("del k", ""),
        ("cluster", "3 members"),
        ("cluster -dry-run set virtual-nodes=16", "plan: "),
    ] {
        assert!(
            run(dir, &format!("{line} -url {urls}")).contains(wanted),
            "{line}"
        );
    }
    fleet.kill(0);
    let alone = output(command(dir).args(["get", "k", "-url", &urls]));
    assert!(
        String::from_utf8_lossy(&alone.stderr).contains("waits to be taken in"),
        "{alone:?}"
    );
}

#[test]
fn a_prefix_is_deleted_through_a_member_that_has_missed_its_keys() {
    let (mut trio, scratch) = (Trio::start(&[]), scratch());
    let (dir, ports) = (scratch.path(), [0, 2].map(|at| trio.port(at)));
    trio.kill(2);
    for key in ["u/1", "u/2"] {
        run(dir, &format!("put -w 2 -url {} {key} v", ports[0]));
    }
    // The hints are on the coordinator.
    trio.kill(0);
    trio.begin(2);
    let attempt = |line: &str| {
        output(
            command(dir)
                .args(line.split(' '))
                .args(["-url", &ports[1].to_string()]),
        )
    };
    until("a majority", || {
        let scan = attempt("scan -r 2 none");
        scan.status
            .success()
            .then_some(())
            .ok_or(format!("{scan:?}"))
    });
    assert_eq!(attempt("del -r 1 -prefix u/").stdout, b"0 keys deleted\n");
    assert_eq!(attempt("del -prefix u/").stdout, b"2 keys deleted\n");
    trio.put(2, "u/3", "v");
    trio.kill(1);
    let alone = attempt("del -prefix u/");
    assert!(
        alone.status.success() && alone.stdout == b"1 key deleted\n",
        "{alone:?}"
    );
    assert!(
        alone.stderr.starts_with(b"warning: no majority"),
        "{alone:?}"
    );
}
