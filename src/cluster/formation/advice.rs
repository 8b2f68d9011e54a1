//! Pure. Words the refusals of a start. Each names the accident and its one cure (docs/members.md#after-an-accident).

use super::{Node, Reform, Refusal, RefusalKind, Survey};
use crate::cluster::change::{REFORM, START_EMPTY, replace_command};
use crate::cluster::epoch::Epoch;
use crate::cluster::vote::votes_needed;

/// The advice for a node whose `-reform` is ignored.
const RESTART_TWICE: &str = "restart it once without the flag, and then with it";

fn refusal(kind: RefusalKind, why: String, remedy: impl Into<String>) -> Refusal {
    Refusal { kind, why, remedy: remedy.into() }
}

/// `silent` has the listed nodes that have sent no usable report, each with the reason.
pub(super) fn missing_nodes(own: Node<'_>, silent: &[(&str, String)]) -> Refusal {
    let names: Vec<&str> = silent.iter().map(|(name, _)| *name).collect();
    let because = match (own.start.reform, &own.start.epoch) {
        (Reform::Pending, _) => "-reform needs every node in -peers",
        (_, Some(_)) => "it has another name than before, so each name in -peers must show a member's data directory",
        (_, None) => "it cannot tell what data exists before it has met all members",
    };
    let (name, failure) = &silent[0];
    let why = format!("this node waits for {}, because {because} ({name}: {failure})", names.join(", "));
    // A restored member that has kept its name looks for the names in its backup, whatever `-peers` says.
    let is_restored =
        own.start.reform == Reform::Absent && own.start.backup.as_ref().is_some_and(|copy| copy.name == own.name);
    let remedy = if is_restored {
        "start them or, if they are lost or have other addresses, correct -peers and restart all nodes with -reform"
    } else {
        "start them, or correct -peers and restart"
    };
    refusal(RefusalKind::Waiting, why, remedy)
}

pub(super) fn stalled_reform(absent: &[&str]) -> Refusal {
    let why = format!("this node waits for {}, because the members exchange all their rows", absent.join(", "));
    refusal(RefusalKind::Waiting, why, format!("start them with their directories or, if those are lost, {REFORM}"))
}

pub(super) fn copied_directory(one: &str, other: &str) -> Refusal {
    let why = format!("{one} and {other} have one data directory: it was copied");
    refusal(RefusalKind::OtherDirectory, why, "give each node a directory of its own")
}

pub(super) fn impossible_list(why: String) -> Refusal {
    refusal(RefusalKind::OtherMembers, why, "correct -peers and restart")
}

pub(super) fn not_added(me: &str) -> Refusal {
    refusal(RefusalKind::OtherMembers, format!("{me} has no data"), format!("run kvstore cluster add {me}"))
}

pub(super) fn other_settings(own: Node<'_>, other: Node<'_>) -> Refusal {
    let fields = |node: Node<'_>| node.start.settings.topology().map(|list| list.fields()).unwrap_or_default();
    let why =
        format!("{} has another list of members, {}, and this node has {}", other.name, fields(other), fields(own));
    let mut remedy = "correct -peers, N, the zones and the virtual nodes, and restart".to_owned();
    if other.start.backup.is_some() {
        remedy += "; if only some restored members have new addresses, start all nodes with -reform";
    }
    refusal(RefusalKind::OtherMembers, why, remedy)
}

/// The advice for a node that would found a cluster, although `member` belongs to the one with this epoch.
pub(super) fn beside_cluster(survey: &Survey<'_>, member: Node<'_>, epoch: &Epoch) -> Refusal {
    let own = survey.own;
    let (me, name) = (own.name, member.name);
    if own.start.reform == Reform::Pending && own.has_data() {
        return without_reform(member);
    }
    let Some(seat) = epoch.member(me) else {
        let why = format!("{name} belongs to a cluster of which {me} is no member");
        let empty = if own.has_data() { format!("{START_EMPTY}, then ") } else { String::new() };
        return refusal(
            RefusalKind::OtherMembers,
            why,
            format!("correct -peers, or {empty}run kvstore cluster add {me}"),
        );
    };
    if seat.node == own.report.node && epoch.is_old_list() {
        let why = format!("this node waits for all members, because its change of -peers beside {name} is unfinished");
        return refusal(RefusalKind::Waiting, why, "start all of them with this release and the same -peers");
    }
    if seat.node == own.report.node {
        let why = format!("{me} runs on an old copy of its data directory, or has run alone since it joined");
        return refusal(RefusalKind::OtherDirectory, why, format!("{START_EMPTY}, then kvstore cluster replace {me}"));
    }
    let why = format!("{name} knows this node with another data directory, so data may be missing here");
    refusal(RefusalKind::OtherDirectory, why, cure_for_lost_directories(survey, member, epoch))
}

