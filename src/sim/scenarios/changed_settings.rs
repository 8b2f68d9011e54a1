//! Scenario: the members are restarted with other settings and back, and are finally restored under other names.
//!
//! Keys are written once, and deleted and purged while former replicas still have them. Members lose power while they
//! start and while rows move. Many changes begin with wrong lists, which are corrected before or after the hand-over.
//! The operator may then empty the new members. Some changes move all members to other addresses, or back. For the
//! others, a member with the right list is started with `-reform`, and one with a wrong list may refuse to start.
//!
//! Every start with the right list must succeed. No key may be lost or come back, unless emptied members alone may have
//! acknowledged its write.

mod wrong_lists;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;

use self::wrong_lists::WrongLists;
use super::backup;
use crate::base::hash::partitioner::Partitioner;
use crate::checker::response::Reply;
use crate::cluster::majority;
use crate::cluster::ring::{Member, Ring, Topology};
use crate::data_dir::backup::label::Replication;
use crate::http::Method;
use crate::rt::Rt;
use crate::sim::client::client_host;
use crate::sim::cluster::{HostResources, SimCluster};
use crate::sim::connection::{Connection, json_request};
use crate::sim::plan::{Faults, NODES_MAX, Plan};
use crate::sim::recorder::Recorder;
use crate::sim::{CONNECT_WAIT, Violation, advance, check_run};

const GC_GRACE: Duration = Duration::from_secs(10);
const CHANGES: usize = 3;
/// The number of keys that are written at a time. Half as many are deleted.
const KEYS_PER_ROUND: usize = 12;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The time within which rows must have moved, or tombstones must have been purged.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The downtime of a node that is not to start.
const UNTIL_LISTED: Duration = Duration::from_secs(24 * 3600);

/// The most wrong lists that precede one right list.
const MISTAKES_MAX: u8 = 2;

/// What the names of the members begin with: at first, after a move, and after the restore.
const FIRST_PREFIX: &str = "node";
const MOVED_PREFIX: &str = "other";
const RESTORED_PREFIX: &str = "restored";

#[derive(Clone, Copy, Debug)]
struct Settings {
    /// The number of members, which are the first nodes.
    members: u16,
    n: u16,
    virtual_nodes: u32,
    name_prefix: &'static str,
}

impl Settings {
    /// True if the members of `before` have merely other names.
    fn is_move_from(self, before: Settings) -> bool {
        let shape = |settings: Settings| (settings.members, settings.n, settings.virtual_nodes);
        self.name_prefix != before.name_prefix && shape(self) == shape(before)
    }
}

struct Scenario {
    cluster: SimCluster,
    rt: Rt,
    rng: fastrand::Rng,
    /// The intended settings.
    settings: Settings,
    /// The number of members that have been started, which are the first nodes.
    started: u16,
    /// Whether each key has a value. A key is left out once a write of it has failed.
    keys: BTreeMap<String, bool>,
    /// The number of members of the last right list. Any further nodes are new members.
    old_members: u16,
    /// The keys with a write that new members alone may have acknowledged.
    keys_on_new_members: Vec<String>,
}

pub(in crate::sim) fn is_selected(seed: u64) -> bool {
    seed % 41 == 7
}

/// Runs the scenario in a new cluster.
pub(in crate::sim) fn run(plan: &Plan) -> Result<(), Violation> {
    let plan = Rc::new(adapted(plan));
    let recorder = Rc::default();
    let cluster = SimCluster::new(&plan, Partitioner::UNGROUPED, HostResources::of(&plan), &recorder);
    let rt = cluster.world.boot(client_host(0), 1).remove(0);
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x7065_6572);
    let settings = Settings { members: rng.u16(1..=3), n: rng.u16(1..=3), virtual_nodes: 4, name_prefix: FIRST_PREFIX };
    let mut scenario = Scenario {
        cluster,
        rt,
        rng,
        settings,
        started: 0,
        keys: BTreeMap::new(),
        old_members: 0,
        keys_on_new_members: Vec::new(),
    };
    let simulated = scenario.run_changes().and_then(|()| scenario.restore(&plan, &recorder));
    check_run(&scenario.cluster, &plan, &recorder, simulated).map(drop)
}

