//! Tests of what ends or lowers an agreement, also across restarts.

use super::*;
use crate::base::changefeed::durable::DurablePosition;

const EPOCH: EpochId = EpochId { era: 7, number: 2 };
const POSITION: Position = Position { run: 3, seq: 40 };

fn peer() -> PeerShard {
    PeerShard { member: "b:1".to_owned(), shard: 0, shards: 1 }
}

fn version(hlc: u64) -> Version {
    Version { hlc, origin: 0 }
}

fn begin(state: &mut RepairState) -> u64 {
    state.begin_comparison(EPOCH, &peer(), &Timeline(vec![POSITION]))
}

/// Returns a shard with five WAL groups, whose rows below 100 the peer has.
fn agreed() -> RepairState {
    let mut state = RepairState::recovered(Stored::default(), 0);
    state.on_row(version(10), 5);
    assert_eq!(begin(&mut state), 0);
    state.end_comparison(peer(), 100, POSITION);
    state
}

#[test]
fn a_comparison_does_not_cover_a_row_that_arrives_during_it() {
    let mut state = agreed();
    assert_eq!(begin(&mut state), 100);
    state.on_row(version(150), 6);
    state.end_comparison(peer(), 200, POSITION);
    assert_eq!(begin(&mut RepairState::recovered(state.take_for_storing(), 6)), 150);
    assert_eq!(begin(&mut state), 150);
    state.end_comparison(peer(), 200, POSITION);
    assert_eq!(begin(&mut state), 200);
}

#[test]
fn recovery_accounts_for_the_groups_that_the_file_does_not() {
    let mut state = RepairState::recovered(agreed().take_for_storing(), 4);
    state.on_row(version(10), 5);
    state.on_row(version(60), 6);
    state.on_replayed(6, false);
    assert_eq!(begin(&mut state), 60);
}

#[test]
fn unknown_and_lost_rows_end_the_agreements() {
    for (flushed_seq, last_seq, has_gaps, since, keeps_timeline) in
        [(5, 5, false, 100, true), (6, 6, false, 0, true), (0, 4, false, 0, false), (5, 5, true, 0, false)]
    {
        let mut state = agreed();
        let position = state.report_timeline(|| 1).latest().unwrap();
        let mut state = RepairState::recovered(state.take_for_storing(), flushed_seq);
        state.on_replayed(last_seq, has_gaps);
        assert_eq!(begin(&mut state), since);
        assert_eq!(state.report_timeline(|| 2).includes(position), keeps_timeline);
    }
}

#[test]
fn a_snapshot_never_reaches_a_position_that_it_has_missed() {
    let mut state = agreed();
    state.report_timeline(|| 1);
    let snapshot = state.take_for_storing();
    state.on_row(version(20), 6);
    let missed = state.report_timeline(|| 1).latest().unwrap();
    let mut state = RepairState::recovered(snapshot, 5);
    state.on_row(version(300), 9);
    assert!(!state.report_timeline(|| 2).includes(missed));
}

#[test]
fn a_file_of_format_1_is_read_only_by_its_owner() {
    let bytes = include_bytes!("../../../tests/golden/format/repair-1.txt");
    let owner = |shard| format!("{:032x}/{shard}", 100);
    assert_eq!(file::decode(bytes, &owner(1)), None);
    assert_eq!(file::decode(&bytes[1..], &owner(0)), None);
    let mut state = RepairState::recovered(file::decode(bytes, &owner(0)).unwrap(), 5);
    assert_eq!(begin(&mut state), 100);
    assert_eq!(state.full_pass().open_job(&peer()).unwrap().after.as_deref(), Some(&b"k"[..]));
}

#[test]
fn an_agreement_that_was_found_void_stays_void() {
    let mut state = agreed();
    assert_eq!(state.begin_comparison(EPOCH, &peer(), &Timeline(vec![Position { seq: 39, ..POSITION }])), 0);
    assert_eq!(begin(&mut state), 0);
}

#[test]
fn a_member_that_stays_down_does_not_prevent_the_next_full_pass() {
    let mut progress = FullPassProgress::default();
    progress.begin(0);
    assert!(progress.is_due(100, 100, true));
    assert!(!progress.is_due(99, 100, true) && !progress.is_due(100, 100, false));
}

#[test]
fn unknown_and_lost_rows_end_the_positions_of_watches() {
    let position = DurablePosition { run: 1, read_seq: 5, clock_ms: 9, sent_seq: 5, floor_ms: 9, expired_ms: 9 };
    for (flushed_seq, last_seq, has_gaps, is_valid) in
        [(5, 5, false, true), (6, 6, false, false), (0, 4, false, false), (5, 5, true, false)]
    {
        let mut state = agreed();
        state.add_position(position.floor_ms, || position.run);
        let mut state = RepairState::recovered(state.take_for_storing(), flushed_seq);
        state.on_replayed(last_seq, has_gaps);
        assert_eq!(state.arrivals().changed_since_ms(&position).is_ok(), is_valid);
    }
}
