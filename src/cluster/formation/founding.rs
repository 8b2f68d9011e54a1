//! Pure. Builds the first epoch of a cluster from the nodes that list each other. Its shape depends on their data:
//!
//! ```text
//!  the directories with data are              first epoch
//!  none                                       stable
//!  backups of all members                     stable, with the configuration of the backup
//!  backups of a majority of each key          joint: the empty nodes replace the other members
//!  one single node                            joint: the empty nodes are added
//!  several single nodes                       forced
//!  anything else, with -reform                forced
//! ```
//!
//! In a *forced* epoch, nobody knows which directory has which rows. Each therefore sends all that it has to the new
//! replicas, and no client is served until that is done.
//!
//! The result depends only on the reports, so any number of nodes may found the cluster at once.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::{Node, Reform, Refusal, Survey, advice};
use crate::base::bugs::{self, Bug};
use crate::base::slices::Slice;
use crate::cluster::epoch::{Configuration, Epoch, FORM, MemberConfig, format_node_id};
use crate::cluster::majority;
use crate::cluster::placement::Placement;
use crate::cluster::ring::Ring;
use crate::cluster::vote::votes_needed;

impl Survey<'_> {
    /// Returns the epoch with which the listed nodes begin a cluster, or why they must not.
    pub(super) fn found(&self) -> Result<Epoch, Refusal> {
        let all_listed = self.listed_nodes();
        let is_old_edit = all_listed.as_ref().is_ok_and(|nodes| completes_old_list(nodes));
        for node in self.listed_names().filter_map(|name| Node::of(name, self.reports)) {
            let is_given_up = node.start.reform == Reform::Pending || !node.has_data();
            if let Some(epoch) = node.start.epoch.as_ref().filter(|_| !is_given_up && !is_old_edit) {
                return Err(advice::beside_cluster(self, node, epoch));
            }
        }
        if let Some(refusal) = advice::beside_older_cluster(self) {
            return Err(refusal);
        }
        let nodes = all_listed?;
        if let Some(other) = nodes.iter().find(|node| !node.start.settings.has_names_of(&self.own.start.settings)) {
            return Err(advice::other_settings(self.own, *other));
        }
        let mut epoch = match restore(&nodes)? {
            Some(epoch) => epoch,
            None => self.found_by_settings(&nodes)?,
        };
        Placement::of(&epoch).map_err(advice::impossible_list)?;
        epoch.era = cluster_id(&epoch, &nodes);
        Ok(epoch)
    }

    /// Returns the first epoch with the configuration in the settings.
    fn found_by_settings(&self, nodes: &[Node<'_>]) -> Result<Epoch, Refusal> {
        let holders: Vec<Node<'_>> = nodes.iter().copied().filter(Node::has_data).collect();
        let are_single_nodes = holders.iter().all(is_single_node);
        if !are_single_nodes
            && !completes_old_list(nodes)
            && !bugs::is_active(Bug::EmptyMembersCount)
            && let Some(unwilling) = holders.iter().find(|node| node.start.reform != Reform::Pending)
        {
            return Err(advice::missing_directories(nodes, *unwilling));
        }
        let topology = self.own.start.settings.topology();
        if let Some(other) = nodes.iter().find(|node| node.start.settings.topology() != topology) {
            return Err(advice::other_settings(self.own, *other));
        }
        let mut list = nodes[0].start.settings.clone();
        for (seat, node) in list.seats.iter_mut().zip(nodes) {
            seat.node = node.report.node.clone();
        }
        match holders[..] {
            [] if self.own.start.joins => Err(advice::not_added(self.own.name)),
            [] => Ok(first_epoch(list, FORM)),
            [_] if are_single_nodes && nodes.len() == 1 => Ok(first_epoch(list, FORM)),
            [single] if are_single_nodes => Ok(growth(list, single)),
            _ if bugs::is_active(Bug::EmptyMembersCount) => Ok(first_epoch(list, FORM)),
            _ => forced(list, nodes),
        }
    }
}

/// True if the directory has never had other members.
fn is_single_node(node: &Node<'_>) -> bool {
    node.start.epoch.is_none()
        && node.start.backup.as_ref().is_none_or(|backup| backup.list.seats.len() == 1)
        && node.start.old_list.as_ref().is_none_or(|old| old.met.is_empty())
}

