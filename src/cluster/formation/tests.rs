//! Tests of the decision of a start, and a model of the forced epoch.

use super::*;
use crate::base::slices::Slice;
use crate::cluster::epoch::format_node_id;
use crate::cluster::placement::Placement;
use crate::cluster::ring::{Member, Ring, Topology};

const THREE: [&str; 3] = ["a:1", "b:1", "c:1"];
const FIVE: [&str; 5] = ["a:1", "b:1", "c:1", "d:1", "e:1"];

/// Returns the identity of the directory of a node, which depends only on its host.
fn directory(name: &str) -> u128 {
    name.as_bytes()[0].into()
}

fn list(names: &[&str]) -> Configuration {
    let members = names.iter().map(|name| Member { name: (*name).to_owned(), zone: String::new() });
    Configuration::of(&Topology::new(members.collect(), 3, 10).unwrap(), 3, |name| Some(directory(name)))
}

fn epoch_of(names: &[&str], number: u64) -> Epoch {
    Epoch { number, ..Epoch::of(7, list(names)) }
}

/// Returns the reports of empty nodes that list each other.
fn empty_nodes(names: &[&str]) -> NodeReports {
    let start = StartReport {
        settings: list(names),
        joins: false,
        reform: Reform::Absent,
        epoch: None,
        backup: None,
        old_list: None,
        age_ms: 0,
        purged_ms: 0,
        up: Vec::new(),
    };
    let report = |name: &str| NodeReport {
        node: format_node_id(directory(name)),
        is_free: true,
        start: Some(Box::new(start.clone())),
        ..NodeReport::default()
    };
    names.iter().map(|name| ((*name).to_owned(), Ok(report(name)))).collect()
}

/// Gives a node rows, and returns the rest of its report.
fn with_rows<'a>(reports: &'a mut NodeReports, name: &str) -> &'a mut StartReport {
    let report = reports.get_mut(name).unwrap().as_mut().unwrap();
    report.data_bytes = 1;
    report.start.as_mut().unwrap()
}

fn restored(names: &[&str]) -> NodeReports {
    let mut reports = empty_nodes(&THREE);
    for name in names {
        with_rows(&mut reports, name).backup = Some(MemberCopy {
            list: list(&THREE),
            name: (*name).to_owned(),
            is_left_out: false,
            owes_rows: false,
            group_separator: None,
        });
    }
    reports
}

/// Returns the epoch that all nodes found, and asserts that each would found the same one.
fn founded(reports: &NodeReports) -> Epoch {
    let decisions: Vec<Start> = reports.keys().map(|name| decide(name, reports)).collect();
    assert!(decisions.iter().all(|decision| *decision == decisions[0]), "{decisions:#?}");
    match &decisions[0] {
        Start::Found(epoch) => epoch.clone(),
        other => panic!("{other:?}"),
    }
}

fn remedy(me: &str, reports: &NodeReports) -> String {
    match decide(me, reports) {
        Start::Refuse(refusal) => refusal.remedy,
        other => panic!("{other:?}"),
    }
}

#[test]
fn empty_nodes_found_a_cluster_only_when_all_have_answered() {
    let mut reports = empty_nodes(&THREE);
    let epoch = founded(&reports);
    assert_eq!((epoch.number, epoch.list, epoch.next), (1, list(&THREE), None));
    reports.insert("c:1".to_owned(), Err(ReportFailure::Other("connection refused".to_owned())));
    assert!(remedy("a:1", &reports).starts_with("start them"));
}

#[test]
fn a_single_node_is_the_only_old_member_of_the_epoch_in_which_it_grows() {
    let mut reports = empty_nodes(&THREE);
    with_rows(&mut reports, "b:1");
    let epoch = founded(&reports);
    assert_eq!(epoch.list.names(), ["b:1"]);
    assert_eq!(epoch.next.unwrap().names(), THREE);
    assert_eq!((epoch.is_forced, epoch.history_from_ms), (false, 0));
}

