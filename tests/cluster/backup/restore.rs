//! `kvstore backup -to`, `restore` and `export -dir` with whole clusters, as docs/backup.md describes them.

use std::fs;
use std::path::Path;
use std::process::Command;

use kvstore::base::checksummed;
use serde_json::{Value, json};

use crate::cluster::six_nodes::SixNodes;
use crate::process::{Node, Run, command, output, scratch};
use crate::test_ca::{Authority, settings};
use crate::three_nodes::{ThreeNodes, get, peer_list, ports, start_member, wait_for_health, wait_until};

const ONE_REPLICA: [(&str, &str); 1] = [("CLUSTER_REPLICATION_FACTOR", "1")];

/// Stores 200 keys with this value on a majority of their replicas, and returns them as `scan` prints them.
pub(super) fn fill(dir: &Path, port: u16, value: &str) -> String {
    let row = |n| format!("{{\"key\":\"k{n:03}\",\"value\":\"{value}\"}}\n");
    let rows: String = (0..200).map(row).collect();
    command(dir).input(&rows).run(&format!("import -partial {port}")).exits(0);
    rows
}

/// Restores a member into a directory whose name needs quotes, and returns the printed command.
pub(super) fn restore(dir: &Path, backup: &str, port: u16) -> String {
    let name = peer_list(&[port]);
    let data = format!("it's $(new) {port}");
    let run = output(command(dir).args(["restore", backup, &data, "-member", &name])).exits(0);
    String::from_utf8(run.stdout).expect("text")
}

/// Runs a printed command in a shell, in its own working directory.
pub(super) fn start_printed(dir: &Path, line: &str, port: u16) -> Node {
    let cwd = dir.join(format!("cwd{port}"));
    fs::create_dir_all(&cwd).expect("scratch is writable");
    let mut shell = Command::new("sh");
    shell.current_dir(&cwd).env("KVSTORE_CORES", "1");
    shell.args(["-c", &format!("exec {line}")]);
    Node::try_run(shell, &cwd, port, &[]).unwrap_or_else(|text| panic!("{line}: {text}"))
}

/// Returns N, W, R, the number of virtual nodes and the zone of each member.
pub(super) fn configuration(node: &Node) -> Value {
    wait_for_health(node, 200, "ok");
    let all: Value = serde_json::from_str(&get(node, "/cluster").1).expect("JSON");
    let members = all["members"].as_array().expect("members");
    let zones: Value = members.iter().map(|member| member["zone"].clone()).collect();
    json!([all["n"], all["w"], all["r"], all["virtual_nodes"], zones])
}

/// Returns a cluster that was started with N = 1 and has since changed its configuration.
pub(super) fn reconfigured_cluster(dir: &Path) -> (ThreeNodes, Value) {
    let cluster = ThreeNodes::start(&ONE_REPLICA);
    let first = peer_list(&[cluster.port(0)]);
    command(dir).run(&format!("cluster -at {first} set n=3 virtual-nodes=16 zone:{first}=east")).exits(0);
    let decided = configuration(cluster.node(0));
    assert!(decided.to_string().starts_with("[3,2,2,16,") && decided.to_string().contains("east"));
    (cluster, decided)
}

