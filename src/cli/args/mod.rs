//! Pure. Parses the command line with clap, and accepts flags with a single dash, as Go programs do.
//!
//! kvstore is compatible with the original implementation in Go, so `-port 8081`, `-port=8081`, `--port 8081` and
//! `--port=8081` are equivalent. clap needs two dashes for long flags, so `normalize_flags` adds the second one. It works on a
//! copy of the arguments, so that `pkill -f "kvstore.*8083"` and `ps` still see the command as it was typed.

pub(super) mod completion;
pub(super) mod subcommand;
pub(super) mod suggest;
pub mod url;

use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use self::subcommand::nearest_command;
use self::suggest::nearest_setting;
use super::StartError;
use super::config::parse::boolean;
use super::config::settings::{SETTINGS, Setting};

/// The parsed command line of a node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Args {
    pub help: bool,
    pub version: bool,
    /// The file to read instead of `.env`.
    pub env_file: Option<String>,
    /// The (flag, value) pairs, not yet validated, in the order of the settings table.
    pub values: Vec<(&'static str, String)>,
}

/// Parses `argv` (without the program name).
pub fn parse(argv: &[String]) -> Result<Args, StartError> {
    let command = command();
    let matches = command
        .clone()
        .try_get_matches_from(normalize_flags(&command, argv))
        .map_err(|error| usage_error(&error))?;
    let mut args = Args {
        help: is_on(&matches, "help", ALL_FLAGS)?,
        version: is_on(&matches, "version", ALL_FLAGS)?,
        env_file: matches.get_one::<String>("env-file").cloned(),
        values: Vec::new(),
    };
    for flag in SETTINGS.iter().filter_map(|row| row.flag) {
        if let Some(value) = matches.get_one::<String>(flag) {
            args.values.push((flag, value.clone()));
        }
    }
    Ok(args)
}

/// The arguments of `kvstore sim`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sim {
    /// Run one seed and report it in detail.
    Seed(u64),
    /// Run a range of seeds on `jobs` threads. If `jobs` is `None`, the available parallelism of the host is used.
    Seeds {
        seeds: Range<u64>,
        jobs: Option<usize>,
    },
}

/// The usage text of `kvstore sim`.
pub const SIM_USAGE: &str = "kvstore sim -seed 72, or kvstore sim -seeds 0..3000 [-jobs 2]";

/// Parses the arguments after `commands::sim`.
pub fn parse_sim(argv: &[String]) -> Result<Sim, StartError> {
    let command = command_with([value_flag("seed"), value_flag("seeds"), value_flag("jobs")]);
    let invalid = |error: String| StartError::usage(error, SIM_USAGE);
    let matches = parse_matches(&command, argv, SIM_USAGE)?;
    let value = |name: &str| matches.get_one::<String>(name);
    let number = |name: &str, text: &str| {
        let number = text.parse::<u64>();
        number.map_err(|_| invalid(format!("-{name} {text:?} is not a number")))
    };
    let jobs = value("jobs").map(|text| number("jobs", text)).transpose()?;
    match (value("seed"), value("seeds")) {
        (Some(seed), None) => Ok(Sim::Seed(number("seed", seed)?)),
        (None, Some(text)) => {
            let range = text.split_once("..").and_then(|(first, end)| {
                let range = first.parse().ok()?..end.parse().ok()?;
                (!range.is_empty()).then_some(range)
            });
            let seeds = range.ok_or_else(|| invalid(format!("-seeds {text:?} is not a range")))?;
            let jobs = jobs.map(|jobs| jobs.clamp(1, JOBS_MAX) as usize);
            Ok(Sim::Seeds { seeds, jobs })
        }
        _ => Err(invalid("sim needs a -seed or -seeds".to_string())),
    }
}

/// The maximum number of simulator threads. No host benefits from more.
const JOBS_MAX: u64 = 1024;

