//! Tests of the planning of membership changes: the plans, and the text of each refusal.

use super::*;
use crate::base::limits::TOPOLOGY_BYTES_MAX;
use crate::cluster::epoch::format_node_id;
use crate::cluster::ring::{Member, Ring, Topology};

const GB: u64 = 1 << 30;

fn node(name: &str) -> u128 {
    name.as_bytes()[0].into()
}

/// Returns a stable cluster of three members with 12 GB each, and the node `d:1`, which is waiting to join.
fn stable_cluster() -> (Epoch, NodeReports) {
    let members = ["a:1", "b:1", "c:1"].map(|name| Member { name: name.to_owned(), zone: String::new() });
    let epoch =
        Epoch::of(7, Configuration::of(&Topology::new(members.into(), 3, 10).unwrap(), 3, |name| Some(node(name))));
    let report = |name: &str| {
        let is_member = name != "d:1";
        let data_bytes = u64::from(is_member) * 12 * GB;
        let report = NodeReport {
            node: format_node_id(node(name)),
            era: 7,
            is_member,
            is_free: !is_member,
            data_bytes,
            quorums: (2, 2),
            ..NodeReport::default()
        };
        (name.to_owned(), Ok(report))
    };
    (epoch, ["a:1", "b:1", "c:1", "d:1"].map(report).into())
}

fn planned((epoch, reports): &(Epoch, NodeReports), request: &str) -> Result<ChangePlan, ChangeError> {
    plan_change(epoch, &serde_json::from_str::<ChangeRequest>(request).unwrap().normalized()?, reports)
}

fn with(name: &str, change: impl FnOnce(&mut NodeReport)) -> (Epoch, NodeReports) {
    let (epoch, mut reports) = stable_cluster();
    change(reports.get_mut(name).unwrap().as_mut().unwrap());
    (epoch, reports)
}

fn without(names: &[&str]) -> (Epoch, NodeReports) {
    let (epoch, mut reports) = stable_cluster();
    for name in names {
        reports.insert((*name).to_owned(), Err(ReportFailure::other("it does not answer")));
    }
    (epoch, reports)
}

const ADD: &str = r#"{"add":["D:1"]}"#;

#[test]
fn a_member_that_answers_but_is_missing_from_the_majority_is_named() {
    let mut cluster = with("c:1", |report| report.is_member = false);
    cluster.1.remove("b:1");
    let refusal = planned(&cluster, ADD);
    assert!(matches!(&refusal, Err(ChangeError::NotApplied(why)) if why.contains("c:1 runs on an old")), "{refusal:?}");
}