#[test]
#[ignore = "long run"]
fn the_last_of_three_nightly_backups_is_restored_with_its_n_and_zones() {
    let scratch = scratch();
    let dir = scratch.path();
    let (cluster, decided) = reconfigured_cluster(dir);
    let ports = [0, 1, 2].map(|at| cluster.port(at));
    let mut manual = include_str!("../../../docs/backup.md").lines();
    let nightly = manual.find_map(|line| line.strip_prefix("15 3 * * * kvstore "));
    let nightly = (nightly.expect("the cron line").replace("/var/backups/kvstore", "nights"))
        .replace("-keep 7", "-keep 2")
        .replace("localhost:8081,localhost:8082,localhost:8083", &peer_list(&[ports[1], ports[2], ports[0]]));
    fs::create_dir_all(dir.join("nights/2020-01-01T000000.000Z")).expect("somebody's folder");
    let mut rows = String::new();
    for night in ["first", "second", "third"] {
        rows = fill(dir, ports[0], night);
        command(dir).run(&nightly).exits(0);
    }
    assert_eq!(fs::read_dir(dir.join("nights")).expect("it is there").count(), 4);
    assert_eq!(command(dir).run(&format!("backup -list {}", peer_list(&ports))).exits(0).out(), "");
    assert!(command(dir).run("check nights/latest").exits(0).out().contains("nights/latest is whole"));
    drop(cluster);

    let error = command(dir).run("restore nights/latest data").exits(2).err();
    assert!(error.contains(&peer_list(&ports[..1])), "{error}");
    let nodes = ports.map(|port| start_printed(dir, &restore(dir, "nights/latest", port), port));
    nodes.iter().for_each(|node| assert_eq!(configuration(node), decided));
    assert_eq!(command(dir).run(&format!("scan -url {}", ports[2])).exits(0).out(), rows);
}

#[test]
#[ignore = "long run"]
fn members_from_different_backups_are_reported_unless_one_has_joined_a_live_cluster() {
    let mut cluster = ThreeNodes::start(&[]);
    let scratch = scratch();
    let dir = scratch.path();
    let ports = [0, 1, 2].map(|at| cluster.port(at));
    for day in ["monday", "tuesday", "wednesday"] {
        command(dir).run(&format!("backup -to {day} {}", ports[0])).exits(0);
    }
    let restore = |cluster: &mut ThreeNodes, at: usize, day: &str| {
        command(dir).run(&format!("restore {day} copy -member localhost:{}", ports[at])).exits(0);
        super::replace_data_dir(cluster, at, &dir.join("copy"));
    };
    let await_status = |line: &str, exit: i32, expected: &str| {
        for port in ports {
            wait_until(expected, || {
                let ended = command(dir).run(&format!("{line} {port}"));
                (ended.status.code() == Some(exit) && ended.out().contains(expected)).then_some(()).ok_or(ended.text())
            });
        }
    };
    for (at, day) in ["monday", "monday", "tuesday"].into_iter().enumerate() {
        restore(&mut cluster, at, day);
    }
    (0..3).for_each(|at| cluster.start_node(at));
    let third = peer_list(&ports[2..]);
    await_status("status -ready", 0, "ok");
    await_status("status", 1, &format!("{third} from the later download-"));

    restore(&mut cluster, 2, "wednesday");
    cluster.start_node(2);
    cluster.node(0).run(&format!("cluster replace {third} -force")).exits(0);
    await_status("status", 0, "ok");
}

#[test]
#[ignore = "long run"]
fn a_restored_member_is_taken_in_as_the_refusal_advises() {
    let scratch = scratch();
    let dir = scratch.path();
    let (mut cluster, _) = reconfigured_cluster(dir);
    let first = cluster.port(0);
    let third = peer_list(&[cluster.port(2)]);
    fill(dir, first, "old");
    command(dir).run(&format!("backup -to monday {first}")).exits(0);
    command(dir).run(&format!("restore monday copy -member {third}")).exits(0);
    super::replace_data_dir(&mut cluster, 2, &dir.join("copy"));
    let rows = fill(dir, first, "new");
    cluster.start_node(2);

    let replace = format!("cluster -at {first} replace {third}");
    wait_until("the advice to use -force", || {
        let (status, text) = get(cluster.node(2), "/kv/k000?r=1");
        assert_eq!(status, 503, "{text}");
        text.contains(&format!("kvstore cluster replace {third} -force")).then_some(()).ok_or(text)
    });
    command(dir).run(&replace).exits(1).says("use -force if it was restored");
    command(dir).run(&format!("{replace} -force")).exits(0);
    wait_for_health(cluster.node(2), 200, "ok");
    cluster.stop(0);
    cluster.stop(1);
    assert_eq!(command(dir).run(&format!("scan -consistency one -url {third}")).exits(0).out(), rows);
}

