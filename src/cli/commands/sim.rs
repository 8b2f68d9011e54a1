//! `kvstore sim`: runs simulated clusters from the command line.
//!
//! Exit codes: 0 no guarantee was violated, 1 one was or an excuse has become common, 2 usage.
//!
//! - `-seed N` runs one seed, and prints its plan and totals. If a guarantee is violated, it prints the violation, the
//!   plan and the last steps, and exits with 1.
//! - `-seeds A..B` runs a range of seeds in parallel, and prints their count and combined totals. At the first
//!   violation it prints the same details and the command that replays the seed, and exits with 1.
//! - With `-keep-going`, all seeds run, and the failed ones are listed at the end.
//!
//! A seed from a failed nightly run can thus be replayed without the sources or a compiler. The same binary and seed
//! give the same run on any host. A release build runs seeds several times as fast as a test build.

use std::cell::Cell;
use std::io::Write;
use std::ops::Range;
use std::process::{ExitCode, Output};

use crate::cli::args::{ArgError, Command, Help, usage_error};
use crate::cli::{StartError, print_to};
use crate::rt::jobs::{jobs_at_once, run_parallel};
use crate::rt::threaded::process::run_own_program;
use crate::sim;
use crate::sim::excuses::common_excuse;
use crate::sim::report::Report;

/// A progress line is printed after every this many seeds.
const SEEDS_PER_LINE: u64 = 500;
/// In a shorter range, one unusual seed could make an excuse look common.
const SEEDS_FOR_CEILINGS_MIN: u64 = 300;
/// How far an excuse may exceed its ceiling by chance.
const EXCUSE_MARGIN: u64 = 30;
/// The maximum number of threads. No host benefits from more.
const JOBS_MAX: u64 = 1024;

thread_local! {
    /// The seed that this thread is running.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

#[derive(clap::Args)]
pub(in crate::cli) struct Sim {
    /// run this seed, and print its plan and totals
    #[arg(long, value_name = "number", value_parser = number)]
    seed: Option<u64>,
    /// run these seeds, excluding the end; stop at the first violation
    #[arg(long, value_name = "first..end", value_parser = range)]
    seeds: Option<Range<u64>>,
    /// with -seeds: number of threads [one per CPU]
    #[arg(long, value_name = "number", value_parser = number)]
    jobs: Option<u64>,
    /// with -seeds: run all seeds, and list every violation and panic
    #[arg(long)]
    keep_going: bool,
}

impl Command for Sim {
    const HELP: Help = Help {
        usage: &[("kvstore sim -seed 72", ""), ("kvstore sim -seeds 0..3000 [-jobs 2] [-keep-going]", "")],
        about: "Runs simulated clusters with injected faults, and checks the guarantees. It uses no real disk or \
                network. The same program and seed always give the same run.",
        notes: &["Exit codes: 0 no guarantee was violated, 1 one was, 2 usage"],
        hint: "kvstore sim -seed 72, or kvstore sim -seeds 0..3000 [-jobs 2]",
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let out = &mut std::io::stdout();
        install_seed_panic_hook();
        match (self.seed, self.seeds) {
            (Some(seed), None) => Ok(replay(seed, out)),
            (None, Some(seeds)) => {
                let jobs = self.jobs.map_or_else(jobs_at_once, |jobs| jobs.clamp(1, JOBS_MAX) as usize);
                let run = if self.keep_going { run_in_child } else { run_here };
                Ok(replay_all(seeds, jobs, self.keep_going, run, out))
            }
            _ => Err(usage_error("sim needs a -seed or -seeds")),
        }
    }

    fn explain(error: ArgError) -> StartError {
        error.with_usage_as_hint()
    }
}

fn number(text: &str) -> Result<u64, &'static str> {
    text.parse().map_err(|_| "a number")
}

fn range(text: &str) -> Result<Range<u64>, &'static str> {
    let range = text.split_once("..").and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?));
    range.filter(|range: &Range<u64>| !range.is_empty()).ok_or("a range")
}

/// Runs one seed and prints the result.
fn replay(seed: u64, out: &mut dyn Write) -> ExitCode {
    match run_here(seed) {
        Ok(report) => {
            let plan = sim::describe_seed(seed);
            print_to(out, &format!("{plan}\n{report:?}\n"));
            ExitCode::SUCCESS
        }
        Err(violation_text) => {
            print_to(out, &violation_text);
            ExitCode::FAILURE
        }
    }
}

