//! Pure. Reads a command line with clap, by the conventions of Go, and rewords clap's errors.
//!
//! kvstore is compatible with the original implementation in Go, so `-port 8081`, `-port=8081`, `--port 8081` and
//! `--port=8081` are equivalent, a switch may be written `-join=false`, and the last of several values is used. clap
//! needs two dashes for long flags, so [`normalize_flags`] adds the second one. It works on a copy of the arguments, so
//! that `pkill -f "kvstore.*8083"` and `ps` still see the command as it was typed.

use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgGroup, ArgMatches};

use crate::cli::StartError;
use crate::cli::config::parse::boolean;

/// The group of the flags that refuse two different values, because they select keys, set a condition or name the
/// result. For other flags the last value is used, so that wrapper scripts can supply defaults.
pub(in crate::cli) const SINGLE_VALUED: &str = "single_valued";

/// What is wrong with a command line. Flags are named with one dash.
#[derive(Debug)]
pub(in crate::cli) enum ArgError {
    /// `suggested` is a similar flag, if clap has found one.
    UnknownFlag {
        flag: String,
        suggested: Option<String>,
    },
    MissingValue {
        flag: String,
    },
    /// The flag's parser has refused the value, and `allowed` is its description of the values that it takes.
    InvalidValue {
        flag: String,
        value: String,
        allowed: String,
    },
    InvalidSwitch {
        flag: String,
        value: String,
    },
    /// A flag of the group [`SINGLE_VALUED`] has these two values.
    Repeated {
        flag: String,
        values: [OsString; 2],
    },
    /// An operand is missing, or `extra` is the first one too many.
    Operands {
        extra: Option<String>,
    },
    /// An error with its own wording, such as one that a value's parser has returned.
    Other(StartError),
}

/// Returns a usage error without a hint. It gets the hint of its command when that returns.
pub(in crate::cli) fn usage_error(error: impl Into<String>) -> StartError {
    StartError::usage(error, "")
}

impl From<ArgError> for StartError {
    fn from(error: ArgError) -> StartError {
        match error {
            ArgError::UnknownFlag { flag, .. } => usage_error(format!("unknown flag {flag}")),
            ArgError::MissingValue { flag } => usage_error(format!("{flag} needs a value")),
            ArgError::InvalidValue { flag, value, allowed } => {
                StartError::usage(format!("{flag} {value:?} is not allowed"), format!("allowed: {allowed}"))
            }
            ArgError::InvalidSwitch { flag, .. } => {
                usage_error(format!("{flag} is a switch: {flag}, {flag}=true or {flag}=false"))
            }
            ArgError::Repeated { flag, values: [one, other] } => StartError::usage(
                format!("{flag} is given twice, as {one:?} and as {other:?}"),
                "nothing was done; give it once, and run the command again for another value",
            ),
            ArgError::Operands { extra: Some(word) } => usage_error(format!("{word:?} is not a flag")),
            ArgError::Operands { extra: None } => usage_error("an argument is missing"),
            ArgError::Other(failure) => failure,
        }
    }
}

impl ArgError {
    /// Converts the error, and puts the allowed values into the message, so that the hint can show the usage.
    pub(in crate::cli) fn with_usage_as_hint(self) -> StartError {
        match self {
            ArgError::InvalidValue { flag, value, allowed } => {
                usage_error(format!("{flag} {value:?} is not {allowed}"))
            }
            other => other.into(),
        }
    }
}

/// Applies the conventions of Go to the flags that clap has derived.
pub(super) fn with_go_conventions(flags: clap::Command) -> clap::Command {
    let flags = flags.mut_args(|arg| {
        if !matches!(arg.get_action(), ArgAction::SetTrue) {
            return arg;
        }
        let arg = if arg.get_default_values().is_empty() { arg.default_value("false") } else { arg };
        as_switch(arg).value_parser(boolean)
    });
    let flags = flags.disable_help_flag(true).disable_version_flag(true).no_binary_name(true).args_override_self(true);
    let mut flags = flags.group(ArgGroup::new(SINGLE_VALUED).multiple(true));
    flags.build();
    flags
}

/// Makes a flag a switch, which takes a value only after `=`.
pub(super) fn as_switch(arg: Arg) -> Arg {
    arg.action(ArgAction::Set).num_args(0..=1).require_equals(true).default_missing_value("true")
}

pub(super) fn is_switch(arg: &Arg) -> bool {
    arg.is_require_equals_set()
}

fn find_flag<'a>(flags: &'a clap::Command, name: &[u8]) -> Option<&'a Arg> {
    flags.get_arguments().find(|arg| {
        let mut names = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        names.any(|known| known.as_bytes() == name)
    })
}