/// True if a release up to 0.18.0 has left these nodes in the middle of a change of `-peers`, and all directories that
/// any of them has met are there. A forced epoch then loses nothing.
pub(super) fn completes_old_list(nodes: &[Node<'_>]) -> bool {
    let old_lists = || nodes.iter().filter(|node| node.has_data()).filter_map(|node| node.start.old_list.as_ref());
    let met: BTreeSet<&String> = old_lists().flat_map(|old| &old.met).collect();
    let are_all_there = met.iter().all(|directory| nodes.iter().any(|node| node.report.node == **directory));
    let eras: BTreeSet<u64> = nodes.iter().filter_map(|node| Some(node.start.epoch.as_ref()?.era)).collect();
    let is_unfinished = |node: &Node<'_>| {
        node.start.old_list.as_ref().is_some_and(|old| old.is_unfinished)
            || node.start.epoch.is_none() && met.contains(&node.report.node)
            || node.report.is_partial && !node.report.is_member
    };
    let is_old =
        |node: &Node<'_>| node.start.epoch.as_ref().is_none_or(Epoch::is_old_list) && node.start.backup.is_none();
    are_all_there && nodes.iter().all(is_old) && (eras.len() > 1 || nodes.iter().any(is_unfinished))
}

/// Returns the first epoch of restored members. Returns `None` unless all data is from backups of one configuration,
/// which are a majority of each key's replicas, and there is a node for each member.
fn restore(nodes: &[Node<'_>]) -> Result<Option<Epoch>, Refusal> {
    let Some(mut list) = restored_list(nodes) else {
        return Ok(None);
    };
    let empty: Vec<String> = nodes.iter().filter(|node| !node.has_data()).map(|node| node.name.to_owned()).collect();
    let keeps_majorities =
        fewest_replicas(&list, |seat| !empty.contains(&seat.name)) >= majority(list.replication_factor());
    if !keeps_majorities || nodes.len() - empty.len() < votes_needed(nodes.len(), true) {
        return Ok(None);
    }
    if nodes.iter().any(|node| node.start.backup.as_ref().is_some_and(|backup| backup.owes_rows)) {
        return forced(list, nodes).map(Some);
    }
    if empty.is_empty() {
        return Ok(Some(first_epoch(list, "restore")));
    }
    let mut next = list.clone();
    for (old, new) in list.seats.iter_mut().zip(&mut next.seats).filter(|(seat, _)| empty.contains(&seat.name)) {
        // If the change is cancelled, no directory may pass for the one that was not restored.
        old.node = format_node_id(0);
        new.since = 1;
    }
    let what = format!("restore, and fill {}", empty.join(" "));
    Ok(Some(Epoch { next: Some(next), lost: empty, ..first_epoch(list, &what) }))
}

/// Returns the configuration of the backups, with the names and directories of these nodes. An empty node takes the
/// place of the member with its name, or else any that is left.
fn restored_list(nodes: &[Node<'_>]) -> Option<Configuration> {
    let mut list = nodes.iter().find_map(|node| node.start.backup.as_ref())?.list.clone();
    let topology = list.topology();
    let mut free = std::mem::take(&mut list.seats);
    if free.len() != nodes.len() || nodes.len() == 1 {
        return None;
    }
    let mut claims: Vec<(&Node<'_>, &str)> = Vec::new();
    for node in nodes {
        match &node.start.backup {
            Some(backup) if backup.list.topology() == topology => claims.insert(0, (node, &backup.name)),
            None if !node.has_data() => claims.push((node, node.name)),
            _ => return None,
        }
    }
    let mut strangers = Vec::new();
    for (node, name) in claims {
        match free.iter().position(|seat| seat.name == name) {
            Some(at) => list.seats.push(seat_for(node, free.remove(at))),
            None if node.has_data() => return None,
            None => strangers.push(node),
        }
    }
    list.seats.extend(strangers.into_iter().zip(free).map(|(node, seat)| seat_for(node, seat)));
    list.seats.sort_by(|a, b| a.name.cmp(&b.name));
    for (seat, number) in list.seats.iter_mut().zip(0..=u8::MAX) {
        seat.number = number;
    }
    Some(list)
}

fn seat_for(node: &Node<'_>, seat: MemberConfig) -> MemberConfig {
    MemberConfig { name: node.name.to_owned(), node: node.report.node.clone(), since: 0, had: 0, ..seat }
}

/// Returns the lowest number of replicas that any slice of `list` has among the members for which `counts` is true.
fn fewest_replicas(list: &Configuration, counts: impl Fn(&MemberConfig) -> bool) -> u16 {
    let Ok(topology) = list.topology() else {
        return 0;
    };
    let ring = Ring::new(&topology);
    let counted: Vec<bool> = list.seats.iter().map(counts).collect();
    let replicas = |slice| ring.replicas(slice).iter().filter(|node| counted[node.index()]).count() as u16;
    Slice::all().map(replicas).min().unwrap_or(0)
}

fn first_epoch(list: Configuration, what: &str) -> Epoch {
    Epoch { number: 1, what: what.to_owned(), ..Epoch::of(0, list) }
}

/// Returns the joint epoch `number` from the nodes for which `is_old` is true to all of `next`.
fn joint_epoch(mut next: Configuration, number: u64, is_old: impl Fn(&str) -> bool, what: &str) -> Epoch {
    for seat in next.seats.iter_mut().filter(|seat| !is_old(&seat.name)) {
        seat.since = number;
    }
    let mut list = next.clone();
    list.seats.retain(|seat| is_old(&seat.name));
    list.set_zone_replicas(None);
    Epoch { number, list, next: Some(next.clone()), ..first_epoch(next, what) }
}

/// Returns the epoch in which a single node adds the other members of `list`.
fn growth(list: Configuration, single: Node<'_>) -> Epoch {
    let added: Vec<&str> =
        list.seats.iter().map(|seat| seat.name.as_str()).filter(|name| *name != single.name).collect();
    let what = format!("add {}", added.join(" "));
    joint_epoch(list, 1, |name| name == single.name, &what)
}

/// Returns the forced epoch in which the nodes that have data send all of it to the replicas of `list`.
fn forced(list: Configuration, nodes: &[Node<'_>]) -> Result<Epoch, Refusal> {
    let holders: Vec<&Node<'_>> = nodes.iter().filter(|node| node.has_data()).collect();
    for holder in &holders {
        // Either node would send values whose deletions it has missed.
        if !holder.report.unclean.is_empty() {
            return Err(advice::still_cleaning(holder.name));
        }
        let mut others = holders.iter().filter(|other| other.name != holder.name);
        if let Some(other) =
            others.find(|other| holder.report.data_bytes > 0 && holder.start.age_ms < other.start.purged_ms)
        {
            return Err(advice::outdated_directory(holder.name, other.name));
        }
    }
    let epochs = || nodes.iter().filter_map(|node| node.start.epoch.as_ref());
    let number = epochs().map(|epoch| epoch.number).max().unwrap_or(0) + 1;
    let mut epoch = joint_epoch(list, number, |name| holders.iter().any(|holder| holder.name == name), "reform");
    epoch.is_forced = true;
    epoch.history_from_ms = if holders.iter().all(|holder| keeps_past(holder, &holders)) {
        epochs().map(|epoch| epoch.history_from_ms).max().unwrap_or(0)
    } else {
        u64::MAX
    };
    Ok(epoch)
}

/// True if `holders` have every write that a majority has acknowledged in the cluster of `node`. Otherwise a read of
/// the past could show a state that never existed.
fn keeps_past(node: &Node<'_>, holders: &[&Node<'_>]) -> bool {
    let is_complete = |list: &Configuration, remains: &dyn Fn(&MemberConfig) -> bool| {
        let replication_factor = list.replication_factor();
        replication_factor - fewest_replicas(list, remains) < majority(replication_factor)
    };
    let has_directory = |seat: &MemberConfig| holders.iter().any(|holder| holder.report.node == seat.node);
    let has_backup = |seat: &MemberConfig| {
        holders.iter().any(|holder| holder.start.backup.as_ref().is_some_and(|backup| backup.name == seat.name))
    };
    match (&node.start.epoch, &node.start.backup) {
        (Some(epoch), _) if epoch.is_forced => epoch.voters().all(has_directory),
        (Some(epoch), _) => epoch.next.iter().chain([&epoch.list]).all(|list| is_complete(list, &has_directory)),
        (None, Some(backup)) => is_complete(&backup.list, &has_backup),
        (None, None) => true,
    }
}

/// Returns the id of a new cluster. It differs from that of any cluster which the same directories have had before.
fn cluster_id(epoch: &Epoch, nodes: &[Node<'_>]) -> u64 {
    let earlier: Vec<Option<u64>> = nodes.iter().map(|node| node.start.epoch.as_ref().map(|epoch| epoch.era)).collect();
    xxh3_64(&serde_json::to_vec(&(epoch, earlier)).expect("an epoch is plain data"))
}
