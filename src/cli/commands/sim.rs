//! `kvstore sim`: runs the simulated clusters of `tests/sim` from the command line.
//!
//! Exit codes: 0 no guarantee was violated, 1 one was, 2 usage.
//!
//! - `-seed N` runs one seed, and prints its plan and totals. If a guarantee is violated, it prints the violation, the
//!   plan and the last steps, and exits with 1.
//! - `-seeds A..B` runs a range of seeds in parallel, and prints their count and combined totals. At the first
//!   violation it prints the same details and the command that replays the seed, and exits with 1.
//!
//! A seed from a failed nightly run can thus be replayed without the sources or a compiler. The same binary and seed
//! give the same run on any host. A release build runs seeds several times as fast as a test build.

use std::cell::Cell;
use std::io::Write;
use std::ops::Range;
use std::process::ExitCode;

use crate::cli::args::Sim;
use crate::cli::print_to;
use crate::rt::jobs::{jobs_at_once, run_parallel};
use crate::sim;
use crate::sim::plan;
use crate::sim::report::Report;

/// A progress line is printed after every this many seeds.
const SEEDS_PER_LINE: u64 = 500;

thread_local! {
    /// The seed that this thread is running.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Runs the requested seeds.
pub fn run(request: Sim, out: &mut dyn Write) -> ExitCode {
    install_seed_panic_hook();
    match request {
        Sim::Seed(seed) => replay(seed, out),
        Sim::Seeds { seeds, jobs } => replay_all(seeds, jobs.unwrap_or_else(jobs_at_once), out),
    }
}

/// Runs one seed and prints the result.
fn replay(seed: u64, out: &mut dyn Write) -> ExitCode {
    match run_seed(seed) {
        Ok(report) => {
            let plan = plan::Plan::draw(seed, plan::NODES_MAX);
            print_to(out, &format!("{plan:?}\n{report:?}\n"));
            ExitCode::SUCCESS
        }
        Err(violation_text) => {
            print_to(out, &violation_text);
            ExitCode::FAILURE
        }
    }
}

/// Runs a range of seeds. Prints their count and totals, or the details of the first violation that is found.
fn replay_all(seeds: Range<u64>, jobs: usize, out: &mut dyn Write) -> ExitCode {
    let (mut sum, mut done, mut code) = (Report::default(), 0, ExitCode::SUCCESS);
    let count = seeds.end.saturating_sub(seeds.start);
    let work = |seed| (seed, run_seed(seed));
    run_parallel(seeds, jobs, work, |(seed, result)| {
        match result {
            Ok(report) => sum.add(&report),
            Err(violation_text) => {
                print_to(
                    out,
                    &format!("{violation_text}replay: {}\n", replay_command(seed)),
                );
                code = ExitCode::FAILURE;
                return false;
            }
        }
        done += 1;
        if done % SEEDS_PER_LINE == 0 && done < count {
            print_to(out, &format!("{done} of {count} seeds\n"));
        }
        true
    });
    if code == ExitCode::SUCCESS {
        print_to(
            out,
            &format!("{count} seeds, all kept their promises\n{sum:?}\n"),
        );
    }
    code
}

/// Runs one seed. The error describes the violated guarantee.
fn run_seed(seed: u64) -> Result<Report, String> {
    SEED.set(Some(seed));
    let result = sim::run_seed(seed);
    SEED.set(None);
    result.map_err(|violation| format!("{}\n", violation.0.trim_end()))
}

fn replay_command(seed: u64) -> String {
    format!("kvstore sim -seed {seed}")
}

/// Makes a panic print its seed and exit with 1. In a real node a panic aborts the process, but the simulator exists to
/// find bugs, so a seed that panics is reported like any other failed seed.
fn install_seed_panic_hook() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic_info| {
        previous_hook(panic_info);
        if let Some(seed) = SEED.get() {
            let plan = plan::Plan::draw(seed, plan::NODES_MAX);
            let text = format!(
                "SEED={seed}: {panic_info}\n{plan:?}\nreplay: {}\n",
                replay_command(seed)
            );
            print_to(&mut std::io::stdout(), &text);
            std::process::exit(1);
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::bugs::{Bug, inject};
    use crate::base::test_size::sized;

    fn capture(command: impl FnOnce(&mut dyn Write) -> ExitCode) -> (ExitCode, String) {
        let mut out = Vec::new();
        let code = command(&mut out);
        (code, String::from_utf8(out).expect("text"))
    }

    #[test]
    #[ignore = "long run"]
    fn a_run_is_reported_and_a_violation_is_a_failure() {
        let (code, text) = capture(|out| replay(0, out));
        assert_eq!(code, ExitCode::SUCCESS, "{text}");
        assert!(text.starts_with("Plan { seed: 0,"), "{text}");
        assert!(text.contains("\nReport { acked: "), "{text}");
        inject(Some(Bug::HintGetsNewVersion));
        // The first seed that triggers the bug changes whenever the messages between nodes change.
        let mut runs = (0..100).map(|seed| capture(|out| replay(seed, out)));
        let failure = runs.find(|(code, _)| *code == ExitCode::FAILURE);
        inject(None);
        let (_, text) = failure.expect("one of 100 seeds triggers the bug");
        assert!(text.starts_with("SEED="), "{text}");
        for part in ["\nPlan { ", "\nReport { ", "\nlast steps:\n"] {
            assert!(text.contains(part), "{text}");
        }
    }

    /// The panic hook ends the process, so this test runs itself in a child process.
    #[test]
    fn a_panic_is_a_failure_that_prints_its_seed() {
        const CHILD: &str = "KVSTORE_TEST_OF_A_PANIC";
        if std::env::var_os(CHILD).is_some() {
            install_seed_panic_hook();
            SEED.set(Some(5));
            panic!("as planned");
        }
        let program = std::env::current_exe().expect("it runs");
        let name = "cli::commands::sim::tests::a_panic_is_a_failure_that_prints_its_seed";
        let output = std::process::Command::new(program)
            .args([name, "--exact"])
            .env(CHILD, "1")
            .output()
            .expect("it runs again");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.code(), Some(1), "{text}");
        for part in [
            "SEED=5: ",
            "as planned",
            "\nPlan { seed: 5,",
            "\nreplay: kvstore sim -seed 5\n",
        ] {
            assert!(text.contains(part), "{part:?}: {text}");
        }
    }

    #[test]
    fn seeds_are_counted() {
        let count = sized(2, 6);
        let (code, text) = capture(|out| replay_all(3..3 + count, 2, out));
        assert_eq!(code, ExitCode::SUCCESS, "{text}");
        let (first, rest) = text.split_once('\n').expect("lines");
        assert_eq!(first, format!("{count} seeds, all kept their promises"));
        assert!(rest.starts_with("Report { acked: "), "{text}");
    }
}