/// Returns the text of `-help`, which is generated from the settings table.
#[must_use]
pub fn help() -> String {
    let mut text = String::from(
        "kvstore: a key-value store, one shard per core\n\n\
         Usage: kvstore [flags]              (runs a node)\n       \
         kvstore get KEY              (prints a value: kvstore get -help)\n       \
         kvstore put KEY [VALUE]      (stores a value: kvstore put -help)\n       \
         kvstore del KEY..            (deletes keys: kvstore del -help)\n       \
         kvstore scan [PREFIX]        (lists keys and values: kvstore scan -help)\n       \
         kvstore watch [PREFIX]       (prints changes as they happen: kvstore watch -help)\n       \
         kvstore export > FILE        (prints all rows: kvstore export -help)\n       \
         kvstore import < FILE        (stores rows from a file: kvstore import -help)\n       \
         kvstore backup -to DIR [URL] (backs up a running cluster: kvstore backup -help)\n       \
         kvstore restore DIR DATA_DIR (restores one member from a backup: kvstore restore -help)\n       \
         kvstore cluster [add ..]     (shows and changes the members: kvstore cluster -help)\n       \
         kvstore bench [flags] URL... (runs a benchmark: kvstore bench -help)\n       \
         kvstore status [URL...]      (shows the state of nodes: kvstore status -help)\n       \
         kvstore verify URL...        (checks the consistency guarantees of a running cluster)\n       \
         kvstore check DIR            (checks the files of a stopped node for damage)\n       \
         kvstore salvage DIR OUT      (copies the readable data to a new directory)\n       \
         kvstore reshard -shards N DIR OUT   (copies a stopped node to N shards: kvstore reshard -help)\n       \
         kvstore sim -seed <number>   (replays a simulated cluster)\n       \
         kvstore sim -seeds <first>..<end> [-jobs <threads>]   (runs many simulated clusters)\n       \
         kvstore completion SHELL     (prints a completion script for bash, zsh or fish)\n       \
         kvstore help [COMMAND]       (prints the usage of a command)\n       \
         kvstore version\n\n\
         Flags (one dash or two; -name value or -name=value):\n",
    );
    let mut entry = |left: String, help: &str, default: &str| {
        let default = match default {
            "" => String::new(),
            value => format!(" [{value}]"),
        };
        text.push_str(&format!("  {left:<28}{help}{default}\n"));
    };
    for row in SETTINGS {
        if let Some(flag) = row.flag {
            let value = if is_switch(flag) { "" } else { " <value>" };
            entry(format!("-{flag}{value}"), row.help, row.default);
        }
    }
    entry(
        "-env-file <path>".to_string(),
        "file of NAME=value lines",
        ".env",
    );
    entry("-version".to_string(), "print the version and exit", "");
    entry("-help, -h".to_string(), "print this help and exit", "");
    text.push_str("\nEnvironment (flag > environment > .env > default in brackets):\n");
    for Setting {
        env, help, default, ..
    } in SETTINGS
    {
        let default = match *default {
            "" => String::new(),
            value => format!(" [{value}]"),
        };
        text.push_str(&format!("  {env:<28}{help}{default}\n"));
    }
    text
}

/// True if the flag is a boolean switch, which needs no value. As in Go, it may still be given one after `=`.
fn is_switch(flag: &str) -> bool {
    ["insecure-no-auth", "join", "reform"].contains(&flag)
}

fn command() -> Command {
    command_with([switch("help"), switch("version"), value_flag("env-file")]).args(
        SETTINGS.iter().filter_map(|row| row.flag).map(|flag| {
            if is_switch(flag) {
                switch(flag)
            } else {
                value_flag(flag)
            }
        }),
    )
}

/// Builds a clap command with these arguments, and without clap's built-in help and version flags.
pub(super) fn command_with(args: impl IntoIterator<Item = Arg>) -> Command {
    Command::new("kvstore")
        .disable_help_flag(true)
        .disable_version_flag(true)
        // As in Go, the last occurrence of a repeated flag wins.
        .args_override_self(true)
        .args(args)
}