/// The second round backs up a restored cluster. Then a member is resharded and restarted.
#[test]
#[ignore = "long run"]
fn backups_copied_into_place_keep_the_decided_configuration_with_the_old_settings() {
    let scratch = scratch();
    let dir = scratch.path();
    let (mut cluster, decided) = reconfigured_cluster(dir);
    let rows = fill(dir, cluster.port(0), "v");
    let all = peer_list(&[0, 1, 2].map(|at| cluster.port(at)));
    for is_of_83fb99f in [true, false] {
        command(dir).run(&format!("backup b {all}")).exits(0);
        for at in 0..3 {
            let copy = dir.join("copy");
            fs::rename(cluster.node(at).cwd.join("data/backups/b"), &copy).expect("it was made");
            if is_of_83fb99f {
                let label = fs::read(copy.join("BACKUP")).expect("it has one");
                let mut label: Value = checksummed::decode(&label, 2).expect("it is intact");
                label.as_object_mut().and_then(|fields| fields.remove("replication")).expect("it has one");
                fs::write(copy.join("BACKUP"), checksummed::encode(&label)).expect("it is ours");
            }
            super::replace_data_dir(&mut cluster, at, &copy);
        }
        (0..3).for_each(|at| cluster.start_node(at));
        cluster.running().for_each(|node| assert_eq!(configuration(node), decided));
    }
    let cwd = cluster.node(0).cwd.clone();
    cluster.kill(0);
    fs::rename(cwd.join("data"), cwd.join("old")).expect("it is ours");
    command(&cwd).run("reshard -shards 1 old data").exits(0);
    cluster.start_node(0);
    assert_eq!(configuration(cluster.node(0)), decided);
    assert_eq!(command(dir).run(&format!("scan -url {all}")).exits(0).out(), rows);
}

#[test]
#[ignore = "long run"]
fn a_cluster_is_restored_at_other_addresses() {
    let cluster = ThreeNodes::start(&ONE_REPLICA);
    let scratch = scratch();
    let dir = scratch.path();
    let old = [0, 1, 2].map(|at| cluster.port(at));
    let new = ports::<3>();
    command(dir).run(&format!("cluster -at {0} set n=2 zone:localhost:{0}=east", old[0])).exits(0);
    let rows = fill(dir, old[0], "v");
    command(dir).run(&format!("backup -to b {}", old[0])).exits(0);
    drop(cluster);
    let lines = old.map(|port| {
        let rename = |line: String, (old, new): (&u16, u16)| {
            line.replace(&format!(":{old}"), &format!(":{new}"))
                .replace(&format!("-port {old}"), &format!("-port {new}"))
        };
        old.iter().zip(new).fold(restore(dir, "b", port), rename)
    });
    for _ in 0..2 {
        let start = |at: usize| start_printed(dir, lines[at].trim(), new[at]);
        let nodes = [0, 1, 2].map(start);
        wait_until("moved", || {
            let ended = command(dir).run(&format!("status {} {} {}", new[0], new[1], new[2]));
            ended.status.success().then_some(()).ok_or(ended.out())
        });
        let found = configuration(&nodes[0]).to_string();
        assert!(found.starts_with("[2,2,2,") && found.contains("east"), "{found}");
        for port in new {
            assert_eq!(command(dir).run(&format!("scan -r 1 -url {port}")).exits(0).out(), rows);
        }
        nodes.into_iter().for_each(|node| assert!(node.stop().success()));
    }
}

#[test]
#[ignore = "long run"]
fn one_or_all_added_members_are_restored_with_the_initial_peer_list() {
    let mut six_members = SixNodes::start(&[]);
    let scratch = scratch();
    let dir = scratch.path();
    six_members.start_node(3);
    six_members.assert_command(0, "add @3", 0, "done after ");
    // The node that waits to be added is passed over.
    six_members.start_node(4);
    command(dir).run(&format!("backup -to b {} {}", six_members.name(4), six_members.name(0))).exits(0);
    six_members.kill(4);
    let restore = |six_members: &mut SixNodes, at| {
        six_members.kill_and_wipe(at);
        command(dir)
            .run(&format!("restore b {} -member {}", six_members.data(at).display(), six_members.name(at)))
            .exits(0);
    };
    restore(&mut six_members, 3);
    six_members.start_node(3);
    six_members.assert_command(0, "replace @3 -force", 0, "done after ");
    six_members.assert_all_keys(&[0, 1, 2, 3]);
    (0..4).for_each(|at| restore(&mut six_members, at));
    (0..4).for_each(|at| six_members.start_node(at));
    six_members.assert_all_keys(&[0, 1, 2, 3]);
    six_members.wait_for_status(3, "4 members, 3 copies");
}

