//! Pure. Subcommand lookup: expands `help` and `version` into flags, and suggests a subcommand for an unknown word.

use std::ffi::OsString;

/// The subcommands, each with synonyms that users may try instead.
const COMMANDS: [(&str, &[&str]); 20] = [
    ("get", &["read", "fetch", "show", "cat"]),
    ("put", &["set", "write", "store", "add", "insert"]),
    ("del", &["delete", "remove", "rm", "unset", "erase"]),
    ("scan", &["list", "ls", "keys", "range", "find"]),
    ("watch", &["follow", "subscribe", "tail"]),
    ("export", &["dump"]),
    ("import", &[]),
    ("backup", &["snapshot"]),
    ("restore", &["recover"]),
    ("cluster", &["members", "nodes", "ring"]),
    ("completion", &["complete"]),
    ("status", &["state", "health", "ping"]),
    ("bench", &["benchmark", "load"]),
    ("verify", &[]),
    ("check", &["fsck"]),
    ("salvage", &["rescue", "repair"]),
    ("reshard", &["resize", "repartition", "split"]),
    ("sim", &["simulate"]),
    ("help", &["usage", "commands"]),
    ("version", &[]),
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

/// Returns the subcommand of which `word` is a synonym or a likely misspelling, if there is one.
pub(super) fn nearest_command(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    let by_synonym = COMMANDS
        .iter()
        .find(|(_, synonyms)| synonyms.contains(&&*word))
        .map(|(name, _)| *name);
    let distance = |name: &str| strsim::damerau_levenshtein(name, &word);
    let nearest = || {
        COMMANDS
            .iter()
            .map(|(name, _)| (distance(name), *name))
            .min()
            .filter(|(distance, name)| distance * 2 < name.len())
            .map(|(_, name)| name)
    };
    by_synonym.or_else(nearest)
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
            ("ls", Some("scan")),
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
