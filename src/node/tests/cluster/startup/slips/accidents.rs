//! The accidents that the operator has. Each may follow a change of the ring, which some members may have missed.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use super::model::Model;
use super::{N, Operator, VIRTUAL_NODES, topology};
use crate::base::checksummed;
use crate::cluster::standing::DOWN_AFTER;
use crate::node::tests::client::post;
use crate::node::tests::cluster::membership::Files;

/// A name under which no node answers.
const TYPO: &str = "x:1";
/// A younger copy of a directory cannot be told from a restart.
const OLD_COPY_AGE: Duration = Duration::from_secs(2);
const BACKUP_DIR: &str = "/data/backups/b";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Accident {
    NoPeers,
    EditedLists,
    NeedlessReform,
    LostDisks,
    LostMachines,
    Move,
    OldCopies,
    Restore,
}

impl Accident {
    /// All accidents. Those with more cases appear more often.
    pub(super) const MIX: [Accident; 14] = {
        use Accident::{EditedLists, LostDisks, LostMachines, Move, NeedlessReform, NoPeers, OldCopies, Restore};
        [
            Restore,
            Restore,
            Restore,
            OldCopies,
            OldCopies,
            NoPeers,
            EditedLists,
            LostDisks,
            LostDisks,
            Move,
            Move,
            LostMachines,
            LostMachines,
            NeedlessReform,
        ]
    };
}

impl Operator {
    pub(super) fn have_accident(&mut self, accident: Accident) -> Result<(), String> {
        // These two first copy the directories.
        if accident != Accident::Restore && accident != Accident::OldCopies {
            self.maybe_change_ring()?;
        }
        let slipping = self.some_members();
        match accident {
            Accident::NoPeers => slipping.iter().for_each(|node| self.settings[usize::from(*node)].list = None),
            Accident::EditedLists => self.edit_lists(&slipping),
            Accident::NeedlessReform => {
                slipping.iter().for_each(|node| self.settings[usize::from(*node)].reforms = true)
            }
            Accident::LostDisks => self.empty(&slipping),
            Accident::LostMachines => return self.lose_machines(&slipping),
            Accident::Move => return self.move_all(),
            Accident::OldCopies => return self.put_old_copies_back(),
            Accident::Restore => return self.restore(),
        }
        self.restart_at_least(&slipping)
    }

    /// Restarts these nodes and those that are stopped, or else all.
    fn restart_at_least(&mut self, nodes: &[u16]) -> Result<(), String> {
        let restarts_all = self.rng.bool();
        let mut due = self.members.clone();
        due.retain(|node| restarts_all || nodes.contains(node) || !self.is_running(*node));
        self.restart(due)
    }

