//! Pure. Command lines. Every command describes its flags in a table (`flag`), from which one parser (`parser`), one
//! help printer (`help_text`) and shell completion work. This file has the command lines of a node and of `sim`.

pub(super) mod flag;
mod help_text;
pub(super) mod overview;
pub(super) mod parser;
pub(super) mod shell;
pub(super) mod subcommand;
mod suggest;
pub(crate) mod url;

use std::ops::Range;

use self::flag::{Flag, HELP, Operands, Syntax, flag, switch};
use self::parser::ArgError;
use self::subcommand::nearest_command;
use self::suggest::flag_for_synonym;
use super::StartError;
use super::config::join::join_hint;
use super::config::settings::{SETTINGS, Setting};
use crate::cli::config::names::nearest_setting;

pub(super) use self::parser::{describe_error, normalize_flags};

/// The parsed command line of a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Args {
    pub help: bool,
    pub version: bool,
    /// The file to read instead of `.env`.
    pub env_file: Option<String>,
    /// The (flag, value) pairs, not yet validated, in the order of the settings table.
    pub values: Vec<(&'static str, String)>,
}

/// Parses `argv` (without the program name).
pub(crate) fn parse(argv: &[String]) -> Result<Args, StartError> {
    let line = node_syntax().try_parse(argv, ALL_FLAGS).map_err(|error| usage_error(error, argv))?;
    // Defaults are left out, because a flag overrides the environment and a default does not.
    let given = |name: &str| line.texts(name).pop().map(str::to_owned);
    let names = SETTINGS.iter().filter_map(|row| row.flag);
    Ok(Args {
        help: line.is_on("help")?,
        version: line.is_on("version")?,
        env_file: given("env-file"),
        values: names.filter_map(|name| Some((name, given(name)?))).collect(),
    })
}

/// The command line of a node. Most of its flags come from the settings table.
pub(super) fn node_syntax() -> Syntax {
    let setting_flag = |row: &Setting| {
        let name = row.flag?;
        let is_switch = ["insecure-no-auth", "join", "reform"].contains(&name);
        Some(flag(name, if is_switch { "" } else { "value" }, row.default, row.help))
    };
    let mut flags: Vec<Flag> = SETTINGS.iter().filter_map(setting_flag).collect();
    flags.extend([
        flag("env-file", "path", ".env", "file of NAME=value lines"),
        switch("version", "print the version and exit"),
        HELP,
    ]);
    Syntax { flags, operands: Operands::None, ..Syntax::default() }
}

/// The arguments of `kvstore sim`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SimArgs {
    /// Run one seed and report it in detail.
    Seed(u64),
    /// Run a range of seeds on `jobs` threads. If `jobs` is `None`, the available parallelism of the host is used.
    Seeds {
        seeds: Range<u64>,
        jobs: Option<usize>,
        /// True if the remaining seeds run after one has failed.
        keeps_going: bool,
    },
}

/// The usage text of `kvstore sim`.
pub(crate) const SIM_USAGE: &str = "kvstore sim -seed 72, or kvstore sim -seeds 0..3000 [-jobs 2]";

/// The command line of `kvstore sim`.
pub(super) fn sim_syntax() -> Syntax {
    Syntax {
        usage: vec![("kvstore sim -seed 72", ""), ("kvstore sim -seeds 0..3000 [-jobs 2] [-keep-going]", "")],
        about: "Runs simulated clusters with injected faults, and checks the guarantees. It uses no real disk or \
                network. The same program and seed always give the same run.",
        flags: vec![
            flag("seed", "number", "", "run this seed, and print its plan and totals"),
            flag("seeds", "first..end", "", "run these seeds, excluding the end; stop at the first violation"),
            flag("jobs", "number", "", "with -seeds: number of threads [one per CPU]"),
            switch("keep-going", "with -seeds: run all seeds, and list every violation and panic"),
        ],
        notes: vec!["Exit codes: 0 no guarantee was violated, 1 one was, 2 usage"],
        operands: Operands::None,
        ..Syntax::default()
    }
}

