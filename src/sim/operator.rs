//! A simulated operator, which changes the membership amid all other activity. It adds, removes and replaces members,
//! sets N or the replicas of each zone, moves members between zones, cancels changes, and sometimes requests two at
//! once. Once all faults are healed it adds every node, and the cluster must reach a stable epoch.
//!
//! The operator sends its requests over HTTP, but reads the decided epochs from the disks. There it also checks that no
//! epoch number has two different contents, that no disk goes back to an older epoch, and that no two members have the
//! same number for their versions.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::client::client_host;
use super::cluster::SimCluster;
use super::connection::Connection;
use super::plan::Plan;
use super::recorder::Recorder;
use super::zones::{ZONES, draw_replicas};
use crate::base::checksummed;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::cluster::change::{ChangeRequest, Setting};
use crate::cluster::epoch::{CANCEL, Epoch, format_node_id};
use crate::data_dir::epoch_file::{EpochFile, FILE};
use crate::rt::Rt;

/// The operator's client id.
const ID: u16 = 500;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long requests that were routed by a joint epoch can outlast it, in the absence of faults.
const DRAIN_TIME: Duration = Duration::from_millis(250);
/// The time within which all members route by a newly decided epoch, in the absence of faults.
const EPOCH_PROPAGATION_TIME: Duration = Duration::from_secs(1);
/// A membership change that lasts longer than this is cancelled.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Operator {
    rt: Rt,
    rng: fastrand::Rng,
    /// Draws the changes of the replicas per zone, so that the other draws are not affected.
    zone_rng: fastrand::Rng,
    /// Draws the moves of members between zones, so that the other draws are not affected.
    move_rng: fastrand::Rng,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    /// For each node: the UUID of its disk, and the raw and decoded content of its epoch file.
    disks: BTreeMap<u16, (u128, Vec<u8>, EpochFile)>,
    /// All decided epochs by number. The number 0 stands for the nodes' flags.
    epochs: BTreeMap<u64, Epoch>,
    /// For each epoch, the most bytes that one node has recorded as streamed.
    streamed_bytes: BTreeMap<u64, u64>,
    /// When the latest epoch was first seen.
    since: Instant,
    next_at: Instant,
    /// The number of requests that have not been answered.
    in_flight: Rc<Cell<usize>>,
}

impl Operator {
    pub(super) fn new(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Option<Operator> {
        plan.changes?;

        Some(Operator {
            rt: cluster.world.boot(client_host(ID), 1).remove(0),
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x6f70_6572),
            zone_rng: fastrand::Rng::with_seed(plan.seed ^ 0x7a72_6570),
            move_rng: fastrand::Rng::with_seed(plan.seed ^ 0x7a6d_6f76),
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            disks: BTreeMap::new(),
            epochs: BTreeMap::from([(0, cluster.first_epoch())]),
            streamed_bytes: BTreeMap::new(),
            since: cluster.world.now(),
            next_at: cluster.world.now(),
            in_flight: Rc::default(),
        })
    }

    fn latest(&self) -> &Epoch {
        self.epochs.values().next_back().expect("the first is always there")
    }

    /// Returns the time that `MOVE_RATE` has required for all changes so far.
    pub(super) fn streaming_time(&self) -> Duration {
        let rate = self.plan.changes.map_or(1, |changes| changes.move_rate);
        Duration::from_secs(self.streamed_bytes.values().sum::<u64>() / rate)
    }

