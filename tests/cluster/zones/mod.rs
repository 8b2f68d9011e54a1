//! Clusters in two zones: a cut between the zones under load, and the settings and commands for zones.
#![expect(clippy::disallowed_types, reason = "the threads of the clients share their answers")]

mod link;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use self::link::Link;
use crate::client::Connection;
use crate::process::{Node, Run, command, scratch};
use crate::three_nodes::{SHORT_TIMEOUT, get, peer_list, ports, put, start_member, wait_for_health, wait_until};

/// The number of keys that both zones write.
const SHARED_KEYS: usize = 20;
/// The number of writes that each client must get answered in each phase of the test.
const WRITES_PER_PHASE: usize = 60;

/// Returns `CLUSTER_ZONES` for members on these ports, of which the first `in_east` are in the zone `east`.
fn zones(ports: &[u16], in_east: usize) -> String {
    let zone = |at: usize| if at < in_east { "east" } else { "west" };
    let pair = |(at, port)| format!("localhost:{port}={}", zone(at));
    ports.iter().enumerate().map(pair).collect::<Vec<_>>().join(",")
}

/// The clients of the cluster, one for each of its six nodes.
#[derive(Default)]
struct Load {
    is_over: AtomicBool,
    /// The number of writes that each client has had answered.
    answered: [AtomicUsize; 6],
    /// The version and the value of the newest answered write of each key.
    newest: Mutex<BTreeMap<String, (String, String)>>,
}

/// Ends the load when it is dropped, so that a failed assertion does not leave the clients running.
struct EndOfLoad<'a>(&'a Load);

impl Drop for EndOfLoad<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

