//! Tests that streaming leaves every row on enough new replicas, and that requests in a joint epoch need a quorum in
//! both configurations.

use super::*;
use crate::base::record::{OwnedEntry, OwnedState};
use crate::base::version::Version;
use crate::cluster::epoch::MemberConfig;
use crate::cluster::{PeerState, majority, read, write};

fn configuration(names: &[usize], n: u16) -> Configuration {
    let member =
        |name: &usize| MemberConfig { name: format!("n{name}"), place: format!("n{name}"), ..MemberConfig::default() };
    Configuration { seats: names.iter().map(member).collect(), n, virtual_nodes: 2 }
}

fn joint_placement(old: Configuration, new: Configuration, lost: &[usize]) -> Result<Placement, String> {
    let lost = lost.iter().map(|name| format!("n{name}")).collect();
    let epoch = Epoch { number: 1, next: Some(new), lost, ..Epoch::of(0, old) };
    Placement::new(&epoch, |name| NodeId(name[1..].parse().unwrap()), 8)
}

#[test]
fn joining_and_lost_replicas_give_no_redundancy() {
    let has_redundancy = |old, new, lost: &[usize]| joint_placement(old, new, lost).unwrap().has_redundancy;
    let three = |n| configuration(&[0, 1, 2], n);
    assert!(!has_redundancy(three(1), three(3), &[]));
    assert!(!has_redundancy(configuration(&[0], 3), three(3), &[]));
    assert!(has_redundancy(three(3), three(1), &[]));
    assert!(has_redundancy(three(3), configuration(&[0, 1, 3], 3), &[2]));
    assert!(!has_redundancy(three(2), configuration(&[0, 1, 3], 2), &[2]));

    // Each slice has one replica in each zone, so the loss of a whole zone leaves two.
    let mut zoned = configuration(&[0, 1, 2, 3, 4, 5], 3);
    for (at, member) in zoned.seats.iter_mut().enumerate() {
        member.zone = format!("z{}", at / 2);
    }
    let mut remaining = zoned.clone();
    remaining.seats.truncate(4);
    assert!(has_redundancy(zoned, remaining, &[4, 5]));
}

/// Returns the first seed whose random change loses redundancy: a row on at least half of the old replicas, not all of
/// them lost, ends up on too few new ones.
fn loses_rows() -> Option<u64> {
    (0..150).find(|seed| {
        let mut rng = fastrand::Rng::with_seed(*seed);
        let mut some = || (0..7).filter(|name| *name == 0 || rng.u8(..3) > 0).collect::<Vec<_>>();
        let (old, new) = (some(), some());
        let lost: Vec<usize> = old.iter().copied().filter(|_| rng.u8(..6) == 0).collect();
        let placement =
            joint_placement(configuration(&old, rng.u16(1..=5)), configuration(&new, rng.u16(1..=5)), &lost).unwrap();
        Slice::all().step_by(64).any(|slice| {
            let (old, new) = (placement.ring.replicas(slice), placement.next.as_ref().unwrap().replicas(slice));
            let sends = placement.stream_pairs(slice);
            (1..1u8 << old.len()).filter(|holders| 2 * holders.count_ones() as usize >= old.len()).any(|holders| {
                let holds = |node: &NodeId| {
                    !placement.lost.contains(node)
                        && (0..).zip(old).any(|(at, old_node)| old_node == node && holders >> at & 1 == 1)
                };
                let gets = |node: &&NodeId| holds(node) || sends.iter().any(|(from, to)| to == *node && holds(from));
                // The number of replicas that lack the row must not grow.
                let lacking = new.len() - new.iter().filter(gets).count();
                let is_majority = holders.count_ones() as u16 >= majority(old.len() as u16);
                old.iter().any(holds)
                    && (lacking > old.len() - holders.count_ones() as usize || is_majority && 2 * lacking > new.len())
            })
        })
    })
}

#[test]
fn streaming_leaves_every_row_on_enough_replicas() {
    assert_eq!(loses_rows(), None);
    for bug in [Bug::AnySource, Bug::LostOneSource] {
        bugs::inject(Some(bug));
        assert!(loses_rows().is_some(), "{bug:?}");
    }
}

#[test]
fn a_joining_member_is_sent_each_row_once() {
    let placement = joint_placement(configuration(&[0, 1, 2], 3), configuration(&[0, 1, 2, 3], 3), &[]).unwrap();
    let sent: usize = placement.transfers().iter().map(|transfer| transfer.slices.len()).sum();
    assert_eq!(sent, placement.slices_of(NodeId(3)).len());
    assert!(placement.transfers().iter().all(|transfer| transfer.to == NodeId(3)));
}

/// With the staying replica 0 down, 2 leaving and 3 joining, returns whether:
/// - a write is answered without the joining replica;
/// - a read is answered without the joining replica;
/// - a read returns a row that only old replicas hold.
fn is_answered_by_old_replicas_alone() -> [bool; 3] {
    let placement = joint_placement(configuration(&[0, 1, 2], 3), configuration(&[0, 1, 3], 3), &[]).unwrap();
    let slice = Slice::of(0);
    let targets = [0, 1, 2, 3]
        .map(|node| Target { node: NodeId(node), state: if node == 0 { PeerState::Down } else { PeerState::Up } });
    let quorum = placement.quorum(slice, &targets, RequiredAcks::majority(3));
    let mut out = Vec::new();
    let mut request = write::Write::start(&targets, quorum, None, &mut out);
    [1, 2].into_iter().for_each(|node| request.on(write::Event::Applied(NodeId(node)), &mut out));
    let is_written = out.iter().any(|action| matches!(action, write::Action::Answer(_)));

    let plan = read::ReadPlan { targets: &targets, after: Version::ZERO, own: None, partial: false, check_all: false };
    let row = Some(OwnedEntry { version: Version::at_ms(1), state: OwnedState::Deleted });
    let mut out = Vec::new();
    let mut request = read::Read::start(&plan, quorum, &mut out);
    let mut is_answered = |node, row| {
        request.on(read::Event::Full(NodeId(node), row), &mut out);
        out.iter().any(|action| matches!(action, read::Action::Answer(_)))
    };
    [is_written, is_answered(1, row.clone()) | is_answered(2, row), is_answered(3, None)]
}

#[test]
fn joint_requests_need_both_configurations() {
    for (bug, answered) in [
        (None, [false; 3]),
        (Some(Bug::OldQuorumWrites), [true, false, false]),
        (Some(Bug::OldQuorumReads), [false, true, true]),
        (Some(Bug::OldQuorumHolds), [false, false, true]),
        (Some(Bug::UnionQuorum), [true; 3]),
    ] {
        bugs::inject(bug);
        assert_eq!(is_answered_by_old_replicas_alone(), answered, "{bug:?}");
    }
}