    /// Reads the epoch files from all disks, and checks their invariants.
    fn read_epochs(&mut self, cluster: &SimCluster) {
        let latest = self.latest().number;
        for node in cluster.node_ids() {
            let bytes = cluster.disk(node).read_durable(&self.plan.options.dir.join(FILE)).unwrap_or_default();
            let known = self.disks.get(&node).filter(|known| known.0 == cluster.uuid(node));
            if known.is_some_and(|known| known.1 == bytes) {
                continue;
            }
            let stored: EpochFile = checksummed::decode(&bytes, u32::MAX).unwrap_or_default();
            // A failed write may have reached the disk nevertheless, but the node has told no peer about it.
            let is_sound = !self.plan.faults.failing_disks && !self.plan.faults.full_disks;
            if is_sound && known.is_some_and(|known| known.2.number() > stored.number()) {
                self.recorder.report_violation(format!("node {node} has gone back to epoch {}", stored.number()));
            }
            stored.epoch.iter().for_each(|epoch| self.record_epoch(epoch));
            let most = self.streamed_bytes.entry(stored.number()).or_default();
            *most = stored.streamed.values().map(|shard| shard.bytes).sum::<u64>().max(*most);
            self.disks.insert(node, (cluster.uuid(node), bytes, stored));
        }
        if self.latest().number != latest {
            self.since = cluster.world.now();
        }
        let epoch = self.latest();
        if self.in_flight.get() > 0 || epoch.next.is_some() || epoch.number != latest {
            self.recorder.excuses.changing_until.set(cluster.world.now() + EPOCH_PROPAGATION_TIME);
        }
        self.recorder.zones.borrow_mut().follow(cluster.names(), epoch);
        let stays = |name: &str| {
            epoch.list.member(name).is_some() && epoch.next.as_ref().is_none_or(|next| next.member(name).is_some())
        };
        let (stable, others): (Vec<u16>, Vec<u16>) = cluster.node_ids().partition(|node| stays(&cluster.name(*node)));
        self.recorder.stable_members.replace(stable);
        self.recorder.members.replace(self.members_and_spares(cluster).0);
        let until = cluster.world.now() + EPOCH_PROPAGATION_TIME;
        let mut unsettled_until = self.recorder.excuses.unsettled_until.borrow_mut();
        unsettled_until.extend(others.into_iter().map(|node| (node, until)));
    }

    fn record_epoch(&mut self, epoch: &Epoch) {
        if let Some(next) = &epoch.next {
            self.recorder.zones.borrow_mut().on_change(next);
        }
        match self.epochs.insert(epoch.number, epoch.clone()) {
            Some(other) if other != *epoch => {
                self.recorder.report_violation(format!("one epoch is both {epoch:?} and {other:?}"))
            }
            Some(_) => {}
            None => self.recorder.count(|counts| match (epoch.next.is_some(), epoch.what.starts_with(CANCEL)) {
                _ if epoch.number == 1 => {}
                (true, _) => {}
                (false, true) => counts.cancelled += 1,
                (false, false) => counts.changes += 1,
            }),
        }
        if epoch.members().any(|a| epoch.members().any(|b| a.number == b.number && a.name != b.name)) {
            self.recorder.report_violation(format!("two members stamp with one number in {epoch:?}"));
        }
    }

    /// Returns the members whose disks are gone, and the member that is to be declared lost.
    fn lost(&self, cluster: &SimCluster) -> Vec<u16> {
        let is_lost = |node: &u16| {
            let member = self.latest().member(&cluster.name(*node));
            member.is_some_and(|member| {
                !member.matches_directory(&format_node_id(cluster.uuid(*node)))
                    || cluster.declared_lost == Some((*node, cluster.uuid(*node)))
            })
        };
        cluster.node_ids().filter(is_lost).collect()
    }

    /// Sends the next change request, if it is due.
    pub(super) fn tick(&mut self, cluster: &mut SimCluster) {
        self.read_epochs(cluster);
        let Some(changes) =
            self.plan.changes.filter(|_| self.in_flight.get() == 0 && cluster.world.now() >= self.next_at)
        else {
            return;
        };
        self.next_at = cluster.world.now() + Duration::from_millis(self.rng.u64(1..=changes.pause_ms));
        if self.latest().next.is_some() {
            if self.rng.u8(..12) == 0 || cluster.world.now().since(self.since) > CHANGE_TIMEOUT {
                self.send(cluster, None);
            }
            return;
        }
        if self.recorder.defers_changes.get() {
            return;
        }
        for _ in 0..1 + usize::from(self.rng.u8(..4) == 0) {
            let change = self
                .draw_zone_move(cluster)
                .or_else(|| self.draw_zone_replicas())
                .unwrap_or_else(|| self.draw(cluster));
            self.send(cluster, Some(change));
        }
    }

