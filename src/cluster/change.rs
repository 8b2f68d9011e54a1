//! Pure. Plans a membership change: turns an operator's request into a joint epoch, or into the reason why the change
//! cannot begin.
//!
//! The steps are:
//! 1. Compute the new configuration.
//! 2. Compute which member streams which slices ([`crate::cluster::placement`]).
//! 3. Check the nodes' reports: the nodes involved must be reachable, members must be complete, joining nodes must be
//!    empty, and receivers must have enough disk space.

mod settings;
mod space;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::epoch::{Configuration, Epoch, MemberConfig};
use super::epoch_rpc::NodeReport;
use super::placement::Placement;
use super::ring::balance::TokenSearch;
use super::ring::ring_name;
use super::vote::votes_needed;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::member::NodeId;
use crate::base::slices::{SLICES, Slice, Slices};
use crate::base::units::show_bytes;

/// An operator's request for a membership change: the body of `POST /cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct ChangeRequest {
    pub add: Vec<String>,
    pub remove: Vec<String>,
    /// Maps the name of each replaced member to the name of its replacement. The names are equal for a member with a
    /// new disk.
    pub replace: BTreeMap<String, String>,
    /// The settings to change. A key is `n`, `replicas`, `virtual_nodes`, or `zone:` followed by a member's name.
    pub set: BTreeMap<String, Setting>,
    /// The members in `remove` and `replace` whose disks are lost.
    pub lost: Vec<String>,
    pub dry_run: bool,
    /// Proceed even if disk space is short, keys would be lost, or a member that replaces itself already has rows.
    pub force: bool,
}

/// A value in [`ChangeRequest::set`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, expecting = "a setting is a whole number or a text")]
pub(crate) enum Setting {
    Number(u32),
    Text(String),
}

/// The advice for a member whose data directory cannot be used. It destroys nothing even if every member gets it.
pub(crate) const START_EMPTY: &str =
    "keep its directory and, only if the other members serve without it, start it with a new, empty -dir";

/// The advice if too few members are left to vote.
pub(crate) const REFORM: &str = "keep all directories, and start all nodes that are left, empty ones too, with \
    -reform and a -peers that names only them, which gives up the writes that only the others have";

/// Returns the command that takes members back with the other directories that they have now.
pub(crate) fn replace_command(names: &[&str], has_rows: bool) -> String {
    format!("kvstore cluster replace {}{}", names.join(","), if has_rows { " -force" } else { "" })
}

/// The reason why a node has not sent a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReportFailure {
    /// The node runs, but its release is older than the previous one. The text says what to do.
    TooOld(String),
    Other(String),
}

impl ReportFailure {
    pub(crate) fn other(why: impl ToString) -> ReportFailure {
        ReportFailure::Other(why.to_string())
    }
}

/// The reports of all members and of the nodes that the request adds, by name.
pub(crate) type NodeReports = BTreeMap<String, Result<NodeReport, ReportFailure>>;

/// The reason why a membership change was not made, or may not have been made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ChangeError {
    /// The request is invalid.
    Bad(String),
    /// The request cannot be carried out in the cluster's current state.
    Refused(String),
    /// The same request can succeed later.
    NotYet(String),
    /// Too few members replied, and nothing was changed.
    NotApplied(String),
    /// Paxos requests had already been sent, so the change may still be decided.
    Unknown,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bad(why) | Self::Refused(why) | Self::NotYet(why) | Self::NotApplied(why) => f.write_str(why),
            Self::Unknown => f.write_str("the outcome is not known yet: check it with kvstore cluster"),
        }
    }
}

impl std::error::Error for ChangeError {}

/// The plan for a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangePlan {
    /// The joint epoch to propose.
    pub epoch: Epoch,
    pub transfers: Vec<Transfer>,
    /// A stable epoch with the unchanged configuration, which must be decided first in order to trigger cleanup.
    ///
    /// Under a release up to 0.18.0, a change of `-peers` has left rows on their former replicas. If such a member
    /// regained those slices, keys that were deleted in the meantime would come back. The first vote removes those
    /// rows.
    pub prelude: Option<Epoch>,
    /// The members whose disks are expected to be full after the change.
    pub full_members: Vec<String>,
}