/// Parses the arguments after `sim`.
pub(crate) fn parse_sim_args(argv: &[String]) -> Result<SimArgs, StartError> {
    let line = sim_syntax().parse(argv, SIM_USAGE)?;
    let invalid = |error: String| line.usage_error(error);
    let value = |name: &str| line.text(name);
    let number = |name: &str, text: &str| {
        let number = text.parse::<u64>();
        number.map_err(|_| invalid(format!("-{name} {text:?} is not a number")))
    };
    let jobs = value("jobs").map(|text| number("jobs", text)).transpose()?;
    let keeps_going = line.is_on("keep-going")?;
    match (value("seed"), value("seeds")) {
        (Some(seed), None) => Ok(SimArgs::Seed(number("seed", seed)?)),
        (None, Some(text)) => {
            let range = text.split_once("..").and_then(|(first, end)| {
                let range = first.parse().ok()?..end.parse().ok()?;
                (!range.is_empty()).then_some(range)
            });
            let seeds = range.ok_or_else(|| invalid(format!("-seeds {text:?} is not a range")))?;
            let jobs = jobs.map(|jobs| jobs.clamp(1, JOBS_MAX) as usize);
            Ok(SimArgs::Seeds { seeds, jobs, keeps_going })
        }
        _ => Err(invalid("sim needs a -seed or -seeds".to_string())),
    }
}

/// The maximum number of simulator threads. No host benefits from more.
const JOBS_MAX: u64 = 1024;

/// Converts a parser error into a usage error whose hint suggests the intended flag, setting or command.
fn usage_error(error: ArgError, argv: &[String]) -> StartError {
    let ArgError { message, argument, suggested } = error;
    let follows_join = argv.windows(2).any(|pair| ["-join", "--join"].contains(&&*pair[0]) && pair[1] == argument);
    if follows_join && !argument.starts_with('-') {
        return StartError::usage(message, join_hint(&argument));
    }
    let suggested = flag_for_synonym(&argument).or(suggested);
    let env = nearest_setting(&argument.trim_start_matches('-').replace('-', "_"));
    let hint = match (suggested, env) {
        (Some(flag), _) => format!("did you mean {flag}? {ALL_FLAGS}"),
        (None, Some(Setting { flag: Some(flag), .. })) => {
            format!("did you mean -{flag}? {ALL_FLAGS}")
        }
        (None, Some(Setting { env, .. })) => {
            format!("{env} has no flag: set {env} in the environment or in .env")
        }
        (None, None) if argument.starts_with('-') => ALL_FLAGS.to_string(),
        (None, None) => match nearest_command(&argument) {
            Some(_) if argument.eq_ignore_ascii_case("ttl") => {
                "kvstore get -json KEY shows when a key ends, and kvstore expire KEY TTL changes that".to_owned()
            }
            Some(command) => format!("did you mean kvstore {command}? {ALL_COMMANDS}"),
            None => ALL_COMMANDS.to_string(),
        },
    };
    let message = if argument.starts_with('-') { message } else { format!("{message} or a command") };
    StartError::usage(message, hint)
}

