//! Short runs in which clients repeat their writes with an `Idempotency-Key`.

use super::*;

/// Repeated writes of all kinds, beside a client that sends none twice.
const MIXED: &[&str] = &["repeats: ?", "repeats: ?", "repeats: ?", "?"];
/// Repeated writes that commit in groups.
const CROWD: &[&str] = &["crowd: repeats: %a", "crowd: repeats: %a", "crowd: repeats: +a ~b", "crowd: repeats: +a ^b"];
/// Repeated writes whose keys get plain writes.
const OVERWRITTEN: &[&str] = &["repeats: +a +b", "crowd: repeats: %a", "crowd: repeats: %a", "=a; b; a"];

#[test]
#[ignore = "long run"]
fn repeated_writes_have_one_effect_and_one_answer() {
    let mut repeated = 0;
    // No member can go back to the previous release after the first receipt.
    let seeds = (0..).filter(|seed| !plan(*seed, 3).mixes_releases());
    for seed in seeds.take(sized(1, 5)) {
        for (nodes, fault) in [(1, Fault::Crash), (3, Fault::Crash), (3, Fault::Pause), (3, Fault::DelayAndReset)] {
            for scripts in [MIXED, CROWD, OVERWRITTEN] {
                let plan = Plan { bursts: sized(8, 25), cores_max: 2, ..plan(seed, nodes) };
                let report =
                    run(&plan, fault, scripts).unwrap_or_else(|violation| panic!("{fault:?}: {}", violation.0));
                repeated += report.deduplicated;
            }
        }
    }
    assert!(repeated > 50, "{repeated}");
}

#[test]
#[ignore = "long run"]
fn injected_bugs_in_repeated_writes_are_caught() {
    let different = "different answers";
    let cases: [(Bug, &str, &[&str]); 8] = [
        (Bug::UntilIgnored, "was evaluated", &["repeats: %a"; 2]),
        (Bug::UntilCheckedOnArrival, different, &["crowd: repeats: +a +b", "crowd: repeats: +a +b", "+b +a", "+a"]),
        (Bug::ReceiptHasNoMargin, different, &["repeats: %a"; 2]),
        (Bug::RejectionHasNoReceipt, different, &["repeats: +a ^b", "+c ~b"]),
        (Bug::GroupIgnoresOwnReceipts, different, CROWD),
        (Bug::LocksNotRaised, "no serial order", OVERWRITTEN),
        (Bug::TooLateTakenForNotApplied, "no serial order", &["repeats late: %a; a"]),
        (Bug::RepeatedWithoutKey, different, &["repeats: =a"]),
    ];
    for (bug, symptom, scripts) in cases {
        let run_seed = |seed| run(&Plan { replication_factor: 1, ..plan(seed, 3) }, Fault::Delay, scripts);
        assert_shows(bug, symptom, run_seed);
    }
}
