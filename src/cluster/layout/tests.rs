//! Tests that streaming leaves every row on enough new replicas, and that requests in a joint epoch need a quorum in
//! both configurations.

use super::*;
use crate::base::record::{OwnedEntry, OwnedState};
use crate::base::version::Version;
use crate::cluster::epoch::Seat;
use crate::cluster::{PeerState, majority, read, write};

fn list(names: &[usize], n: u16) -> List {
    let seat = |name: &usize| Seat {
        name: format!("n{name}"),
        place: format!("n{name}"),
        ..Seat::default()
    };
    List {
        seats: names.iter().map(seat).collect(),
        n,
        virtual_nodes: 2,
    }
}

fn moving(old: List, new: List, lost: &[usize]) -> Result<Layout, String> {
    let lost = lost.iter().map(|name| format!("n{name}")).collect();
    let epoch = Epoch {
        era: 0,
        number: 1,
        list: old,
        next: Some(new),
        lost,
        what: String::new(),
        last_number: 0,
    };
    Layout::new(&epoch, |name| NodeId(name[1..].parse().unwrap()), 8)
}

/// Returns the first seed whose random change loses redundancy: a row on at least half of the old replicas, not all of
/// them lost, ends up on too few new ones.
fn loses_rows() -> Option<u64> {
    (0..150).find(|seed| {
        let mut rng = fastrand::Rng::with_seed(*seed);
        let mut some = || {
            (0..7)
                .filter(|name| *name == 0 || rng.u8(..3) > 0)
                .collect::<Vec<_>>()
        };
        let (old, new) = (some(), some());
        let lost: Vec<usize> = old.iter().copied().filter(|_| rng.u8(..6) == 0).collect();
        let layout = moving(
            list(&old, rng.u16(1..=5)),
            list(&new, rng.u16(1..=5)),
            &lost,
        )
        .unwrap();
        Slice::all().step_by(64).any(|slice| {
            let (old, new) = (
                layout.ring.replicas(slice),
                layout.next.as_ref().unwrap().replicas(slice),
            );
            let sends = layout.hand_overs(slice);
            (1..1u8 << old.len())
                .filter(|holders| 2 * holders.count_ones() as usize >= old.len())
                .any(|holders| {
                    let holds = |node: &NodeId| {
                        !layout.lost.contains(node)
                            && (0..)
                                .zip(old)
                                .any(|(at, it)| it == node && holders >> at & 1 == 1)
                    };
                    let gets = |node: &&NodeId| {
                        holds(node) || sends.iter().any(|(from, to)| to == *node && holds(from))
                    };
                    // The number of replicas that lack the row must not grow.
                    let lacking = new.len() - new.iter().filter(gets).count();
                    let is_majority = holders.count_ones() as u16 >= majority(old.len() as u16);
                    old.iter().any(holds)
                        && (lacking > old.len() - holders.count_ones() as usize
                            || is_majority && 2 * lacking > new.len())
                })
        })
    })
}

#[test]
fn the_hand_over_leaves_every_row_on_enough_replicas() {
    assert_eq!(loses_rows(), None);
    for bug in [Bug::AnySource, Bug::LostOneSource] {
        planted::plant(Some(bug));
        assert!(loses_rows().is_some(), "{bug:?}");
    }
}

#[test]
fn a_member_that_comes_is_sent_each_row_once() {
    let layout = moving(list(&[0, 1, 2], 3), list(&[0, 1, 2, 3], 3), &[]).unwrap();
    let sent: usize = layout.moves().iter().map(|it| it.slices.len()).sum();
    assert_eq!(sent, layout.kept(NodeId(3)).len());
    assert!(layout.moves().iter().all(|it| it.to == NodeId(3)));
}

/// With the staying replica 0 down, 2 leaving and 3 joining, returns whether:
/// - a write is answered without the joining replica;
/// - a read is answered without the joining replica;
/// - a read returns a row that only old replicas hold.
fn is_answered_by_the_old_list() -> [bool; 3] {
    let layout = moving(list(&[0, 1, 2], 3), list(&[0, 1, 3], 3), &[]).unwrap();
    let slice = Slice::of(0);
    let targets = [0, 1, 2, 3].map(|node| Target {
        node: NodeId(node),
        state: if node == 0 {
            PeerState::Down
        } else {
            PeerState::Up
        },
    });
    let quorum = layout.quorum(slice, &targets, Need::majority(3));
    let mut out = Vec::new();
    let mut machine = write::Write::to(&targets, quorum, None, &mut out);
    [1, 2]
        .into_iter()
        .for_each(|node| machine.on(write::Event::Applied(NodeId(node)), &mut out));
    let is_written = out
        .iter()
        .any(|action| matches!(action, write::Action::Answer(_)));

    let plan = read::Plan {
        targets: &targets,
        needed: 2,
        copies: 3,
        after: Version::ZERO,
        own: None,
        partial: false,
        check_all: false,
    };
    let row = Some(OwnedEntry {
        version: Version::at_ms(1),
        state: OwnedState::Deleted,
    });
    let mut out = Vec::new();
    let mut machine = read::Read::of(&plan, quorum, &mut out);
    let mut is_answered = |node, row| {
        machine.on(read::Event::Full(NodeId(node), row), &mut out);
        out.iter()
            .any(|action| matches!(action, read::Action::Answer(_)))
    };
    [
        is_written,
        is_answered(1, row.clone()) | is_answered(2, row),
        is_answered(3, None),
    ]
}

#[test]
fn requests_of_a_move_count_in_both_lists() {
    for (bug, answered) in [
        (None, [false; 3]),
        (Some(Bug::OneListWrites), [true, false, false]),
        (Some(Bug::OneListReads), [false, true, true]),
        (Some(Bug::OneListHolds), [false, false, true]),
        (Some(Bug::UnionQuorum), [true; 3]),
    ] {
        planted::plant(bug);
        assert_eq!(is_answered_by_the_old_list(), answered, "{bug:?}");
    }
}
