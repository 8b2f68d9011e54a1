//! `kvstore du`: sums the sizes of values for each common prefix, or finds the largest values.
//!
//! Memory grows with the lines of the result, not with the keys. Nothing is printed unless the whole range was read.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::IsTerminal;
use std::process::ExitCode;

use serde_json::json;

use super::ndjson::escape_separators;
use super::pages::{KeySize, Pages, Range};
use super::progress::Progress;
use super::shared_flags::{
    Bytes, CONSISTENCY, Connection, DASH_HINT, NO_PROGRESS, Prefix, TOKEN_NOTE, bytes, count, timeout, url,
};
use super::{print, warn};
use crate::base::quote::escape_invisible;
use crate::base::units::show_bytes;
use crate::cli::StartError;
use crate::cli::args::{Command, Help, SharedFlag, usage_error};
use crate::http::Method;
use crate::node::shared::prefix_usage::PrefixUsage;
use crate::remote::Request;
use crate::remote::client::{Client, RequestKind};

#[derive(clap::Args)]
pub(in crate::cli) struct Du {
    #[command(flatten)]
    prefix: Prefix,
    /// the text that separates the levels of a key
    #[arg(long, value_name = "text", default_value = "/", value_parser = bytes())]
    delimiter: Bytes,
    /// instead, print this many keys with the largest values, from all levels
    #[arg(long, value_name = "number", value_parser = count)]
    largest: Option<u64>,
    /// print one line of JSON for each prefix or key, with the exact bytes
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Du {
    const HELP: Help = Help {
        usage: &[("kvstore du [flags] [PREFIX]", "")],
        about: "Prints the number of keys and the size of their values for each common prefix one level below PREFIX, \
                largest first. Each value counts once, uncompressed.",
        shared_flags: &[
            url("nodes to connect to; if one is silent or answers 503, the next is tried [KVSTORE_URL, or the node \
                 that is configured here]"),
            SharedFlag::new("r", "number of replicas to read [the node's setting]"),
            CONSISTENCY,
            timeout("60s", "how long to wait for each answer"),
            NO_PROGRESS,
        ],
        notes: &[TOKEN_NOTE, "Exit codes: 0 done, 2 usage, 3 refused, or no answer"],
        wrong_operands: "du takes one PREFIX",
        hint: DASH_HINT,
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let (Ok(prefix), Ok(delimiter)) = (str::from_utf8(self.prefix.bytes()), str::from_utf8(&self.delimiter)) else {
            return Err(usage_error("PREFIX and -delimiter must be UTF-8"));
        };
        if delimiter.is_empty() {
            return Err(usage_error("-delimiter is empty"));
        }
        let nodes = &mut self.connection.client()?;
        self.connection.hint_at_wildcard(prefix.as_bytes());
        let text = match (self.largest, self.json) {
            (None, false) => group_table(&groups(nodes, prefix, delimiter)?) + &limit_table(&limits(nodes, prefix)),
            (None, true) => {
                group_lines(&groups(nodes, prefix, delimiter)?, prefix) + &limit_lines(&limits(nodes, prefix))
            }
            (Some(count), false) => key_table(&largest_keys(nodes, prefix, count)?),
            (Some(count), true) => key_lines(&largest_keys(nodes, prefix, count)?),
        };
        print(&escape_separators(text.as_bytes()))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// The keys with one common prefix.
#[derive(Default)]
struct Group {
    /// `None` for the keys that have no further delimiter.
    prefix: Option<String>,
    keys: u64,
    bytes: u64,
}

/// Visits the keys with a prefix in ascending order.
fn scan(nodes: &mut Client, prefix: &str, mut visit: impl FnMut(KeySize)) -> Result<(), StartError> {
    let range = Range { prefix: prefix.into(), ..Range::default() };
    let mut pages = Pages::new(&range, None, true).with_sizes();
    let mut progress = Progress::start(nodes.options().quiet || !std::io::stderr().is_terminal());
    while let Some(page) = pages.next(nodes)? {
        let rows: Vec<KeySize> = page.parse()?;
        if let Some(last) = rows.last() {
            let bytes = rows.iter().map(|row| row.bytes as usize).sum();
            progress.add(page.rows, bytes, &last.key);
        }
        rows.into_iter().for_each(&mut visit);
    }
    Ok(())
}

/// Returns the groups one level down, largest first.
fn groups(nodes: &mut Client, parent: &str, delimiter: &str) -> Result<Vec<Group>, StartError> {
    // The first group has the keys without a common prefix. The keys of each other group are adjacent.
    let mut groups = vec![Group::default()];
    scan(nodes, parent, |row| {
        let prefix = common_prefix(&row.key, parent, delimiter);
        if prefix.is_some() && groups.last().is_none_or(|last| last.prefix.as_deref() != prefix) {
            groups.push(Group { prefix: prefix.map(str::to_owned), ..Group::default() });
        }
        let at = prefix.map_or(0, |_| groups.len() - 1);
        groups[at].keys += 1;
        groups[at].bytes += row.bytes;
    })?;
    groups.retain(|group| group.keys > 0);
    groups.sort_by_key(|group| Reverse(group.bytes));
    Ok(groups)
}

fn common_prefix<'a>(key: &'a str, parent: &str, delimiter: &str) -> Option<&'a str> {
    let (_, rest) = key.strip_prefix(parent)?.split_once(delimiter)?;
    key.strip_suffix(rest)
}

/// Returns the `count` keys with the largest values, largest first.
fn largest_keys(nodes: &mut Client, prefix: &str, count: u64) -> Result<Vec<KeySize>, StartError> {
    let mut kept = BinaryHeap::new();
    scan(nodes, prefix, |row| {
        kept.push((Reverse(row.bytes), row.key));
        if kept.len() as u64 > count {
            kept.pop();
        }
    })?;
    let sorted = kept.into_sorted_vec().into_iter();
    Ok(sorted.map(|(Reverse(bytes), key)| KeySize { key, bytes }).collect())
}

/// Returns the size limits that apply to any key with this prefix.
fn limits(nodes: &mut Client, prefix: &str) -> Vec<PrefixUsage> {
    let metrics: BTreeMap<String, u64> = match nodes.call(Request::new(Method::Get, "/metrics"), RequestKind::Read) {
        Ok(response) => serde_json::from_slice(&response.body).unwrap_or_default(),
        Err(failure) => {
            warn(nodes.options().quiet, &format!("size limits are not shown: {}", failure.message));
            return Vec::new();
        }
    };
    let all = metrics.iter().filter_map(|(name, &max_bytes)| {
        let prefix = name.strip_prefix("prefix_limit_bytes:")?.to_owned();
        Some(PrefixUsage { used_bytes: *metrics.get(&format!("prefix_used_bytes:{prefix}"))?, prefix, max_bytes })
    });
    all.filter(|usage| usage.overlaps(prefix)).collect()
}

fn limit_table(limits: &[PrefixUsage]) -> String {
    if limits.is_empty() {
        return String::new();
    }
    let line = |usage: &PrefixUsage| {
        let [used, limit] = [usage.used_bytes, usage.max_bytes].map(show_bytes);
        let percent = 100.0 * usage.used_bytes as f64 / usage.max_bytes as f64;
        format!("{used:>9}  {limit:>10}  {percent:>3.0}%  {}\n", escape_invisible(&usage.prefix))
    };
    format!("\n{:>9}  {:>10}  USE%  PREFIX\n", "USED", "LIMIT") + &limits.iter().map(line).collect::<String>()
}

fn limit_lines(limits: &[PrefixUsage]) -> String {
    let line = |PrefixUsage { prefix, used_bytes, max_bytes }: &PrefixUsage| {
        format!("{}\n", json!({"limit": prefix, "max_bytes": max_bytes, "used_bytes": used_bytes}))
    };
    limits.iter().map(line).collect()
}

fn group_table(groups: &[Group]) -> String {
    let line =
        |bytes, keys: u64, name: &str| format!("{:>9}  {keys:>10}  {}\n", show_bytes(bytes), escape_invisible(name));
    let mut text = format!("{:>9}  {:>10}  PREFIX\n", "SIZE", "KEYS");
    for group in groups {
        let name = group.prefix.as_deref().unwrap_or("(keys at this level)");
        text += &line(group.bytes, group.keys, name);
    }
    let bytes = groups.iter().map(|group| group.bytes).sum();
    text + &line(bytes, groups.iter().map(|group| group.keys).sum(), "(total)")
}

fn group_lines(groups: &[Group], parent: &str) -> String {
    let line = |group: &Group| {
        let (prefix, direct) = match &group.prefix {
            Some(prefix) => (json!(prefix), ""),
            None => (json!(parent), ",\"direct\":true"),
        };
        let Group { keys, bytes, .. } = group;
        format!("{{\"prefix\":{prefix},\"keys\":{keys},\"bytes\":{bytes}{direct}}}\n")
    };
    groups.iter().map(line).collect()
}

fn key_table(rows: &[KeySize]) -> String {
    let line = |row: &KeySize| format!("{:>9}  {}\n", show_bytes(row.bytes), escape_invisible(&row.key));
    format!("{:>9}  KEY\n", "SIZE") + &rows.iter().map(line).collect::<String>()
}

fn key_lines(rows: &[KeySize]) -> String {
    let line = |row: &KeySize| format!("{{\"key\":{},\"bytes\":{}}}\n", json!(row.key), row.bytes);
    rows.iter().map(line).collect()
}