/// The data that one member streams to another during a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub from: String,
    pub to: String,
    pub slices: usize,
    /// The estimated number of bytes, including history.
    pub bytes: u64,
}

impl ChangeRequest {
    /// True if the request removes or replaces the named member.
    fn drops(&self, name: &String) -> bool {
        self.remove.contains(name) || self.replace.contains_key(name)
    }

    /// Validates the request and converts all names to their canonical form. A member that replaces itself is added to
    /// `lost`.
    pub(crate) fn normalized(mut self) -> Result<ChangeRequest, ChangeError> {
        let normalize = |name: &String| {
            let (host, port) = name.rsplit_once(':').unwrap_or_default();
            let is_plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte));
            if is_plain && (1..=253).contains(&host.len()) && port.parse::<u16>().is_ok_and(|port| port > 0) {
                Ok(ring_name(name))
            } else {
                Err(ChangeError::Bad(format!("{name:.80?} is no member's name: write host:port")))
            }
        };
        for name in self.add.iter_mut().chain(&mut self.remove).chain(&mut self.lost) {
            *name = normalize(name)?;
        }
        let pairs = self.replace.iter().map(|(old, new)| Ok((normalize(old)?, normalize(new)?)));
        self.replace = pairs.collect::<Result<_, _>>()?;
        let mut names: Vec<&String> = self.joining_nodes().chain(&self.remove).collect();
        names.extend(self.replace.iter().filter(|(old, new)| old != new).map(|(old, _)| old));
        names.sort_unstable();
        if let Some(pair) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(ChangeError::Bad(format!("{} is named twice", pair[0])));
        }
        if names.is_empty() && self.set.is_empty() {
            return Err(ChangeError::Bad("nothing to do: give add, remove, replace or set".to_owned()));
        }
        if let Some(name) = self.lost.iter().find(|name| !self.drops(name)) {
            return Err(ChangeError::Bad(format!("{name} is marked as lost, but is neither removed nor replaced")));
        }
        let replacements = self.replace.iter().filter(|(old, new)| old == new);
        self.lost.extend(replacements.map(|(old, _)| old.clone()));
        self.lost.sort_unstable();
        self.lost.dedup();
        Ok(self)
    }

    /// Returns the names of the joining nodes: those that are added, and the replacements.
    pub(crate) fn joining_nodes(&self) -> impl Iterator<Item = &String> {
        self.add.iter().chain(self.replace.values())
    }

    /// Describes the request in the syntax of the command line.
    #[must_use]
    pub(crate) fn description(&self) -> String {
        let all = |verb: &str, names: &[String]| (!names.is_empty()).then(|| format!("{verb} {}", names.join(" ")));
        let replaced = self
            .replace
            .iter()
            .map(|(old, new)| if old == new { format!("replace {old}") } else { format!("replace {old} {new}") });
        let set = self.set.iter().map(|(name, value)| format!("set {name}={}", value.text()));
        let parts = all("add", &self.add).into_iter().chain(all("remove", &self.remove));
        parts.chain(replaced).chain(set).collect::<Vec<_>>().join(", ")
    }
}

impl Setting {
    fn text(&self) -> String {
        match self {
            Setting::Number(number) => number.to_string(),
            Setting::Text(text) => text.clone(),
        }
    }
}

/// Plans the change from the epoch `current`, or says why it cannot begin. `request` must have been normalized by
/// [`ChangeRequest::normalized`].
pub(crate) fn plan_change(
    current: &Epoch,
    request: &ChangeRequest,
    reports: &NodeReports,
) -> Result<ChangePlan, ChangeError> {
    plan_with_token_names(current, request, reports, BTreeMap::new())
}