    /// Returns the nodes that are members, and those that are not.
    fn members_and_spares(&self, cluster: &SimCluster) -> (Vec<u16>, Vec<u16>) {
        cluster.node_ids().partition(|node| self.latest().member(&cluster.name(*node)).is_some())
    }

    /// Draws a third of the changes, if the plan has such moves: a member goes to the other zone. Half of the moves
    /// also set replicas per zone that suit the new zones.
    fn draw_zone_move(&mut self, cluster: &SimCluster) -> Option<ChangeRequest> {
        if !self.plan.moves_between_zones() || self.move_rng.u8(..3) > 0 {
            return None;
        }
        let mut list = self.latest().list.clone();
        let members = self.members_and_spares(cluster).0;
        let node = self.move_rng.choice(members)?;
        let name = cluster.name(node);
        let member = list.seats.iter_mut().find(|member| member.name == name)?;
        let zone = ZONES.into_iter().find(|zone| *zone != member.zone)?;
        zone.clone_into(&mut member.zone);
        let zones = list.seats.iter().map(|member| member.zone.as_str()).collect();
        let replicas = draw_replicas(&mut self.move_rng, list.n, zones).filter(|_| self.move_rng.bool());
        let mut set = BTreeMap::from([(format!("zone:{name}"), Setting::Text(zone.to_owned()))]);
        set.extend(replicas.map(|replicas| ("replicas".to_owned(), Setting::Text(replicas.to_string()))));
        self.recorder.zones.borrow_mut().on_move(node);
        Some(ChangeRequest { set, ..ChangeRequest::default() })
    }

    /// Draws a quarter of the changes of a cluster with zones: other replicas per zone, or a plain number again.
    fn draw_zone_replicas(&mut self) -> Option<ChangeRequest> {
        if !self.plan.zones || self.zone_rng.u8(..4) > 0 {
            return None;
        }
        let list = self.latest().list.clone();
        let rng = &mut self.zone_rng;
        let total = if self.plan.changes?.varies_replication_factor {
            rng.u16(self.plan.replication_factor_min()..=5)
        } else {
            self.plan.replication_factor
        };
        let zones = list.seats.iter().map(|member| member.zone.as_str()).collect();
        let replicas = if list.has_zone_replicas() && rng.u8(..3) == 0 {
            total.to_string()
        } else {
            draw_replicas(rng, total, zones)?.to_string()
        };
        Some(ChangeRequest {
            set: [("replicas".to_owned(), Setting::Text(replicas))].into(),
            ..ChangeRequest::default()
        })
    }

    fn draw(&mut self, cluster: &mut SimCluster) -> ChangeRequest {
        let (members, spares) = self.members_and_spares(cluster);
        let lost = self.lost(cluster).first().copied();
        let old = lost.or(self.rng.choice(members.iter().copied())).unwrap_or(1);
        let name = cluster.name(old);
        let new = self.rng.choice(spares.iter().copied());
        let members_min = self.plan.replication_factor_min();
        let mut change =
            ChangeRequest { lost: lost.iter().map(|_| name.clone()).collect(), ..ChangeRequest::default() };
        match (self.rng.u8(..8), new) {
            (0..=2, Some(new)) if lost.is_none() => {
                let all = spares.iter().filter(|node| **node == new || self.rng.u8(..4) == 0);
                change.add =
                    all.collect::<Vec<_>>().into_iter().map(|node| self.prepare_to_join(cluster, *node)).collect();
            }
            (3 | 4, Some(new)) if members.len() > 1 => {
                change.replace = [(name, self.prepare_to_join(cluster, new))].into()
            }
            (0..=5, _) if members.len() > usize::from(members_min) => change.remove = vec![name],
            _ if lost.is_some() => change.replace = [(name.clone(), name)].into(),
            (_, _) if self.plan.changes.is_some_and(|changes| changes.varies_replication_factor) && self.rng.bool() => {
                change.set = [("n".to_owned(), Setting::Number(self.rng.u32(u32::from(members_min)..=5)))].into();
            }
            _ => change.set = [("virtual_nodes".to_owned(), Setting::Number([1, 4, 16][self.rng.usize(..3)]))].into(),
        }
        change
    }