/// Rewrites `-name[=value]` to `--name[=value]`. A known flag is joined to its value with `=`, so that the value may
/// begin with a dash (`-dir -odd`), as in Go. Arguments after a bare `--` are left unchanged.
fn normalize_flags(flags: &clap::Command, argv: &[impl AsRef<OsStr>]) -> Vec<OsString> {
    let mut words = Vec::new();
    let mut argv = argv.iter().map(AsRef::as_ref);
    while let Some(token) = argv.next() {
        let bytes = token.as_bytes();
        if bytes == b"--" {
            words.push(token.to_owned());
            break;
        }
        let name = match bytes.strip_prefix(b"--").or(bytes.strip_prefix(b"-")) {
            Some(b"h") => &b"help"[..],
            Some(name) if !name.is_empty() => name,
            // A lone dash is an operand.
            _ => {
                words.push(token.to_owned());
                continue;
            }
        };
        let mut flag = [b"--", name].concat();
        if find_flag(flags, name).is_some_and(|arg| !is_switch(arg))
            && let Some(value) = argv.next()
        {
            flag.push(b'=');
            flag.extend(value.as_bytes());
        }
        words.push(OsString::from_vec(flag));
    }
    words.extend(argv.map(OsStr::to_owned));
    words
}

/// Returns the known flags among the normalized words, each with its value.
fn given_flags<'a>(flags: &'a clap::Command, words: &'a [OsString]) -> Vec<(&'a Arg, &'a OsStr)> {
    let given = words.iter().take_while(|word| *word != "--").filter_map(|word| {
        let mut parts = word.as_bytes().strip_prefix(b"--")?.splitn(2, |byte| *byte == b'=');
        let arg = find_flag(flags, parts.next()?)?;
        let value = parts.next().or(is_switch(arg).then_some(b"true"))?;
        Some((arg, OsStr::from_bytes(value)))
    });
    given.collect()
}

/// True if `argv` consists of known flags with their values.
pub(super) fn has_only_flags(flags: &clap::Command, argv: &[OsString]) -> bool {
    let words = normalize_flags(flags, argv);
    given_flags(flags, &words).len() == words.strip_suffix(&["--".into()]).unwrap_or(&words).len()
}

/// True if `argv` turns on the switch `id`, whatever is wrong with its other arguments.
pub(super) fn has_switch(flags: &clap::Command, argv: &[OsString], id: &str) -> bool {
    let words = normalize_flags(flags, argv);
    let last = given_flags(flags, &words).into_iter().rfind(|(arg, _)| arg.get_id() == id);
    last.is_some_and(|(_, value)| boolean(&value.to_string_lossy()) == Ok(true))
}

/// Splits `argv` into flags and operands, and parses their values.
pub(super) fn parse(flags: clap::Command, argv: &[impl AsRef<OsStr>]) -> Result<ArgMatches, ArgError> {
    let words = normalize_flags(&flags, argv);
    let given = given_flags(&flags, &words);
    for id in flags.get_groups().filter(|group| group.get_id() == SINGLE_VALUED).flat_map(ArgGroup::get_args) {
        let mut values = given.iter().filter(|(arg, _)| arg.get_id() == id);
        if let Some((arg, one)) = values.next()
            && let Some((_, other)) = values.find(|(_, other)| other != one)
        {
            let flag = format!("-{}", arg.get_long().unwrap_or_default());
            return Err(ArgError::Repeated { flag, values: [one.into(), other.into()] });
        }
    }
    flags.try_get_matches_from(words).map_err(|error| reword(&error, argv))
}

fn reword(error: &clap::Error, argv: &[impl AsRef<OsStr>]) -> ArgError {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.clone()),
        Some(ContextValue::Strings(texts)) => texts.first().cloned(),
        _ => None,
    };
    // clap shows a flag as `--limit <number>`, and a switch as `--json[=<JSON>]`.
    let shown = context(ContextKind::InvalidArg).unwrap_or_default();
    let flag = shown.split([' ', '[']).next().unwrap_or_default().replacen("--", "-", 1);
    let value = context(ContextKind::InvalidValue).unwrap_or_default();
    match (error.kind(), error.source()) {
        (_, Some(source)) if let Some(failure) = source.downcast_ref::<StartError>() => {
            ArgError::Other(failure.clone())
        }
        (_, Some(_)) if shown.contains("[=") => ArgError::InvalidSwitch { flag, value },
        (_, Some(allowed)) => ArgError::InvalidValue { flag, value, allowed: allowed.to_string() },
        (ErrorKind::UnknownArgument, _) if shown.starts_with("--") => {
            let suggested = context(ContextKind::SuggestedArg).map(|flag| flag.replacen("--", "-", 1));
            ArgError::UnknownFlag { flag, suggested }
        }
        (ErrorKind::UnknownArgument, _) => ArgError::Operands { extra: Some(shown) },
        (ErrorKind::MissingRequiredArgument | ErrorKind::ArgumentConflict, _) => ArgError::Operands { extra: None },
        (ErrorKind::InvalidValue, _) => ArgError::MissingValue { flag },
        (ErrorKind::InvalidUtf8, _)
            if let Some(bad) = argv.iter().map(AsRef::as_ref).find(|word| word.to_str().is_none()) =>
        {
            ArgError::Other(usage_error(format!("argument {bad:?} is not valid UTF-8")))
        }
        (kind, _) => ArgError::Other(usage_error(format!("{flag} cannot be understood ({kind})"))),
    }
}
