//! Tests of single rules of the order and of the estimator.

use std::time::Duration;

use crate::base::time::Instant;
use crate::rt::disk::latency::Window;
use crate::rt::disk::limit::Estimator;
use crate::rt::disk::order::{DiskOrder, Limit, Priority};
use crate::rt::disk::state::DiskState;
use crate::rt::disk::{DiskLimits, DiskSettings, IoClass};

const SMALL: usize = 4 << 10;
const LIMIT: Limit = Limit::Estimated { rate: 1000.0, holds_reads: true };
const WINDOW_MS: u64 = 20;

fn at(ms: u64) -> Instant {
    Instant(0) + Duration::from_millis(10_000 + ms)
}

#[test]
fn a_transfer_waits_only_if_a_more_important_class_has_lately_used_the_disk() {
    for (earlier, later, after_ms, waits) in [
        (IoClass::Log, Priority::Read, 1000, true),
        (IoClass::Log, Priority::Read, 4000, false),
        (IoClass::Background, Priority::Read, 0, false),
        (IoClass::Warming, Priority::Read, 1000, true),
        (IoClass::Log, Priority::Background, 1000, true),
        (IoClass::Read, Priority::Background, 1000, true),
        (IoClass::Read, Priority::Background, 4000, false),
        (IoClass::Warming, Priority::Background, 0, false),
    ] {
        let mut order = DiskOrder::default();
        match Priority::of(earlier, false, true) {
            Some(priority) => drop(order.enqueue(at(0), priority, SMALL)),
            None => order.begin_log(at(0), LIMIT, SMALL),
        }
        let tickets: Vec<_> = (0..100).map(|_| order.enqueue(at(after_ms), later, SMALL)).collect();
        let pause = order.poll(at(after_ms), LIMIT, tickets[99]);
        assert_eq!(pause.is_some(), waits, "{later:?} {after_ms} ms after {earlier:?}");
    }
}

#[test]
fn transfers_get_their_turns_in_the_order_of_arrival_whichever_asks_first() {
    let mut order = DiskOrder::default();
    order.begin_log(at(0), LIMIT, SMALL);
    let tickets: Vec<_> = (0..100).map(|_| order.enqueue(at(0), Priority::Read, SMALL)).collect();
    for ms in [0, 20, 50] {
        let waits: Vec<bool> =
            tickets.iter().rev().map(|ticket| order.poll(at(ms), LIMIT, *ticket).is_some()).collect();
        assert!(waits[0] && !waits[99 - ms as usize], "after {ms} ms");
        assert!(waits.iter().rev().is_sorted(), "after {ms} ms");
    }
}

/// Offers a disk 3,000 units a second for 20 s. `disk` gets the millisecond and the allowed rate, and returns the
/// delivered rate and the queue in milliseconds. Returns the milliseconds at which a limit has held reads back.
fn times_held(disk: impl Fn(u64, f64) -> (f64, Option<u64>)) -> Vec<u64> {
    let mut estimator = Estimator::default();
    let mut times = Vec::new();
    for ms in (0..20_000).step_by(WINDOW_MS as usize) {
        let allowed = match estimator.limit() {
            Some(Limit::Estimated { rate, holds_reads: true }) => rate.min(3000.0),
            _ => 3000.0,
        };
        let has_held = allowed < 3000.0;
        let (delivered, queue_ms) = disk(ms, allowed);
        let queue = queue_ms.map(Duration::from_millis);
        let window = Window {
            length: Duration::from_millis(WINDOW_MS),
            delivered,
            queue,
            is_measured: true,
            late_latency: None,
        };
        estimator.observe(at(ms), window, has_held);
        times.extend(has_held.then_some(ms));
    }
    times
}

#[test]
fn a_limit_stays_only_if_it_shortens_the_queue_and_is_otherwise_tried_ever_more_rarely() {
    let helps = times_held(|_, allowed| (allowed, Some(if allowed < 3000.0 { 4 } else { 10 })));
    assert!(helps.len() > 950, "{helps:?}");

    let is_vain = times_held(|_, allowed| (allowed, Some(10)));
    let pauses: Vec<u64> =
        is_vain.windows(2).map(|pair| (pair[1] - pair[0]) / 1000).filter(|pause| *pause > 0).collect();
    assert_eq!(pauses, [3, 6]);
    assert!(is_vain.len() < 60, "{is_vain:?}");
}

