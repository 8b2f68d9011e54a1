//! Step-by-step tests of the purge watermarks of one node.

use super::*;

const TIMING: Timing =
    Timing { grace: Duration::from_secs(100), interval: Duration::from_secs(10), settle: Duration::from_secs(1) };
const STARTED: u64 = 1_000;

fn at(seconds: u64) -> Instant {
    Instant(seconds * 1_000_000_000)
}

/// Returns a pass of epoch 1 that began at the given second.
fn pass(began: u64) -> Option<Pass> {
    Some(Pass { epoch: 1, began: at(began), sent_ms: began * 1000 })
}

fn report(pass: Option<Pass>, received_seconds: u64) -> Option<Report> {
    let watermarks = all_at(received_seconds);
    Some(Report { pass, watermarks })
}

/// Node 0 of a cluster of three. Its watermarks are stored after each step.
struct Node {
    tracker: Tracker,
    stored: Watermarks,
    is_clock_confirmed: bool,
    stable_epoch: Option<u64>,
    own_pass: Option<Pass>,
    peers: [Peer; 2],
    has_lost_members: bool,
}

impl Node {
    fn new(stored: Watermarks, started_empty: bool) -> Node {
        let peer = |node| Peer { node: NodeId(node), is_down: false, report: None };
        Node {
            tracker: Tracker::new(TIMING, at(STARTED), stored, started_empty),
            stored,
            is_clock_confirmed: true,
            stable_epoch: Some(1),
            own_pass: None,
            peers: [peer(1), peer(2)],
            has_lost_members: false,
        }
    }

    /// Advances to the given second, and returns what blocks purging, if anything.
    fn step(&mut self, second: u64) -> Option<Blockage> {
        let seen = Observation {
            now: at(second),
            wall_ms: second * 1000,
            trusted_ms: second * 1000,
            is_clock_confirmed: self.is_clock_confirmed,
            stable_epoch: self.stable_epoch,
            me: NodeId(0),
            own_pass: self.own_pass,
            peers: &self.peers,
            has_lost_members: self.has_lost_members,
        };
        self.tracker.advance(&seen, &self.stored);
        self.stored = self.tracker.watermarks();
        self.tracker.blockage(&seen)
    }

    /// Lets all members complete a pass, and this node a second one. `last` is the pass of the last member.
    fn complete_passes(&mut self, last: Option<Pass>) {
        self.own_pass = pass(1_010);
        self.peers[0].report = report(pass(1_011), 0);
        self.peers[1].report = report(last, 0);
        self.step(1_015);
        assert_eq!(self.stored.received_ms, 0, "a second pass is needed");
        self.own_pass = pass(1_020);
        self.step(1_025);
    }

    fn limit_ms(&self) -> u64 {
        self.tracker.limit_ms(&self.stored)
    }
}

fn all_at(seconds: u64) -> Watermarks {
    Watermarks { baseline_ms: 1, received_ms: seconds * 1000, purgeable_ms: seconds * 1000, ..Watermarks::default() }
}

#[test]
fn the_limit_advances_once_all_members_have_sent_and_received() {
    let mut node = Node::new(Watermarks::default(), false);
    node.complete_passes(pass(1_005));
    assert_eq!(node.stored.received_ms, 1_005_000);
    node.peers[0].report = report(None, 1_004);
    node.step(1_026);
    assert_eq!(node.limit_ms(), 0);
    node.peers[1].report = report(None, 1_005);
    node.step(1_027);
    assert_eq!(node.limit_ms(), 927_000, "GC_GRACE holds too");
    node.step(1_200);
    assert_eq!(node.limit_ms(), 1_004_000);
}

#[test]
fn a_pass_of_another_epoch_or_from_before_the_start_does_not_count() {
    let other_epoch = pass(1_005).map(|pass| Pass { epoch: 0, ..pass });
    for last in [None, pass(STARTED - 1), other_epoch] {
        let mut node = Node::new(Watermarks::default(), false);
        node.complete_passes(last);
        assert_eq!(node.stored.received_ms, 0, "{last:?}");
    }
    let mut node = Node::new(Watermarks::default(), false);
    node.stable_epoch = None;
    node.complete_passes(pass(1_005));
    assert_eq!(node.stored.received_ms, 0);
}

#[test]
fn the_limit_survives_a_silent_member_and_falls_on_a_lower_report() {
    let mut node = Node::new(all_at(900), false);
    node.peers[0].report = report(None, 990);
    node.peers[1].is_down = true;
    node.step(1_001);
    assert_eq!(node.limit_ms(), 900_000);
    node.peers[1].report = report(None, 500);
    node.step(1_002);
    assert_eq!(node.limit_ms(), 500_000);
    assert_eq!(node.stored.purged_ms, 900_000);
}

#[test]
fn a_lost_member_holds_the_limit_until_it_is_removed() {
    let mut node = Node::new(Watermarks { received_ms: 990_000, ..all_at(900) }, false);
    node.peers.iter_mut().for_each(|peer| peer.report = report(None, 990));
    node.has_lost_members = true;
    node.step(1_200);
    assert_eq!(node.limit_ms(), 900_000);
    node.has_lost_members = false;
    node.step(1_201);
    assert_eq!(node.limit_ms(), 990_000);
}

#[test]
fn a_restarted_node_does_not_purge_before_all_live_members_report() {
    let mut node = Node::new(all_at(900), false);
    node.step(1_001);
    assert_eq!(node.stored.purged_ms, 0);
    // The second member knows that the third one was restored from a backup, and is down again.
    node.peers[0].report = report(None, 990).map(|mut report| {
        report.watermarks.purgeable_ms = 700_000;
        report
    });
    node.peers[1].is_down = true;
    node.step(1_002);
    assert_eq!(node.stored.purged_ms, 700_000);
}

