//! Draws troubles for a follower while a writer runs, and checks each of its claims against the writer's own history.
//!
//! A seed chooses the source, the troubles and their times, but cannot repeat the timing of the processes.
//! `SIM_SEEDS=a..b` chooses the seeds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use serde_json::json;

use super::etcd::{Etcd, PROGRAMS};
use super::valkey::{NOTIFY, Valkey};
use super::{Program, Relay, TestNode, stored};
use crate::process::{Node, scratch};
use crate::three_nodes::{wait_until, wait_until_closed};

/// Each of the three sources gets one.
const DEFAULT_SEEDS: Range<u64> = 0..3;
/// The number of seeds that run side by side. They mostly wait.
const WORKERS: usize = 10;
const TROUBLES_PER_SEED: usize = 6;
/// The keys that are never deleted. They are too many for a follower to delete unless the source reports it.
const STABLE_KEYS: usize = 30;
/// The keys that come and go. They are so few that a follower always deletes them.
const BUSY_KEYS: usize = 18;
const NODE_FLAGS: &[&str] = &["-shards", "1", "-cores", "1"];

#[derive(Clone, Copy, Debug)]
enum Trouble {
    Kill,
    Interrupt,
    Comparison,
    CutConnections,
    HeldEvents,
    LateBatch,
    NodeCrash,
    FullDisk,
    /// The source is flushed, or restarts empty.
    Loss,
    /// Something that only this kind of source does.
    OfSource,
}

const TROUBLES: [Trouble; 10] = {
    use Trouble::*;
    [Kill, Interrupt, Comparison, CutConnections, HeldEvents, LateBatch, NodeCrash, FullDisk, Loss, OfSource]
};

enum Source {
    Valkey(Box<Valkey>),
    Etcd(Box<Etcd>),
}

/// Each key with its value.
type Keys = BTreeMap<String, String>;

struct Run {
    random: Rng,
    source: Source,
    source_relay: Relay,
    node_relay: Relay,
    /// The flags of the follower and of comparisons.
    flags: String,
    follower: Program,
    /// All states of the source so far.
    history: Vec<Keys>,
    /// The number of bytes of the follower's output that have been judged, and the source's state before that.
    judged: (usize, usize),
    /// The oldest state that the follower's next claim may stand for.
    floor: usize,
    late_batches: Vec<String>,
    test_node: TestNode,
}

impl Source {
    /// In Valkey, a key with a colon is the field of a hash. In etcd, it has a lease, which then replaces another.
    fn put(&mut self, key: &str, value: usize) {
        match (self, key.split_once(':')) {
            (Source::Valkey(valkey), Some((hash, field))) => valkey.run(&format!("HSET {hash} {field} {value}")),
            (Source::Valkey(valkey), None) => valkey.run(&format!("SET {key} {value}")),
            (Source::Etcd(etcd), Some(_)) => {
                let [first, second] = [2 * value as u32 + 1, 2 * value as u32 + 2];
                for lease in [first, second] {
                    etcd.grant(lease, 3600);
                    etcd.put(key, value.to_string(), lease);
                }
                etcd.call("lease/revoke", json!({"ID": first}));
            }
            (Source::Etcd(etcd), None) => drop(etcd.put(key, value.to_string(), 0)),
        }
    }

    fn delete(&mut self, key: &str) {
        match (self, key.split_once(':')) {
            (Source::Valkey(valkey), Some((hash, field))) => valkey.run(&format!("HDEL {hash} {field}")),
            (Source::Valkey(valkey), None) => valkey.run(&format!("DEL {key}")),
            (Source::Etcd(etcd), _) => etcd.delete(key),
        }
    }
}

impl Run {
    fn start(seed: u64) -> Option<Run> {
        let dir = scratch();
        let test_node = TestNode(Node::start(dir.path(), &[], NODE_FLAGS), dir);
        let (source, source_relay, url) = match seed as usize % 3 {
            0 => {
                let valkey = Valkey::start(&test_node, NOTIFY)?;
                let relay = Relay::to(valkey.port);
                let url = format!("redis://127.0.0.1:{}/0 -split-hashes :", relay.port);
                (Source::Valkey(Box::new(valkey)), relay, url)
            }
            release => {
                let etcd = Etcd::start_program(PROGRAMS[release - 1], &test_node, "", "")?;
                let relay = Relay::to(etcd.port);
                let url = format!("etcd://127.0.0.1:{}", relay.port);
                (Source::Etcd(Box::new(etcd)), relay, url)
            }
        };
        let node_relay = Relay::to(test_node.0.port);
        let flags = format!("-from {url} -from-prefix k");
        let follower = Program::follower(&test_node, &format!("{flags} 127.0.0.1:{}", node_relay.port));
        let (random, history) = (Rng::with_seed(seed), vec![Keys::new()]);
        let (judged, floor, late_batches) = ((0, 0), 0, Vec::new());
        Some(Run {
            random,
            source,
            source_relay,
            node_relay,
            flags,
            follower,
            history,
            judged,
            floor,
            late_batches,
            test_node,
        })
    }