fn adapted(plan: &Plan) -> Plan {
    let mut options = plan.options.clone();
    options.gc_grace = GC_GRACE;
    Plan {
        nodes: NODES_MAX,
        shards: plan.shards.min(2),
        zones: false,
        secret: false,
        timeout: Duration::from_secs(1),
        repair_every: Some(Duration::from_secs(2)),
        // The scenario causes its faults itself.
        faults: Faults::default(),
        victim: None,
        changes: None,
        options,
        ..plan.clone()
    }
}

impl Scenario {
    fn run_changes(&mut self) -> Result<(), Violation> {
        self.apply(self.settings);
        self.restart_with_right_list()?;
        self.audit()?;
        self.write_and_delete()?;
        let mut earlier = self.settings;
        for _ in 0..CHANGES {
            let now = self.settings;
            let old_names = self.names();
            let next = self.draw_change(earlier);
            self.apply(next);
            self.cluster.reforms = !next.is_move_from(now);
            earlier = now;
            for _ in 0..self.rng.u8(..=MISTAKES_MAX) {
                let started = if self.rng.u8(..3) == 0 { self.started } else { self.settings.members };
                let lists = self.draw_wrong_lists(&old_names, started);
                self.run_with_wrong_lists(started, lists)?;
                if self.rng.bool() {
                    self.empty_new_members();
                }
            }
            // The change may also be given up, unless that would remove a new member with its rows.
            if self.started == now.members && self.rng.u8(..5) == 0 {
                self.apply(now);
            }
            self.restart_with_right_list()?;
            self.write_and_delete()?;
            self.audit()?;
            self.write_and_delete()?;
            if self.rng.u8(..4) > 0 {
                self.purge()?;
            }
        }
        Ok(())
    }

