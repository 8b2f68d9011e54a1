//! Pure. Decides what a start does, from the stored epoch, the settings and the reports of the listed nodes
//! (docs/decisions/0080-starts.md).
//!
//! A member serves by the epoch that it has stored, and its settings can only propose another:
//!
//! ```text
//!  this directory has         the nodes in -peers have                 result
//!  an epoch                   anything                                 it serves by that epoch
//!  an epoch, by another name  the directories of all members           a vote on the new names
//!  an epoch of one member     empty directories                        they are added
//!  no epoch                   no epoch either                          they found a cluster (`founding`)
//!  no epoch                   an epoch                                 it waits to be added, or to replace a member
//!  anything, and -reform      -reform too, or empty directories        they found a cluster, with a forced epoch
//! ```

mod advice;
mod founding;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::change::{NodeReports, ReportFailure};
use super::epoch::{Configuration, Epoch};
use super::epoch_rpc::NodeReport;
use crate::base::hash::partitioner::Partitioner;

/// What a node adds to its report when another one asks in order to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StartReport {
    /// The members, N and virtual nodes in the node's settings.
    pub settings: Configuration,
    /// True if the node was started with `-join`, and is not in its own `-peers`.
    pub joins: bool,
    pub reform: Reform,
    /// The epoch that the directory has stored.
    pub epoch: Option<Epoch>,
    /// Set while the directory is a backup of a member, and has no epoch.
    pub backup: Option<MemberCopy>,
    /// Set while the directory has only the member list of a release up to 0.18.0.
    pub old_list: Option<OldList>,
    /// The directory has received all tombstones up to this time.
    pub age_ms: u64,
    /// The node may have purged tombstones up to this time.
    pub purged_ms: u64,
    /// The members to which the node has links.
    pub up: Vec<String>,
}

/// What `-reform` means at this start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reform {
    Absent,
    Pending,
    /// The flag has taken effect, and each start since has had it. It has probably been forgotten in the settings.
    Spent,
}

/// The member of which a directory is a backup or a salvaged copy. The field names are stored in `EPOCH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberCopy {
    pub list: Configuration,
    pub name: String,
    /// True if the backup has left this member out, so that the directory is empty.
    #[serde(default)]
    pub is_left_out: bool,
    /// True if the directory may have rows that their replicas lack, because they were on their way.
    #[serde(default)]
    pub owes_rows: bool,
    /// The group separator for the first start of a member that was left out, which has no `NODE` yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_separator: Option<Partitioner>,
}

/// What the member list of a release up to 0.18.0 says beyond the members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OldList {
    /// The directories of the other members that were met.
    pub met: BTreeSet<String>,
    /// True if the members had not all met under the last list, so that its rows may be on none of their replicas.
    pub is_unfinished: bool,
}

/// This node's relation to its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Member,
    /// The node has no epoch, and waits for the nodes in its settings. It has links to them, but exchanges no rows.
    Forming,
    /// The node has a member's data directory, and waits for the vote on its new name.
    Moving,
    /// The node has an epoch, and waits for the forced one that `-reform` asks for.
    Reforming,
    /// The node was started with `-join`, and has not been added yet.
    Waiting,
    /// The node was removed, or another data directory has replaced it.
    NotMember,
    /// The node runs on a rolled-back copy of a member's data directory.
    RolledBack,
}

impl Role {
    /// Returns the role of a node that may since have found out that its directory was rolled back.
    pub(crate) fn unless_rolled_back(self, is_rolled_back: bool) -> Role {
        if is_rolled_back && self == Role::Member { Role::RolledBack } else { self }
    }

    /// True if the node asks the others how to start.
    pub(crate) fn is_starting(self) -> bool {
        matches!(self, Role::Forming | Role::Moving | Role::Reforming)
    }

    pub(crate) fn has_links(self) -> bool {
        matches!(self, Role::Member | Role::Forming)
    }
}