/// Begins the search for the token names of the members that `request` adds. Returns `None` if there is nothing to
/// choose, or if [`plan_change`] will refuse the request whatever is chosen.
pub(crate) fn token_search(current: &Epoch, request: &ChangeRequest, reports: &NodeReports) -> Option<TokenSearch> {
    if request.add.is_empty() || current.next.is_some() {
        return None;
    }
    let planner = Planner { current, request, reports, token_names: BTreeMap::new() };
    planner.check_joining_nodes().ok()?;
    let topology = planner.joint_epoch().ok()?.next?.topology().ok()?;
    Some(TokenSearch::new(&topology, &request.add))
}

/// Like [`plan_change`], with the token names that `search` has found. The members keep their own names if only those
/// allow the change, as when the topology's text would exceed its limit.
pub(crate) fn plan_balanced(
    current: &Epoch,
    request: &ChangeRequest,
    reports: &NodeReports,
    search: &TokenSearch,
) -> Result<ChangePlan, ChangeError> {
    let balanced = plan_with_token_names(current, request, reports, search.token_names().collect());
    balanced.or_else(|_| plan_change(current, request, reports))
}

fn plan_with_token_names(
    current: &Epoch,
    request: &ChangeRequest,
    reports: &NodeReports,
    token_names: BTreeMap<&str, &str>,
) -> Result<ChangePlan, ChangeError> {
    if current.next.is_some() {
        return refused(format!("epoch {} is moving: {}; wait for it or cancel it", current.number, current.what));
    }
    let planner = Planner { current, request, reports, token_names };
    let mut epoch = planner.joint_epoch()?;
    let (placement, names) = Placement::of(&epoch).map_err(ChangeError::Refused)?;
    planner.check_members(&epoch)?;
    planner.check_joining_nodes()?;
    let transfers = planner.transfers(&placement, &names)?;
    planner.check_receivers(&placement, &names, &transfers)?;
    let full_members = planner.full_members(&placement, &names);
    for config in current.voters().filter(|config| planner.member(&config.name).is_some()) {
        epoch.record_persisted_epoch(&config.name);
    }
    let regains = |transfer: &Transfer| planner.member(&transfer.to).is_some_and(|report| report.data_bytes > 0);
    let may_have_leftovers =
        current.is_old_list() && current.list.seats.len() > usize::from(current.list.replication_factor());
    let prelude = (may_have_leftovers && transfers.iter().any(regains)).then(|| Epoch {
        number: 1,
        what: "clean up".to_owned(),
        ..current.clone()
    });
    Ok(ChangePlan { epoch, transfers, prelude, full_members })
}

fn refused<T>(why: String) -> Result<T, ChangeError> {
    Err(ChangeError::Refused(why))
}

/// The inputs for planning one change.
struct Planner<'a> {
    current: &'a Epoch,
    request: &'a ChangeRequest,
    reports: &'a NodeReports,
    /// The token names that were chosen for added members, by member.
    token_names: BTreeMap<&'a str, &'a str>,
}