#[test]
fn empty_nodes_are_filled_beside_a_restored_majority_and_refused_beside_a_minority() {
    assert_eq!(founded(&restored(&THREE)).next, None);
    assert_eq!(founded(&restored(&["a:1", "c:1"])).lost, ["b:1"]);
    let mut reports = restored(&["a:1"]);
    for name in THREE {
        assert!(remedy(name, &reports).starts_with("restore each member"));
    }
    with_rows(&mut reports, "a:1").reform = Reform::Pending;
    let epoch = founded(&reports);
    assert_eq!((epoch.is_forced, epoch.history_from_ms), (true, u64::MAX));
}

#[test]
fn lost_directories_are_replaced_while_a_majority_can_vote() {
    let mut current = epoch_of(&THREE, 1);
    let mut reports = empty_nodes(&THREE);
    current.list.seats[1].node = format_node_id(1);
    with_rows(&mut reports, "a:1").epoch = Some(current.clone());
    assert!(remedy("b:1", &reports).ends_with("run kvstore cluster replace b:1"));
    current.list.seats[2].node = format_node_id(2);
    with_rows(&mut reports, "a:1").epoch = Some(current);
    assert!(remedy("b:1", &reports).contains("-reform"));
}

#[test]
fn moved_members_keep_the_replicas_of_every_slice() {
    let moved = ["a:2", "b:2", "c:2", "d:2", "e:2"];
    let mut reports = empty_nodes(&moved);
    for name in moved {
        with_rows(&mut reports, name).epoch = Some(epoch_of(&FIVE, 3));
    }
    let Start::Propose(epoch) = decide("a:2", &reports) else { panic!("no vote") };
    assert_eq!((epoch.number, epoch.list.names()), (4, moved.to_vec()));
    let [before, after] = [list(&FIVE), epoch.list].map(|list| Ring::new(&list.topology().unwrap()));
    assert!(Slice::all().all(|slice| before.replicas(slice) == after.replicas(slice)));
    with_rows(&mut reports, "b:2").up = vec!["a:1".to_owned()];
    assert_eq!(remedy("a:2", &reports), "stop a:1, or correct -dir");
}

/// Any directory may have the only copy of a row of any slice, whichever epoch it has reached. The model tries all sets
/// of survivors, and all choices of which of them are empty.
#[test]
#[ignore = "long run"]
fn a_forced_epoch_brings_every_remaining_row_to_all_its_new_replicas() {
    for states in 0..3_usize.pow(5) {
        let state = |at: usize| states / 3_usize.pow(at as u32) % 3;
        let survivors: Vec<&str> = (0..5).filter(|at| state(*at) > 0).map(|at| FIVE[at]).collect();
        let holders: Vec<&str> = (0..5).filter(|at| state(*at) == 2).map(|at| FIVE[at]).collect();
        if holders.is_empty() {
            continue;
        }
        let mut reports = empty_nodes(&survivors);
        for (name, number) in holders.iter().zip(1..) {
            let start = with_rows(&mut reports, name);
            (start.epoch, start.reform) = (Some(epoch_of(&FIVE, number)), Reform::Pending);
        }
        let epoch = founded(&reports);
        assert!(epoch.is_forced && epoch.era != 7 && epoch.number > holders.len() as u64);
        let (placement, names) = Placement::of(&epoch).unwrap();
        let ring = Ring::new(&list(&survivors).topology().unwrap());
        for slice in Slice::all().step_by(37) {
            let pairs = placement.stream_pairs(slice);
            let sent: Vec<(&str, &str)> =
                pairs.iter().map(|(from, to)| (names[from.index()], names[to.index()])).collect();
            for replica in ring.replicas(slice).iter().map(|node| survivors[node.index()]) {
                let reaches = |holder: &&str| *holder == replica || sent.contains(&(*holder, replica));
                assert!(holders.iter().all(reaches), "{holders:?} of {survivors:?}: {sent:?}");
            }
        }
    }
}
