//! Pure. Parses the command lines of the client commands.

mod bulk_args;
mod cluster_args;
mod history_args;
mod mistakes;
mod update_args;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

pub(super) use self::mistakes::with_right_form;
use super::Command;
use super::backup::Backup;
use super::delete::DeleteMode;
use super::du::Du;
use super::export::Export;
use super::import::Import;
use super::lock::Lock;
use super::members::ClusterAction;
use super::pages::Range;
use super::revert::Revert;
use super::syntax::syntax;
use super::top::TopOptions;
use super::update::Increment;
use super::watch::Watch;
use crate::base::condition::Condition;
use crate::base::limits::{KEY_BYTES_MAX, TOP_ENTRIES_MAX};
use crate::base::version::Version;
use crate::cli::StartError;
use crate::cli::args::parser::CommandLine;
use crate::cli::args::url::{check_address_list, parse_node_list};
use crate::cli::config::parse::{consistency, duration, integer};
use crate::node::api::request::watch_query::parse_failover;
use crate::node::api::request::write_options::{BAD_TTL, parse_condition, parse_ttl};
use crate::remote::client::{Options, Ttl, WriteOptions};

/// A parsed command line: a request for help, or an action with its options.
#[derive(Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a process has only one")]
pub(super) enum Invocation {
    Help,
    /// The text is a hint at what the user may have meant instead.
    Run(Action, Options, Option<String>),
}

/// The operation that a client command performs, with its arguments.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Get {
        key: Vec<u8>,
        /// Print the version instead of the value.
        version: bool,
        /// The oldest version that the read may return.
        after: Option<Version>,
    },
    /// Prints the row of a key as JSON.
    GetRow(Vec<u8>),
    Put {
        key: Vec<u8>,
        /// `None` if the value is read from standard input.
        value: Option<Vec<u8>>,
        write_options: WriteOptions,
        /// Print the version that was written.
        version: bool,
    },
    Delete(Vec<Vec<u8>>, WriteOptions),
    DeletePrefix(Range, DeleteMode),
    Du(Du),
    History {
        key: Vec<u8>,
        entries_max: u64,
    },
    Revert(Revert),
    Scan {
        range: Range,
        rows_max: Option<u64>,
        /// Print only the keys.
        keys: bool,
    },
    Count {
        range: Range,
        rows_max: Option<u64>,
    },
    List {
        range: Range,
        delimiter: Vec<u8>,
        entries_max: Option<u64>,
    },
    Increment(Increment),
    Expire {
        key: Vec<u8>,
        write_options: WriteOptions,
        /// Print the version that was written.
        version: bool,
    },
    Txn,
    Lock(Lock),
    Watch(Watch),
    Export(Export),
    Import(Import),
    Backup(Backup),
    Compact,
    Repair,
    Config {
        json: bool,
    },
    Top(TopOptions),
    Members(ClusterAction),
}

const TIMEOUT_MS_MAX: u64 = 3_600_000;

/// Parses the arguments after the command's name.
pub(super) fn parse(command: Command, argv: &[OsString]) -> Result<Invocation, StartError> {
    let dash = match command {
        Command::Export
        | Command::Import
        | Command::Backup
        | Command::Compact
        | Command::Repair
        | Command::Config
        | Command::Top
        | Command::Txn
        | Command::Cluster => "",
        Command::Lock => "; the COMMAND follows --",
        _ => "; a KEY or VALUE that begins with a dash follows --",
    };
    let hint = format!("kvstore {} -help{dash}", command.name());
    let (argv, program) = match command {
        Command::Lock => update_args::split_off_command(argv),
        _ => (argv, &[][..]),
    };
    let raw = RawFlags { program: program.to_vec(), line: syntax(command).parse(argv, &hint)? };
    if raw.is_on("help")? {
        return Ok(Invocation::Help);
    }
    raw.line.check_single_values()?;
    let action = parse_action(command, &raw)?;
    let options = parse_common_options(&action, &raw)?;
    let hint = mistakes::hint(&action);
    Ok(Invocation::Run(action, options, hint))
}

/// The command line of a client command, with accessors that validate the values.
struct RawFlags {
    line: CommandLine,
    /// The program that `lock` runs, with its arguments.
    program: Vec<OsString>,
}

