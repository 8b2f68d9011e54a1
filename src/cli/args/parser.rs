//! Pure. Parses a command line according to its [`Syntax`], with clap.
//!
//! kvstore is compatible with the original implementation in Go, so `-port 8081`, `-port=8081`, `--port 8081` and
//! `--port=8081` are equivalent. clap needs two dashes for long flags, so [`normalize_flags`] adds the second one. It
//! works on a copy of the arguments, so that `pkill -f "kvstore.*8083"` and `ps` still see the command as it was typed.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::flag::{Flag, Operands, Repetition, Syntax};
use crate::cli::StartError;
use crate::cli::config::parse::boolean;

/// The clap id of the operands.
const OPERANDS: &str = "operands";

impl Syntax {
    /// Splits `argv` into flags and operands. `hint` is the hint of every usage error.
    pub(in crate::cli) fn parse(self, argv: &[impl AsRef<OsStr>], hint: &str) -> Result<CommandLine, StartError> {
        self.try_parse(argv, hint).map_err(|error| StartError::usage(error.message, hint))
    }

    /// Like [`Syntax::parse`], for a caller that derives the hint for an unknown argument from the error.
    pub(super) fn try_parse(self, argv: &[impl AsRef<OsStr>], hint: &str) -> Result<CommandLine, ArgError> {
        let operands = Arg::new(OPERANDS).num_args(0..).action(ArgAction::Append);
        let command = match self.operands {
            Operands::None => self.clap_flags(),
            _ => self.clap_flags().arg(operands.value_parser(self.value_parser())),
        };
        let argv = normalize_flags(&command, argv);
        let matches = command.try_get_matches_from(argv);
        Ok(CommandLine {
            matches: matches.map_err(|error| describe_error(&error))?,
            flags: self.flags,
            hint: hint.to_owned(),
        })
    }

    /// Builds a clap command with these flags, and without operands or clap's own help and version flags.
    pub(in crate::cli) fn clap_flags(&self) -> Command {
        let arg = |flag: &Flag| {
            let arg = Arg::new(flag.name).long(flag.name).aliases(flag.alias);
            let arg = arg.action(match flag.repetition {
                Repetition::LastWins => ArgAction::Set,
                Repetition::Collects | Repetition::MustAgree => ArgAction::Append,
            });
            if flag.is_switch() {
                arg.num_args(0..=1).require_equals(true).default_missing_value("true")
            } else {
                arg.num_args(1).value_parser(self.value_parser())
            }
        };
        Command::new("kvstore")
            .disable_help_flag(true)
            .disable_version_flag(true)
            .args_override_self(true)
            .args(self.flags.iter().map(arg))
    }

    fn value_parser(&self) -> ValueParser {
        match self.operands {
            Operands::Bytes => ValueParser::os_string(),
            Operands::None | Operands::Text => ValueParser::string(),
        }
    }
}

/// A command line that has been split into flags and operands. Their values are not yet validated.
pub(in crate::cli) struct CommandLine {
    matches: ArgMatches,
    flags: Vec<Flag>,
    hint: String,
}

impl CommandLine {
    /// Returns the values that the command line gives for a flag.
    pub(in crate::cli) fn values(&self, name: &str) -> Vec<&OsStr> {
        self.matches.get_raw(name).into_iter().flatten().collect()
    }

    /// Returns the value of a flag, or else its default, if it has one.
    pub(in crate::cli) fn value(&self, name: &str) -> Option<&OsStr> {
        self.values(name).first().copied().or_else(|| {
            let flag = self.flags.iter().find(|flag| flag.name == name)?;
            (!flag.default.is_empty()).then_some(OsStr::new(flag.default))
        })
    }

    /// Like [`CommandLine::value`], for a command whose arguments are text.
    pub(in crate::cli) fn text(&self, name: &str) -> Option<&str> {
        self.value(name)?.to_str()
    }

    /// Like [`CommandLine::values`], for a command whose arguments are text.
    pub(in crate::cli) fn texts(&self, name: &str) -> Vec<&str> {
        let values = self.values(name).into_iter();
        values.filter_map(OsStr::to_str).collect()
    }

    /// Returns the arguments that are not flags.
    pub(in crate::cli) fn operands(&self) -> Vec<&OsStr> {
        self.values(OPERANDS)
    }

    /// Like [`CommandLine::operands`], for a command whose arguments are text.
    pub(in crate::cli) fn text_operands(&self) -> Vec<&str> {
        self.texts(OPERANDS)
    }

    /// True if the switch was given, unless its value is false.
    pub(in crate::cli) fn is_on(&self, name: &str) -> Result<bool, StartError> {
        self.text(name)
            .map_or(Ok(false), boolean)
            .map_err(|_| self.usage_error(format!("-{name} is a switch: -{name}, -{name}=true or -{name}=false")))
    }

    /// Refuses two different values of a flag that is [`Flag::single_valued`].
    pub(in crate::cli) fn check_single_values(&self) -> Result<(), StartError> {
        let must_agree = |flag: &&Flag| flag.repetition == Repetition::MustAgree;
        for Flag { name, .. } in self.flags.iter().filter(must_agree) {
            let values = self.values(name);
            if let Some([one, other]) = values.windows(2).find(|pair| pair[0] != pair[1]) {
                return Err(StartError::usage(
                    format!("-{name} is given twice, as {one:?} and as {other:?}"),
                    "nothing was done; give it once, and run the command again for another value",
                ));
            }
        }
        Ok(())
    }

    /// Returns a usage error with the command's hint.
    pub(in crate::cli) fn usage_error(&self, error: impl Into<String>) -> StartError {
        StartError::usage(error, &self.hint)
    }
}

/// Rewrites `-name[=value]` to `--name[=value]`. A known flag is joined to its value with `=`, so that the value may
/// begin with a dash (`-dir -odd`), as in Go. Arguments after a bare `--` are left unchanged.
pub(in crate::cli) fn normalize_flags(command: &Command, argv: &[impl AsRef<OsStr>]) -> Vec<OsString> {
    let takes_value = |name: &[u8]| {
        command
            .get_arguments()
            .find(|arg| {
                let aliases = arg.get_all_aliases().unwrap_or_default();
                let mut names = arg.get_long().into_iter().chain(aliases);
                names.any(|known| known.as_bytes() == name)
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

/// A clap error, reworded and with single-dash flags.
#[derive(Debug)]
pub(in crate::cli) struct ArgError {
    pub(in crate::cli) message: String,
    /// The argument that caused the error.
    pub(in crate::cli) argument: String,
    /// A similar flag, if clap has found one.
    pub(in crate::cli) suggested: Option<String>,
}

impl fmt::Display for ArgError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ArgError {}

/// Rewords an error of clap.
pub(in crate::cli) fn describe_error(error: &clap::Error) -> ArgError {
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
    ArgError { message, argument: argument.to_string(), suggested: context(ContextKind::SuggestedArg) }
}
