//! Pure. Hints for command lines that probably mean something else to their user.

use std::ffi::OsString;

use super::Action;
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::client::Command;
use crate::cli::client::syntax::syntax;

/// Replaces the hint of a usage error if the arguments are those of `redis-cli`, `etcdctl` or `consul kv`.
pub(in crate::cli::client) fn with_right_form(error: StartError, command: Command, argv: &[OsString]) -> StartError {
    match right_form(command, argv) {
        Some(hint) => StartError { hint, ..error },
        None => error,
    }
}

fn right_form(command: Command, argv: &[OsString]) -> Option<String> {
    let is_prefix_flag = |word: &OsString| ["-prefix", "--prefix", "-recurse"].iter().any(|flag| word == flag);
    let Ok(line) = syntax(command).parse(argv, "") else {
        return match command {
            Command::Get if argv.iter().any(is_prefix_flag) => {
                Some("kvstore scan PREFIX prints all keys with a prefix, and their values".to_owned())
            }
            Command::Del | Command::Scan | Command::Ls | Command::Watch if argv.last().is_some_and(is_prefix_flag) => {
                Some(format!("the prefix follows its flag: kvstore {} -prefix PREFIX", command.name()))
            }
            _ => None,
        };
    };
    let hint = match (command, &line.operands()[..]) {
        (Command::Get, [_, _, ..]) => "run get for each key, or kvstore scan -start FIRST -end LAST for a range",
        (Command::Put, [_, _, option, ..]) => match option.to_ascii_uppercase().to_str()? {
            "EX" | "PX" => "an expiry is a flag, as in kvstore put -ttl 60s KEY VALUE",
            "NX" | "XX" => "a condition is a flag: kvstore put -if absent KEY VALUE, or -if present",
            _ => return None,
        },
        _ => return None,
    };
    Some(hint.to_owned())
}

pub(super) fn hint(action: &Action) -> Option<String> {
    match action {
        Action::Put { value: Some(value), .. } if value == b"-" => {
            Some("the value is the text \"-\"; to read standard input, leave out VALUE".to_owned())
        }
        Action::Export(export) => wildcard(&export.range.prefix),
        Action::Delete(keys, _) => keys.iter().find_map(|key| wildcard(key)),
        Action::DeletePrefix(range, _) => wildcard(&range.prefix),
        Action::Scan { range, .. } | Action::Count { range, .. } | Action::List { range, .. } => {
            wildcard(&range.prefix)
        }
        Action::Revert(revert) => wildcard(revert.range.only_key().unwrap_or(&revert.range.prefix)),
        Action::Du(du) => wildcard(du.prefix.as_bytes()),
        Action::Watch(watch) => wildcard(&watch.prefix),
        _ => None,
    }
}

fn wildcard(word: &[u8]) -> Option<String> {
    let mut hint = format!("the * in {} is an ordinary character", quoted(word));
    let prefix = word.strip_suffix(b"*")?;
    if !prefix.is_empty() {
        hint += &format!("; for all keys that begin alike, use -prefix {}", quoted(prefix));
    }
    Some(hint)
}