/// Runs a range of seeds with `run`. Prints the details of each failure and, if all seeds have run, their count and the
/// totals of those that passed.
fn replay_all(
    seeds: Range<u64>,
    jobs: usize,
    keeps_going: bool,
    run: fn(u64) -> Result<Report, String>,
    out: &mut dyn Write,
) -> ExitCode {
    let mut sum = Report::default();
    let mut done = 0;
    let mut failed = Vec::new();
    let count = seeds.end.saturating_sub(seeds.start);
    let work = |seed| (seed, run(seed));
    run_parallel(seeds, jobs, work, |(seed, result)| {
        match result {
            Ok(report) => sum.add(&report),
            Err(details) => {
                print_to(out, &(details + &replay_line(seed)));
                failed.push(seed);
                if !keeps_going {
                    return false;
                }
            }
        }
        done += 1;
        if done % SEEDS_PER_LINE == 0 && done < count {
            print_to(out, &format!("{done} of {count} seeds\n"));
        }
        true
    });
    if failed.is_empty() {
        print_to(out, &format!("{count} seeds, all kept their promises\n{sum:?}\n"));
        let Some(common) = common_excuse(sum, EXCUSE_MARGIN).filter(|_| count >= SEEDS_FOR_CEILINGS_MIN) else {
            return ExitCode::SUCCESS;
        };
        print_to(out, &format!("but an excuse has become common: {common}\n"));
        return ExitCode::FAILURE;
    }
    if keeps_going {
        failed.sort_unstable();
        let verdict = format!("{} failed: {failed:?}", failed.len());
        print_to(out, &format!("{count} seeds, {verdict}\n{sum:?}\n"));
    }
    ExitCode::FAILURE
}

/// Runs one seed on this thread. The error describes the violated guarantee.
fn run_here(seed: u64) -> Result<Report, String> {
    SEED.set(Some(seed));
    let result = sim::run_seed(seed);
    SEED.set(None);
    result.map_err(|violation| format!("{}\n", violation.0.trim_end()))
}

/// Runs one seed in a process of its own, because a release build cannot go on after a panic.
fn run_in_child(seed: u64) -> Result<Report, String> {
    let output = run_own_program(&["sim", "-seed", &seed.to_string()])
        .map_err(|error| format!("SEED={seed}: no process can be started: {error}\n"))?;
    child_result(seed, &output)
}

/// Interprets the output of `kvstore sim -seed`.
fn child_result(seed: u64, output: &Output) -> Result<Report, String> {
    let text = String::from_utf8_lossy(&output.stdout);
    if text.starts_with("SEED=") {
        return Err(text.trim_end_matches(&replay_line(seed)).to_owned());
    }
    let report = text.lines().last().and_then(Report::parse);
    report.filter(|_| output.status.success()).ok_or_else(|| {
        let status = output.status;
        let errors = String::from_utf8_lossy(&output.stderr);
        format!("SEED={seed}: the process ended with {status}\n{errors}")
    })
}

fn replay_line(seed: u64) -> String {
    format!("replay: kvstore sim -seed {seed}\n")
}

/// Makes a panic print its seed and exit with 1. In a real node a panic aborts the process, but the simulator exists to
/// find bugs, so a seed that panics is reported like any other failed seed.
fn install_seed_panic_hook() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic_info| {
        previous_hook(panic_info);
        if let Some(seed) = SEED.get() {
            let plan = sim::describe_seed(seed);
            let text = format!("SEED={seed}: {panic_info}\n{plan}\n{}", replay_line(seed));
            print_to(&mut std::io::stdout(), &text);
            std::process::exit(1);
        }
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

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
        inject(Some(Bug::LastArrivalWins));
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
        for part in ["SEED=5: ", "as planned", "\nPlan { seed: 5,", "\nreplay: kvstore sim -seed 5\n"] {
            assert!(text.contains(part), "{part:?}: {text}");
        }
    }

    #[test]
    fn keep_going_lists_violations_panics_and_killed_processes() {
        let run = |seed| {
            let report = Report { acked: 7, ..Report::default() };
            let (status, text) = match seed {
                1 => (1 << 8, "SEED=1: lost\n".to_owned()),
                2 => (1 << 8, format!("SEED=2: panicked\n{}", replay_line(2))),
                3 => (9, String::new()),
                _ => (0, format!("Plan\n{report:?}\n")),
            };
            let output = Output { status: ExitStatusExt::from_raw(status), stdout: text.into(), stderr: Vec::new() };
            child_result(seed, &output)
        };
        let first = "SEED=1: lost\nreplay: kvstore sim -seed 1\n";
        let stopped = capture(|out| replay_all(0..5, 1, false, run, out));
        assert_eq!(stopped, (ExitCode::FAILURE, first.to_owned()));
        let (code, text) = capture(|out| replay_all(0..5, 1, true, run, out));
        assert_eq!(code, ExitCode::FAILURE);
        let expected = format!(
            "{first}SEED=2: panicked\nreplay: kvstore sim -seed 2\n\
             SEED=3: the process ended with signal: 9 (SIGKILL)\nreplay: kvstore sim -seed 3\n\
             5 seeds, 3 failed: [1, 2, 3]\nReport {{ acked: 14, "
        );
        assert!(text.starts_with(&expected), "{text}");
    }

    #[test]
    #[ignore = "long run"]
    fn seeds_are_counted() {
        let count = sized(2, 6);
        let (code, text) = capture(|out| replay_all(3..3 + count, 2, false, run_here, out));
        assert_eq!(code, ExitCode::SUCCESS, "{text}");
        let (first, rest) = text.split_once('\n').expect("lines");
        assert_eq!(first, format!("{count} seeds, all kept their promises"));
        assert!(rest.starts_with("Report { acked: "), "{text}");
    }
}