impl RawFlags {
    fn is_on(&self, name: &str) -> Result<bool, StartError> {
        self.line.is_on(name)
    }

    fn bytes(&self, name: &str) -> Option<Vec<u8>> {
        Some(self.line.value(name)?.as_bytes().to_vec())
    }

    /// Parses the value of a flag with `read`, whose error text describes the allowed values.
    fn value<T>(&self, name: &str, read: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, StartError> {
        let Some(value) = self.line.value(name) else {
            return Ok(None);
        };
        let text = value.to_string_lossy();
        read(&text).map(Some).map_err(|allowed| {
            let error = format!("-{name} {text:?} is not allowed");
            StartError::usage(error, format!("allowed: {allowed}"))
        })
    }

    /// Returns the options of a write that has the condition in `-if`, if any, and no TTL.
    fn condition(&self) -> Result<WriteOptions, StartError> {
        let (condition, if_present) = self.value("if", condition)?.unzip();
        Ok(WriteOptions { condition, if_present: if_present == Some(true), ttl: None })
    }

    fn positionals(&self) -> Vec<Vec<u8>> {
        let words = self.line.operands().into_iter();
        words.map(|word| word.as_bytes().to_vec()).collect()
    }

    fn range(&self, prefix: Option<Vec<u8>>) -> Range {
        Range {
            prefix: prefix.unwrap_or_default(),
            start: self.bytes("start").unwrap_or_default(),
            end: self.bytes("end").unwrap_or_default(),
            reverse: false,
        }
    }

    /// Returns the range of `scan` or `ls`, whose only operand is the prefix.
    fn ordered_range(&self, operands: &[Vec<u8>]) -> Result<Range, StartError> {
        Ok(Range { reverse: self.is_on("reverse")?, ..self.range(operands.first().cloned()) })
    }

    fn usage_error(&self, error: impl Into<String>) -> StartError {
        self.line.usage_error(error)
    }

    fn key(&self, key: &[u8]) -> Result<Vec<u8>, StartError> {
        match key.len() {
            0 => Err(self.usage_error("the KEY is empty")),
            1..=KEY_BYTES_MAX => Ok(key.to_vec()),
            length => Err(self.usage_error(format!("the KEY has {length} bytes, and {KEY_BYTES_MAX} is the limit"))),
        }
    }
}

fn parse_action(command: Command, raw: &RawFlags) -> Result<Action, StartError> {
    let mut words = raw.positionals();
    if matches!(command, Command::Scan | Command::Ls | Command::Du | Command::Watch) {
        words.extend(raw.bytes("prefix"));
    }
    match (command, &words[..]) {
        (Command::Get, [key]) => get(raw.key(key)?, raw),
        (Command::Get, _) => Err(raw.usage_error("get needs one KEY")),
        (Command::Put, [key, value @ ..]) if value.len() < 2 => Ok(Action::Put {
            key: raw.key(key)?,
            value: value.first().cloned(),
            write_options: WriteOptions {
                ttl: raw.value("ttl", |text| match text {
                    "keep" => Ok(Ttl::Keep),
                    "none" => Ok(Ttl::Remove),
                    _ => ttl(text).map(Ttl::After).map_err(|allowed| allowed + "; or keep, or none"),
                })?,
                ..raw.condition()?
            },
            version: raw.is_on("version")?,
        }),
        (Command::Put, _) => Err(raw.usage_error("put needs a KEY and a VALUE, in quotes if it has spaces")),
        (Command::Del, keys) => delete(keys, raw),
        (Command::Scan, [] | [_]) => scan(raw.ordered_range(&words)?, raw),
        (Command::Scan, _) => Err(raw.usage_error("scan takes one PREFIX")),
        (Command::Ls, words) => list(words, raw),
        (Command::Du, words) => du(words, raw).map(Action::Du),
        (Command::History, words) => history_args::history(words, raw),
        (Command::Revert, words) => history_args::revert(words, raw).map(Action::Revert),
        (Command::Incr, words) => update_args::incr(words, raw),
        (Command::Expire, words) => update_args::expire(words, raw),
        (Command::Txn, []) if raw.bytes("r").is_none() => Ok(Action::Txn),
        (Command::Txn, []) => Err(raw.usage_error("txn takes -w or -consistency, but not -r")),
        (Command::Txn, _) => Err(raw.usage_error("txn reads standard input: kvstore txn < FILE")),
        (Command::Lock, words) => update_args::lock(words, raw),
        (Command::Watch, words) => watch(words, raw).map(Action::Watch),
        (Command::Export, _) => bulk_args::export(raw).map(Action::Export),
        (Command::Import, _) => bulk_args::import(raw).map(Action::Import),
        (Command::Compact, _) => Ok(Action::Compact),
        (Command::Repair, _) => Ok(Action::Repair),
        (Command::Config, _) => Ok(Action::Config { json: raw.is_on("json")? }),
        (Command::Top, _) => top(raw).map(Action::Top),
        (Command::Cluster, _) => cluster_args::members(raw).map(Action::Members),
        (Command::Backup, words) => bulk_args::backup(words.first(), raw).map(Action::Backup),
    }
}

fn get(key: Vec<u8>, raw: &RawFlags) -> Result<Action, StartError> {
    let version = raw.is_on("version")?;
    let after = raw.value("after", after)?.flatten();
    match (raw.is_on("json")?, after) {
        (false, _) => Ok(Action::Get { key, version, after }),
        (true, None) => Ok(Action::GetRow(key)),
        (true, Some(_)) => Err(raw.usage_error("-json cannot be combined with -after")),
    }
}

fn scan(range: Range, raw: &RawFlags) -> Result<Action, StartError> {
    let rows_max = raw.value("limit", |text| integer(text, 1..=u64::MAX))?;
    let keys = raw.is_on("keys")?;
    Ok(if raw.is_on("count")? { Action::Count { range, rows_max } } else { Action::Scan { range, rows_max, keys } })
}

fn delete(keys: &[Vec<u8>], raw: &RawFlags) -> Result<Action, StartError> {
    let write_options = raw.condition()?;
    let mode = match (raw.is_on("dry-run")?, !keys.is_empty() || raw.is_on("yes")?) {
        (true, _) => DeleteMode::DryRun,
        (false, true) => DeleteMode::Confirmed,
        (false, false) => DeleteMode::AskOnTerminal,
    };
    for name in ["start", "end"] {
        let problem = match raw.bytes(name) {
            Some(_) if raw.bytes("prefix").is_none() => "goes with -prefix",
            Some(bound) if bound.is_empty() => "is empty: leave it out to set no bound",
            _ => continue,
        };
        return Err(raw.usage_error(format!("-{name} {problem}")));
    }
    match (keys, raw.bytes("prefix")) {
        _ if write_options.condition.is_some() && keys.len() != 1 => Err(raw.usage_error("del -if takes one KEY")),
        ([], None) => Err(raw.usage_error("del needs a KEY, or -prefix")),
        // An unset shell variable must not delete all data.
        ([], Some(prefix)) if prefix.is_empty() => Err(raw.usage_error("-prefix is empty: that would be every key")),
        ([], Some(prefix)) => Ok(Action::DeletePrefix(raw.range(Some(prefix)), mode)),
        (_, Some(_)) => Err(raw.usage_error("del takes keys or -prefix, not both")),
        (_, None) if mode == DeleteMode::DryRun => Err(raw.usage_error("-dry-run goes with -prefix")),
        (keys, None) => {
            let keys = keys.iter().map(|key| raw.key(key));
            Ok(Action::Delete(keys.collect::<Result<_, _>>()?, write_options))
        }
    }
}

fn list(words: &[Vec<u8>], raw: &RawFlags) -> Result<Action, StartError> {
    match (words, raw.bytes("delimiter").unwrap_or_default()) {
        ([_, _, ..], _) => Err(raw.usage_error("ls takes one PREFIX")),
        (_, delimiter) if delimiter.is_empty() => {
            Err(raw.usage_error("-delimiter is empty; kvstore scan -keys prints all levels"))
        }
        (_, delimiter) => Ok(Action::List {
            range: raw.ordered_range(words)?,
            delimiter,
            entries_max: raw.value("limit", |text| integer(text, 1..=u64::MAX))?,
        }),
    }
}

fn du(words: &[Vec<u8>], raw: &RawFlags) -> Result<Du, StartError> {
    let text = |bytes| String::from_utf8(bytes).map_err(|_| raw.usage_error("PREFIX and -delimiter must be UTF-8"));
    match (words, raw.bytes("delimiter").unwrap_or_default()) {
        ([_, _, ..], _) => Err(raw.usage_error("du takes one PREFIX")),
        (_, delimiter) if delimiter.is_empty() => Err(raw.usage_error("-delimiter is empty")),
        (_, delimiter) => Ok(Du {
            prefix: text(words.concat())?,
            delimiter: text(delimiter)?,
            largest: raw.value("largest", |text| integer(text, 1..=u64::MAX))?,
            json: raw.is_on("json")?,
        }),
    }
}

fn watch(words: &[Vec<u8>], raw: &RawFlags) -> Result<Watch, StartError> {
    let (prefix, exact) = match (words, raw.bytes("key")) {
        _ if ["r", "w", "consistency"].iter().any(|name| raw.bytes(name).is_some()) => {
            return Err(raw.usage_error(
                "watch follows one replica of each key: it takes neither -r nor -w, and no -consistency",
            ));
        }
        ([] | [_], None) => (words.concat(), false),
        ([], Some(key)) => (raw.key(&key)?, true),
        _ => return Err(raw.usage_error("watch takes one PREFIX, or -key")),
    };
    let with_state = raw.value("state", |text| match text {
        "yes" | "true" => Ok(true),
        "no" | "false" => Ok(false),
        _ => Err("yes or no".to_owned()),
    })?;
    let failover = raw.value("failover", |text| {
        parse_failover(text.as_bytes()).ok_or("a duration up to 24h, such as 5m".to_owned())
    })?;
    let after = raw.bytes("after").unwrap_or_default();
    Ok(Watch { prefix, exact, with_state: with_state == Some(true), after, failover })
}

fn top(raw: &RawFlags) -> Result<TopOptions, StartError> {
    let limit = raw.value("limit", |text| integer(text, 1..=TOP_ENTRIES_MAX as u64))?;
    Ok(TopOptions { once: raw.is_on("once")?, json: raw.is_on("json")?, limit: limit.expect("the flag has a default") })
}

fn condition(text: &str) -> Result<(Condition, bool), String> {
    let allowed = "absent, present, any, a version as get -version prints it, or present,VERSION";
    parse_condition(text.as_bytes()).ok_or_else(|| allowed.to_owned())
}

fn ttl(text: &str) -> Result<Duration, String> {
    parse_ttl(text.as_bytes()).ok_or_else(|| BAD_TTL.to_owned())
}

/// Parses the value of `-after`. The word `absent`, which `get -version` prints for a missing key, sets no minimum
/// version.
fn after(text: &str) -> Result<Option<Version>, String> {
    match (text, Version::parse(text.as_bytes())) {
        ("absent", _) => Ok(None),
        (_, Some(version)) => Ok(Some(version)),
        _ => Err("a version as get -version prints it".to_owned()),
    }
}

/// Returns the name of the level that `-consistency` chooses.
fn parse_consistency(raw: &RawFlags) -> Result<Option<String>, StartError> {
    let name = |text: &str| consistency(text).map(|_| text.trim().to_ascii_lowercase());
    let level = raw.value("consistency", name)?;
    if level.is_some() && raw.bytes("w").or(raw.bytes("r")).is_some() {
        Err(raw.usage_error("-consistency cannot be combined with -w or -r"))
    } else {
        Ok(level)
    }
}

fn parse_common_options(action: &Action, raw: &RawFlags) -> Result<Options, StartError> {
    let replica_count = |text: &str| integer(text, 1..=255);
    let timeout = |text: &str| duration(text, 1, TIMEOUT_MS_MAX, "5s");
    // `first` is the index of the first positional argument that names a node.
    let first = match action {
        Action::Export(_)
        | Action::Import(_)
        | Action::Compact
        | Action::Repair
        | Action::Config { .. }
        | Action::Top(_)
        | Action::Backup(Backup::List | Backup::Download { .. }) => 0,
        Action::Backup(_) => 1,
        _ => usize::MAX,
    };
    let mut urls: Vec<_> = raw.positionals().into_iter().skip(first).collect();
    if matches!(action, Action::Import(_)) {
        urls.retain(|word| !bulk_args::is_input(word));
    }
    for operand in &urls {
        check_address_list(&String::from_utf8_lossy(operand))?;
    }
    urls.extend(raw.bytes("url"));
    if matches!(action, Action::Members(_)) {
        urls.extend(raw.bytes("at"));
    }
    Ok(Options {
        nodes: if urls.is_empty() { Vec::new() } else { parse_node_list(&String::from_utf8_lossy(&urls.join(&b',')))? },
        w: raw.value("w", replica_count)?,
        r: raw.value("r", replica_count)?,
        consistency: parse_consistency(raw)?,
        as_of: history_args::as_of(action, raw)?,
        token_file: match action {
            Action::Lock(_) => raw.value("token-file", |path| Ok(path.to_owned()))?,
            _ => None,
        },
        timeout: raw.value("timeout", timeout)?.expect("the flag has a default"),
        is_admin: matches!(action, Action::Members(_) | Action::Compact | Action::Repair | Action::Config { .. }),
        quiet: raw.is_on("q")?,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    fn parsed(line: &str) -> Result<Invocation, StartError> {
        let mut words = line.split(' ').map(OsString::from);
        let word = words.next().unwrap();
        let command = Command::from_name(&word).unwrap();
        parse(command, &words.collect::<Vec<_>>())
    }

    fn action_of(line: &str) -> Action {
        match parsed(line) {
            Ok(Invocation::Run(action, ..)) => action,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn flags_may_appear_anywhere_before_a_double_dash() {
        let keys = |keys: &[&str]| {
            Action::Delete(keys.iter().map(|key| key.as_bytes().to_vec()).collect(), WriteOptions::default())
        };
        for (line, want) in [
            ("del a b", keys(&["a", "b"])),
            ("del a -q b -w 2 c", keys(&["a", "b", "c"])),
            ("del -- -a -help", keys(&["-a", "-help"])),
            ("del a -- -b", keys(&["a", "-b"])),
            ("del -", keys(&["-"])),
        ] {
            assert_eq!(action_of(line), want, "{line}");
        }
    }

    #[test]
    fn a_prefix_may_be_a_flag_wherever_it_is_an_operand() {
        for command in Command::ALL {
            if syntax(command).usage[0].0.ends_with("[PREFIX]") {
                let name = command.name();
                assert_eq!(action_of(&format!("{name} -prefix a/")), action_of(&format!("{name} a/")));
            }
        }
    }

    #[test]
    fn only_a_likely_mistake_gets_a_hint() {
        let hint = |line| match parsed(line) {
            Ok(Invocation::Run(_, _, hint)) => hint,
            other => panic!("{line}: {other:?}"),
        };
        for line in ["del k app/*", "del -prefix app/*", "scan app/*", "watch app/*", "export -prefix app/*"] {
            assert!(hint(line).expect(line).ends_with("use -prefix \"app/\""), "{line}");
        }
        for line in ["export db1:8081/", "export http://db1/", "del a*b", "put k *", "put - v", "scan app/"] {
            assert_eq!(hint(line), None, "{line}");
        }
    }

    #[test]
    fn keys_and_values_are_bytes() {
        let odd = OsString::from_vec(vec![0xff, b'=', b'-']);
        let invocation = parse(Command::Put, &[odd.clone(), odd.clone()]).unwrap();
        let bytes = odd.into_vec();
        let Invocation::Run(Action::Put { key, value, .. }, ..) = invocation else {
            panic!("{invocation:?}");
        };
        assert_eq!((&key, value.as_ref()), (&bytes, Some(&bytes)));
    }

    #[test]
    fn common_options_are_parsed() {
        let line = "get -url http://a:1,b -w 2 -r=3 -timeout 10ms -q k";
        let Ok(Invocation::Run(_, options, _)) = parsed(line) else {
            panic!("{:?}", parsed(line));
        };
        let want = Options {
            nodes: vec!["a:1".to_owned(), "b:8081".to_owned()],
            w: Some(2),
            r: Some(3),
            consistency: None,
            as_of: None,
            timeout: Duration::from_millis(10),
            token_file: None,
            is_admin: false,
            quiet: true,
        };
        assert_eq!(options, want);
        assert_eq!(parsed("get -h"), Ok(Invocation::Help));
    }

    #[test]
    fn a_word_is_not_taken_for_a_host() {
        for line in ["export users", "export app/", "compact db1:1,db2", "backup -list daily", "backup -to dir daily"] {
            assert!(parsed(line).expect_err(line).error.ends_with("is not an address"), "{line}");
        }
        assert!(parsed("import db1 rows.csv").unwrap_err().error.contains("one FILE"));
    }

    #[test]
    fn usage_errors_are_reported_before_anything_is_sent() {
        let long = format!("get {}", "k".repeat(KEY_BYTES_MAX + 1));
        for (line, error) in [
            ("get", "get needs one KEY"),
            ("get a b", "get needs one KEY"),
            ("get ", "the KEY is empty"),
            (&long, "the KEY has 4097 bytes"),
            ("get -after 7 a", "-after \"7\""),
            ("get -keys a", "unknown flag -keys"),
            ("put a b c", "in quotes if it has spaces"),
            ("put n -5", "unknown flag -5"),
            ("del", "del needs a KEY"),
            ("del -prefix= -yes", "that would be every key"),
            ("del -prefix a b", "not both"),
            ("export -dir a b", "a -dir of its own"),
            ("backup", "needs a NAME"),
            ("backup localhost:8081", "the name of a backup"),
            ("backup -rm -list", "not both"),
            ("backup -allow-down b", "goes with -to or -into"),
            ("del -if present a b", "one KEY"),
            ("del -if present -prefix a", "one KEY"),
            ("put -if= a b", "-if \"\""),
            ("put -ttl 0 a b", "-ttl \"0\""),
            ("put -if present,7 a b", "-if \"present,7\""),
            ("incr n 5", "takes the amount as -by"),
            ("incr -by 1.5 n", "-by \"1.5\""),
            ("incr -min 2 -max 1 n", "-min is greater"),
            ("incr -ttl keep n", "-ttl \"keep\""),
            ("expire a", "a KEY and a TTL"),
            ("expire a keep", "the TTL \"keep\""),
            ("txn -r 3", "but not -r"),
            ("lock job echo -q", "then --"),
            ("lock job --", "then a COMMAND"),
            ("lock -- job true", "one NAME"),
            ("lock -ttl 1s job -- true", "-ttl \"1s\""),
            ("lock -wait soon job -- true", "-wait \"soon\""),
            ("import -if any", "-if \"any\""),
            ("import -rate 0", "-rate \"0\""),
            ("import -ttl 0", "-ttl \"0\""),
            ("get -as-of 2026-03-01T09:30:00 a", "-as-of \"2026"),
            ("get -as-of now -after 0000000000000001.00000001 a", "with -after"),
            ("export -as-of now -dir a", "with -dir"),
            ("export -as-of -1m -continue a", "absolute time"),
            ("history", "one KEY"),
            ("revert a", "needs -to"),
            ("revert -to -1m -prefix a b", "either one KEY or -prefix"),
            ("revert -to -1m -prefix=", "that would be every key"),
            ("scan a b", "one PREFIX"),
            ("scan -prefix a b", "one PREFIX"),
            ("watch -prefix a -key b", "one PREFIX"),
            ("watch -failover 25h", "-failover \"25h\""),
            ("cluster status a:1", "-url names the node"),
            ("get -json -after 0000000000000001.00000001 a", "with -after"),
            ("du a b", "one PREFIX"),
            ("du -delimiter= a", "-delimiter is empty"),
            ("du -largest 0", "-largest \"0\""),
            ("del -dry-run a", "-dry-run goes with -prefix"),
            ("ls a b", "one PREFIX"),
            ("ls -delimiter= a", "-delimiter is empty"),
            ("scan -limit 0", "-limit \"0\""),
            ("scan -r all", "-r \"all\""),
            ("scan -timeout 5", "-timeout \"5\""),
            ("scan -url ,", "no node is named"),
            ("scan -url ftp://a", "not an http:// URL"),
        ] {
            let refused = parsed(line).expect_err(line);
            assert!(refused.error.contains(error), "{line}: {refused:?}");
            assert_eq!(refused.exit, 2, "{line}");
        }
    }
}
