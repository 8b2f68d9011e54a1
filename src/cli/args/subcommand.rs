//! An entry in the list of subcommands. Expands `help` and `version` into flags, and suggests a subcommand for an
//! unknown word.

use std::ffi::OsString;
use std::process::ExitCode;

use super::command::{self, Command};
use super::help_text::Help;
use super::node_flags;
use super::parser::has_only_flags;
use crate::base::spelling;
use crate::cli::{COMMANDS, StartError};

/// Runs a command, given its name and the arguments after it.
type Run = fn(&str, &[OsString]) -> Result<ExitCode, StartError>;

/// A subcommand, as `kvstore help commands` lists it.
pub(in crate::cli) struct Subcommand {
    pub(in crate::cli) name: &'static str,
    pub(super) usage: &'static str,
    pub(super) purpose: &'static str,
    /// Words that users may try instead of the name.
    synonyms: &'static [&'static str],
    pub(in crate::cli) help: Help,
    pub(in crate::cli) flags: fn() -> clap::Command,
    /// `None` for a word that stands for a flag of the node.
    pub(in crate::cli) run: Option<Run>,
}

pub(in crate::cli) const fn command<C: Command>(
    name: &'static str,
    usage: &'static str,
    purpose: &'static str,
    synonyms: &'static [&'static str],
) -> Subcommand {
    let run: Run = command::run::<C>;
    Subcommand { name, usage, purpose, synonyms, help: C::HELP, flags: command::flags::<C>, run: Some(run) }
}

/// Defines a word that [`expand_help_and_version`] replaces.
pub(in crate::cli) const fn node_flag(
    name: &'static str,
    usage: &'static str,
    purpose: &'static str,
    synonyms: &'static [&'static str],
) -> Subcommand {
    Subcommand { name, usage, purpose, synonyms, help: Help::PLAIN, flags: node_flags, run: None }
}

/// The first command of each group in the help text, and the heading of the group.
pub(super) const HEADINGS: [(&str, &str); 7] = [
    ("get", "Read and write"),
    ("history", "Undo a mistake"),
    ("export", "Move and back up data"),
    ("cluster", "Operate a cluster"),
    ("dev", "Try and measure"),
    ("check", "Work on a stopped node"),
    ("completion", "Get help"),
];

/// Replaces the subcommands `help` and `version` with the equivalent flags. For example, `help get` becomes
/// `get -help`.
pub(in crate::cli) fn expand_help_and_version(mut argv: Vec<OsString>) -> Vec<OsString> {
    let begins_with_dash = |word: &OsString| word.as_encoded_bytes().starts_with(b"-");
    match argv.first().and_then(|word| word.to_str()) {
        Some("version") => argv[0] = "-version".into(),
        Some("help") if argv.get(1).is_none_or(begins_with_dash) => argv[0] = "-help".into(),
        Some("help") => {
            argv.remove(0);
            argv.push("-help".into());
            return expand_help_and_version(argv);
        }
        _ => {}
    }
    argv
}

/// Moves a subcommand in front of its own flags, so that `-url U get k` becomes `get -url U k`.
pub(in crate::cli) fn move_command_first(argv: &mut [OsString]) {
    for at in 0..argv.len() {
        let Some(command) = COMMANDS.iter().find(|command| argv[at] == command.name) else { continue };
        // In `-dir export`, the word is the value of a flag.
        if at == 0 || has_only_flags(&(command.flags)(), &argv[..at]) {
            return argv[..=at].rotate_right(1);
        }
    }
}

/// Returns the subcommand of which `word` is a synonym or a likely misspelling, if there is one.
pub(super) fn nearest_command(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let by_synonym = COMMANDS.iter().find(|command| command.synonyms.contains(&&*word)).map(|command| command.name);
    let names = COMMANDS.iter().map(|command| command.name);
    by_synonym.or_else(|| spelling::nearest(&word, names, |name| (name.len() - 1) / 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_and_version_expand_to_flags() {
        for (line, want) in [
            ("help", "-help"),
            ("help -port 1", "-help -port 1"),
            ("help get", "get -help"),
            ("help bench compare", "bench compare -help"),
            ("help help", "-help -help"),
            ("version", "-version"),
            ("help version", "-version -help"),
            ("get help", "get help"),
            ("", ""),
        ] {
            let argv = line.split_whitespace().map(OsString::from).collect();
            let want: Vec<OsString> = want.split_whitespace().map(OsString::from).collect();
            assert_eq!(expand_help_and_version(argv), want, "{line}");
        }
    }

    #[test]
    fn synonyms_and_misspellings_suggest_a_command() {
        for (word, want) in [
            ("gte", Some("get")),
            ("GET", Some("get")),
            ("set", Some("put")),
            ("delete", Some("del")),
            ("sacn", Some("scan")),
            ("list", Some("scan")),
            ("stauts", Some("status")),
            ("verison", Some("version")),
            ("serve", None),
            ("start", None),
            ("8081", None),
            ("", None),
        ] {
            assert_eq!(nearest_command(word), want, "{word}");
        }
    }
}