/// Defines a flag that needs no value.
pub(super) fn switch(name: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .action(ArgAction::Set)
}

/// Defines a flag that takes one value.
pub(super) fn value_flag(name: &'static str) -> Arg {
    Arg::new(name).long(name).num_args(1)
}

/// Rewrites `-name[=value]` to `--name[=value]`. A known flag is joined to its value with `=`, so that the value may
/// begin with a dash (`-dir -odd`), as in Go. Arguments after a bare `--` are left unchanged.
pub(super) fn normalize_flags(command: &Command, argv: &[impl AsRef<OsStr>]) -> Vec<OsString> {
    let takes_value = |name: &[u8]| {
        command
            .get_arguments()
            .find(|arg| {
                let aliases = arg.get_all_aliases().unwrap_or_default();
                let mut names = arg.get_long().into_iter().chain(aliases);
                names.any(|it| it.as_bytes() == name)
            })
            .is_some_and(|arg| !arg.is_require_equals_set())
    };
    let mut out = vec![OsString::from("kvstore")];
    let mut argv = argv.iter().map(AsRef::as_ref);
    while let Some(token) = argv.next() {
        let bytes = token.as_bytes();
        if bytes == b"--" {
            out.push(token.to_owned());
            break;
        }
        let name = match bytes.strip_prefix(b"--").or(bytes.strip_prefix(b"-")) {
            Some(b"h") => &b"help"[..],
            Some(name) if !name.is_empty() => name,
            // A lone dash is a positional argument.
            _ => {
                out.push(token.to_owned());
                continue;
            }
        };
        let mut flag = [b"--", name].concat();
        if !name.contains(&b'=')
            && takes_value(name)
            && let Some(value) = argv.next()
        {
            flag.push(b'=');
            flag.extend(value.as_bytes());
        }
        out.push(OsString::from_vec(flag));
    }
    out.extend(argv.map(OsStr::to_owned));
    out
}

/// Converts a clap error into a usage error whose hint suggests the intended flag, setting or command.
fn usage_error(error: &clap::Error) -> StartError {
    let ArgError {
        message,
        argument,
        suggested,
    } = describe_error(error);
    let env = nearest_setting(&argument.trim_start_matches('-').replace('-', "_"));
    let hint = match (suggested, env) {
        (Some(flag), _) => format!("did you mean {flag}? {ALL_FLAGS}"),
        (
            None,
            Some(Setting {
                flag: Some(flag), ..
            }),
        ) => {
            format!("did you mean -{flag}? {ALL_FLAGS}")
        }
        (None, Some(Setting { env, .. })) => {
            format!("{env} has no flag: set {env} in the environment or in .env")
        }
        (None, None) if argument.starts_with('-') => ALL_FLAGS.to_string(),
        (None, None) => match nearest_command(&argument) {
            Some(command) => format!("did you mean kvstore {command}? {ALL_COMMANDS}"),
            None => ALL_COMMANDS.to_string(),
        },
    };
    let message = match argument.starts_with('-') {
        true => message,
        false => format!("{message} or a command"),
    };
    StartError::usage(message, hint)
}

/// A clap error, reworded and with single-dash flags.
pub(super) struct ArgError {
    pub(super) message: String,
    /// The argument that caused the error.
    pub(super) argument: String,
    /// A similar flag, if clap has found one.
    pub(super) suggested: Option<String>,
}

pub(super) fn describe_error(error: &clap::Error) -> ArgError {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.replacen("--", "-", 1)),
        Some(ContextValue::Strings(texts)) => texts.first().map(|text| text.replacen("--", "-", 1)),
        _ => None,
    };
    let argument = context(ContextKind::InvalidArg).unwrap_or_default();
    let argument = argument.split(' ').next().unwrap_or_default();
    let message = match error.kind() {
        ErrorKind::UnknownArgument if argument.starts_with('-') => {
            format!("unknown flag {argument}")
        }
        ErrorKind::UnknownArgument => format!("{argument:?} is not a flag"),
        ErrorKind::InvalidValue => format!("{argument} needs a value"),
        kind => format!("{argument} cannot be understood ({kind})"),
    };
    ArgError {
        message,
        argument: argument.to_string(),
        suggested: context(ContextKind::SuggestedArg),
    }
}

