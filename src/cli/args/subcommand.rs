//! Pure. The list of subcommands. Expands `help` and `version` into flags, and suggests a subcommand for an unknown
//! word.

use std::ffi::OsString;

use super::flag::{Operands, Syntax};
use crate::base::spelling;

/// A subcommand, as `kvstore help commands` lists it.
pub(in crate::cli) struct Subcommand {
    pub(in crate::cli) name: &'static str,
    pub(super) usage: &'static str,
    pub(super) purpose: &'static str,
    /// Words that users may try instead of the name.
    synonyms: &'static [&'static str],
}

const fn command(
    name: &'static str,
    usage: &'static str,
    purpose: &'static str,
    synonyms: &'static [&'static str],
) -> Subcommand {
    Subcommand { name, usage, purpose, synonyms }
}

/// All subcommands, in the order of the help text.
pub(in crate::cli) static COMMANDS: [Subcommand; 33] = [
    command("get", "kvstore get KEY", "print a value", &["read", "fetch", "show", "cat"]),
    command("put", "kvstore put KEY [VALUE]", "store a value", &["set", "write", "store", "add", "insert"]),
    command("del", "kvstore del KEY..", "delete keys", &["delete", "remove", "rm", "unset", "erase"]),
    command("scan", "kvstore scan [PREFIX]", "list keys and values", &["list", "keys", "range", "find"]),
    command("ls", "kvstore ls [PREFIX]", "list one level of keys", &["dir"]),
    command("du", "kvstore du [PREFIX]", "show which keys take the space", &["size", "bigkeys"]),
    command("watch", "kvstore watch [PREFIX]", "print changes as they happen", &["follow", "subscribe", "tail"]),
    command("incr", "kvstore incr KEY", "add to a counter", &["increment", "incrby", "decr", "decrement"]),
    command("expire", "kvstore expire KEY TTL", "set or remove the expiry of a key", &["ttl", "touch", "persist"]),
    command(
        "txn",
        "kvstore txn < FILE",
        "read and write several keys atomically",
        &["transaction", "transact", "tx", "multi"],
    ),
    command(
        "lock",
        "kvstore lock NAME -- COMMAND..",
        "run a command while holding a lock",
        &["flock", "mutex", "lease"],
    ),
    command("history", "kvstore history KEY", "list the earlier values of a key", &["log", "revisions"]),
    command("revert", "kvstore revert -to TIME KEY", "undo the writes to a key or a prefix", &["undo", "rollback"]),
    command("export", "kvstore export > FILE", "print all rows", &["dump"]),
    command("import", "kvstore import < FILE", "store rows from a file", &[]),
    command("backup", "kvstore backup -to DIR [URL]", "back up a running cluster", &["snapshot"]),
    command("restore", "kvstore restore DIR DATA_DIR", "restore one member from a backup", &["recover"]),
    command(
        "cluster",
        "kvstore cluster [add ..]",
        "show and change the members",
        &["member", "members", "nodes", "ring"],
    ),
    command("status", "kvstore status [URL..]", "show the state of nodes", &["state", "health", "ping"]),
    command("top", "kvstore top [URL..]", "show the busiest keys and clients", &["hot", "hotkeys", "monitor"]),
    command("config", "kvstore config [URL..]", "show the settings in force", &["settings", "configuration", "env"]),
    command(
        "compact",
        "kvstore compact [URL..]",
        "free the disk space of deleted values",
        &["vacuum", "defrag", "gc", "reclaim"],
    ),
    command("repair", "kvstore repair [URL..]", "compare all rows with the other replicas", &["scrub", "sync"]),
    command("dev", "kvstore dev", "run a cluster on this machine", &["demo", "playground", "local"]),
    command("bench", "kvstore bench [flags] URL..", "run a benchmark", &["benchmark", "load"]),
    command("verify", "kvstore verify URL..", "check the consistency guarantees of a running cluster", &[]),
    command("sim", "kvstore sim -seed N", "run a simulated cluster", &["simulate"]),
    command("check", "kvstore check DIR", "check the files of a stopped node for damage", &["fsck"]),
    command("salvage", "kvstore salvage DIR OUT", "copy the readable data to a new directory", &["rescue"]),
    command(
        "reshard",
        "kvstore reshard -shards N DIR OUT",
        "copy a stopped node to a directory with N shards",
        &["resize", "repartition", "split"],
    ),
    command("completion", "kvstore completion SHELL", "print a completion script for bash, zsh or fish", &["complete"]),
    command("help", "kvstore help COMMAND", "print the usage and the flags of a command", &["usage", "commands"]),
    command("version", "kvstore version", "print the version", &[]),
];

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
pub(in crate::cli) fn move_command_first(argv: &mut [OsString], syntax_of: fn(&[&str]) -> Option<Syntax>) {
    for at in 0..argv.len() {
        let command = COMMANDS.iter().find(|command| argv[at] == command.name);
        let Some(syntax) = command.and_then(|command| syntax_of(&[command.name])) else { continue };
        // In `-dir export`, the word is the value of a flag, which does not parse without it.
        let flags_only = Syntax { operands: Operands::None, ..syntax };
        if at == 0 || flags_only.parse(&argv[..at], "").is_ok() {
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