#[test]
fn a_limit_that_has_helped_gets_one_more_trial_at_a_lower_rate() {
    // The first limit, 2,700, halves the queue for a second. After that, the queue stays unless the rate is lower.
    for (helpful_rate, is_kept) in [(2600.0, true), (1000.0, false)] {
        let times = times_held(|ms, allowed| {
            let helps = allowed < if ms < 1000 { 3000.0 } else { helpful_rate };
            (allowed, Some(if helps { 4 } else { 10 }))
        });
        // One trial fails at 1.2 s, and the next ends a quarter of a second later.
        assert!(times.contains(&1300), "{times:?}");
        assert_eq!(times.contains(&1500), is_kept, "{times:?}");
    }
}

#[test]
fn a_queue_that_grows_under_a_limit_lowers_it_before_the_trial_ends() {
    let mut estimator = Estimator::default();
    let mut observe = |index: u64, delivered, queue_ms: Option<u64>| {
        let queue = queue_ms.map(Duration::from_millis);
        let window = Window {
            length: Duration::from_millis(WINDOW_MS),
            delivered,
            queue,
            is_measured: true,
            late_latency: None,
        };
        let drain = estimator.observe(at(index * WINDOW_MS), window, estimator.limit().is_some());
        (drain, estimator.limit().map(|limit| limit.rate().round()))
    };
    for index in 0..100 {
        observe(index, 3000.0, None);
    }
    observe(100, 3000.0, Some(5));
    assert_eq!(observe(101, 3000.0, Some(5)).1, Some(2700.0));
    // The disk has spent its saved budget, and delivers less than the limit.
    let (drain, rate) = observe(102, 2500.0, Some(15));
    assert_eq!(drain, Some(Duration::from_millis(10)));
    assert_eq!(rate, Some(2475.0));
}

#[test]
fn short_slowdowns_hold_no_reads_back() {
    let times = times_held(|ms, allowed| if ms % 1000 >= 700 { (1000.0, Some(10)) } else { (allowed, None) });
    assert_eq!(times, [0; 0]);
}

#[test]
fn pauses_that_come_at_any_rate_do_not_keep_a_limit_low() {
    for (period_ms, queue_ms) in [(300, 3), (1000, 3), (1000, 50), (2000, 50)] {
        let mut estimator = Estimator::default();
        let mut last_rates = Vec::new();
        for ms in (0..30_000).step_by(WINDOW_MS as usize) {
            let demand = if ms < 5000 { 1000.0 } else { 10_000.0 };
            let delivered = estimator.limit().map_or(demand, |limit| limit.rate().min(demand));
            let queue = (ms % period_ms < 3 * WINDOW_MS).then_some(Duration::from_millis(queue_ms));
            let window = Window {
                length: Duration::from_millis(WINDOW_MS),
                delivered,
                queue,
                is_measured: true,
                late_latency: None,
            };
            estimator.observe(at(ms), window, delivered < demand);
            last_rates.extend((ms >= 20_000).then_some(delivered));
        }
        let mean = last_rates.iter().sum::<f64>() / last_rates.len() as f64;
        assert!(mean >= 9000.0, "{mean} with a queue of {queue_ms} ms every {period_ms} ms");
    }
}

#[test]
fn very_high_stated_limits_count_as_none() {
    for (operations_per_second, megabytes, is_limited) in
        [(200_000, 2000, false), (200_000, 125, true), (3000, 2000, true)]
    {
        let mut state = DiskState::default();
        let limits = Some(DiskLimits { operations_per_second, bytes_per_second: megabytes << 20 });
        state.configure(DiskSettings { limits, ..DiskSettings::default() });
        assert_eq!((state.limit().is_some(), state.is_slow()), (is_limited, is_limited), "{limits:?}");
    }
}