/// What a start does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// The stored epoch applies.
    Resume,
    /// The listed nodes begin a cluster with this epoch. They have all agreed by their settings, so nobody votes.
    Found(Epoch),
    /// The members vote on this successor of the stored epoch.
    Propose(Epoch),
    /// These nodes are added, as by `kvstore cluster add`.
    Add(Vec<String>),
    /// The node cannot serve as things are.
    Refuse(Refusal),
}

/// Why a node that starts does not serve, and what the operator can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub kind: RefusalKind,
    pub why: String,
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalKind {
    /// It may end by itself, as when another node has yet to start.
    Waiting,
    /// The cluster knows this node with another data directory.
    OtherDirectory,
    /// The settings do not fit those of the other nodes, or their directories.
    OtherMembers,
}

/// A node that has sent a report of this release.
#[derive(Clone, Copy)]
struct Node<'a> {
    name: &'a str,
    report: &'a NodeReport,
    start: &'a StartReport,
}

/// The reports on which a start is decided.
struct Survey<'a> {
    own: Node<'a>,
    reports: &'a NodeReports,
}

/// Decides what the node `me` does. `reports` must have its own report and one for each node in its settings and, if it
/// is a member, in its epoch.
pub(crate) fn decide(me: &str, reports: &NodeReports) -> Start {
    let own = Node::of(me, reports).expect("a node can always ask itself");
    let survey = Survey { own, reports };
    let decided = match &own.start.epoch {
        Some(epoch) if epoch.is_forced && survey.absent_members(epoch).is_empty() => Ok(Start::Resume),
        Some(_) if own.start.reform == Reform::Pending => survey.found().map(Start::Found),
        Some(epoch) if epoch.is_forced => Err(advice::stalled_reform(&survey.absent_members(epoch))),
        Some(epoch) => survey.resume(epoch),
        None => survey.found().map(Start::Found),
    };
    decided.unwrap_or_else(Start::Refuse)
}

impl<'a> Node<'a> {
    fn of(name: &'a str, reports: &'a NodeReports) -> Option<Node<'a>> {
        let report = reports.get(name)?.as_ref().ok()?;
        Some(Node { name, report, start: report.start.as_deref()? })
    }

    fn is_in(&self, epoch: &Epoch) -> bool {
        self.start.epoch.as_ref().is_some_and(|own| (own.era, own.number) == (epoch.era, epoch.number))
    }

    /// True if the directory has rows, or stands for a member even without any.
    fn has_data(&self) -> bool {
        let is_backup = self.start.backup.as_ref().is_some_and(|backup| !backup.is_left_out);
        self.report.data_bytes > 0 || is_backup || !self.report.is_free
    }
}

impl<'a> Survey<'a> {
    fn listed_names(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        self.own.start.settings.seats.iter().map(|seat| seat.name.as_str())
    }