impl Load {
    /// Writes through the node `at`, alternately a key that all clients write and one that nobody writes again.
    fn write(&self, at: usize, port: u16) {
        for step in (0..).take_while(|_| !self.is_over.load(Ordering::SeqCst)) {
            let key = match step % 2 {
                0 => format!("shared:{}", step / 2 % SHARED_KEYS),
                _ => format!("own:{at}:{step}"),
            };
            let value = format!("{at}:{step}");
            let answer = Connection::open(port).and_then(|mut client| client.put(&key, &value));
            if let Some(answer) = answer.ok().filter(|answer| answer.status == 200) {
                let write = (answer.field("x-kv-version").expect("a version").to_owned(), value);
                let mut newest = self.newest.lock().expect("no client panics");
                let known = newest.entry(key).or_default();
                *known = write.max(known.clone());
                self.answered[at].fetch_add(1, Ordering::SeqCst);
            }
            // The pause limits the load, which six unoptimised nodes must bear on a small machine.
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
    }

    fn wait_for_writes_through_all(&self) {
        let counts = || self.answered.each_ref().map(|count| count.load(Ordering::SeqCst));
        let before = counts();
        wait_until("answered by every node", || {
            let is_enough = before.iter().zip(counts()).all(|(then, now)| now >= then + WRITES_PER_PHASE);
            is_enough.then_some(()).ok_or_else(|| format!("{before:?}, then {:?}", counts()))
        });
    }
}

/// Returns the version and the value of each key on a node's own replica.
fn replica(node: &Node) -> BTreeMap<String, (String, String)> {
    let (_, text) = get(node, "/scan?r=1&format=ndjson");
    let row = |line: &str| {
        let row: serde_json::Value = serde_json::from_str(line).ok()?;
        let field = |name: &str| row[name].as_str().map(str::to_owned);
        Some((field("key")?, (field("version")?, field("value")?)))
    };
    text.lines().filter_map(row).collect()
}

#[test]
#[ignore = "long run"]
fn both_zones_take_writes_during_a_cut_and_converge_afterwards() {
    let dir = scratch();
    let link = Arc::new(Link::default());
    let own = ports::<6>();
    let advertised = ports::<6>();
    let name = |at: usize| peer_list(&advertised[at..=at]);
    let start = |at: usize| {
        let settings = [
            ("KVSTORE_PEERS", &*peer_list(&advertised)),
            ("CLUSTER_ZONES", &*zones(&advertised, 3)),
            ("CLUSTER_REPLICAS", "east:3,west:3"),
            ("CLUSTER_CONSISTENCY", "local_quorum"),
            // A killed node may lose its latest hints, and anti-entropy skips rows that are younger than `GC_GRACE`.
            ("REPAIR_INTERVAL", "2s"),
            ("GC_GRACE", "20s"),
            SHORT_TIMEOUT,
        ];
        let flags = ["-cores", "1", "-advertise", &name(at)];
        start_member(dir.path(), &at.to_string(), own[at], &settings, &flags)
    };
    for at in 0..6 {
        let far = (0..6).filter(|other| other / 3 != at / 3);
        link.relay(advertised[at], own[at], far.map(name).collect());
    }
    let mut nodes: Vec<Node> = (0..6).map(start).collect();
    nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    let load = &Load::default();
    std::thread::scope(|scope| {
        let _end = EndOfLoad(load);
        for (at, port) in own.into_iter().enumerate() {
            scope.spawn(move || load.write(at, port));
        }
        load.wait_for_writes_through_all();
        link.set_cut(true);
        nodes.iter().for_each(|node| wait_for_health(node, 200, "degraded"));
        assert_eq!(get(&nodes[3], "/get?key=k&consistency=quorum").0, 503);
        nodes.remove(1).kill();
        nodes.insert(1, start(1));
        load.wait_for_writes_through_all();
        wait_until("ready during the cut", || match get(&nodes[1], "/ready") {
            (200, _) => Ok(()),
            (_, why) => Err(why),
        });
        link.set_cut(false);
        nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    });
    wait_until("equal on all replicas", || {
        let all: Vec<_> = nodes.iter().map(replica).collect();
        let sizes: Vec<usize> = all.iter().map(BTreeMap::len).collect();
        all.iter().all(|other| *other == all[0]).then_some(()).ok_or(format!("{sizes:?}"))
    });
    let stored = replica(&nodes[0]);
    for (key, answered) in load.newest.lock().expect("no client panics").iter() {
        let found = stored.get(key);
        let is_kept = found.is_some_and(|found| found == answered || found.0 > answered.0);
        assert!(is_kept, "{key}: {answered:?} was answered, and {found:?} is stored");
    }
}

/// Runs the program, and asserts its exit code and a part of its output.
#[track_caller]
fn expect(dir: &Path, settings: &[(&str, &str)], words: &str, code: i32, part: &str) {
    command(dir).envs(settings.iter().copied()).run(words).exits(code).says(part);
}

#[test]
fn settings_that_the_zones_cannot_meet_are_refused_at_the_start() {
    let dir = scratch();
    let ports = ports::<2>();
    let start = format!("-port {} -peers {}", ports[0], peer_list(&ports));
    let zones = ("CLUSTER_ZONES", &*zones(&ports, 1));
    let replicas = |value| ("CLUSTER_REPLICAS", value);
    for (settings, why) in [
        (&[("CLUSTER_CONSISTENCY", "local_quorum")][..], "local_quorum needs a zone"),
        (&[replicas("east:1")], "has no zone"),
        (&[zones, replicas("east:2,west:1")], "with 1 member in the zone east"),
        (&[zones, replicas("east:1,west:1"), ("CLUSTER_REPLICATION_FACTOR", "3")], "adds up to 2"),
    ] {
        expect(dir.path(), settings, &start, 1, why);
    }
}

/// Starts two members in the zone `east` and one in `west`, with their data below `<folder>0` to `<folder>2`.
fn start_three(dir: &Path, folder: &str, ports: [u16; 3]) -> [Node; 3] {
    let peers = peer_list(&ports);
    let zones = zones(&ports, 2);
    let settings = [("KVSTORE_PEERS", &*peers), ("CLUSTER_ZONES", &*zones)];
    let start = |at: usize| start_member(dir, &format!("{folder}{at}"), ports[at], &settings, &["-cores", "1"]);
    let nodes = [0, 1, 2].map(start);
    nodes.iter().for_each(|node| wait_for_health(node, 200, "ok"));
    nodes
}

#[test]
fn export_and_import_suggest_local_quorum_while_the_other_zone_is_down() {
    let dir = scratch();
    let ports = ports::<3>();
    let [first, second, west] = start_three(dir.path(), "node", ports);
    drop((first, second));
    wait_until("alone", || {
        let status = get(&west, "/cluster").1;
        (status.matches(r#""state":"down""#).count() == 2).then_some(()).ok_or(status)
    });
    std::fs::write(dir.path().join("rows.csv"), "key,value\nk,v\n").expect("a scratch file");
    let url = [("KVSTORE_URL", &*peer_list(&ports[2..]))];
    let advice = "-consistency local_quorum";
    for line in ["import rows.csv", "export"] {
        expect(dir.path(), &url, &format!("{line} -timeout 2s"), 3, advice);
        expect(dir.path(), &url, &format!("{line} {advice}"), 0, "1 row");
    }
}

#[test]
#[ignore = "long run"]
fn verify_checks_local_quorum_in_each_zone_and_in_one_that_is_left_alone() {
    let dir = scratch();
    let ports = ports::<3>();
    let verify = |flags: &str, ports: &[u16], code, part: &str| {
        let urls = peer_list(ports).replace(',', " ");
        let words = format!("verify -consistency local_quorum -duration 2s -keys 4 {flags} {urls}");
        expect(dir.path(), &[], &words, code, part)
    };
    let [first, second, _west] = start_three(dir.path(), "node", ports);
    verify("-c 4", &ports, 0, "N=3 local_quorum in east and west");
    verify("-c 1", &ports, 2, "each of the 2 zones needs a client");
    // The zone east needs both of its replicas.
    drop(second);
    verify("-c 2", &[ports[0], ports[2]], 3, "the zone east is not checked");
    drop(first);
    verify("-c 2", &ports[2..], 0, "all promises kept");
}

#[test]
#[ignore = "long run"]
fn replicas_per_zone_are_set_shown_backed_up_and_restored_with_the_commands() {
    let dir = scratch();
    let ports = ports::<3>();
    let url = peer_list(&ports[..1]);
    let run = |words: &str, code, part: &str| expect(dir.path(), &[("KVSTORE_URL", &url)], words, code, part);
    let nodes = start_three(dir.path(), "old", ports);
    (0..30).for_each(|at| put(&nodes[0], "/put?w=3", &format!("k{at}"), "v"));
    run("cluster set replicas=east:1,west:2", 1, "with 1 member in the zone west");
    run("cluster set replicas=east:1,west:1", 0, "done after");
    run("cluster", 0, "2 copies of each key (east:1,west:1)");
    run(&format!("cluster remove {} replicas=east:2 -dry-run", peer_list(&ports[2..])), 0, "plan:");
    run("put -consistency local_quorum k0 new", 0, "");
    run("get -consistency local_quorum k0", 0, "new");
    run("put -consistency local_quorum -if absent k0 v", 3, "a conditional write needs a majority");
    run("get -consistency local_quorum -r 1 k0", 2, "cannot be combined");
    run("backup -to saved", 0, "");
    drop(nodes);

    run("export -dir old2/data", 3, "-partial");
    run("export -dir old2/data -partial", 0, "\"k29\"");
    for (at, port) in ports.iter().enumerate() {
        run(&format!("restore saved new{at}/data -member localhost:{port}"), 0, "CLUSTER_REPLICAS=east:1,west:1");
    }
    let nodes = start_three(dir.path(), "new", ports);
    run("cluster", 0, "2 copies of each key (east:1,west:1)");
    for node in &nodes {
        let (_, rows) = get(node, "/scan?consistency=local_quorum");
        assert_eq!(rows.matches("\"k").count(), 30, "{rows}");
    }
}
