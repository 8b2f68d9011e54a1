//! Tests of when a limit begins, how high it is, and when it ends.

use super::evidence::GIVEN_UP_MIN;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(1);
const REVIEW: Duration = Duration::from_millis(250);
const RULES: Rules =
    Rules { positions_max: 1000, timeout_max: Duration::MAX, is_shared: false, serves_from_memory: false };

fn at(reviews: u32) -> Instant {
    Instant::default() + REVIEW * reviews
}

/// Returns a limit after one review, before which this many requests have ended in each way. The queue serves 100
/// requests a second.
fn reviewed(given_up: u32, quick: u32, patient: u32, is_stalled: bool) -> Limit {
    let mut limit = Limit::new(RULES);
    for _ in 0..given_up {
        limit.on_given_up(at(0), 100, TIMEOUT);
    }
    for _ in 0..25 {
        limit.on_served(100, TIMEOUT, false);
    }
    for _ in 0..quick {
        limit.on_served(100, Duration::from_micros(10), true);
    }
    for _ in 0..patient {
        limit.on_served(200, 2 * TIMEOUT, true);
    }
    limit.review(at(1), is_stalled);
    limit
}

#[test]
fn a_limit_begins_only_if_many_clients_give_up_and_few_are_patient() {
    for (given_up, quick, patient, is_stalled, begins) in [
        (16, 0, 0, false, true),
        (15, 0, 0, false, false),
        (100, 399, 0, false, true),
        (100, 400, 0, false, false),
        (100, 0, 24, false, true),
        (100, 0, 25, false, false),
        (100, 0, 0, true, false),
    ] {
        let limit = reviewed(given_up, quick, patient, is_stalled);
        assert_eq!(limit.is_limiting(), begins, "{given_up} {quick} {patient} {is_stalled}");
    }
}

#[test]
fn clients_that_give_up_one_by_one_begin_a_limit_unless_they_are_far_apart() {
    for (reviews_apart, begins) in [(2, true), (8, true), (10, false)] {
        let mut limit = Limit::new(RULES);
        for review in 0..=(GIVEN_UP_MIN - 1) * reviews_apart {
            let gives_up = review % reviews_apart == 0;
            if gives_up {
                limit.on_given_up(at(review), 100, TIMEOUT);
            }
            // The core has no reply between two clients.
            limit.review(at(review), !gives_up);
        }
        assert_eq!(limit.is_limiting(), begins, "{reviews_apart}");
    }
}

#[test]
fn answers_from_memory_do_not_hide_a_long_queue_of_reads() {
    for (serves_from_memory, position, answers, answer_ms, begins) in [
        (true, 16, 3000, 1, true),
        (false, 16, 3000, 1, false),
        (true, 15, 3000, 1, false),
        (true, 16, 3200, 1, false),
        (true, 16, 3000, 40, false),
    ] {
        let mut limit = Limit::new(Rules { serves_from_memory, ..RULES });
        for _ in 0..100 {
            limit.on_given_up(at(0), position, TIMEOUT);
        }
        for _ in 0..answers {
            limit.on_served(position, Duration::from_millis(answer_ms), true);
        }
        limit.review(at(1), false);
        assert_eq!(limit.is_limiting(), begins, "{serves_from_memory} {position} {answers} {answer_ms}");
    }
}

/// Returns a limit after one review, before which 100 requests have timed out and others were answered.
fn timed_out(answered: u32, was_one_overtaken: bool) -> Limit {
    let mut limit = Limit::new(RULES);
    for number in 0..100 {
        limit.on_timed_out(at(0), 100, TIMEOUT, was_one_overtaken && number == 0);
    }
    for _ in 0..answered {
        limit.on_served(100, TIMEOUT, true);
    }
    limit.review(at(1), false);
    limit
}

#[test]
fn timeouts_between_members_begin_a_limit_without_probes_if_answers_are_few_and_in_order() {
    for (answered, was_one_overtaken, begins) in
        [(0, false, true), (25, false, true), (26, false, false), (0, true, false)]
    {
        let mut limit = timed_out(answered, was_one_overtaken);
        assert_eq!(limit.is_limiting(), begins, "{answered} {was_one_overtaken}");
        assert!(!limit.on_refused(at(8), Some(Token(0))));
    }
}

