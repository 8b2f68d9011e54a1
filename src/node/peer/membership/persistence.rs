//! Converts between a core's state and the content of `MEMBERS`. It restores that state at a start, applies a changed
//! member list or `-reform`, and writes the file.

use std::rc::Rc;

use super::Membership;
use super::foreign_slices::ForeignSlices;
use super::hand_over::HandOver;
use super::list_edit::{List, Recorded, Start};
use super::list_start::{ListStart, slices_of};
use crate::base::bugs::{self, Bug};
use crate::base::hash::KeyHash;
use crate::base::history::list_change::PastLocation;
use crate::base::slices::Slices;
use crate::cluster::bootstrap::PendingRows;
use crate::cluster::rebalance::Rebalance;
use crate::cluster::ring::Topology;
use crate::data_dir::BadFile;
use crate::data_dir::members_file::{ConfirmedList, MembersFile};
use crate::data_dir::purge_file;
use crate::node::peer::link::peers::Peers;

impl Membership {
    /// Compares an earlier list with that in the settings. Returns `None` if its text is invalid.
    fn change_since(&self, earlier: &ConfirmedList) -> Option<Rebalance<'_>> {
        let before = Topology::of_fields(&earlier.topology)?;
        Some(Rebalance::new(&before, &earlier.me, &self.config.topology, &self.placement.ring, self.config.me))
    }

    fn list_start<'a>(&'a self, stored: &'a MembersFile) -> ListStart<'a> {
        let origin = self.origin.as_ref();
        ListStart { config: &self.config, ring: &self.placement.ring, stored, origin, now_ms: self.rt.wall_ms() }
    }

    /// Refuses settings that would change a formed cluster, and notes whether they move members to other addresses.
    pub(crate) fn check_list(&mut self, stored: &MembersFile) -> Result<(), String> {
        let list = List { topology: self.config.topology.clone(), me: self.own_name() };
        let start = Recorded { stored, is_restored: self.origin.is_some() }.check(&list)?;
        self.known_members.are_moving = start == Start::Move && !bugs::is_active(Bug::MoveUnchecked);
        Ok(())
    }

    /// Records that the shards have rows. Unless those have arrived while the directory awaited its members, they are
    /// those of a single node, which has all the data that there is.
    pub(crate) fn on_rows_found(&mut self, peers: &Peers) {
        if !self.serving.is_stored_as_awaiting {
            self.bootstrap.set_began_empty(false);
            self.update_serving_state(peers);
        }
    }

    /// True if `MEMBERS` does not say truly whether the directory awaits its members. Only core 0 knows this.
    pub(crate) fn is_awaiting_unstored(&self) -> bool {
        self.bootstrap.awaits_all() != self.serving.is_stored_as_awaiting
    }

    /// Collects what this start knows about the slices that this node did not replicate before.
    pub(crate) async fn load_foreign_slices(&mut self, stored: &MembersFile) -> Result<(), BadFile> {
        if self.list_start(stored).is_changed() || stored.ran_alone {
            let watermarks = purge_file::read(&self.rt, &self.dir).await?.unwrap_or_default();
            self.foreign_slices = ForeignSlices::new(&self.list_start(stored), watermarks.purged_ms);
        }
        Ok(())
    }

    /// Returns where the past of this node's keys is, if it was in place under the last confirmed list. Returns
    /// `None` if that is unknown.
    fn past_since_confirmed(&self) -> Option<PastLocation> {
        let confirmed = self.confirmed.as_ref()?;
        let before = Topology::of_fields(&confirmed.topology)?;
        let is_unchanged = before == self.config.topology && confirmed.me == self.config.own_name();
        if is_unchanged || !self.change_since(confirmed)?.changes_own_replicas() {
            return Some(PastLocation::InPlace);
        }
        // A move takes effect only once all members are there with their directories.
        if self.known_members.are_moving {
            return Some(PastLocation::Spread);
        }
        // A name that was never met, such as a mistyped one, has no rows.
        let has_left =
            |name: &str| self.config.topology.find(name).is_none() && self.known_members.identities.has_met(name);
        match before.members().iter().filter(|member| has_left(&member.name)).count() {
            0 => Some(PastLocation::Spread),
            left if 2 * left < before.replication_factor() => Some(PastLocation::SpreadOverRest),
            _ => None,
        }
    }

    /// Restores the state that an earlier process recorded in `MEMBERS`. `is_decided` says that a decided epoch applies
    /// instead of the settings.
    pub(super) fn restore_members(&mut self, peers: &Peers, mut stored: MembersFile, is_decided: bool) {
        self.confirmed = stored.last_confirmed().filter(|_| !is_decided);
        let last_list = self.list_start(&stored).last_list();
        if !is_decided {
            self.hand_over = HandOver::new(&self.list_start(&stored));
        }
        self.bootstrap.set_began_empty(stored.awaits_all || !is_decided && self.list_start(&stored).is_newcomer());
        self.serving.is_stored_as_awaiting = stored.awaits_all;
        let config = Rc::clone(&self.config);
        let members = config.topology.members();
        let names = config.accept.iter().filter(|_| !is_decided).map(|node| &members[node.index()].name[..]);
        let met = names.clone().filter(|name| stored.identities.has_met(name));
        self.known_members.replaced = std::mem::take(&mut stored.replaced);
        self.known_members.replaced.extend(met.map(str::to_owned));
        stored.identities.forget(names);
        for node in peers.others() {
            let name = &members[node.index()].name;
            let pending = match (stored.identities.has_met(name), stored.pending_senders.contains(name)) {
                (false, _) => PendingRows::Unheard,
                (true, true) => PendingRows::Owing,
                (true, false) => PendingRows::Clear,
            };
            self.bootstrap.restore(node, pending);
        }
        self.bootstrap.mark_incomplete(&stored.missing_slices);
        let was_met = !stored.identities.is_empty();
        if was_met && !stored.fresh {
            self.bootstrap.mark_established();
        }
        self.known_members.identities = stored.identities;
        let now = (self.config.topology.clone(), self.own_name());
        self.members_file_changed = stored.last_start.as_ref() != Some(&now);
        self.serving.is_list_confirmed = !self.members_file_changed && !stored.unconfirmed;
        self.members_file_changed |= stored.ran_alone;
        let fingerprint = |fields: &str| KeyHash::of(fields.as_bytes()).fingerprint();
        self.list_change.list = fingerprint(&config.topology.fields());
        self.list_change.confirmed_list = self.confirmed.as_ref().map(|list| fingerprint(&list.topology));
        self.list_change.since_confirmed = self.past_since_confirmed().unwrap_or_default();
        if self.hand_over.is_list_changed() {
            self.await_gained_slices(peers, &last_list, &stored.missing_slices);
        }
        if !is_decided {
            self.refill_members_without_backup(&last_list);
        }
    }

    /// Has this start send all that it has to the members that its backup has left out, unless it has met them since
    /// the restore. They start with empty directories.
    fn refill_members_without_backup(&mut self, (before, old_name): &(Topology, String)) {
        for name in self.origin.iter().flat_map(|origin| &origin.missing) {
            if let Some(node) = self.config.topology.find(name)
                && node != self.config.me
                && !self.known_members.identities.has_met(name)
            {
                let mut needed = slices_of(before, |name| name == old_name);
                needed.intersect(&self.placement.slices_of(node));
                self.hand_over.add(node, &needed);
                self.known_members.replaced.insert(name.clone());
            }
        }
    }

    /// Applies a change of the member list in the settings: marks the slices that this node gains as missing, like
    /// those that were `still_missing` under the list `before`.
    fn await_gained_slices(&mut self, peers: &Peers, (before, old_name): &(Topology, String), still_missing: &Slices) {
        let change = Rebalance::new(before, old_name, &self.config.topology, &self.placement.ring, self.config.me);
        self.list_change.has_new_replica_sets = change.changes_own_replicas();
        let mut missing = change.gained();
        missing.union(still_missing);
        // Any member may owe these slices, even one that the last list has left out. A node that gains none waits too,
        // before it purges tombstones. Members that have never met this node are awaited already.
        for node in peers.others() {
            if self.bootstrap.pending_rows(node) == PendingRows::Clear {
                self.bootstrap.restore(node, PendingRows::Owing);
            }
        }
        self.bootstrap.mark_incomplete(&missing);
    }

    /// Applies `-reform`. No node knows which epoch the others were in, so each sends all its rows to their replicas
    /// and waits for the rows of the others.
    pub(super) fn reform(&mut self, peers: &Peers) {
        for node in peers.others() {
            self.bootstrap.restore(node, PendingRows::Owing);
            self.hand_over.add(node, &self.placement.slices_of(node));
        }
        self.bootstrap.mark_incomplete(&self.placement.slices_of(self.config.me));
        self.members_file_changed = true;
        self.serving.is_list_confirmed = false;
    }

    fn own_name(&self) -> String {
        self.config.own_name().to_owned()
    }

    /// Returns this node's name and the content of `MEMBERS` for a backup. The content has only the member list,
    /// because the backups of the other members get new identities too. An error explains why a backup made now would
    /// be incomplete without any sign of it.
    pub(crate) fn for_backup(&self, peers: &Peers) -> Result<(String, Vec<u8>), String> {
        let epoch = &peers.member_table.epoch;
        if let Some(why) = peers.member_table.exclusion_reason() {
            return Err(why);
        }
        if self.bootstrap.incomplete_slices().is_some() {
            return Err("this node is still being sent rows that it lacks".to_owned());
        }
        if epoch.next.is_some() {
            return Err(format!("epoch {} is moving: {}; wait for its end", epoch.number, epoch.what));
        }
        let stored = MembersFile {
            last_start: Some((epoch.list.topology()?, self.own_name())),
            decided: epoch.number > 0,
            ..MembersFile::default()
        };
        Ok((self.own_name(), stored.encode()))
    }

    /// Writes `MEMBERS`, and waits until it is durable.
    pub(crate) async fn write_members_file(&mut self, peers: &Peers) -> Result<(), String> {
        let content = self.to_members_file(peers);
        self.members_file.write_now(&self.rt, &content.encode()).await?;
        self.serving.is_stored_as_awaiting = content.awaits_all;
        Ok(())
    }

    /// Starts a background write of `MEMBERS` if one is due. An error is that of the previous write.
    pub(super) fn write_members_file_if_due(&mut self, peers: &Peers) -> Result<(), String> {
        if self.members_file.poll_due(&self.rt)? {
            let content = self.to_members_file(peers);
            self.members_file.start_write(&self.rt, content.encode());
        }
        Ok(())
    }

    /// Returns the state that the next process needs, as the content of `MEMBERS`.
    fn to_members_file(&self, peers: &Peers) -> MembersFile {
        let Membership { known_members: known, bootstrap, serving, hand_over, confirmed, .. } = self;
        let with = |pending: PendingRows| {
            let nodes = peers.others();
            let of = nodes.filter(move |node| bootstrap.pending_rows(*node) == pending);
            of.map(|node| peers.member_table.name(node))
        };
        let mut identities = known.identities.clone();
        identities.forget(with(PendingRows::Unheard));
        MembersFile {
            identities,
            last_start: Some((peers.config.topology.clone(), peers.config.own_name().to_owned())),
            pending_senders: with(PendingRows::Owing).map(str::to_owned).collect(),
            missing_slices: bootstrap.incomplete_slices().cloned().unwrap_or(Slices::NONE),
            fresh: bootstrap.is_fresh(),
            unconfirmed: !serving.is_list_confirmed,
            decided: false,
            replaced: known.replaced.clone(),
            leftovers: hand_over.leftovers().clone(),
            confirmed: confirmed.clone().filter(|_| !serving.is_list_confirmed),
            settled: hand_over.settled_list().cloned(),
            provisional: hand_over.provisional_slices().clone(),
            ran_alone: false,
            awaits_all: bootstrap.awaits_all(),
            moving: known.are_moving,
        }
    }
}