impl Planner<'_> {
    fn report(&self, name: &str) -> Option<&NodeReport> {
        self.reports.get(name)?.as_ref().ok()
    }

    /// Returns the report of a member, if it comes from that member's own data directory and from the current epoch.
    fn member(&self, name: &str) -> Option<&NodeReport> {
        self.report(name).filter(|report| report.is_from_member(self.current, name))
    }

    /// Returns what a member needs that has replied, but whose report does not count. Returns `None` if it is down.
    fn remedy(&self, name: &str) -> Option<String> {
        let report = self.report(name)?;
        let has_other_directory = |config: &&MemberConfig| {
            self.report(&config.name).is_some_and(|report| !config.matches_directory(&report.node))
        };
        let others: Vec<&str> =
            self.current.members().filter(has_other_directory).map(|config| &*config.name).collect();
        let replace = replace_command(&[name], false);
        Some(if others.contains(&name) {
            let has_rows = others.iter().any(|other| self.report(other).is_some_and(|report| report.data_bytes > 0));
            let replace = replace_command(&others, has_rows);
            format!("{name} answers with another data directory: correct its -dir, or {replace}")
        } else if (report.era, report.number) == (self.current.era, self.current.number) {
            format!("{name} runs on an old copy of its data directory: {START_EMPTY}, then {replace}")
        } else {
            format!("{name} answers, but is not in epoch {} of this cluster; its log says why", self.current.number)
        })
    }

    /// Checks that the nodes that leave are members, and that the nodes that join are not.
    fn check_names(&self) -> Result<(), ChangeError> {
        let current = self.current;
        let request = self.request;
        if let Some(name) =
            request.remove.iter().chain(request.replace.keys()).find(|name| current.member(name).is_none())
        {
            return refused(format!("{name} is no member"));
        }
        if let Some(name) = request.joining_nodes().find(|name| current.member(name).is_some() && !request.drops(name))
        {
            return refused(format!("{name} is a member; if it has a new disk: kvstore cluster replace {name}"));
        }
        Ok(())
    }

    /// Builds the joint epoch for the request.
    fn joint_epoch(&self) -> Result<Epoch, ChangeError> {
        self.check_names()?;
        let current = self.current;
        let request = self.request;
        let mut next = current.list.clone();
        let mut last_number = current.last_number;
        next.seats.retain(|config| !request.drops(&config.name));
        let replacements = request.replace.iter().map(|(old, new)| (new, current.member(old)));
        for (name, before) in replacements.chain(request.add.iter().map(|name| (name, None))) {
            let taken = || current.list.seats.iter().chain(&next.seats);
            let mut candidates = (1..=u8::MAX).map(|step| last_number.wrapping_add(step));
            let Some(number) = candidates.find(|number| taken().all(|config| config.number != *number)) else {
                return refused("there are 256 members already: remove some first".to_owned());
            };
            last_number = number;
            let (node, zone) =
                self.report(name).map(|report| (report.node.clone(), report.zone.clone())).unwrap_or_default();
            let since = current.number + 1;
            let (zone, token_name) = match (before, self.token_names.get(name.as_str())) {
                (Some(before), _) => (before.zone.clone(), before.token_name().to_owned()),
                (None, Some(&chosen)) => (zone, chosen.to_owned()),
                // A former member of this name has left its tokens to the member that replaced it.
                (None, None) if taken().any(|config| config.token_name() == name) => (zone, format!("{name}#{since}")),
                (None, None) => (zone, name.clone()),
            };
            let number = if bugs::is_active(Bug::NumberReused) { 0 } else { number };
            next.seats.push(MemberConfig { name: name.clone(), zone, place: token_name, number, node, since, had: 0 });
        }
        next.seats.sort_by(|a, b| a.name.cmp(&b.name));
        if current.has_zone_replicas() || request.sets_zone_replicas() {
            // A joining node without a report would otherwise be refused for its unknown zone.
            self.check_joining_nodes()?;
        }
        settings::apply(request, &current.list, &mut next)?;
        if next == current.list {
            return refused(format!("{}: that is so already", request.description()));
        }
        Ok(Epoch {
            number: current.number + 1,
            next: Some(next),
            lost: request.lost.clone(),
            what: request.description(),
            last_number,
            ..current.clone()
        })
    }

    /// Checks the members' reports: no lost member answers, none is too old, every voter has been met, a quorum is
    /// reachable, no member lacks or owes rows (unless the request names lost members), and a smaller N still satisfies
    /// the W and R of every member that stays.
    fn check_members(&self, epoch: &Epoch) -> Result<(), ChangeError> {
        if let Some(name) = self.request.lost.iter().find(|name| self.member(name).is_some()) {
            return refused(format!("{name} answers with the data directory that it had, so it is not lost"));
        }
        let replies = epoch.voters().filter(|config| self.member(&config.name).is_some()).count();
        for failure in self.reports.values() {
            if let Err(ReportFailure::TooOld(why)) = failure {
                return refused(why.clone());
            }
        }
        // Only an old list can have such a member. Its rows are still on other members, and a vote would remove them.
        let is_unknown = |config: &&MemberConfig| config.node.is_empty() && self.report(&config.name).is_none();
        if let Some(MemberConfig { name, .. }) = epoch.voters().find(is_unknown) {
            return refused(format!(
                "{name} has never been met: start it or, if it is mistyped, correct -peers on all members and restart"
            ));
        }
        let all = epoch.list.seats.len();
        let needed = votes_needed(all, epoch.has_in_place_replacement());
        if replies < needed {
            let mut absent = epoch.voters().filter(|config| self.member(&config.name).is_none());
            let remedy = absent.find_map(|config| self.remedy(&config.name));
            return Err(match (no_majority(replies, all, needed), remedy) {
                (ChangeError::NotApplied(why), Some(remedy)) => ChangeError::NotApplied(format!("{why}; {remedy}")),
                (error, _) => error,
            });
        }
        let replication_factor = epoch.next.as_ref().map_or(0, Configuration::replication_factor);
        for config in epoch.members() {
            let (name, Some(report)) = (&config.name, self.report(&config.name)) else {
                continue;
            };
            if report.is_partial && self.request.lost.is_empty() && config.since < epoch.number {
                return Err(ChangeError::NotYet(self.describe_missing_rows(name)));
            }
            let stays = epoch.next.as_ref().is_some_and(|next| next.member(name).is_some());
            let (verb, largest_quorum) = match report.quorums {
                (w, r) if w >= r => ("writes with W", w),
                (_, r) => ("reads with R", r),
            };
            if stays && largest_quorum > replication_factor && replication_factor < epoch.list.replication_factor() {
                return refused(format!(
                    "{name} {verb}={largest_quorum}, N={replication_factor} could never satisfy it"
                ));
            }
        }
        Ok(())
    }

    /// Says that the member `name` still sends or receives rows, and names the members that may hold it up.
    fn describe_missing_rows(&self, name: &str) -> String {
        let mut why = format!("{name} is still sending or receiving missing rows");
        for MemberConfig { name: other, .. } in self.current.members() {
            let cause = match self.report(other) {
                Some(report) if report.is_full => {
                    format!("the disk of {other} is full, so it takes no rows: enlarge that disk, or delete keys")
                }
                Some(_) => continue,
                None => format!(
                    "{other} is down: start it or, if it is gone for good, remove it with -lost, which gives up the \
                     writes that only it has"
                ),
            };
            why = format!("{why}; {cause}");
        }
        why
    }

    /// Checks that each joining node is reachable, belongs to no working cluster and has no data.
    fn check_joining_nodes(&self) -> Result<(), ChangeError> {
        for name in self.request.joining_nodes() {
            let report = match self.reports.get(name) {
                Some(Ok(report)) => report,
                Some(Err(ReportFailure::TooOld(why) | ReportFailure::Other(why))) => {
                    return refused(format!("{name} cannot be taken in: {why}"));
                }
                None => return refused(format!("{name} was not asked")),
            };
            if !report.is_free {
                return refused(format!(
                    "{name} serves in another cluster: check the name, or remove it from that cluster first; then keep \
                     its directory, and start it with -join and a new, empty -dir"
                ));
            }
            let is_copy = self.current.members().any(|config| config.node == report.node);
            let has_other_cluster = report.number > 0 && report.era != self.current.era;
            let may_keep_data = !is_copy && !has_other_cluster && self.current.member(name).is_some();
            let is_forced = may_keep_data && self.request.force;
            if is_copy || report.data_bytes > 0 && !is_forced {
                let bytes = show_bytes(report.data_bytes);
                let alternative = if may_keep_data { ", or use -force if it was restored or salvaged" } else { "" };
                return refused(format!("{name} has {bytes} of its own: {START_EMPTY}{alternative}"));
            }
            if self.is_outdated(report) {
                return refused(format!(
                    "the members have purged tombstones that {name} may lack, so deleted keys could come back: \
                     {START_EMPTY}, then {}",
                    replace_command(&[name], false)
                ));
            }
        }
        Ok(())
    }

    /// True if a joining node has rows that are too old to serve, so that the change could never end.
    fn is_outdated(&self, joiner: &NodeReport) -> bool {
        let members = self.current.members().filter_map(|config| self.member(&config.name)?.start.as_ref());
        let purged_ms = members.map(|start| start.purged_ms).max().unwrap_or(0);
        let is_too_old = joiner.start.as_ref().is_some_and(|start| start.age_ms < purged_ms);
        is_too_old && joiner.data_bytes > 0 && self.current.list.replication_factor() > 1
    }

    /// Lists the transfers with their estimated sizes. Fails if a sender is down or, without `force`, if a slice has
    /// lost all its replicas.
    fn transfers(&self, placement: &Placement, names: &[&str]) -> Result<Vec<Transfer>, ChangeError> {
        let is_gone = |slice: &Slice| placement.ring.replicas(*slice).iter().all(|node| placement.lost.contains(node));
        let gone = Slice::all().filter(is_gone).count();
        if gone > 0 && !self.request.force {
            return refused(format!(
                "the keys of {gone} of {SLICES} slices have no other copy; if a directory with them still exists, keep it \
                 and start its member; otherwise use -force to accept their loss"
            ));
        }
        let slices_owned = placement.ring.load().slices;
        let transfers = placement.transfers().into_iter().map(|transfer| {
            let from = names[transfer.from.index()];
            let slices = transfer.slices.len();
            let Some(report) = self.member(from) else {
                return refused(self.remedy(from).unwrap_or_else(|| {
                    format!(
                        "{from} is down and may have writes that no other has. Start it or, if its disk is gone for \
                         good, remove or replace it with -lost"
                    )
                }));
            };
            let stored_bytes = report.data_bytes.saturating_add(report.history_bytes);
            let bytes = space::share(stored_bytes, slices, slices_owned[transfer.from.index()]);
            let (from, to) = (from.to_owned(), names[transfer.to.index()].to_owned());
            Ok(Transfer { from, to, slices, bytes })
        });
        transfers.collect()
    }

    /// Checks that each receiver is reachable, has finished the cleanup of the slices that it gains, and has enough
    /// disk space.
    fn check_receivers(
        &self,
        placement: &Placement,
        names: &[&str],
        transfers: &[Transfer],
    ) -> Result<(), ChangeError> {
        for (node, name) in (0..).map(NodeId).zip(names) {
            let gained: Slices =
                Slice::all().filter(|slice| placement.is_replica_in_each(*slice, node) == [false, true]).collect();
            let is_new = self.request.joining_nodes().any(|new| new == name);
            let report = if is_new { self.report(name) } else { self.member(name) };
            let incoming = transfers.iter().filter(|transfer| transfer.to == *name);
            let Some(report) = report else {
                if incoming.count() > 0 || !gained.is_empty() {
                    let is_down = || format!("{name} is down and would get rows: start it");
                    return refused(self.remedy(name).unwrap_or_else(is_down));
                }
                continue;
            };
            if report.unclean.intersects(&gained) && (!is_new || report.data_bytes > 0) {
                return Err(ChangeError::NotYet(format!(
                    "{name} is still cleaning up rows that it would receive again"
                )));
            }
            if !self.request.force {
                space::check_fits(name, report, self.received(incoming, gained.len()))?;
            }
        }
        Ok(())
    }
}

impl NodeReport {
    /// True if this report comes from the data directory of the named member, and that member is in `epoch`.
    pub(crate) fn is_from_member(&self, epoch: &Epoch, name: &str) -> bool {
        let is_listed = epoch.member(name).is_some_and(|config| config.matches_directory(&self.node));
        is_listed && self.is_member && (self.era, self.number) == (epoch.era, epoch.number)
    }
}

/// Returns the error for a change that has reached too few members for a quorum.
#[must_use]
pub(crate) fn no_majority(replies: usize, all: usize, needed: usize) -> ChangeError {
    let verb = if replies == 1 { "answers" } else { "answer" };
    ChangeError::NotApplied(format!(
        "nothing was changed: {replies} of {all} members {verb}, {needed} are needed; if the others are gone for good, \
         and not just cut off, {REFORM}"
    ))
}

#[cfg(test)]
mod tests;