#[test]
fn a_limit_ends_if_timeouts_go_on_beside_quick_answers() {
    for (quick_answers, last_timeout, stays) in [(0, 100, true), (5, 100, false), (5, 10, true)] {
        let mut limit = timed_out(0, false);
        for review in 2..100 {
            if review <= last_timeout && review % 4 == 0 {
                limit.on_timed_out(at(review), POSITIONS_MIN, TIMEOUT, false);
            }
            for _ in 0..quick_answers {
                limit.on_served(POSITIONS_MIN, TIMEOUT / 100, true);
            }
            limit.on_refused(at(review), None);
            limit.review(at(review), false);
        }
        assert_eq!(limit.is_limiting(), stays, "{quick_answers} {last_timeout}");
    }
}

#[test]
fn timeouts_keep_a_limit_at_its_minimum_only_until_an_answer_is_quick() {
    for (wait, stays) in [(TIMEOUT, true), (TIMEOUT / 5, false)] {
        let mut limit = timed_out(0, false);
        limit.on_served(1, wait, true);
        for review in 2..100 {
            limit.on_timed_out(at(review), POSITIONS_MIN, TIMEOUT, false);
            limit.on_refused(at(review), None);
            limit.review(at(review), false);
        }
        assert_eq!(limit.is_limiting(), stays, "{wait:?}");
    }
}

#[test]
fn requests_without_a_queue_are_no_evidence() {
    let mut limit = Limit::new(RULES);
    for _ in 0..100 {
        limit.on_given_up(at(0), POSITIONS_MIN, TIMEOUT);
    }
    assert!(!limit.is_observing());
}

#[test]
fn the_limit_is_half_a_timeout_of_work_however_many_quick_requests_there_are() {
    for quick in [0, 300] {
        let limit = reviewed(100, quick, 0, false);
        assert!(limit.admits(50, Duration::ZERO) && !limit.admits(52, Duration::ZERO), "{quick}");
        assert!(limit.admits(52, 2 * TIMEOUT) && !limit.admits(52, TIMEOUT));
    }
}

#[test]
fn a_shorter_timeout_of_the_node_lowers_the_limit() {
    let mut limit = reviewed(100, 0, 0, false);
    limit.rules.timeout_max = TIMEOUT / 2;
    for _ in 0..25 {
        limit.on_served(50, TIMEOUT / 2, true);
    }
    limit.review(at(2), false);
    assert!(limit.admits(25, Duration::ZERO) && !limit.admits(27, Duration::ZERO));
}

#[test]
fn a_limit_that_refuses_nothing_ends() {
    let mut limit = reviewed(100, 0, 0, false);
    limit.on_refused(at(4), None);
    limit.review(at(11), false);
    assert!(limit.is_limiting() && limit.admits(POSITIONS_MIN, Duration::ZERO));
    limit.review(at(12), false);
    assert!(!limit.is_limiting() && !limit.is_observing());
}

#[test]
fn a_limit_ends_if_its_requests_are_slow_without_a_queue_here_or_on_other_cores() {
    for is_shared in [false, true] {
        let mut limit = reviewed(100, 0, 0, false);
        limit.rules.is_shared = is_shared;
        for review in 2..100 {
            let admitted = (1..100).filter(|position| limit.admits(*position, Duration::ZERO));
            for position in admitted.collect::<Vec<_>>() {
                limit.on_served(position, TIMEOUT * 7 / 10, true);
            }
            limit.on_refused(at(review), None);
            limit.review(at(review), false);
        }
        assert_eq!(limit.is_limiting(), is_shared);
    }
}

#[test]
fn a_limit_ends_after_two_probes_in_a_row_whose_clients_have_stayed() {
    let mut limit = reviewed(100, 0, 0, false);
    assert!(!limit.on_refused(at(4), Some(Token(0))), "the evidence is fresh");
    for (number, stays) in [(1, true), (2, false), (3, true), (4, true)] {
        assert!(limit.is_limiting());
        let began = 10 * number;
        let connection = Token(number.into());
        assert!(limit.on_refused(at(began), Some(connection)) && !limit.on_refused(at(began), Some(Token(0))));
        for _ in 0..100 {
            limit.on_served(50, TIMEOUT / 2, true);
        }
        assert_eq!(limit.review(at(began + 5), false).probed, None);
        if !stays {
            limit.on_probe_given_up(at(began + 5), connection);
        }
        assert_eq!(limit.review(at(began + 6), false).probed, stays.then_some(connection));
        assert!(!limit.is_probing(connection));
    }
    assert!(!limit.is_limiting());
}