    fn restore(&mut self, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Result<(), Violation> {
        self.audit()?;
        let set = backup::finish(&mut self.cluster, plan, recorder, &Rc::default())?;
        for (node, files) in &set.members {
            self.cluster.restore(*node, backup::uuid_in(files).expect("the backup is verified"), files);
        }
        let old_names = self.names();
        self.apply(Settings { name_prefix: RESTORED_PREFIX, ..self.settings });
        self.cluster.reforms = true;
        for _ in 0..self.rng.u8(..=MISTAKES_MAX) {
            let lists = self.draw_wrong_lists(&old_names, self.started);
            self.run_with_wrong_lists(self.started, lists)?;
        }
        self.restart_with_right_list()?;
        self.audit()
    }

    /// Draws the next settings. `earlier` are those before the last change.
    fn draw_change(&mut self, earlier: Settings) -> Settings {
        let now = self.settings;
        // A member with stale rows may refuse a move, because it does not recognize their replicas under other names.
        let may_move = now.n >= now.members;
        if may_move && now.name_prefix == MOVED_PREFIX && self.rng.bool() {
            return Settings { name_prefix: FIRST_PREFIX, ..now };
        }
        match self.rng.u8(..6) {
            0 => Settings { n: self.rng.u16(1..=3), ..now },
            1 => Settings { virtual_nodes: self.rng.u32(1..=16), ..now },
            2 => Settings { members: now.members, ..earlier },
            3 if may_move => Settings { name_prefix: MOVED_PREFIX, ..now },
            _ => Settings { members: NODES_MAX.min(now.members + self.rng.u16(1..=3)), ..now },
        }
    }

    /// Draws a mistake for the first `started` members: misspelt names or, if the members have moved, the old ones.
    fn draw_wrong_lists(&mut self, old_names: &[String], started: u16) -> WrongLists {
        let names = self.names();
        if names[0] != old_names[0] && self.rng.bool() {
            wrong_lists::on_one_or_all(&mut self.rng, old_names, &names, started)
        } else {
            wrong_lists::misspelt(&mut self.rng, &names, started)
        }
    }

    /// Sets the intended settings for the next restart.
    fn apply(&mut self, settings: Settings) {
        self.settings = settings;
        self.cluster.name_prefix = settings.name_prefix;
    }

    /// Empties the members that only wrong lists have added, as an operator does who begins a growth again.
    fn empty_new_members(&mut self) {
        for node in self.old_members + 1..=self.started {
            self.cluster.empty_new_member(node, self.old_members);
        }
        self.started = self.old_members;
        for key in self.keys_on_new_members.drain(..) {
            self.keys.remove(&key);
        }
    }

    /// True if the new members are a write quorum of `key`, under the list that `coordinator` has.
    fn is_quorum_new(&self, coordinator: u16, key: &str) -> bool {
        let new_names = &self.names()[usize::from(self.old_members)..usize::from(self.started)];
        if new_names.is_empty() {
            return false;
        }
        let (intended, _) = self.cluster.settings.as_ref().expect("the members have been started");
        let list = self.cluster.wrong_lists.get(&coordinator).unwrap_or(intended);
        let ring = Ring::new(list);
        let replicas = ring.replicas(self.cluster.partitioner.hash(key.as_bytes()).slice());
        let new_replicas = replicas.iter().filter(|node| new_names.contains(&list.members()[node.index()].name));
        new_replicas.count() >= usize::from(majority(ring.replication_factor()))
    }

    fn restart_with_right_list(&mut self) -> Result<(), Violation> {
        self.old_members = self.settings.members;
        self.keys_on_new_members.clear();
        self.restart(self.settings.members, WrongLists::new())
    }

    /// Returns the intended member list.
    fn names(&self) -> Vec<String> {
        (1..=self.settings.members).map(|node| self.cluster.name(node)).collect()
    }

    /// Restarts the members, and lets them run until the operator notices the mistake: at once, after the hand-over
    /// between the members that agree, or only when their new tombstones are old enough to be purged.
    fn run_with_wrong_lists(&mut self, started: u16, lists: WrongLists) -> Result<(), Violation> {
        self.restart(started, lists)?;
        let duration = self.rng.u8(..3);
        if duration == 0 {
            return advance(&mut self.cluster, Duration::from_millis(self.rng.u64(1..500)));
        }
        advance(&mut self.cluster, CONNECT_WAIT)?;
        self.write_and_delete()?;
        if duration == 2 {
            advance(&mut self.cluster, 2 * GC_GRACE)?;
            for node in 1..=started {
                self.request(node, Method::Post, "/compact");
            }
            advance(&mut self.cluster, POLL_INTERVAL)?;
        }
        Ok(())
    }

    /// Restarts the first `started` members, and cuts the power of some soon after. Those without an entry in
    /// `wrong_lists` get the intended settings.
    fn restart(&mut self, started: u16, wrong_lists: WrongLists) -> Result<(), Violation> {
        let settings = self.settings;
        self.cluster.step(&format!("{started} members are restarted with {settings:?}, and with {wrong_lists:?}"));
        let Settings { n, virtual_nodes, .. } = settings;
        let topology = |names: Vec<String>| {
            let members = names.into_iter().map(|name| Member { name, zone: String::new() });
            Topology::new(members.collect(), n.into(), virtual_nodes).expect("the settings are valid")
        };
        self.cluster.settings = Some((topology(self.names()), Replication { n, w: n / 2 + 1, r: n / 2 + 1 }));
        self.cluster.wrong_lists = wrong_lists.into_iter().map(|(node, names)| (node, topology(names))).collect();
        self.started = started;
        for node in self.cluster.node_ids() {
            let downtime = Duration::from_millis(self.rng.u64(1..100));
            self.cluster.keep_down(node, if node <= started { downtime } else { UNTIL_LISTED });
        }
        for _ in 0..self.rng.u8(..4) {
            advance(&mut self.cluster, Duration::from_millis(self.rng.u64(1..400)))?;
            self.cluster.terminate(self.rng.u16(1..=started), true);
        }
        Ok(())
    }

    fn write_and_delete(&mut self) -> Result<(), Violation> {
        let live = self.keys.iter().filter(|(_, is_live)| **is_live).map(|(key, _)| (key.clone(), false));
        let mut writes = self.rng.choose_multiple(live, KEYS_PER_ROUND / 2);
        writes.extend((0..KEYS_PER_ROUND).map(|_| (format!("k{}", self.rng.u64(..)), true)));
        self.rng.shuffle(&mut writes);
        for (key, is_live) in writes {
            advance(&mut self.cluster, Duration::from_millis(self.rng.u64(1..100)))?;
            let node = self.rng.u16(1..=self.started);
            let method = if is_live { Method::Put } else { Method::Delete };
            if self.is_quorum_new(node, &key) {
                self.keys_on_new_members.push(key.clone());
            }
            match self.request(node, method, &format!("/kv/{key}")) {
                Some(_) => self.keys.insert(key, is_live),
                None => self.keys.remove(&key),
            };
        }
        Ok(())
    }

    fn purge(&mut self) -> Result<(), Violation> {
        advance(&mut self.cluster, GC_GRACE)?;
        self.wait_for_members("purge its tombstones", |scenario, node| {
            scenario.request(node, Method::Post, "/compact")?;
            (scenario.get_json(node, "/metrics")?["tombstones"] == 0).then_some(())
        })?;
        Ok(())
    }

    /// Waits until all rows have moved, and compares all replicas with the acknowledged writes.
    fn audit(&mut self) -> Result<(), Violation> {
        self.wait_for_members("hand over its rows", |scenario, node| {
            scenario.request(node, Method::Get, "/ready")?;
            (scenario.get_json(node, "/metrics")?["dirty_slices"] == 0).then_some(())
        })?;
        for rows in self.wait_for_members("scan", |scenario, node| scenario.get_json(node, "/scan?consistency=all"))? {
            if let Some((key, is_live)) = self.keys.iter().find(|(key, is_live)| rows.get(key).is_some() != **is_live) {
                let what = if *is_live { "is lost" } else { "has come back after it was deleted" };
                return Err(Violation(format!("{key} {what}")));
            }
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds for all members at once, and returns those results.
    fn wait_for_members<T>(
        &mut self,
        what: &str,
        attempt: impl Fn(&Scenario, u16) -> Option<T>,
    ) -> Result<Vec<T>, Violation> {
        let now = self.cluster.world.now();
        // Fewer than three members purge late by as long as they were off, which is at most the whole run so far.
        let lag = if self.settings.members < 3 { Duration::from_nanos(now.0) } else { Duration::ZERO };
        let until = now + SETTLE_TIMEOUT + lag;
        loop {
            let results: Vec<Option<T>> = (1..=self.settings.members).map(|node| attempt(self, node)).collect();
            let Some(failed) = results.iter().position(Option::is_none) else {
                return Ok(results.into_iter().flatten().collect());
            };
            if self.cluster.world.now() > until {
                return Err(Violation(format!("node {} does not {what}", failed + 1)));
            }
            advance(&mut self.cluster, POLL_INTERVAL)?;
        }
    }

    fn get_json(&self, node: u16, target: &str) -> Option<Value> {
        serde_json::from_slice(&self.request(node, Method::Get, target)?).ok()
    }

    /// Returns the body of a successful response.
    fn request(&self, node: u16, method: Method, target: &str) -> Option<Vec<u8>> {
        let requests = [json_request(method, target, (method == Method::Put).then_some(b"value"))];
        let mut connection = Connection::new(&self.rt);
        let mut replies = self.cluster.world.run(&self.rt, connection.send(node, &requests, REQUEST_TIMEOUT));
        connection.close();
        match replies.remove(0).0 {
            Reply::Answer { status: 200, body, .. } => Some(body),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bugs::{self, Bug};

    #[test]
    #[ignore = "long run"]
    fn wrongly_treated_rows_of_former_replicas_are_caught() {
        for (bug, text) in [
            (Bug::StaleRowsRestored, "has come back"),
            (Bug::StaleRowsRefused, "has come back"),
            (Bug::DebtForgotten, "is lost"),
            (Bug::UnsettledDeliveryFinal, "is lost"),
        ] {
            let mut plans = (0..).filter(|seed| is_selected(*seed)).take(1000).map(|seed| Plan::draw(seed, NODES_MAX));
            bugs::inject(Some(bug));
            let caught = plans.find(|plan| run(plan).is_err_and(|violation| violation.0.contains(text)));
            bugs::inject(None);
            assert_eq!(run(&caught.unwrap_or_else(|| panic!("no seed shows {bug:?}"))), Ok(()));
        }
    }
}