#[test]
fn refusals_say_what_to_do() {
    let joint = (planned(&stable_cluster(), ADD).unwrap().epoch, stable_cluster().1);
    for (cluster, request, words) in [
        (joint, ADD, "epoch 1 is moving: add d:1; wait for it or cancel it"),
        (without(&["b:1", "c:1"]), ADD, "nothing was changed: 1 of 3 members answers, 2 are needed"),
        (without(&["c:1"]), ADD, "c:1 is down and may have writes that no other has. Start it"),
        (without(&["d:1"]), ADD, "d:1 cannot be taken in: it does not answer"),
        (without(&["b:1"]), r#"{"remove":["c:1"]}"#, "b:1 is down and would get rows"),
        (with("c:1", |report| report.is_member = false), ADD, "c:1 runs on an old copy of its data directory: keep"),
        (with("c:1", |report| report.era = 8), ADD, "c:1 answers, but is not in epoch 0 of this cluster"),
        (
            with("b:1", |report| report.node = format_node_id(1)),
            r#"{"remove":["c:1"]}"#,
            "b:1 answers with another data directory: correct its -dir, or kvstore cluster replace b:1",
        ),
        (with("c:1", |report| report.is_partial = true), ADD, "c:1 is still sending or receiving missing rows"),
        (with("d:1", |report| report.data_bytes = 12 * GB), ADD, "d:1 has 12.0 GB of its own: keep its directory"),
        (with("d:1", |report| report.is_free = false), ADD, "d:1 serves in another cluster"),
        (with("d:1", |report| report.free_bytes = Some(GB)), ADD, "d:1 has 1.0 GB free and would get "),
        (
            with("a:1", |report| report.quorums = (3, 1)),
            r#"{"set":{"n":2}}"#,
            "a:1 writes with W=3, N=2 could never satisfy it",
        ),
    ] {
        let error = format!("{:?}", planned(&cluster, request).expect_err(request));
        assert!(error.contains(words), "{request}: {error}");
    }
    let tight = with("d:1", |report| report.free_bytes = Some(GB));
    assert!(planned(&tight, r#"{"add":["d:1"],"force":true}"#).is_ok());
}

#[test]
fn force_is_advised_only_for_a_directory_that_it_would_admit() {
    for (era, identity, is_admitted) in [(7, 1, true), (8, 1, false), (7, node("a:1"), false)] {
        let cluster = with("c:1", |report| {
            report.node = format_node_id(identity);
            (report.era, report.number) = (era, 1);
            report.is_member = false;
            report.is_free = true;
        });
        let error = format!("{:?}", planned(&cluster, r#"{"replace":{"c:1":"c:1"}}"#).unwrap_err());
        assert!(error.contains("c:1 has 12.0 GB of its own"), "{error}");
        assert_eq!(error.contains("-force"), is_admitted, "{error}");
        assert_eq!(planned(&cluster, r#"{"replace":{"c:1":"c:1"},"force":true}"#).is_ok(), is_admitted);
    }
}

#[test]
fn invalid_requests_are_refused() {
    for (request, words) in [
        (r#"{"replace":{"c:1":"c:1"}}"#, "c:1 answers with the data directory that it had"),
        (r#"{"add":["c:1"]}"#, "c:1 is a member; if it has a new disk: kvstore cluster replace c:1"),
        (r#"{"remove":["d:1"]}"#, "d:1 is no member"),
        (r#"{"remove":["a:1","b:1","c:1"]}"#, "a cluster has 1 to 256 members, not 0"),
        (r#"{"set":{"n":3}}"#, "set n=3: that is so already"),
        (r#"{"set":{"n":9}}"#, "n is a whole number from 1 to 8"),
        (r#"{"set":{"w":2}}"#, "cannot be set"),
        (r#"{"set":{"zone:a:1":"a b"}}"#, "allowed are visible ASCII characters"),
        (r#"{"add":["d"]}"#, "is no member's name: write host:port"),
        (r#"{"add":["d\r\n:1"]}"#, "is no member's name"),
        (r#"{"add":["d:1","d:01"]}"#, "d:1 is named twice"),
        (r#"{"add":["d:1"],"lost":["c:1"]}"#, "c:1 is marked as lost, but is neither removed nor replaced"),
        ("{}", "nothing to do"),
    ] {
        let error = format!("{:?}", planned(&stable_cluster(), request).expect_err(request));
        assert!(error.contains(words), "{request}: {error}");
    }
}

#[test]
fn a_replacement_gets_only_the_rows_of_its_predecessor() {
    let ChangePlan { epoch, transfers, .. } = planned(&stable_cluster(), r#"{"replace":{"c:1":"d:1"}}"#).unwrap();
    let (from, to) = ("c:1".to_owned(), "d:1".to_owned());
    assert_eq!(transfers, [Transfer { from, to, slices: SLICES, bytes: 12 * GB }]);
    let [old, new] = [&epoch.list, epoch.next.as_ref().unwrap()].map(|list| list.topology().unwrap());
    assert_eq!(Ring::new(&old), Ring::new(&new));
    assert_eq!(Topology::of_fields(&new.fields()), Some(new));
    assert_eq!(epoch.members().map(|member| member.number).collect::<Vec<_>>(), [0, 1, 2, 3]);
}

#[test]
fn a_slice_is_regained_only_after_its_cleanup() {
    let (_, mut reports) = stable_cluster();
    let mut four = planned(&stable_cluster(), ADD).unwrap().epoch.next_stable(true);
    for report in reports.values_mut().flatten() {
        report.number = four.number;
        report.is_member = true;
    }
    let remove = r#"{"remove":["d:1"]}"#;
    assert_eq!(planned(&(four.clone(), reports.clone()), remove).unwrap().prelude, None);
    let mut unclean = reports.clone();
    unclean.get_mut("a:1").unwrap().as_mut().unwrap().unclean = Slices::ALL;
    assert!(matches!(planned(&(four.clone(), unclean), remove), Err(ChangeError::NotYet(_))));
    // In epoch 0, no node knows which leftover rows the others have.
    four.number = 0;
    four.list.seats.iter_mut().for_each(|member| member.since = 0);
    reports.values_mut().flatten().for_each(|report| report.number = 0);
    let prelude = planned(&(four.clone(), reports), remove).unwrap().prelude.unwrap();
    assert_eq!((prelude.number, prelude.list, prelude.next), (1, four.list, None));
}

#[test]
fn a_member_that_is_too_old_prevents_every_change_and_is_not_lost() {
    let mut cluster = stable_cluster();
    cluster.1.insert("c:1".to_owned(), Err(ReportFailure::TooOld("upgrade it".to_owned())));
    for request in [ADD, r#"{"remove":["c:1"],"lost":["c:1"]}"#] {
        assert_eq!(planned(&cluster, request).err(), Some(ChangeError::Refused("upgrade it".to_owned())));
    }
}

#[test]
fn a_member_that_was_never_met_prevents_a_change() {
    let mut cluster = without(&["c:1"]);
    cluster.0.list.seats[2].node.clear();
    let refusal = planned(&cluster, ADD).unwrap_err().to_string();
    assert!(refusal.contains("c:1 has never been met") && refusal.contains("mistyped"), "{refusal}");
}

#[test]
fn an_added_member_keeps_its_name_only_if_the_topology_would_be_too_long() {
    // Four members in a zone of this length leave too few bytes for a list of token names.
    let longest = (TOPOLOGY_BYTES_MAX - "members=a:1,b:1,c:1,d:1;zones=,,,;n=3;vnodes=10".len()) / 4;
    for (zone, keeps_name) in [("z".to_owned(), false), ("z".repeat(longest), true)] {
        let (mut epoch, reports) = with("d:1", |report| report.zone.clone_from(&zone));
        epoch.list.seats.iter_mut().for_each(|member| member.zone.clone_from(&zone));
        let request = ChangeRequest { add: vec!["d:1".to_owned()], ..ChangeRequest::default() };
        let mut search = token_search(&epoch, &request, &reports).unwrap();
        while search.step() {}
        let plan = plan_balanced(&epoch, &request, &reports, &search).unwrap();
        assert_eq!(plan.epoch.member("d:1").unwrap().token_name() == "d:1", keeps_name);
    }
}

fn change(cluster: &mut (Epoch, NodeReports), name: &str, change: impl FnOnce(&mut NodeReport)) {
    change(cluster.1.get_mut(name).unwrap().as_mut().unwrap());
}

const REPLACE: &str = r#"{"replace":{"c:1":"d:1"}}"#;

#[test]
fn a_wait_for_missing_rows_names_full_disks_and_advises_lost_only_for_members_that_are_down() {
    let mut cluster = with("a:1", |report| report.is_partial = true);
    change(&mut cluster, "b:1", |report| report.is_full = true);
    let why = planned(&cluster, ADD).unwrap_err().to_string();
    assert!(why.contains("the disk of b:1 is full") && !why.contains("-lost"), "{why}");
    cluster.1.remove("c:1");
    let why = planned(&cluster, ADD).unwrap_err().to_string();
    assert!(why.contains("c:1 is down: start it or, if it is gone for good, remove it with -lost"), "{why}");
}

#[test]
fn a_receiver_must_still_accept_puts_after_the_change() {
    let with_free = |gigabytes| {
        with("d:1", |report| {
            report.free_bytes = Some(gigabytes * GB);
            report.headroom_bytes = 3 * GB;
        })
    };
    let why = planned(&with_free(13), REPLACE).unwrap_err().to_string();
    assert!(why.contains("would get 12.0 GB; 3.0 GB must stay free, so 2.0 GB are missing"), "{why}");
    assert!(planned(&with_free(15), REPLACE).unwrap().full_members.is_empty());
    let forced = planned(&with_free(13), r#"{"replace":{"c:1":"d:1"},"force":true}"#);
    assert_eq!(forced.unwrap().full_members, ["d:1"]);
}

#[test]
fn a_full_member_that_gains_no_slice_is_told_why_it_needs_space() {
    let cluster = with("a:1", |report| {
        report.free_bytes = Some(GB);
        report.headroom_bytes = 3 * GB;
    });
    let why = planned(&cluster, r#"{"set":{"n":2}}"#).unwrap_err().to_string();
    assert!(why.contains("would get the rows that it may have missed; 3.0 GB must stay free"), "{why}");
}

#[test]
fn the_plan_and_the_check_count_history() {
    let with_disk = |gigabytes| {
        let mut cluster = with("c:1", |report| report.history_bytes = 28 * GB);
        change(&mut cluster, "d:1", |report| {
            report.disk_bytes = gigabytes * GB;
            report.free_bytes = Some(gigabytes * GB);
        });
        cluster
    };
    let why = planned(&with_disk(45), REPLACE).unwrap_err().to_string();
    assert!(why.contains("40.0 GB, of which 28.0 GB are history; 9.0 GB must stay free, so 4.0 GB"), "{why}");
    assert_eq!(planned(&with_disk(50), REPLACE).unwrap().transfers[0].bytes, 40 * GB);
}

#[test]
fn a_plan_names_the_members_that_stay_full() {
    let mut cluster = stable_cluster();
    for name in ["a:1", "b:1", "c:1"] {
        change(&mut cluster, name, |report| {
            report.is_full = true;
            report.free_bytes = Some(GB / 2);
            report.headroom_bytes = GB;
        });
    }
    assert_eq!(planned(&cluster, REPLACE).unwrap().full_members, ["a:1", "b:1"]);
    assert_eq!(planned(&cluster, ADD).unwrap().full_members, [""; 0]);
    // A smaller disk has missed half of the writes, and cannot hold its new share of all of them.
    change(&mut cluster, "b:1", |report| report.data_bytes = 6 * GB);
    assert_eq!(planned(&cluster, ADD).unwrap().full_members, ["b:1"]);
}