const ALL_FLAGS: &str = "kvstore -help lists all flags";
const ALL_COMMANDS: &str = "kvstore -help lists all commands and flags";

/// Parses the arguments of a subcommand. `hint` is the hint of any usage error.
pub(super) fn parse_matches(
    command: &Command,
    argv: &[impl AsRef<OsStr>],
    hint: &str,
) -> Result<ArgMatches, StartError> {
    let matches = command
        .clone()
        .try_get_matches_from(normalize_flags(command, argv));
    matches.map_err(|error| StartError::usage(describe_error(&error).message, hint))
}

/// True if the switch was given, unless its value is false.
pub(super) fn is_on(matches: &ArgMatches, name: &str, hint: &str) -> Result<bool, StartError> {
    let value = matches.get_one::<String>(name);
    let on = value.map_or(Ok(false), |value| boolean(value));
    on.map_err(|_| {
        let error = format!("-{name} is a switch: -{name}, -{name}=true or -{name}=false");
        StartError::usage(error, hint)
    })
}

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
        assert_eq!(
            args.values,
            [
                ("peers", "localhost:1,localhost:2".to_string()),
                ("dir", "-odd".to_string())
            ]
        );
    }

    #[test]
    fn switches_take_an_optional_value() {
        assert!(parsed("-version").unwrap().version);
        assert!(parsed("--help").unwrap().help);
        assert_eq!(
            parsed("-insecure-no-auth").unwrap().values,
            [("insecure-no-auth", "true".to_string())]
        );
        // The value is kept even if it is false, because it must override the environment.
        for value in ["false", "1", "T", "maybe"] {
            assert_eq!(
                parsed(&format!("-insecure-no-auth={value}"))
                    .unwrap()
                    .values,
                [("insecure-no-auth", value.to_string())]
            );
        }
        assert!(parsed("-h").unwrap().help && parsed("-help=1").unwrap().help);
        assert!(!parsed("-version=false").unwrap().version);
        assert_eq!(
            parsed("-env-file x").unwrap().env_file.as_deref(),
            Some("x")
        );
    }

    #[test]
    fn usage_errors_have_one_line_and_a_hint() {
        for (line, error, hint) in [
            ("-prot 1", "unknown flag -prot", "did you mean -port?"),
            ("--pears x", "unknown flag -pears", "did you mean -peers?"),
            ("-zzz", "unknown flag -zzz", "-help"),
            ("serve", "\"serve\" is not a flag", "-help"),
            ("-port", "-port needs a value", "-help"),
            ("-version=maybe", "-version is a switch", "-help"),
            ("-", "unknown flag -", "-help"),
            (
                "-insecure-no-auth false",
                "\"false\" is not a flag",
                "-help",
            ),
            (
                "-memtable-size 3",
                "unknown flag -memtable-size",
                "set MEMTABLE_SIZE in the environment or in .env",
            ),
            (
                "-net-port 1",
                "unknown flag -net-port",
                "did you mean -port?",
            ),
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
            parse_sim(&argv)
        };
        for line in ["-seed 72", "--seed 72", "-seed=72", "-seed 1 --seed=72"] {
            assert_eq!(seed(line), Ok(Sim::Seed(72)), "{line}");
        }
        let many = |jobs| Sim::Seeds {
            seeds: 5..3000,
            jobs,
        };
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

    #[test]
    fn help_names_every_setting() {
        let help = help();
        for row in SETTINGS {
            assert!(help.contains(row.env), "{}", row.env);
            if let Some(flag) = row.flag {
                assert!(help.contains(&format!("  -{flag}")), "{flag}");
            }
        }
    }
}