    /// Prepares a non-member for joining by giving it an empty disk, if it may be stopped. Returns its name.
    fn prepare_to_join(&mut self, cluster: &mut SimCluster, node: u16) -> String {
        let epoch = self.latest();
        let has_latest_epoch = |node: &u16| self.disks.get(node).is_some_and(|disk| disk.2.number() == epoch.number);
        let members = self.members_and_spares(cluster).0;
        let may_stop = if self.plan.faults.are_none() {
            // Without faults, stopping the node must not make any request fail.
            members.iter().all(has_latest_epoch) && cluster.world.now().since(self.since) > DRAIN_TIME
        } else {
            2 * members.iter().filter(|node| has_latest_epoch(node)).count() > epoch.list.seats.len()
        };
        let has_voted = self.disks.get(&node).is_some_and(|disk| !disk.1.is_empty());
        if may_stop && (!cluster.is_joining(node) || has_voted) {
            cluster.restart_as_joining(node);
        }
        cluster.name(node)
    }

    /// Sends a change request to a random member, or a cancellation if `change` is `None`.
    fn send(&mut self, cluster: &SimCluster, change: Option<ChangeRequest>) {
        let node = self.rng.choice(self.members_and_spares(cluster).0).unwrap_or(1);
        let (method, what) =
            change.as_ref().map_or(("DELETE", "cancel".to_owned()), |change| ("POST", change.description()));
        let body = change.and_then(|change| serde_json::to_string(&change).ok()).unwrap_or_default();
        let request =
            format!("{method} /cluster HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let rt = self.rt.clone();
        let recorder = Rc::clone(&self.recorder);
        let in_flight = Rc::clone(&self.in_flight);
        in_flight.update(|in_flight| in_flight + 1);
        recorder.excuses.changing_until.set(cluster.world.now() + EPOCH_PROPAGATION_TIME);
        self.rt.spawn(async move {
            let mut connection = Connection::new(&rt);
            let (reply, at) = connection.send(node, &[request.into_bytes()], REQUEST_TIMEOUT).await.remove(0);
            connection.close();
            match reply {
                Reply::Answer { status: 202, .. } => {
                    recorder.step(at, &format!("\"{what}\" at node {node} is decided"))
                }
                reply => recorder.step(at, &format!("\"{what}\" at node {node}: {}", reply.show())),
            }
            in_flight.update(|in_flight| in_flight - 1);
        });
    }

    /// Takes one step towards a stable cluster of all nodes with the plan's N. Returns true once that is reached and
    /// cleanup has finished.
    pub(super) fn conclude(&mut self, cluster: &mut SimCluster) -> bool {
        self.read_epochs(cluster);
        let now = cluster.world.now();
        if self.in_flight.get() > 0 || now < self.next_at {
            return false;
        }
        self.next_at = now + Duration::from_millis(500);
        let lost = self.lost(cluster);
        let spares = self.members_and_spares(cluster).1;
        if self.latest().next.is_some() {
            if !lost.is_empty() && now.since(self.since) > CHANGE_TIMEOUT {
                self.send(cluster, None);
            }
            return false;
        }
        let mut change = ChangeRequest::default();
        if let Some(node) = lost.first() {
            change.replace = [(cluster.name(*node), cluster.name(*node))].into();
            // The node may have rows from an attempt that was cancelled.
            change.force = true;
        } else if let Some(outdated) = spares.iter().find(|node| cluster.needs_upgrade(**node)) {
            cluster.restart_as_joining(*outdated);
            return false;
        } else if !spares.is_empty() {
            change.add = spares.into_iter().map(|node| self.prepare_to_join(cluster, node)).collect();
        } else if self.latest().list.n != self.plan.replication_factor {
            change.set = [("n".to_owned(), Setting::Number(self.plan.replication_factor.into()))].into();
        } else {
            let is_done = |stored: &EpochFile| {
                stored.number() == self.latest().number
                    && stored.to_clean.is_empty()
                    && stored.vote.1.accepted.is_none()
            };
            return self.disks.values().all(|disk| is_done(&disk.2));
        }
        self.send(cluster, Some(change));
        false
    }
}
