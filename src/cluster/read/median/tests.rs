//! Tests of majority reads on replicas of which some refuse every write-back.

use std::collections::VecDeque;

use super::*;
use crate::base::test_size::seeds;
use crate::cluster::quorum::{QuorumGroup, RequiredAcks};
use crate::cluster::read::ReadPlan;
use crate::cluster::read::tests::{digest, entry};
use crate::cluster::{PeerState, Target};

/// The replicas of one key.
struct Replicas {
    /// The version of each replica's row, or 0 if it has none.
    versions: Vec<u64>,
    full: ReplicaMask,
    quorum: Quorum,
    /// The result of a check of the epoch.
    is_epoch_current: bool,
    rng: fastrand::Rng,
}

impl Replicas {
    fn stable(versions: &[u64], full: ReplicaMask, seed: u64) -> Replicas {
        let quorum = Quorum::stable(versions.len(), versions.len() as u16 / 2 + 1);
        Replicas {
            versions: versions.to_vec(),
            full,
            quorum,
            is_epoch_current: true,
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// The fourth replica replaces the third.
    fn joint(versions: &[u64; 4], full: ReplicaMask, seed: u64) -> Replicas {
        let groups = [0b0111, 0b1011].map(|places| QuorumGroup { places, replication_factor: 3 });
        Replicas { quorum: Quorum::new(groups, RequiredAcks::majority(3)), ..Replicas::stable(versions, full, seed) }
    }

    fn row(&self, node: NodeId) -> Option<OwnedEntry> {
        let version = self.versions[node.index()];
        (version > 0).then(|| entry(version, Some("v")))
    }

    fn store(&mut self, node: NodeId, version: u64) -> Event {
        if self.full >> node.index() & 1 == 1 {
            return Event::RepairFailed(node);
        }
        self.versions[node.index()] = self.versions[node.index()].max(version);
        Event::Repaired(node)
    }

    /// Carries out the requests among the actions, and queues their replies in a random order. Returns any outcome.
    fn serve(&mut self, actions: &mut Vec<Action>, repair: u64, replies: &mut VecDeque<Event>) -> Option<Outcome> {
        let mut outcome = None;
        for action in actions.drain(..) {
            let reply = match action {
                Action::Full(node) => Event::Full(node, self.row(node)),
                Action::Digest(node) => Event::Digest(node, digest(self.row(node).as_ref())),
                Action::Repair(node) => self.store(node, repair),
                Action::Answer(answer) => {
                    outcome = Some(answer);
                    continue;
                }
                Action::Finished => continue,
            };
            replies.insert(self.rng.usize(..=replies.len()), reply);
        }
        outcome
    }

    /// Returns the version that a read answers with, or `None` if it fails.
    fn read(&mut self) -> Option<u64> {
        let nodes = (0..self.versions.len() as u16).map(NodeId);
        let suspect = NodeId(self.rng.u16(..8));
        let state = |node| if node == suspect { PeerState::Suspect } else { PeerState::Up };
        let targets: Vec<Target> = nodes.map(|node| Target { node, state: state(node) }).collect();
        let plan =
            ReadPlan { targets: &targets, after: Version::ZERO, own: None, partial: false, check_all: self.rng.bool() };
        let mut actions = Vec::new();
        let mut replies = VecDeque::new();
        let mut read = Read::start(&plan, self.quorum, &mut actions);
        loop {
            let newest = version(read.newest()).hlc;
            match self.serve(&mut actions, newest, &mut replies) {
                None => read.on(replies.pop_front().expect("a request is in flight"), &mut actions),
                Some(Outcome::Found) => return Some(newest),
                Some(_) => return self.read_median(&read),
            }
        }
    }

    fn read_median(&mut self, failed: &Read) -> Option<u64> {
        let mut actions = Vec::new();
        let mut replies = VecDeque::new();
        let mut read = MedianRead::start(failed, &mut actions)?;
        loop {
            match self.serve(&mut actions, version(read.row()).hlc, &mut replies) {
                None => read.on(replies.pop_front().expect("a request is in flight"), &mut actions),
                Some(Outcome::Found) => return Some(version(read.take_answer().as_ref()).hlc),
                Some(_) if read.begin_epoch_check() => read.end_epoch_check(self.is_epoch_current, &mut actions),
                Some(_) => return None,
            }
        }
    }
}

#[test]
fn the_middle_one_of_three_rows_is_the_answer_and_nothing_is_written() {
    for (versions, expected) in [([3, 1, 1], 1), ([3, 0, 0], 0), ([3, 1, 2], 2), ([2, 3, 0], 2), ([1, 3, 3], 3)] {
        for seed in 0..20 {
            let mut replicas = Replicas::stable(&versions, 0b111, seed);
            assert_eq!(replicas.read(), Some(expected), "{versions:?}, seed {seed}");
        }
    }
}

#[test]
fn the_old_replicas_decide_only_while_no_node_has_left_the_joint_epoch() {
    for seed in 0..20 {
        let mut replicas = Replicas::joint(&[1, 3, 2, 0], 0b0111, seed);
        assert_eq!(replicas.read(), Some(2), "seed {seed}");
        assert!(replicas.versions[3] >= 2, "seed {seed}: half of the new replicas have reached the answer");
        // A read of the next epoch may have answered with version 3.
        let mut replicas = Replicas { is_epoch_current: false, ..Replicas::joint(&[1, 3, 2, 3], 0b0111, seed) };
        assert_eq!(replicas.read(), None, "seed {seed}");
    }
}

#[test]
fn a_read_of_all_replicas_does_not_skip_the_newest_row() {
    let mut replicas = Replicas::stable(&[3, 1, 1], 0b110, 0);
    replicas.quorum = replicas.quorum.with(|n| n);
    assert_eq!(replicas.read(), None);
}

#[test]
fn reads_succeed_and_never_go_back_whichever_disks_are_full() {
    for seed in seeds(2_000) {
        let mut replicas = Replicas::stable(&vec![0; 1 + seed as usize % 7], 0, seed);
        let mut floor = 0;
        for version in 1..8 {
            replicas.full = replicas.rng.u8(..) | replicas.rng.u8(..);
            for node in (0..replicas.versions.len() as u16).map(NodeId) {
                replicas.store(node, version);
            }
            if replicas.quorum.is_met(!replicas.full) {
                floor = version;
            }
            replicas.full |= replicas.rng.u8(..);
            let found = replicas.read();
            assert!(found >= Some(floor), "seed {seed}: {found:?} after {floor} from {:?}", replicas.versions);
            floor = found.unwrap();
        }
    }
}
