//! Undoing a mistake where windows, size limits, purges and missing replicas are in the way (docs/undo.md).

use super::*;
use crate::process::command_of;
use crate::three_nodes::{log, wait_for_log};

fn wait_for_status(node: &Node, line: &str, status: u16) {
    wait_until(&format!("{line} gets {status}"), || {
        let answer = node.request(line, "", "");
        if answer.status == status { Ok(()) } else { Err(answer.text()) }
    });
}

/// Overwrites `s/time` and `s/version`, whose value `good` is older than all history, and brings each back by that
/// field of its entry.
fn restore_the_oldest_entries(node: &Node) {
    for field in ["time", "version"] {
        let key = &format!("s/{field}");
        let good = stdout(node, &format!("scan {key}"));
        write(node, [set(key, "bad")]);
        let entries: Value = serde_json::from_str(&get(node, &format!("/history?key={key}")).1).expect("JSON");
        let time = entries[1][field].as_str().expect("the field is there");
        assert_eq!(stdout(node, &format!("get {key} -as-of {time}")), "good");
        let [_, notes] = run(node, &format!("revert {key} -to {time}"), 0);
        assert!(!notes.contains("only a majority"), "{notes}");
        assert_eq!(stdout(node, &format!("scan {key}")), good);
        run(node, &format!("get s/other -as-of {time}"), 3);
        run(node, &format!("revert -prefix s/ -to {time}"), 3);
    }
}

#[test]
#[ignore = "long run"]
fn a_value_older_than_the_window_is_restored_on_three_nodes() {
    let cluster = ThreeNodes::start(&[("HISTORY", "10s")]);
    let node = cluster.node(0);
    write(node, ["s/time", "s/version"].map(|key| set(key, "good")));
    wait_for_status(node, &format!("GET /kv/s/other?at={}", now(node)), 410);
    restore_the_oldest_entries(node);
}

#[test]
fn a_listed_write_from_before_history_began_can_be_restored() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    write(&node, ["s/time", "s/version"].map(|key| json!({"key": key, "value": "good", "ttl": "36h"})));
    assert!(node.stop().success());
    let node = &start_with_rules(dir.path(), "");
    now(node);
    restore_the_oldest_entries(node);

    node.run("get s/a -as-of 1772357400").exits(3).says("1970-01-21T12:19:17.400Z").says("milliseconds");
    node.run("get s/a -as-of 1772357400000000").exits(3).says("or later").says("milliseconds");
    node.run("scan -as-of -1d12h").exits(3).says("the earliest time is");
}