    /// May change the number of virtual nodes, which moves rows. A minority may stop before the change has ended, or
    /// before it hears of it.
    fn maybe_change_ring(&mut self) -> Result<(), String> {
        if self.rng.bool() {
            return Ok(());
        }
        let missing = if self.rng.bool() { self.minority() } else { Vec::new() };
        let node = self.members_except(&missing)[0];
        let change = format!(r#"{{"set":{{"virtual_nodes":{}}}}}"#, self.rng.u32(2..40));
        let _client = self.cluster.start_request(node, &post("/cluster", &change));
        self.note(format!("{node} gets {change}, and {missing:?} stop"));
        let pause_us = [self.rng.u64(..20_000), self.rng.u64(..1_000_000)][self.rng.usize(..2)];
        self.cluster.world.run_for(Duration::from_micros(pause_us));
        self.stop(&missing);
        self.cluster.world.run_for(Duration::from_millis(self.rng.u64(100..4000)));
        self.record_rings();
        self.model.use_node(&self.cluster, node)
    }

    fn edit_lists(&mut self, slipping: &[u16]) {
        let all = self.names(&self.members);
        let list = match self.rng.u8(..6) {
            0 | 1 => topology(self.names(slipping), N, VIRTUAL_NODES),
            2 => topology(all.into_iter().chain([TYPO.to_owned()]), N, VIRTUAL_NODES),
            3 => topology(all, self.rng.usize(1..N), VIRTUAL_NODES),
            4 => topology(all, N, 1),
            _ => return self.mistype(slipping),
        };
        self.set_lists(slipping, &list);
    }

    /// Gives the `slipping` members a list in which the names of some others are mistyped.
    pub(super) fn mistype(&mut self, slipping: &[u16]) {
        let others = self.members_except(slipping);
        let count = self.rng.usize(1..=others.len());
        let mistyped = self.rng.choose_multiple(others, count);
        let mut names = self.names(&self.members_except(&mistyped));
        names.extend(mistyped.iter().map(|node| format!("{TYPO}{node}")));
        self.set_lists(slipping, &topology(names, N, VIRTUAL_NODES));
    }

    pub(super) fn empty(&mut self, nodes: &[u16]) {
        self.note(format!("{nodes:?} are emptied"));
        self.lost.extend(nodes);
        self.give_new_directories(nodes);
    }

    fn lose_machines(&mut self, nodes: &[u16]) -> Result<(), String> {
        self.note(format!("the machines {nodes:?} are lost"));
        self.stop(nodes);
        self.lost.extend(nodes);
        self.members = self.members_except(nodes);
        self.restart_at_least(&[])
    }

    /// Moves all members to other addresses, or back. Some may have a mistyped name in their lists, or a wrong `-dir`.
    fn move_all(&mut self) -> Result<(), String> {
        self.stop(&self.members.clone());
        self.port = 3 - self.port;
        self.set_lists(&self.members.clone(), &self.right_list());
        let slipping = self.some_members();
        match self.rng.u8(..4) {
            0 | 1 => {}
            2 => self.mistype(&slipping),
            _ => {
                self.note(format!("{slipping:?} have a wrong -dir"));
                self.overlooked = slipping.iter().map(|node| self.copy_directory(*node)).collect();
                self.give_new_directories(&slipping);
            }
        }
        self.restart(self.members.clone())
    }

    fn copy_directory(&self, node: u16) -> (u16, u128, Files) {
        (node, self.cluster.setup(node).uuid.get(), self.cluster.snapshot(node))
    }

    /// Stops these nodes, and gives them the directories with these identities and files.
    pub(super) fn put_back(&mut self, directories: &[(u16, u128, Files)]) -> Vec<u16> {
        for (node, uuid, files) in directories {
            self.cluster.replace_files(*node, files);
            self.cluster.setup(*node).uuid.set(*uuid);
        }
        directories.iter().map(|(node, ..)| *node).collect()
    }

    fn put_old_copies_back(&mut self) -> Result<(), String> {
        let copies: Vec<_> = self.minority().into_iter().map(|node| self.copy_directory(node)).collect();
        self.write_to_all()?;
        self.use_all()?;
        self.cluster.world.run_for(OLD_COPY_AGE);
        self.maybe_change_ring()?;
        let nodes = self.put_back(&copies);
        self.note(format!("{nodes:?} are put back to old copies"));
        self.lost.extend(&nodes);
        if self.rng.bool() {
            return self.restart_at_least(&nodes);
        }
        // At first, the old copies meet only each other.
        let others = self.members_except(&nodes);
        self.stop(&others);
        self.restart(nodes)?;
        self.cluster.world.run_for(2 * DOWN_AFTER);
        self.use_all()?;
        self.restart(others)
    }

    /// Backs up all members, and later restores some or all. The others keep their directories, or start empty.
    fn restore(&mut self) -> Result<(), String> {
        let mut backups = Vec::new();
        for node in self.members.clone() {
            backups.push(self.back_up(node)?);
        }
        let backed_up: Model = self.model.clone();
        self.write_to_all()?;
        self.maybe_change_ring()?;
        if self.rng.u8(..3) > 0 {
            let chosen = self.some_members();
            backups.retain(|(node, ..)| chosen.contains(node));
        }
        let restored = self.put_back(&backups);
        self.note(format!("{restored:?} are restored"));
        let others = self.members_except(&restored);
        if !others.is_empty() && self.rng.u8(..3) == 0 {
            self.lost.extend(&restored);
            return self.restart_at_least(&restored);
        }
        self.model = backed_up;
        self.empty(&others);
        self.model.give_up(&self.lost);
        if self.rng.u8(..3) == 0 {
            self.port = 3 - self.port;
            self.set_lists(&self.members.clone(), &self.right_list());
        }
        self.restart(self.members.clone())
    }

    /// Returns the directory that a restore of this member would make.
    fn back_up(&mut self, node: u16) -> Result<(u16, u128, Files), String> {
        let disk = self.cluster.world.disk(super::ip_of(node));
        disk.write(Path::new("/data/NODE"), &checksummed::encode(&serde_json::json!({"format": 1})));
        let response = self.cluster.request(node, &post("/backup?name=b", ""));
        let mut files = Files::new();
        for (path, bytes) in self.cluster.snapshot(node) {
            if let Ok(within) = path.strip_prefix(BACKUP_DIR) {
                files.push((Path::new("/data").join(within), bytes));
                disk.remove(&path);
            }
        }
        let identity = files.iter().find(|(path, _)| path.ends_with("NODE"));
        let (_, identity) = identity.ok_or(format!("{node} refuses a backup: {response}"))?;
        let identity: Value = checksummed::decode(identity, u32::MAX).expect("it is intact");
        let uuid = u128::from_str_radix(identity["node_uuid"].as_str().expect("an identity"), 16);
        Ok((node, uuid.expect("it is hexadecimal"), files))
    }
}