    /// Returns all nodes in this node's settings, if each has answered, runs this release and has its own directory.
    fn listed_nodes(&self) -> Result<Vec<Node<'a>>, Refusal> {
        let mut nodes: Vec<Node<'a>> = Vec::new();
        let mut silent: Vec<(&str, String)> = Vec::new();
        for name in self.listed_names() {
            match (Node::of(name, self.reports), &self.reports[name]) {
                (Some(node), _) => nodes.push(node),
                (None, Ok(_)) => silent.push((name, "it runs an older release, so upgrade it".to_owned())),
                (None, Err(ReportFailure::TooOld(why) | ReportFailure::Other(why))) => silent.push((name, why.clone())),
            }
        }
        if !silent.is_empty() {
            return Err(advice::missing_nodes(self.own, &silent));
        }
        for (at, node) in nodes.iter().enumerate() {
            if let Some(twin) = nodes[..at].iter().find(|other| other.report.node == node.report.node) {
                return Err(advice::copied_directory(twin.name, node.name));
            }
        }
        Ok(nodes)
    }

    /// Returns the members of `epoch` that have not answered from their directories and from its cluster.
    fn absent_members(&self, epoch: &'a Epoch) -> Vec<&'a str> {
        let mut absent = Vec::new();
        for seat in epoch.members() {
            let report = self.reports.get(&seat.name).and_then(|report| report.as_ref().ok());
            if !report.is_some_and(|report| report.era == epoch.era && seat.matches_directory(&report.node)) {
                absent.push(seat.name.as_str());
            }
        }
        absent
    }

    /// Decides the start of a directory that has the epoch `current`, without `-reform`.
    fn resume(&self, current: &'a Epoch) -> Result<Start, Refusal> {
        if current.is_old_list() && self.absent_members(current).is_empty() && self.own.report.is_member {
            return Ok(self.first_vote(current).map_or(Start::Resume, Start::Propose));
        }
        if current.is_old_list() && self.listed_nodes().is_ok_and(|nodes| founding::completes_old_list(&nodes)) {
            return self.found().map(Start::Found);
        }
        let seat = current.seat_of(self.own.name, &self.own.report.node);
        if seat.is_some_and(|seat| seat.name != self.own.name) {
            return self.rename(current).map(Start::Propose);
        }
        Ok(self.newcomers(current).map_or(Start::Resume, Start::Add))
    }

    /// Returns the epoch that replaces the member list of an earlier release, once all members run this one and no rows
    /// are on their way.
    fn first_vote(&self, current: &Epoch) -> Option<Epoch> {
        let mut epoch = Epoch { number: current.number + 1, what: "upgrade".to_owned(), ..current.clone() };
        for seat in &mut epoch.list.seats {
            let member = Node::of(&seat.name, self.reports).filter(|member| !member.report.is_partial)?;
            seat.node = member.report.node.clone();
        }
        Some(epoch)
    }

    /// Returns the nodes by which a cluster of one grows: all others in its settings, if they are new and agree.
    fn newcomers(&self, current: &Epoch) -> Option<Vec<String>> {
        let mut others = self.listed_nodes().ok().filter(|_| current.members().count() == 1)?;
        others.retain(|node| node.name != self.own.name);
        let is_new = |node: &Node<'_>| {
            node.start.epoch.is_none() && !node.has_data() && node.start.settings.has_names_of(&self.own.start.settings)
        };
        let may_grow = self.own.report.is_member && !others.is_empty() && others.iter().all(is_new);
        may_grow.then(|| others.iter().map(|node| node.name.to_owned()).collect())
    }

    /// Returns the successor of `current` in which each member has the name under which its directory answers. The
    /// members keep their places on the ring, so no row moves.
    fn rename(&self, current: &Epoch) -> Result<Epoch, Refusal> {
        let nodes = self.listed_nodes()?;
        let mut epoch = Epoch { number: current.number + 1, ..current.clone() };
        epoch.list.seats.clear();
        let mut moves = Vec::new();
        for node in &nodes {
            let Some(seat) = current.seat_of(node.name, &node.report.node).filter(|_| node.is_in(current)) else {
                return Err(advice::moved_beside_stranger(self.own, current, node.name));
            };
            if seat.name != node.name {
                // The directory may be a copy, which must not take the place of its original.
                if nodes.iter().any(|other| other.start.up.contains(&seat.name)) {
                    return Err(advice::original_still_runs(&seat.name, node.name));
                }
                moves.push(format!("{} to {}", seat.name, node.name));
            }
            let mut renamed = seat.clone();
            renamed.name = node.name.to_owned();
            renamed.node = node.report.node.clone();
            renamed.had = current.number;
            epoch.list.seats.push(renamed);
        }
        if current.next.is_some() || nodes.iter().any(|node| node.report.is_partial) {
            return Err(advice::moved_during_change(self.own, current));
        }
        if nodes.len() != current.list.seats.len() {
            return Err(advice::moved_without_all(self.own, current));
        }
        epoch.what = format!("move {}", moves.join(", "));
        epoch.list.topology().map_err(advice::impossible_list)?;
        Ok(epoch)
    }
}

#[cfg(test)]
mod tests;
