//! Runs with the timing that exposes each wrong shortcut of the fast paths.

use super::*;

/// Writers and readers of one key.
const ONE_KEY: &[&str] = &["=a; a", "=a; a", "=a; a; a", "a", "a", "a"];
/// The same, with transactions that build on the writes.
const ONE_KEY_WITH_ROUNDS: &[&str] = &["=a; a", "=a; a", "=a", "+a; a", "+a", "a"];
/// Transactions that abort each other.
const DEADLOCKS: &[&str] = &["+a +b", "+b +c", "+c +a", "+a +c", "+b +a"];

fn write_one_key(seed: u64, nodes: u16, scripts: &[&'static str]) -> Result<Report, Violation> {
    run(&Plan { bursts: sized(20, 100), ..plan(seed, nodes) }, Fault::DelayAndSkew, scripts)
}

#[test]
#[ignore = "long run"]
fn fast_writes_are_linearizable_whatever_the_clocks_say() {
    let mut sum = Report::default();
    for seed in 0..sized(1, 20) {
        for (nodes, scripts) in [(2, ONE_KEY), (3, ONE_KEY), (3, ONE_KEY_WITH_ROUNDS)] {
            sum.add(&write_one_key(seed, nodes, scripts).unwrap_or_else(|violation| panic!("{}", violation.0)));
        }
    }
    assert!(sum.fast_writes > sized(20, 2_000) && sum.fast_writes_renumbered >= sized(0, 50), "{sum:?}");
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_fast_writes_are_caught() {
    for bug in [Bug::DeclinedVersionKept, Bug::RestartedAfterOneDecline, Bug::OwnCopyLoggedAtOnce] {
        assert_caught_by(bug, |seed| write_one_key(seed, 3, ONE_KEY));
    }
}

#[test]
#[ignore = "long run"]
fn the_injected_confirmation_by_one_of_four_peers_is_caught() {
    assert_caught_by(Bug::OnePeerConfirmsForAll, |seed| write_one_key(seed, 5, ONE_KEY));
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_fast_commits_are_caught() {
    for bug in [Bug::BallotFitsBelowFastCommit, Bug::FastCommitVersionFromClock, Bug::FastCommitIgnoresPromises] {
        assert_caught(bug, 3, Fault::Delay, DEADLOCKS);
    }
}

/// Increments beside plain writes and reads.
const COUNTERS: &[&str] = &["%a; a", "%a; %b", "=a; a; %b", "%b; b; a"];
/// A transaction whose intents plain writes replace.
const OVERWRITTEN: &[&str] = &["+a +b", "=a; b; a", "=b; a; b"];
/// A transaction that reads a key which plain writes change.
const READ_CHANGED: &[&str] = &["+a b", "=b; a", "+c b"];
/// Each transaction writes what the other reads.
const WRITE_SKEW: &[&str] = &["+a b", "+b a"];

/// The even seeds do not avoid busy keys, so most of their requests try a fast path.
fn run_fast(seed: u64, fault: Fault, scripts: &[&'static str]) -> Result<Report, Violation> {
    run(&Plan { bursts: sized(20, 60), cores_max: 2, ..plan(2 * seed, 3) }, fault, scripts)
}

#[test]
#[ignore = "long run"]
fn fast_rounds_and_fast_transactions_are_serializable() {
    let mut sum = Report::default();
    for seed in crate::node::tests::sim_seeds(6) {
        for (fault, scripts) in [
            (Fault::DelayAndSkew, COUNTERS),
            (Fault::DelayAndReset, COUNTERS),
            (Fault::Crash, COUNTERS),
            (Fault::DelayAndSkew, OVERWRITTEN),
            (Fault::DelayAndReset, READ_CHANGED),
            (Fault::Delay, WRITE_SKEW),
        ] {
            let report = run_fast(seed, fault, scripts);
            sum.add(&report.unwrap_or_else(|violation| panic!("SEED={seed} {fault:?}: {}", violation.0)));
        }
    }
    eprintln!("{sum:?}");
    assert!(sum.fast_rounds > 50 && sum.fast_rounds_declined > 0 && sum.fast_transactions_validated > 0, "{sum:?}");
}

#[test]
#[ignore = "long run"]
fn the_injected_apply_with_a_version_from_the_clock_is_caught() {
    assert_caught_by(Bug::ApplyVersionFromClock, |seed| run_fast(seed, Fault::DelayAndSkew, OVERWRITTEN));
}
