//! Converts between a core's state and the content of `MEMBERS`. It restores that state at a start, applies a changed
//! member list or `-reform`, and writes the file.

use std::rc::Rc;

use super::Membership;
use super::identities::Identities;
use super::members_file::{ConfirmedList, MembersFile};
use crate::base::hash::KeyHash;
use crate::base::history::list_change::PastLocation;
use crate::base::member::NodeId;
use crate::base::slices::{Slice, Slices};
use crate::cluster::bootstrap::PendingRows;
use crate::cluster::rebalance::{Leftovers, Rebalance};
use crate::cluster::ring::{Ring, Topology};

impl Membership {
    /// Compares an earlier list with that in the settings. Returns `None` if its text is invalid.
    fn change_since(&self, earlier: &ConfirmedList) -> Option<Rebalance<'_>> {
        let before = Topology::of_fields(&earlier.topology)?;
        Some(Rebalance::new(&before, &earlier.me, &self.config.topology, &self.placement.ring, self.config.me))
    }

    /// Returns the leftovers under the list in the settings, or `None` if no earlier list was confirmed.
    fn leftovers_since_confirmed(&self) -> Option<Leftovers> {
        let confirmed = self.confirmed.as_ref()?;
        let mut leftovers = confirmed.leftovers.clone();
        leftovers.apply(&self.change_since(confirmed)?, self.rt.wall_ms(), self.recent_ms());
        Some(leftovers)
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
    /// instead of the settings. Returns the slices that must be sent to each member because the member list in the
    /// settings has changed, indexed by [`NodeId`].
    pub(super) fn restore_members(&mut self, mut stored: MembersFile, ring: &Ring, is_decided: bool) -> Vec<Slices> {
        self.confirmed = stored.last_confirmed().filter(|_| !is_decided);
        let unsent = self.unsent_in_backup(&stored);
        let config = Rc::clone(&self.config);
        let members = config.topology.members();
        let names = config.accept.iter().filter(|_| !is_decided).map(|node| &members[node.index()].name[..]);
        let met = names.clone().filter(|name| stored.identities.has_met(name));
        self.known_members.replaced = std::mem::take(&mut stored.replaced);
        self.known_members.replaced.extend(met.map(str::to_owned));
        stored.identities.forget(names);
        for node in self.peers.others() {
            let name = &members[node.index()].name;
            let pending = match (stored.identities.has_met(name), stored.pending_senders.contains(name)) {
                (false, _) => PendingRows::Unheard,
                (true, true) => PendingRows::Owing,
                (true, false) => PendingRows::Clear,
            };
            self.bootstrap.restore(node, pending);
            let version = stored.protocol_versions.remove(name);
            // A removed member can return only with a new directory, so its protocol version is unknown.
            self.peers.peers[node.index()].protocol_version = version
                .or(stored.identities.has_met(name).then_some(1))
                .filter(|_| !stored.identities.is_retired(name));
        }
        self.known_members.unlisted_protocol_versions = std::mem::take(&mut stored.protocol_versions);
        self.bootstrap.mark_incomplete(&stored.missing_slices);
        let was_met = stored.identities != Identities::default();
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
        // Without an earlier list, either this node ran without a cluster and held all slices, or its directory is new
        // and has nothing to send.
        let alone = || {
            let me = now.0.members()[self.config.me.index()].clone();
            Some((Topology::new(vec![me], 1, 1).ok()?, self.own_name()))
        };
        let before = stored.last_start.or_else(|| if was_met { Some(now.clone()) } else { alone() });
        let mut to_send = vec![Slices::NONE; now.0.members().len()];
        if let Some(before) = before.filter(|_| !is_decided) {
            self.leftovers = stored.leftovers;
            if before != now {
                to_send = self.rebalance(&before, ring);
            }
            self.refill_members_without_backup(&before, ring, &mut to_send);
            for node in self.peers.others() {
                to_send[node.index()].union(&unsent.iter().filter(|slice| ring.is_replica(*slice, node)).collect());
            }
        }
        to_send
    }

    /// Adds to `to_send` all that this node has for the members that its backup has left out, unless it has met them
    /// since the restore. They start with empty directories.
    fn refill_members_without_backup(
        &mut self,
        (before, old_name): &(Topology, String),
        ring: &Ring,
        to_send: &mut [Slices],
    ) {
        for name in self.origin.iter().flat_map(|origin| &origin.missing) {
            if let (Some(node), Some(old_me)) = (self.config.topology.find(name), before.find(old_name))
                && node != self.config.me
                && !self.known_members.identities.has_met(name)
            {
                let old_ring = Ring::new(before);
                let stored = Slice::all().filter(|slice| old_ring.is_replica(*slice, old_me));
                let needed = stored.filter(|slice| ring.is_replica(*slice, node));
                to_send[node.index()].union(&needed.collect());
                self.known_members.replaced.insert(name.clone());
            }
        }
    }

    /// Applies a change of the member list in the settings: marks the slices that this node gains as missing. Returns
    /// the slices that must be sent to each member, indexed by [`NodeId`].
    fn rebalance(&mut self, (before, old_name): &(Topology, String), ring: &Ring) -> Vec<Slices> {
        let now = &self.config.topology;
        let me = self.config.me;
        let moves = Rebalance::new(before, old_name, now, ring, me);
        self.list_change.has_new_replica_sets = moves.changes_own_replicas();
        match self.leftovers_since_confirmed() {
            Some(leftovers) => self.leftovers = leftovers,
            None => self.leftovers.apply(&moves, self.rt.wall_ms(), self.recent_ms()),
        }
        let gained = moves.gained();
        if !gained.is_empty() {
            for node in self.peers.others() {
                // Only members of the earlier list are recorded as senders here. The others have never met this node,
                // and report by themselves what they have to send.
                let stayed = before.find(&now.members()[node.index()].name).is_some();
                if stayed && self.bootstrap.pending_rows(node) == PendingRows::Clear {
                    self.bootstrap.restore(node, PendingRows::Owing);
                }
            }
            self.bootstrap.mark_incomplete(&gained);
        }
        let nodes = (0..now.members().len() as u16).map(NodeId);
        nodes.map(|node| moves.to_send(node)).collect()
    }

    /// Applies `-reform`. No node knows which epoch the others were in, so each sends all its rows to their replicas
    /// and waits for the rows of the others. Returns the slices that must be sent to each member, indexed by
    /// [`NodeId`].
    pub(super) fn reform(&mut self, ring: &Ring) -> Vec<Slices> {
        let slices_of = |node| Slice::all().filter(|slice| ring.is_replica(*slice, node)).collect::<Slices>();
        self.peers.others().for_each(|node| self.bootstrap.restore(node, PendingRows::Owing));
        self.bootstrap.mark_incomplete(&slices_of(self.config.me));
        self.members_file_changed = true;
        self.serving.is_list_confirmed = false;
        self.peers
            .member_table
            .nodes()
            .map(|node| if node == self.config.me { Slices::NONE } else { slices_of(node) })
            .collect()
    }

    fn own_name(&self) -> String {
        self.config.own_name().to_owned()
    }

    /// Returns this node's name and the content of `MEMBERS` for a backup. The content has only the member list,
    /// because the backups of the other members get new identities too. An error explains why a backup made now would
    /// be incomplete without any sign of it.
    pub(crate) fn for_backup(&self) -> Result<(String, Vec<u8>), String> {
        let epoch = &self.peers.member_table.epoch;
        if let Some(why) = self.peers.member_table.exclusion_reason() {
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
    pub(crate) async fn write_members_file(&mut self) -> Result<(), String> {
        let content = self.to_members_file();
        self.members_file.write_now(&self.rt, &content.encode()).await
    }

    /// Starts a background write of `MEMBERS` if one is due. An error is that of the previous write.
    pub(super) fn write_members_file_if_due(&mut self) -> Result<(), String> {
        if self.members_file.poll_due(&self.rt)? {
            let content = self.to_members_file();
            self.members_file.start_write(&self.rt, content.encode());
        }
        Ok(())
    }

    /// Returns the state that the next process needs, as the content of `MEMBERS`.
    fn to_members_file(&self) -> MembersFile {
        let Membership { peers, known_members: known, bootstrap, serving, leftovers, confirmed, .. } = self;
        let with = |pending: PendingRows| {
            let nodes = peers.others();
            let of = nodes.filter(move |node| bootstrap.pending_rows(*node) == pending);
            of.map(|node| peers.member_table.name(node))
        };
        let mut identities = known.identities.clone();
        identities.forget(with(PendingRows::Unheard));
        let versions = peers
            .member_table
            .names()
            .iter()
            .zip(&peers.peers)
            .filter_map(|(name, peer)| Some((name.clone(), peer.protocol_version?)));
        let mut unlisted = known.unlisted_protocol_versions.clone();
        unlisted.retain(|name, _| identities.has_met(name) && !identities.is_retired(name));
        MembersFile {
            identities,
            last_start: Some((peers.config.topology.clone(), peers.config.own_name().to_owned())),
            pending_senders: with(PendingRows::Owing).map(str::to_owned).collect(),
            missing_slices: bootstrap.incomplete_slices().cloned().unwrap_or(Slices::NONE),
            fresh: bootstrap.is_fresh(),
            unconfirmed: !serving.is_list_confirmed,
            decided: false,
            protocol_versions: unlisted.into_iter().chain(versions).collect(),
            replaced: known.replaced.clone(),
            leftovers: leftovers.clone(),
            confirmed: confirmed.clone().filter(|_| !serving.is_list_confirmed),
            ran_alone: false,
        }
    }
}