#[test]
#[ignore = "long run"]
fn a_restored_cluster_keeps_its_ring_through_restarts_backups_and_a_lost_disk() {
    const MEMBERS: [usize; 4] = [0, 1, 3, 4];
    let mut cluster = SixNodes::start(&[]);
    let scratch = scratch();
    let dir = scratch.path();
    for (at, change) in [(3, "add @3"), (4, "replace @2 @4")] {
        cluster.start_node(at);
        cluster.assert_command(0, change, 0, "done after ");
    }
    cluster.kill(2);
    let ring = |node: &Node| get(node, "/cluster").1.parse::<Value>().expect("JSON")["topology"].to_string();
    let before = ring(cluster.node(0));
    assert!(before.contains(";places="), "{before}");
    for backup in ["first", "second"] {
        command(dir).run(&format!("backup -to {backup} {}", cluster.name(0))).exits(0);
        for at in MEMBERS {
            cluster.kill_and_wipe(at);
            let line = format!("restore {backup} {} -member {}", cluster.data(at).display(), cluster.name(at));
            command(dir).run(&line).exits(0);
        }
        MEMBERS.into_iter().for_each(|at| cluster.start_node(at));
        cluster.assert_all_keys(&MEMBERS);
        assert_eq!(ring(cluster.node(0)), before);
    }

    // An empty directory gets the ring from the others.
    cluster.kill_and_wipe(1);
    cluster.start_node(1);
    cluster.assert_command(0, "replace @1", 0, "done after ");
    cluster.assert_all_keys(&MEMBERS);
    assert_eq!(ring(cluster.node(1)), before);
}

#[test]
#[ignore = "long run"]
fn too_few_members_are_never_reported_as_the_whole_cluster() {
    let mut cluster = ThreeNodes::start(&ONE_REPLICA);
    let scratch = scratch();
    let dir = scratch.path();
    let ports = [0, 1, 2].map(|at| cluster.port(at));
    fill(dir, ports[0], "v");
    command(dir).run(&format!("backup -to b {}", ports[0])).exits(0);
    assert!(command(dir).run("export -dir b").exits(0).out().ends_with("{\"end\":true,\"rows\":200}\n"));

    let thrice = format!("export -dir b/localhost_{0} -dir b/localhost_{0} -dir b/localhost_{0}", ports[0]);
    let ended = command(dir).run(&thrice).exits(3);
    let (rows, error) = (ended.out(), ended.err());
    assert!(rows.is_empty() && error.contains("1 of 3 members"), "{error}");
    let ended = command(dir).run(&format!("{thrice} -partial")).exits(0);
    let (rows, warning) = (ended.out(), ended.err());
    assert!(rows.contains("\"end\":true") && warning.contains("warning: this reads 1 of 3"));
    for is_held in [true, false] {
        let mut keys = (0..200).map(|n| format!("k{n:03}"));
        let key = keys.find(|key| rows.contains(key) == is_held).expect("there are both");
        command(dir).run(&format!("{thrice} -start {key} -end {key}")).exits(if is_held { 0 } else { 3 });
    }
    fs::remove_dir_all(dir.join(format!("b/localhost_{}", ports[1]))).expect("it is there");
    command(dir).run("check b").exits(1);
    command(dir).run("export -dir b").exits(3);

    let warning = command(dir).run(&format!("backup -list {0} {0} 127.0.0.1:{0}", ports[0])).err();
    assert!(warning.contains("this covers 1 of 3 members"), "{warning}");
    cluster.kill(2);
    let error = command(dir).run(&format!("backup -to c {}", ports[0])).exits(3).err();
    assert!(error.contains(&peer_list(&ports[2..])), "{error}");
    assert!(!dir.join("c").exists());
    assert_eq!(command(dir).run(&format!("backup -list {}", peer_list(&ports[..2]))).exits(0).out(), "");

    let data = cluster.node(0).cwd.with_file_name("node3").join("data");
    fs::remove_dir_all(data).expect("it had data");
    cluster.start_node(2);
    wait_for_health(cluster.node(0), 503, "mismatch");
    let error = command(dir).run(&format!("backup -to c {}", ports[0])).exits(3).err();
    assert!(error.contains("another data directory"), "{error}");
}

