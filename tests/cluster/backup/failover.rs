//! Client commands that reach a node that is not a member, or a member that has missed writes.

use crate::cluster::six_nodes::SixNodes;
use crate::process::{Run, command, output, scratch};
use crate::three_nodes::{ThreeNodes, wait_until};

#[test]
#[ignore = "long run"]
fn commands_fail_over_when_the_first_node_is_not_a_member() {
    let mut six_members = SixNodes::start(&[]);
    let scratch = scratch();
    six_members.start_node(3);
    let dir = scratch.path();
    let urls = format!("{},{}", six_members.name(3), six_members.name(0));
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
        assert!(command(dir).run(&format!("{line} -url {urls}")).exits(0).out().contains(wanted), "{line}");
    }
    six_members.kill(0);
    let alone = output(command(dir).args(["get", "k", "-url", &urls]));
    assert!(alone.err().contains("waits to be taken in"), "{alone:?}");
}

#[test]
#[ignore = "long run"]
fn a_prefix_is_deleted_through_a_member_that_has_missed_its_keys() {
    let mut cluster = ThreeNodes::start(&[("CLUSTER_CONSISTENCY", "one")]);
    let scratch = scratch();
    let dir = scratch.path();
    let ports = [0, 2].map(|at| cluster.port(at));
    cluster.kill(2);
    for key in ["u/1", "u/2"] {
        command(dir).run(&format!("put -w 2 -url {} {key} v", ports[0])).exits(0);
    }
    // The hints are on the coordinator.
    cluster.kill(0);
    cluster.start_node(2);
    let attempt = |line: &str| output(command(dir).args(line.split(' ')).args(["-url", &ports[1].to_string()]));
    wait_until("a majority", || {
        let scan = attempt("scan -r 2 none");
        scan.status.success().then_some(()).ok_or(format!("{scan:?}"))
    });
    assert_eq!(attempt("del -r 1 -prefix u/").stdout, b"0 keys deleted\n");
    assert_eq!(attempt("del -prefix u/").stdout, b"2 keys deleted\n");
    cluster.put(2, "u/3", "v");
    cluster.kill(1);
    wait_until("no majority", || {
        let scan = attempt("scan -r 2 none");
        (!scan.status.success()).then_some(()).ok_or(format!("{scan:?}"))
    });
    attempt("del -prefix u/").exits(3);
    assert_eq!(attempt("del -consistency one -prefix u/").exits(0).stdout, b"1 key deleted\n");
}