    fn model(&self) -> &Keys {
        self.history.last().expect("it begins with one")
    }

    fn copy(&self) -> Keys {
        let text = |(key, (value, _))| (key, String::from_utf8(value).expect("a number"));
        stored(&self.test_node).into_iter().map(text).collect()
    }

    fn change(&mut self, key: String, is_deletion: bool) {
        let mut keys = self.model().clone();
        if is_deletion {
            self.source.delete(&key);
            keys.remove(&key);
        } else {
            self.source.put(&key, self.history.len());
            keys.insert(key, self.history.len().to_string());
        }
        self.history.push(keys);
    }

    fn write_stable_keys(&mut self) {
        for n in 0..STABLE_KEYS {
            self.change(format!("k-stable{n}"), false);
        }
    }

    /// Writes for up to about a second.
    fn write(&mut self) {
        for _ in 0..self.random.usize(1..12) {
            let n = self.random.usize(..BUSY_KEYS);
            let key = if n < BUSY_KEYS / 3 { format!("k-hash{}:{n}", n % 2) } else { format!("k-busy{n}") };
            let is_deletion = self.random.u8(..3) == 0;
            self.change(key, is_deletion);
            std::thread::sleep(Duration::from_millis(self.random.u64(..150)));
        }
    }

    /// Checks the follower's new claims: each key must be as at some moment since the follower has last doubted.
    fn judge_claims(&mut self) {
        let printed = self.follower.printed();
        let (judged_bytes, judged_state) = self.judged;
        let whole_lines = printed.rfind('\n').map_or(0, |at| at + 1);
        for line in printed[judged_bytes..whole_lines].lines() {
            if line.contains("changes may be missing") || line.contains("the copy is behind") {
                self.floor = judged_state;
            } else if line.starts_with("caught up") {
                self.deliver_late_batches();
                let copy = self.copy();
                for key in copy.keys().chain(self.history[self.floor].keys()) {
                    let is_known = self.history[self.floor..].iter().any(|keys| keys.get(key) == copy.get(key));
                    assert!(is_known, "{key} is {:?} in the copy\n{printed}", copy.get(key));
                }
            }
        }
        self.judged = (whole_lines, self.history.len() - 1);
    }

    fn deliver_late_batches(&mut self) {
        self.late_batches.extend(self.node_relay.withheld());
        for batch in &self.late_batches {
            self.node_relay.deliver(batch);
        }
    }

    fn restart_follower(&mut self) {
        self.follower.child.kill().expect("it is our child");
        self.follower.code();
        self.judge_claims();
        let flags = format!("{} 127.0.0.1:{}", self.flags, self.node_relay.port);
        self.follower = Program::follower(&self.test_node, &flags);
        self.floor = self.history.len() - 1;
        self.judged = (0, self.floor);
    }

    /// Waits until the follower has no trouble, and the copy is current.
    fn settle(&mut self) {
        self.follower.wait_until_calm();
        self.judge_claims();
        wait_until("current", || {
            self.assert_running();
            if self.copy() == *self.model() { Ok(()) } else { Err(self.follower.printed()) }
        });
    }

    fn assert_running(&mut self) {
        let status = self.follower.child.try_wait().expect("it is our child");
        assert!(status.is_none(), "the follower has ended: {}", self.follower.printed());
    }

    /// Stops the follower, and returns true if it reports success. The copy must then be current.
    fn interrupt(&mut self) -> bool {
        self.follower.signal("TERM");
        let code = self.follower.code();
        let printed = self.follower.printed();
        match code {
            Some(0) => {
                self.deliver_late_batches();
                assert_eq!(self.copy(), *self.model(), "{printed}");
            }
            Some(_) => assert!(printed.contains("stopped before"), "{printed}"),
            None => assert!(!printed.contains("caught up"), "{printed}"),
        }
        code == Some(0)
    }

    /// Runs a comparison, and returns true if it reports success.
    fn compare(&mut self) -> bool {
        let before = self.copy();
        let is_equal = self.test_node.0.run(&format!("import -compare {}", self.flags)).status.success();
        // If the follower has written meanwhile, it is unknown what the comparison has seen.
        assert!(!is_equal || before == *self.model() || before != self.copy(), "{before:?} {:?}", self.model());
        is_equal
    }

