//! Runs with the timing that exposes each wrong shortcut of fast writes and fast commits.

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
