//! `kvstore bench compare a.json b.json`: prints a table of the differences between two runs of the load generator.
//!
//! If a condition such as `-fail-if 'p99>+10%'` holds by more than noise, the command names it and exits with code 4.
//! If no condition does, the exit code is 0.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use crate::base::text;
use crate::cli::args::{Command, Help, usage_error};
use crate::cli::config::paths::check_input_path;
use crate::cli::{StartError, write_output};
use crate::load::report::fail_if::{FailIf, TriggeredCondition};
use crate::load::report::json::Report;
use crate::load::report::{compare, fail_if, json};
use crate::rt::blocking_fs;

/// The maximum size of a report. One second of a run takes about 250 bytes, so this is enough for three days.
const REPORT_BYTES_MAX: u64 = 64 << 20;

/// The exit code when a `-fail-if` condition holds.
const EXIT_FAILED: u8 = 4;

const USAGE: &str = "kvstore bench compare a.json b.json [-fail-if 'p99>+10%,rate<-5%,failed>0']";

#[derive(clap::Args)]
pub(in crate::cli) struct Compare {
    files: Vec<String>,
    /// exit with code 4 if one of these holds by more than noise; may be repeated
    #[arg(long = "fail-if", value_name = "conditions", value_parser = conditions)]
    conditions: Vec<Conditions>,
}

/// The value of one `-fail-if`.
type Conditions = Vec<FailIf>;

impl Command for Compare {
    const HELP: Help = Help {
        usage: &[(USAGE, "")],
        about: "Prints the differences between two runs that kvstore bench -json has recorded.",
        notes: &["Exit codes: 0 done, 1 a file cannot be read, 2 usage, 4 a -fail-if condition holds"],
        hint: USAGE,
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        compare(&self, &mut std::io::stdout())
    }
}

fn conditions(text: &str) -> Result<Conditions, StartError> {
    fail_if::parse(text).map_err(|bad| usage_error(format!("-fail-if {text:?}, {bad}")))
}

fn compare(options: &Compare, out: &mut dyn Write) -> Result<ExitCode, StartError> {
    let [a, b] = &options.files[..] else {
        return Err(usage_error(format!("compare needs two files, not {}", options.files.len())));
    };
    let (a, b) = (read(a)?, read(b)?);
    let mut text = compare::compare(&a, &b);
    let conditions = options.conditions.iter().flatten();
    let held: Vec<TriggeredCondition> = conditions.filter_map(|of| of.holds(&a, &b)).collect();
    for TriggeredCondition { fails, why } in &held {
        let word = if *fails { "failed" } else { "not failed" };
        text.push_str(&format!("{word}: {why}\n"));
    }
    write_output(out, &text)?;
    Ok(if held.iter().any(|held| held.fails) { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
}

fn read(file: &str) -> Result<Report, StartError> {
    let refused = |why: String| {
        StartError::new(format!("{file:?}: {why}"), "compare reads what kvstore bench -json file has written")
    };
    check_input_path(Path::new(file))?;
    let bytes = blocking_fs::read_within(Path::new(file), REPORT_BYTES_MAX);
    let bytes = bytes.map_err(|error| refused(error.to_string()))?;
    let bytes = bytes.ok_or_else(|| refused("there is no such file".to_owned()))?;
    let report = text::decode(&bytes);
    if report.is_damaged {
        return Err(refused("it is not valid text".to_owned()));
    }
    json::read(report.text.as_bytes()).map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::command::parse;

    fn compared(line: &str) -> Result<(ExitCode, String), StartError> {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/bench");
        let argv: Vec<String> = line.split_whitespace().map(|word| word.replace('@', &format!("{golden}/"))).collect();
        let mut out = Vec::new();
        let code = compare(&parse(&argv)?, &mut out)?;
        Ok((code, String::from_utf8(out).expect("text")))
    }

    #[test]
    fn two_reports_are_compared() {
        let (code, text) = compared("@closed.json @paced.json").expect("two reports");
        assert_eq!(code, ExitCode::SUCCESS, "{text}");
        assert!(text.contains("\nrate "), "{text}");
        for line in [
            "-fail-if p99>+10%,max<-1% @closed.json @paced.json",
            "@closed.json -fail-if failed>100 @paced.json -fail-if=p99>+10%",
        ] {
            let (code, text) = compared(line).expect("two reports");
            assert_eq!(code, ExitCode::from(4), "{text}");
            let failed: Vec<&str> = text.lines().filter(|line| line.starts_with("failed:")).collect();
            assert_eq!(failed.len(), 1, "{text}");
            assert!(failed[0].starts_with("failed: p99>+10%: p99 changed by +"), "{text}");
        }
    }

    /// A writer that fails every write, as `/dev/full` does.
    struct FailingWriter(std::io::ErrorKind);

    impl Write for FailingWriter {
        fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_failure_to_write_the_comparison_is_an_error() {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/bench/closed.json");
        let flags = parse(&[golden, golden]).unwrap();
        let full = compare(&flags, &mut FailingWriter(std::io::ErrorKind::StorageFull));
        assert_eq!(full.expect_err("nothing was written").exit, 1);
        let gone = compare(&flags, &mut FailingWriter(std::io::ErrorKind::BrokenPipe));
        assert_eq!(gone.expect("as head does"), ExitCode::SUCCESS);
    }

    #[test]
    fn usage_and_file_errors_are_reported() {
        for (line, exit, error) in [
            ("", 2, "compare needs two files, not 0"),
            ("a", 2, "compare needs two files, not 1"),
            ("a b c", 2, "compare needs two files, not 3"),
            ("-fail-if p99>+x% a b", 2, "-fail-if \"p99>+x%\", byte 4: \"+x\" is not a number"),
            ("-fail-if", 2, "-fail-if needs a value"),
            ("-zzz a b", 2, "unknown flag -zzz"),
            ("@nobody @paced.json", 1, "there is no such file"),
            ("@paced.json @paced.csv", 1, "not a report"),
        ] {
            let found = compared(line).expect_err(line);
            assert_eq!(found.exit, exit, "{line}: {found:?}");
            assert!(found.error.contains(error), "{line}: {found:?}");
        }
    }
}