/// Says how the members of `epoch` that answer with other directories become members again.
fn cure_for_lost_directories(survey: &Survey<'_>, member: Node<'_>, epoch: &Epoch) -> String {
    let mut others: Vec<Node<'_>> = epoch.members().filter_map(|seat| Node::of(&seat.name, survey.reports)).collect();
    others.retain(|node| epoch.member(node.name).is_some_and(|seat| seat.node != node.report.node));
    let names: Vec<&str> = others.iter().map(|node| node.name).collect();
    let voters_left = epoch.voters().filter(|seat| !names.contains(&seat.name.as_str())).count();
    let cure = if voters_left >= votes_needed(epoch.list.seats.len(), true) && !epoch.is_forced {
        format!("run {}", replace_command(&names, others.iter().any(Node::has_data)))
    } else if member.start.reform == Reform::Spent {
        format!("{REFORM}; {} still has that flag, so {RESTART_TWICE}", member.name)
    } else {
        REFORM.to_owned()
    };
    if survey.own.start.backup.is_some() {
        format!("restore all members from the same backup or, to keep the data of the others, {cure}")
    } else {
        format!("correct its -dir or, if the old directory is lost, {cure}")
    }
}

/// Returns the advice for a node without an epoch that lists a member of a cluster of release 0.18.0, if it does.
pub(super) fn beside_older_cluster(survey: &Survey<'_>) -> Option<Refusal> {
    let is_older_member =
        |name: &&str| survey.reports[*name].as_ref().is_ok_and(|report| report.start.is_none() && !report.is_free);
    let name = survey.listed_names().find(is_older_member)?;
    let me = survey.own.name;
    let why = format!("{name} runs an older release, and belongs to a cluster that this directory has not joined");
    let remedy = format!("correct its -dir, upgrade {name}, or run kvstore cluster replace {me} if it was a member");
    Some(refusal(RefusalKind::OtherDirectory, why, remedy))
}

fn without_reform(node: Node<'_>) -> Refusal {
    let name = node.name;
    if node.start.reform == Reform::Spent {
        let why = format!("{name} ignores -reform, because its last start had it too");
        return refusal(RefusalKind::OtherMembers, why, RESTART_TWICE);
    }
    let why = format!("{name} has data, and runs without -reform");
    refusal(RefusalKind::OtherMembers, why, "start it with -reform too, or restart this node without")
}

/// The advice for directories that are a part of a cluster, of which `unwilling` was started without `-reform`.
pub(super) fn missing_directories(nodes: &[Node<'_>], unwilling: Node<'_>) -> Refusal {
    if nodes.iter().any(|node| node.has_data() && node.start.reform == Reform::Pending) {
        return without_reform(unwilling);
    }
    let restored = nodes.iter().find_map(|node| Some((node.name, node.start.backup.as_ref()?)));
    let Some((name, backup)) = restored else {
        let why = "a member that these nodes have met is missing from -peers, or has another directory".to_owned();
        return refusal(RefusalKind::OtherMembers, why, format!("correct -peers and -dir or, if it is lost, {REFORM}"));
    };
    let why = format!(
        "{name} is restored from a backup of {}, and the nodes in -peers do not have the backups of all those",
        backup.list.names().join(",")
    );
    let remedy =
        format!("restore each member from the same backup, and list them all; if the others are lost, {REFORM}");
    refusal(RefusalKind::OtherMembers, why, remedy)
}

pub(super) fn still_cleaning(name: &str) -> Refusal {
    let why = format!("this node waits for {name}, which first removes the rows that it no longer replicates");
    refusal(RefusalKind::Waiting, why, "wait")
}

pub(super) fn outdated_directory(name: &str, other: &str) -> Refusal {
    let why = format!("{other} has purged tombstones that {name} may lack, so deleted keys could come back");
    let remedy = format!("keep the directory of {name}, and start it with a new, empty -dir");
    refusal(RefusalKind::OtherDirectory, why, remedy)
}

/// Says which member a node with a new name was, as the beginning of a refusal.
fn moved(own: Node<'_>, current: &Epoch) -> String {
    let before = current.seat_of(own.name, &own.report.node).map_or("", |seat| &seat.name);
    format!("{} has the data directory of the member {before}", own.name)
}

pub(super) fn moved_during_change(own: Node<'_>, current: &Epoch) -> Refusal {
    let why = format!("{}, which cannot move while the members exchange rows", moved(own, current));
    refusal(RefusalKind::OtherMembers, why, format!("go back to the earlier addresses until that ends, or {REFORM}"))
}

pub(super) fn moved_beside_stranger(own: Node<'_>, current: &Epoch, stranger: &str) -> Refusal {
    let why = format!("{}, but {stranger} has that of no member", moved(own, current));
    refusal(
        RefusalKind::OtherDirectory,
        why,
        format!("correct its -dir or -peers; if that directory is lost, {REFORM}"),
    )
}

pub(super) fn moved_without_all(own: Node<'_>, current: &Epoch) -> Refusal {
    let why =
        format!("{}, which moves only together with all of {}", moved(own, current), current.list.names().join(","));
    let remedy = format!("correct -peers, so that it has the address of each; if some are lost, {REFORM}");
    refusal(RefusalKind::OtherMembers, why, remedy)
}

pub(super) fn original_still_runs(before: &str, now: &str) -> Refusal {
    let why = format!("{now} has the data directory of {before}, which still runs");
    refusal(RefusalKind::Waiting, why, format!("stop {before}, or correct -dir"))
}