#[test]
#[ignore = "long run"]
fn a_revert_outlasts_its_window() {
    let dir = scratch();
    let node = &start_with_rules(dir.path(), "");
    write(node, ["s/y", "s/z"].map(|key| set(key, "good")));
    let to = now(node);
    write(node, [set("s/y", "bad"), delete("s/z")]);
    let until = now(node);
    // The list of these keys fills the pipe, which holds the command after its first round.
    write(node, (0..4096).map(|number| set(&format!("s/{number:0300}"), "")));
    let mut command = client(node, &format!("revert -prefix s/ -to {to} -until {until}"));
    let mut child = command.arg("-q").stdout(Stdio::piped()).spawn().unwrap();
    let mut list = BufReader::new(child.stdout.take().unwrap());
    list.fill_buf().unwrap();
    // The window is short only from here on, so that a slow machine has time for the steps before.
    replace(&dir.path().join("rules"), "prefix=s/ history=10s");
    wait_for_status(node, &format!("GET /kv/s/z?at={}", now(node)), 410);
    assert_eq!(list.lines().count(), 4096);
    assert!(child.wait().unwrap().success());
    assert_eq!(get(node, "/scan?start=s/y").1.trim(), r#"{"s/y":"good","s/z":"good"}"#);
}

/// Places an order, and returns the number of orders up to it and its version.
fn place_order(node: &Node, receipt: &str) -> (usize, String) {
    let body = json!({"items": [{"key": "s/sold", "by": 1}, {"key": receipt, "value": "1"}]}).to_string();
    let answer = node.connect().post("/txn", body.as_bytes()).expect("an answer");
    let answer: Value = serde_json::from_str(&answer.text()).expect("JSON");
    let counter = &answer["items"][0];
    let sold = counter["value"].to_string().trim_matches('"').parse().expect("the counter has a number");
    (sold, counter["version"].as_str().expect("a version").to_owned())
}

#[test]
fn a_revert_goes_back_to_any_transaction_of_a_group() {
    const BUYERS: usize = 8;
    let dir = scratch();
    let node = &start_with_rules(dir.path(), "");
    now(node);
    let mut orders = Vec::new();
    while get(node, "/metrics").1.contains(r#""merged_transactions":0"#) {
        let placed = orders.len();
        assert!(placed < 1000 * BUYERS, "no group has formed");
        orders.extend(std::thread::scope(|scope| {
            let buy = |buyer| scope.spawn(move || place_order(node, &format!("s/order/{placed}-{buyer}")));
            let buyers: Vec<_> = (0..BUYERS).map(buy).collect();
            buyers.into_iter().map(|buyer| buyer.join().unwrap()).collect::<Vec<_>>()
        }));
    }
    orders.sort();
    assert!(orders.len() >= BUYERS, "the metric was found");
    for (sold, version) in orders.iter().rev().take(BUYERS) {
        run(node, &format!("revert -prefix s/ -to {version}"), 0);
        assert_eq!(stdout(node, "get s/sold"), sold.to_string());
        assert_eq!(stdout(node, "scan -keys s/order/").lines().count(), *sold);
    }
}

fn revert_growth(node: &Node) {
    write(node, ["s/deleted", "s/grown", "s/shrunk"].map(|key| set(key, "good")));
    let good = stdout(node, "scan -consistency all s/");
    let to = now(node);
    write(node, [delete("s/deleted"), set("s/grown", &"x".repeat(3000)), set("s/shrunk", "")]);
    wait_for_status(node, "PUT /kv/s/probe?consistency=all", 507);
    let put = format!("PUT /kv/s/grown?if={}", stdout(node, "get -version s/grown").trim());
    for (length, id, status) in
        [(3001, "a", 507), (3000, "b", 507), (2999, "c", 200), (2999, "c", 200), (9000, "d", 412)]
    {
        let answer = node.request(&put, &format!("Idempotency-Key: {id}"), "x".repeat(length));
        assert_eq!(answer.status, status, "{length}: {}", answer.text());
    }
    node.run(&format!("revert s/deleted -to {to} -timeout 8s")).exits(3).says("0 restored").says("kvstore du");
    node.run(&format!("revert -prefix s/ -to {to}")).exits(0).says("3 restored");
    assert_eq!(stdout(node, "scan -consistency all s/"), good);
}

#[test]
#[ignore = "long run"]
fn a_size_limit_allows_its_own_cure() {
    let dir = scratch();
    revert_growth(&start_with_rules(dir.path(), "prefix=s/ max-size=1KB"));
    let rules = dir.path().join("rules");
    revert_growth(ThreeNodes::start(&[HISTORY, ("PREFIX_RULES_FILE", rules.to_str().unwrap())]).node(0));
}

#[test]
#[ignore = "long run"]
fn a_revert_names_the_replica_that_it_could_not_ask() {
    let mut cluster = ThreeNodes::start(&[HISTORY]);
    write(cluster.node(0), [set("s/a", "good")]);
    let line = format!("revert -q -prefix s/ -to {}", now(cluster.node(0)));
    write(cluster.node(0), [set("s/a", "bad")]);
    assert_eq!(run(cluster.node(0), &format!("{line} -dry-run"), 0), ["restore s/a\n", ""]);
    cluster.kill(2);
    cluster.wait_until_failure_detected();
    cluster.node(0).run(&line).exits(0).says(&format!(":{} could not be asked", cluster.port(2)));
    assert_eq!(stdout(cluster.node(0), "get -r 2 s/a"), "good");
}

#[test]
#[ignore = "long run"]
fn a_later_deletion_is_spared_after_its_tombstone_is_purged() {
    if !has_room_for_history() {
        return;
    }
    let dir = scratch();
    let node = &Node::start(dir.path(), &[HISTORY, ("GC_GRACE", "0s")], &["-cores", "1"]);
    write(node, ["s/early", "s/late", "s/twice"].map(|key| set(key, "good")));
    let to = now(node);
    write(node, ["s/early", "s/twice"].map(delete));
    let until = now(node);
    write(node, [set("s/twice", "again")]);
    write(node, ["s/late", "s/twice"].map(delete));
    wait_until("the tombstones are purged", || {
        write(node, ["a", "z"].map(|key| set(key, "")));
        run(node, "compact", 0);
        node.request("GET /kv/s/twice?at=now", "", "").field("x-kv-version").map_or(Ok(()), |left| Err(left.into()))
    });
    assert_eq!(stdout(node, &format!("revert -prefix s/ -to {to} -until {until}")), "spare s/late\nspare s/twice\n");
    assert_eq!(stdout(node, "scan -keys s/"), "s/early\n");
}

#[test]
fn the_log_names_the_time_that_undoes_the_deletion_of_a_prefix() {
    let dir = scratch();
    let node = &start_with_rules(dir.path(), "");
    // The plan is too large to stay in memory.
    write(node, [set("s/a", &"a".repeat(1 << 20)), set("s/b", "b")]);
    let good = stdout(node, "scan s/");
    for (deletion, logged, temporary) in
        [("del", "2 keys deleted; to undo", "."), ("del -r 1", "200; to undo", "absent")]
    {
        run(node, &format!("{deletion} -prefix s/"), 0);
        wait_for_log(node, logged);
        let log = log(node);
        let to = word_after(log.split_once(logged).unwrap().1, "-to ");
        node.run("revert -prefix s/ -to now").exits(0).says("-to must be before the mistake");
        node.run(&format!("revert s/ -to {to}")).exits(0).says("use -prefix \"s/\"");
        node.command().env("TMPDIR", temporary).run(&format!("revert -prefix s/ -to {to}")).exits(0).says("2 restored");
        assert!(stdout(node, "scan s/") == good);
    }
}

#[test]
fn a_partial_revert_skips_and_names_the_parts_without_history() {
    let dir = scratch();
    let rules = "prefix=app/c/ history=off\nprefix=app/c/keep/ history=2h\nprefix=app/ÿ history=off";
    let node = &start_with_rules(dir.path(), rules);
    let covered = ["app/", "app/c.\u{10ffff}", "app/c/keep/1", "app/c0", "app/Ā"];
    let skipped = ["app/c/", "app/c/z", "app/ÿ1"];
    write(node, covered.iter().chain(&skipped).map(|key| set(key, "good")));
    let to = now(node);
    run(node, "del -prefix app/", 0);
    node.run(&format!("revert -prefix app/ -to {to}")).exits(3).says("-partial");
    run(node, &format!("revert -partial -prefix app/ÿ -to {to}"), 3);
    run(node, "revert -partial -prefix app/ -to -3h", 3);
    let listed = stdout(node, &format!("revert -partial -prefix app/ -to {to}"));
    assert_eq!(listed, "skip app/c/..app/c/keep.\nskip app/c/keep0..app/c/\nskip app/ÿ\n");
    assert_eq!(stdout(node, "scan -keys").lines().collect::<Vec<_>>(), covered);
}

#[test]
fn an_export_continues_at_its_own_time() {
    let dir = scratch();
    let node = &start_with_rules(dir.path(), "");
    write(node, ["s/a", "s/b", "s/c"].map(|key| set(key, &"old".repeat(300))));
    let snapshot = stdout(node, "export");
    let at = now(node);
    write(node, ["s/a", "s/c"].map(|key| set(key, "new")));
    let content = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    // The limit on the size of files interrupts the second export.
    let export = format!("\"$0\" export -as-of {at} localhost:{}", node.port);
    let script = format!("{export} >other && trap '' XFSZ && ulimit -f 2 && {export} >direct");
    output(command_of("sh", dir.path()).args(["-c", &script]).arg(node.command().get_program())).exits(3);
    for copy in ["copied", "other"] {
        std::fs::write(dir.path().join(copy), content("direct")).unwrap();
    }

    for name in ["direct", "copied"] {
        node.run(&format!("export -continue {name} -as-of {}", now(node))).exits(3).says("not those of that time");
    }
    run(node, &format!("export -continue copied -as-of {at}"), 0);
    assert_eq!(content("copied"), snapshot);
    node.run("export -continue other").exits(3).says("give the -as-of");
    assert_eq!(content("other"), content("direct"));
    run(node, "export -continue other -force", 0);
    assert!(content("other").contains("new"));
    run(node, "export -continue direct", 0);
    assert_eq!(content("direct"), snapshot);
}

#[test]
fn a_piped_export_that_has_lost_its_node_continues_at_its_own_time() {
    if !has_room_for_history() {
        return;
    }
    let dir = scratch();
    let node = start_with_rules(dir.path(), "");
    // These rows need two pages, of which the first fills the pipe.
    write(&node, (0..10_001).map(|number| set(&format!("s/{number:05}"), "old")));
    // A new node takes a moment to store when its history has begun. A flush does it before the node is killed.
    run(&node, "compact", 0);
    let snapshot = stdout(&node, "export");
    let mut command = node.command();
    command.args(["export", "-as-of", &now(&node), "-timeout", "10s"]);
    write(&node, ["s/00000", "s/10000"].map(|key| set(key, "new")));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut pipe = BufReader::new(child.stdout.take().unwrap());
    assert!(!pipe.fill_buf().unwrap().is_empty());
    let mut too_soon = node.command();
    node.kill();
    let file = dir.path().join("piped");
    std::fs::write(&file, std::io::read_to_string(pipe).unwrap()).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(3));
    too_soon.run("export -continue piped -timeout 100ms").exits(3);

    run(&start_with_rules(dir.path(), ""), "export -continue piped", 0);
    assert!(std::fs::read_to_string(file).unwrap() == snapshot);
}
