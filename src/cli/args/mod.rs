//! Command lines. clap derives the flags of each `command`, and `parser`, `help_text` and shell completion work from
//! them. This file has the command line of a node, most of whose flags come from the settings table.

pub(super) mod command;
pub(super) mod help_text;
pub(super) mod overview;
mod parser;
pub(super) mod shell;
pub(super) mod subcommand;
mod suggest;
pub(crate) mod url;

use std::ffi::OsStr;

use clap::{Arg, Args as _, FromArgMatches};

pub(super) use self::command::{Command, QUIET, usual_error};
pub(super) use self::help_text::{Help, SharedFlag};
pub(super) use self::parser::{ArgError, SINGLE_VALUED, usage_error};
use self::parser::{as_switch, with_go_conventions};
use self::subcommand::nearest_command;
use self::suggest::flag_for_synonym;
use super::StartError;
use super::config::join::join_hint;
use super::config::settings::{SETTINGS, Setting};
use crate::cli::config::names::nearest_setting;

/// The parsed command line of a node.
#[derive(Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct Args {
    /// file of NAME=value lines [.env]
    #[arg(long, value_name = "path")]
    pub env_file: Option<String>,
    /// print the version and exit
    #[arg(long)]
    pub version: bool,
    /// print this help and exit; also -h
    #[arg(long)]
    pub help: bool,
    /// The (flag, value) pairs, not yet validated, in the order of the settings table.
    #[arg(skip)]
    pub values: Vec<(&'static str, String)>,
}

/// Parses `argv` (without the program name).
pub(crate) fn parse(argv: &[impl AsRef<OsStr>]) -> Result<Args, StartError> {
    let matches = parser::parse(node_flags(), argv).map_err(|error| explain(error, argv))?;
    let names = SETTINGS.iter().filter_map(|row| row.flag);
    let values = names.filter_map(|name| Some((name, matches.get_one::<String>(name)?.clone()))).collect();
    Ok(Args { values, ..Args::from_arg_matches(&matches).expect("the flags are derived from this type") })
}

/// Returns the flags of a node. They have no defaults, because a flag overrides the environment and a default does not.
pub(super) fn node_flags() -> clap::Command {
    let settings = SETTINGS.iter().filter_map(|row| row.flag).map(|name| {
        let flag = Arg::new(name).long(name).value_name("value");
        if ["insecure-no-auth", "join", "reform"].contains(&name) { as_switch(flag) } else { flag }
    });
    with_go_conventions(Args::augment_args(clap::Command::new("kvstore").args(settings)))
}

/// Converts a parser error into a usage error whose hint suggests the intended flag, setting or command.
fn explain(error: ArgError, argv: &[impl AsRef<OsStr>]) -> StartError {
    let (message, argument, suggested) = match error {
        ArgError::UnknownFlag { flag, suggested } => (format!("unknown flag {flag}"), flag, suggested),
        ArgError::MissingValue { flag } => (format!("{flag} needs a value"), flag, None),
        ArgError::Operands { extra: Some(word) } if word.starts_with('-') => {
            (format!("unknown flag {word}"), word, None)
        }
        ArgError::Operands { extra: Some(word) } => (format!("{word:?} is not a flag"), word, None),
        other => return StartError::from(other).or_hint(ALL_FLAGS),
    };
    let argv: Vec<_> = argv.iter().map(|word| word.as_ref().to_string_lossy()).collect();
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
}