#[test]
fn an_unconfirmed_clock_does_not_change_the_watermarks() {
    let stored = Watermarks { baseline_ms: 0, ..all_at(990) };
    let mut node = Node::new(stored, false);
    node.is_clock_confirmed = false;
    node.peers[0].report = report(None, 990);
    node.peers[1].report = report(None, 990);
    node.step(9_000);
    assert_eq!(node.stored, stored);
}

#[test]
fn a_new_directory_learns_how_far_others_have_purged() {
    let mut node = Node::new(Watermarks::default(), true);
    node.peers[0].report = report(None, 990).map(|mut report| {
        report.watermarks.purged_ms = 800_000;
        report
    });
    node.step(1_001);
    assert_eq!((node.stored.purged_ms, node.limit_ms()), (800_000, 0));
}

#[test]
fn only_an_empty_directory_adopts_the_received_watermark() {
    for (started_empty, received_ms) in [(true, 990_000), (false, 0)] {
        let mut node = Node::new(Watermarks::default(), started_empty);
        node.peers[0].report = report(None, 990);
        node.step(1_001);
        assert_eq!(node.stored.received_ms, received_ms);
    }
}

#[test]
fn a_member_that_is_down_or_completes_no_pass_is_named() {
    let mut node = Node::new(all_at(990), false);
    assert_eq!(node.step(1_001), None);
    node.peers[1].is_down = true;
    let mut expected = Blockage { members: vec![NodeId(2)], are_down: true, since_ms: 990_000 };
    assert_eq!(node.step(1_002).as_ref(), Some(&expected));
    node.peers[1].is_down = false;
    assert_eq!(node.step(1_100), None, "no tombstone is overdue yet");
    node.own_pass = pass(1_190);
    node.peers[0].report = report(pass(1_190), 990);
    expected.are_down = false;
    assert_eq!(node.step(1_200).as_ref(), Some(&expected));
    // The last member completes its passes, but cannot record what it has received.
    node.peers[0].report = report(pass(1_190), 1_180);
    node.peers[1].report = report(pass(1_190), 990);
    assert_eq!(node.step(1_201), Some(expected));
}

#[test]
fn healthy_members_are_not_blamed_right_after_a_removal() {
    let mut node = Node::new(all_at(990), false);
    node.step(1_001);
    node.stable_epoch = Some(3);
    assert_eq!(node.step(2_000), None);
    assert_eq!(node.step(2_040), None);
    assert!(node.step(2_050).is_some());
}

#[test]
fn the_pass_of_a_node_is_the_oldest_of_its_cores() {
    assert_eq!(Pass::of_all(&[pass(7), pass(5), pass(6)]), pass(5));
    assert_eq!(Pass::of_all(&[pass(7), None]), None);
    let other_epoch = pass(5).map(|pass| Pass { epoch: 2, ..pass });
    assert_eq!(Pass::of_all(&[pass(7), other_epoch]), None);
}

#[test]
fn backups_of_one_run_accept_each_other_but_not_one_from_long_before() {
    let backup = |seconds: u64| {
        let purged_ms = seconds * 1000;
        let stored = Watermarks { purged_ms, ..all_at(seconds) };
        stored.for_backup().expect("it has a record")
    };
    assert!(backup(100_000).age_ms() >= backup(103_600).purged_ms);
    assert!(backup(100_000).age_ms() < backup(200_000).purged_ms);
    assert_eq!(Watermarks::default().for_backup(), None);
}

#[test]
fn only_a_new_directory_takes_its_age_from_the_majority() {
    for (started_empty, expected_ms) in [(true, 5), (false, 0)] {
        let mut tracker = Node::new(Watermarks::default(), started_empty).tracker;
        assert_eq!(tracker.set_first_baseline(5), started_empty);
        assert!(!tracker.set_first_baseline(9));
        assert_eq!(tracker.watermarks().age_ms(), expected_ms);
    }
}

/// Otherwise it would count as an old copy after a restart.
#[test]
fn a_new_directory_without_a_confirmed_clock_is_as_recent_as_the_purges_that_it_stores() {
    let mut node = Node::new(Watermarks::default(), true);
    node.is_clock_confirmed = false;
    let watermarks = Watermarks { baseline_ms: 995_000, purged_ms: 990_000, ..Watermarks::default() };
    node.peers[0].report = Some(Report { pass: None, watermarks });
    node.step(1_001);
    assert_eq!((node.stored.purged_ms, node.stored.age_ms()), (990_000, 990_000));
}

#[test]
fn only_a_new_directory_adopts_the_purges_of_a_handshake() {
    for (started_empty, expected_ms) in [(true, 990_000), (false, 0)] {
        let mut tracker = Node::new(Watermarks::default(), started_empty).tracker;
        tracker.set_first_baseline(5);
        tracker.note_purged(990_000);
        assert_eq!(tracker.watermarks().age_ms(), expected_ms);
    }
}

#[test]
fn the_rows_give_the_age_of_a_directory_only_if_it_has_stored_no_baseline() {
    for (baseline_ms, expected_ms) in [(0, 999_000), (5, 990_000)] {
        let stored = Watermarks { baseline_ms, received_ms: 990_000, ..Watermarks::default() };
        assert_eq!(stored.or_baseline(999_000).age_ms(), expected_ms);
    }
}