#[test]
fn a_cluster_with_tls_and_tokens_is_backed_up() {
    const TOKEN: &str = "the-token-of-the-backup";
    let scratch = scratch();
    let authority = Authority::new();
    let ports = ports::<2>();
    let mut settings = settings("require");
    settings.extend([("CLUSTER_SECRET", "the secret of these members"), ("CLIENT_TOKEN", TOKEN)]);
    let nodes = ports.map(|port| {
        let name = port.to_string();
        authority.issue(&scratch.path().join(&name), "localhost", 4000);
        start_member(scratch.path(), &name, port, &settings, &["-cores", "1", "-peers", &peer_list(&ports)])
    });
    let back_up = |token: &str| {
        let mut backup = command(&nodes[0].cwd);
        backup.envs([("TLS_CA_FILE", "ca.pem"), ("CLIENT_TOKEN", token)]);
        output(backup.args(["backup", "-to", "b", &format!("https://localhost:{}", ports[0])]))
    };
    assert_eq!(back_up("a-token-that-is-wrong").status.code(), Some(3));
    wait_until("backed up", || {
        let run = back_up(TOKEN);
        run.status.success().then_some(()).ok_or(format!("{run:?}"))
    });
    assert_eq!(command(&nodes[0].cwd).run("check b").exits(0).out().matches("began as the backup").count(), 2);
}

#[test]
fn a_restore_prints_only_the_quorums_that_were_chosen() {
    let cluster = ThreeNodes::start(&[("CLUSTER_READ_QUORUM", "1")]);
    let scratch = scratch();
    let dir = scratch.path();
    command(dir).run(&format!("backup -to b {}", cluster.port(0))).exits(0);
    let printed = restore(dir, "b", cluster.port(0));
    assert!(printed.contains(" CLUSTER_READ_QUORUM=1 ") && !printed.contains("WRITE_QUORUM"), "{printed}");
}

/// Up to 0.17.0, a backup records the default of that time as if it had been chosen.
#[test]
#[ignore = "long run"]
fn a_backup_that_does_not_say_what_was_chosen_brings_no_quorum_of_one_back() {
    let cluster = ThreeNodes::start(&[("CLUSTER_CONSISTENCY", "one")]);
    let scratch = scratch();
    let dir = scratch.path();
    let ports = [0, 1, 2].map(|at| cluster.port(at));
    command(dir).run(&format!("cluster -at {} set virtual-nodes=16", ports[0])).exits(0);
    command(dir).run(&format!("backup -to b {}", ports[0])).exits(0);
    drop(cluster);
    // The first member's backup still says that its quorums were chosen.
    for port in &ports[1..] {
        let path = dir.join(format!("b/localhost_{port}/BACKUP"));
        let mut label: Value = checksummed::decode(&fs::read(&path).expect("it has one"), 2).expect("it is intact");
        label["replication"] = json!({"n": 3, "w": 1, "r": 1});
        fs::write(path, checksummed::encode(&label)).expect("it is ours");
    }
    let printed = ports.map(|port| restore(dir, "b", port));
    assert_eq!(printed.each_ref().map(|line| line.matches("_QUORUM=1").count()), [2, 0, 0], "{printed:?}");
    let nodes = [0, 1, 2].map(|at| start_printed(dir, &printed[at], ports[at]));
    for (node, quorum) in nodes.iter().zip([1, 2, 2]) {
        assert!(configuration(node).to_string().starts_with(&format!("[3,{quorum},{quorum},16,")));
    }
}