    fn cause(&mut self, trouble: Trouble) {
        match trouble {
            Trouble::Kill => {
                self.follower.signal("KILL");
                self.write();
                self.restart_follower();
            }
            Trouble::Interrupt => {
                self.interrupt();
                self.write();
                self.restart_follower();
            }
            Trouble::Comparison => drop(self.compare()),
            Trouble::CutConnections => {
                self.source_relay.hold_events(true);
                self.write();
                self.source_relay.cut_now();
                self.source_relay.hold_events(false);
            }
            Trouble::HeldEvents => self.hold_events(),
            Trouble::LateBatch => {
                self.node_relay.withhold_next_batch();
                self.write();
                if self.random.bool() {
                    self.restart_follower();
                }
            }
            Trouble::NodeCrash => {
                let port = self.test_node.0.port;
                self.test_node.0.signal("KILL");
                wait_until_closed(&self.test_node.0);
                self.write();
                self.test_node.0 =
                    Node::try_start(self.test_node.1.path(), port, &[], NODE_FLAGS).expect("it restarts");
            }
            Trouble::FullDisk => {
                self.node_relay.fill_disk(true);
                self.write();
                self.node_relay.fill_disk(false);
            }
            Trouble::Loss => self.lose_all_keys(),
            Trouble::OfSource => self.trouble_source(),
        }
    }

    fn hold_events(&mut self) {
        self.settle();
        self.source_relay.hold_events(true);
        self.write();
        // A follower of Valkey would wait for the events, but one of etcd must find out by itself.
        let mut is_interrupted = false;
        if let Source::Etcd(etcd) = &mut self.source {
            etcd.compact();
            is_interrupted = self.random.bool();
        }
        if is_interrupted {
            self.interrupt();
            self.restart_follower();
        }
        self.source_relay.hold_events(false);
    }

    fn trouble_source(&mut self) {
        let pause = || std::thread::sleep(Duration::from_millis(250));
        match (&mut self.source, self.random.u8(..3)) {
            (Source::Valkey(valkey), 0) => valkey.while_busy(pause),
            (Source::Valkey(valkey), 1) => valkey.while_unable_to_save(&self.test_node, pause),
            (Source::Valkey(valkey), _) => valkey.run("SELECT 1; SET other 1; FLUSHDB; SELECT 0"),
            (Source::Etcd(etcd), _) => etcd.restart(&self.test_node, true),
        }
    }

    /// The follower must refuse to empty the copy, and resume once the keys are back.
    fn lose_all_keys(&mut self) {
        match (&mut self.source, self.random.u8(..3)) {
            (Source::Valkey(valkey), 0) => valkey.run("FLUSHALL"),
            (Source::Valkey(valkey), 1) => valkey.run("SWAPDB 0 2; SELECT 2; FLUSHDB; SELECT 0"),
            (Source::Valkey(valkey), _) => valkey.restart_empty(&self.test_node, NOTIFY),
            (Source::Etcd(etcd), _) => etcd.restart(&self.test_node, false),
        }
        self.history.push(Keys::new());
        self.write();
        let code = self.follower.code();
        let printed = self.follower.printed();
        assert!(code == Some(3) && printed.contains("-allow-deletions"), "{printed}");
        assert_eq!(self.copy().keys().filter(|key| key.contains("stable")).count(), STABLE_KEYS, "{printed}");
        self.write_stable_keys();
        self.restart_follower();
    }
}

fn run_seed(seed: u64) {
    let Some(mut run) = Run::start(seed) else { return };
    run.write_stable_keys();
    run.settle();
    for _ in 0..TROUBLES_PER_SEED {
        // Otherwise the next trouble meets a follower that is still recovering.
        if run.random.bool() {
            run.settle();
        }
        run.write();
        run.judge_claims();
        run.assert_running();
        let trouble = TROUBLES[run.random.usize(..TROUBLES.len())];
        println!("seed {seed}: {trouble:?}");
        run.cause(trouble);
    }
    run.write();
    run.settle();
    assert!(run.compare(), "the copy differs");
    // The follower may notice the last trouble only now.
    if !run.interrupt() {
        run.restart_follower();
        run.settle();
        assert!(run.interrupt(), "{}", run.follower.printed());
    }
}

#[test]
#[ignore = "long run"]
fn a_follower_claims_only_what_is_true_and_never_empties_the_copy() {
    let seeds = std::env::var("SIM_SEEDS").ok().and_then(|text| {
        let (start, end) = text.split_once("..")?;
        Some(start.parse().ok()?..end.parse().ok()?)
    });
    let seeds = seeds.unwrap_or(DEFAULT_SEEDS);
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|seed| *seed < seeds.end);
        own.filter(|seed| std::panic::catch_unwind(|| run_seed(*seed)).is_err()).collect::<Vec<_>>()
    };
    let failed: Vec<_> = std::thread::scope(|scope| {
        let workers = [(); WORKERS].map(|()| scope.spawn(work));
        workers.into_iter().flat_map(|worker| worker.join().expect("it catches each panic")).collect()
    });
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}