const ALL_FLAGS: &str = "kvstore help settings lists all flags";
const ALL_COMMANDS: &str = "kvstore -help lists all commands";

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Args, StartError> {
        let argv: Vec<String> = line.split_whitespace().map(str::to_string).collect();
        parse(&argv)
    }

    #[test]
    fn flags_accept_one_or_two_dashes_with_or_without_equals() {
        for line in [
            "-port 9001 -dir d",
            "--port 9001 --dir d",
            "-port=9001 -dir=d",
            "--port=9001 -dir d",
            "-port 1 -port 9001 -dir d",
        ] {
            assert_eq!(
                parsed(line).unwrap().values,
                [("port", "9001".to_string()), ("dir", "d".to_string())],
                "{line}"
            );
        }
    }

    #[test]
    fn values_may_start_with_a_dash_and_lists_are_not_split() {
        let args = parsed("-dir -odd -peers localhost:1,localhost:2").unwrap();
        assert_eq!(args.values, [("peers", "localhost:1,localhost:2".to_string()), ("dir", "-odd".to_string())]);
    }

    #[test]
    fn switches_take_an_optional_value() {
        assert!(parsed("-version").unwrap().version);
        assert!(parsed("--help").unwrap().help);
        assert_eq!(parsed("-insecure-no-auth").unwrap().values, [("insecure-no-auth", "true".to_string())]);
        // The value is kept even if it is false, because it must override the environment.
        for value in ["false", "1", "T", "maybe"] {
            assert_eq!(
                parsed(&format!("-insecure-no-auth={value}")).unwrap().values,
                [("insecure-no-auth", value.to_string())]
            );
        }
        assert!(parsed("-h").unwrap().help && parsed("-help=1").unwrap().help);
        assert!(!parsed("-version=false").unwrap().version);
        assert_eq!(parsed("-env-file x").unwrap().env_file.as_deref(), Some("x"));
    }

    #[test]
    fn usage_errors_have_one_line_and_a_hint() {
        for (line, error, hint) in [
            ("-prot 1", "unknown flag -prot", "did you mean -port?"),
            ("--pears x", "unknown flag -pears", "did you mean -peers?"),
            ("-zzz", "unknown flag -zzz", "help settings"),
            ("serve", "\"serve\" is not a flag", "-help"),
            ("-port", "-port needs a value", "help settings"),
            ("-version=maybe", "-version is a switch", "help settings"),
            ("-", "unknown flag -", "help settings"),
            ("-insecure-no-auth false", "\"false\" is not a flag", "-help"),
            ("-memtable-size 3", "unknown flag -memtable-size", "set MEMTABLE_SIZE in the environment or in .env"),
            ("--data-dir d", "unknown flag -data-dir", "did you mean -dir?"),
            ("--seeds=a:1", "unknown flag -seeds", "did you mean -peers?"),
            ("-join a:1", "\"a:1\" is not a flag", "-join=auto -peers a:1"),
            ("-join auto", "\"auto\" is not a flag", "write -join=auto"),
            ("-net-port 1", "unknown flag -net-port", "did you mean -port?"),
        ] {
            let found = parsed(line).unwrap_err();
            assert!(found.error.contains(error), "{line}: {found:?}");
            assert!(found.hint.contains(hint), "{line}: {found:?}");
            assert!(!found.error.contains('\n') && !found.hint.contains('\n'));
            assert_eq!(found.exit, 2, "{line}");
        }
    }

    #[test]
    fn sim_accepts_only_a_seed_or_a_range_of_seeds() {
        let seed = |line: &str| {
            let argv: Vec<String> = line.split_whitespace().map(str::to_string).collect();
            parse_sim_args(&argv)
        };
        for line in ["-seed 72", "--seed 72", "-seed=72", "-seed 1 --seed=72"] {
            assert_eq!(seed(line), Ok(SimArgs::Seed(72)), "{line}");
        }
        let many = |jobs| SimArgs::Seeds { seeds: 5..3000, jobs, keeps_going: false };
        assert_eq!(seed("-seeds 5..3000"), Ok(many(None)));
        assert_eq!(seed("--jobs=2 -seeds=5..3000"), Ok(many(Some(2))));
        assert_eq!(seed("-jobs 0 -seeds 5..3000"), Ok(many(Some(1))));
        for (line, error) in [
            ("", "sim needs a -seed or -seeds"),
            ("-jobs 2", "sim needs a -seed or -seeds"),
            ("-seed 1 -seeds 1..2", "sim needs a -seed or -seeds"),
            ("-seeds 3", "-seeds \"3\" is not a range"),
            ("-seeds 3..3", "-seeds \"3..3\" is not a range"),
            ("-seeds 3..1 -jobs x", "-jobs \"x\" is not a number"),
            ("-seed", "-seed needs a value"),
            ("-seed x", "-seed \"x\" is not a number"),
            ("-seed -1", "-seed \"-1\" is not a number"),
            ("72", "\"72\" is not a flag"),
            ("-port 1", "unknown flag -port"),
        ] {
            let found = seed(line).unwrap_err();
            assert_eq!((&*found.error, found.exit), (error, 2), "{line}");
            assert_eq!(found.hint, SIM_USAGE);
        }
    }
}
