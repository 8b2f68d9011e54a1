//! Tests of when a limit begins, how high it is, and when it ends.

use super::super::patience::GIVEN_UP_MIN;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);
const CONNECTION: Token = Token(7);

fn wait(position: u32, length: Duration) -> Wait {
    Wait { length, position, distance: Duration::ZERO, was_served: true }
}

/// A limit, and the situation at its next review.
struct Story {
    limit: Limit,
    situation: Situation,
}

impl Story {
    /// Begins after this many clients have given up.
    fn after(given_up: u32) -> Story {
        Story::after_backlog(given_up, TIMEOUT, u32::MAX)
    }

    /// Begins after clients have given up with this many requests in progress.
    fn after_backlog(given_up: u32, wait: Duration, in_progress: u32) -> Story {
        let mut limit = Limit::new(Bounds { positions_max: 1000, timeout_max: Duration::MAX });
        for _ in 0..given_up {
            limit.on_given_up(Instant(0), Timeout { wait, is_own: false }, in_progress);
        }
        let situation = Situation { now: Instant(0), in_progress: 200, distance: Duration::ZERO, is_stalled: false };
        Story { limit, situation }
    }

    /// Begins with the limit of a queue that serves 100 requests a second.
    fn limited() -> Story {
        let mut story = Story::after(GIVEN_UP_MIN);
        assert_eq!([story.serve(100, 1000), story.serve(100, 1000)], [None, Some(56)]);
        story
    }

    fn review(&mut self) -> Review {
        self.situation.now = self.situation.now + OVERLOAD_REVIEW_INTERVAL;
        self.limit.review(self.situation)
    }

    /// Lets 25 requests end that have found this position, and returns the limit after the next review.
    fn serve(&mut self, position: u32, waited_ms: u64) -> Option<u32> {
        for _ in 0..25 {
            self.limit.measure(wait(position, Duration::from_millis(waited_ms)));
        }
        self.review();
        self.limit.positions()
    }

    fn begins_limit(mut self, waited_ms: u64) -> bool {
        (0..4).any(|_| self.serve(100, waited_ms).is_some())
    }
}

#[test]
fn a_limit_needs_a_timeout_that_nearly_all_clients_have() {
    for (given_up, patient, begins) in [(8, 0, true), (7, 0, false), (100, 24, true), (100, 25, false)] {
        let mut story = Story::after(given_up);
        for _ in 0..patient {
            story.limit.on_answered(2 * TIMEOUT);
        }
        assert_eq!(story.begins_limit(1000), begins, "{given_up}, {patient}");
    }
}

#[test]
fn an_answer_that_crosses_its_clients_departure_shows_no_patience() {
    let mut story = Story::after(100);
    for _ in 0..100 {
        story.limit.on_answered(TIMEOUT + Duration::from_millis(10));
    }
    assert!(story.begins_limit(1000));
}

#[test]
fn only_the_time_beyond_the_distance_begins_a_limit() {
    for (distance_ms, waited_ms, begins) in
        [(0, 490, false), (0, 510, true), (400, 690, false), (400, 710, true), (2000, 2990, false), (2000, 3010, true)]
    {
        let mut story = Story::after(GIVEN_UP_MIN);
        story.situation.distance = Duration::from_millis(distance_ms);
        assert_eq!(story.begins_limit(waited_ms), begins, "{distance_ms}, {waited_ms}");
    }
}

#[test]
fn a_request_that_began_at_a_longer_distance_was_not_queued_for_that() {
    let mut story = Story::limited();
    story.limit.measure(Wait { distance: 3 * TIMEOUT, ..wait(50, 3 * TIMEOUT) });
    story.review();
    assert_eq!(story.limit.positions(), Some(112));
}

#[test]
fn a_stall_and_a_backlog_that_drains_begin_no_limit() {
    let mut story = Story::after(GIVEN_UP_MIN);
    story.situation.is_stalled = true;
    assert!(!story.begins_limit(1000));

    let mut story = Story::after(GIVEN_UP_MIN);
    for _ in 0..4 {
        story.situation.in_progress -= 25;
        assert_eq!(story.serve(200, 1000), None);
        assert!(story.limit.is_backlogged());
    }
}

#[test]
fn a_backlog_that_has_grown_since_the_first_departure_begins_a_limit_if_pings_have_had_time() {
    for (timeout_ms, backlog, begins) in [(1000, 200, true), (1000, 201, false), (499, 200, false)] {
        let mut story = Story::after_backlog(GIVEN_UP_MIN, Duration::from_millis(timeout_ms), backlog);
        assert_eq!(story.serve(100, 1000).is_some(), begins, "{timeout_ms}, {backlog}");
    }
}

#[test]
fn answers_from_memory_hardly_change_the_limit() {
    let mut story = Story::limited();
    for _ in 0..10_000 {
        story.limit.measure(wait(60, Duration::from_micros(1)));
    }
    assert_eq!(story.serve(60, 750), Some(45));
}

#[test]
fn a_long_queue_affords_no_more_than_it_serves() {
    let mut story = Story::limited();
    for limit in [56, 23] {
        for request in 0..100 {
            story.limit.measure(Wait { was_served: request < 10, ..wait(500, TIMEOUT) });
        }
        story.review();
        assert_eq!(story.limit.positions(), Some(limit));
    }
}

#[test]
fn a_limit_at_its_upper_bound_lasts_although_its_queue_is_short() {
    let mut story = Story::limited();
    assert!((0..20).all(|_| story.serve(1000, 100).is_some()));
}

#[test]
fn a_short_queue_raises_the_limit_and_low_demand_does_not_lower_it() {
    let mut story = Story::limited();
    assert_eq!([story.serve(1, 200), story.serve(50, 400), story.serve(50, 1)], [Some(56), Some(69), Some(94)]);
    for _ in 0..1000 {
        story.limit.measure(wait(50, Duration::from_millis(1)));
    }
    assert_eq!(story.serve(50, 1), Some(4 * 94), "many quick answers allow a fourfold rise");
}

#[test]
fn a_limit_ends_when_the_queue_has_been_short_for_the_timeout_and_a_second() {
    let mut story = Story::limited();
    assert!((0..20).all(|_| story.serve(50, 300).is_some()));
    assert_eq!((0..20).position(|_| story.serve(50, 200).is_none()), Some(7));
    assert!(!story.limit.is_observing());
}

#[test]
fn slow_requests_at_the_first_positions_cast_doubt_on_the_distance() {
    for (position, doubts) in [(2, true), (3, false)] {
        let mut story = Story::limited();
        story.limit.measure(wait(position, TIMEOUT));
        assert_eq!(story.review().doubts_distance, doubts);
    }
}

#[test]
fn a_limit_ends_when_the_clients_of_two_probes_in_a_row_stay() {
    for (stays, is_limited) in [(&[true, false, true][..], true), (&[true, true], false)] {
        let mut story = Story::limited();
        for &stays in stays {
            while !story.limit.try_probe(story.situation.now, CONNECTION) {
                story.serve(50, 500);
            }
            if !stays {
                story.limit.on_probe_given_up(story.situation.now, CONNECTION);
            }
            while story.limit.is_probing(CONNECTION) {
                story.serve(50, 500);
            }
        }
        assert_eq!(story.limit.positions().is_some(), is_limited);
    }
}

#[test]
fn a_connection_that_has_been_patient_is_admitted_beyond_the_limit() {
    let limit = Story::limited().limit;
    assert!(limit.admits(56, Duration::ZERO) && !limit.admits(57, TIMEOUT) && limit.admits(57, 2 * TIMEOUT));
}
