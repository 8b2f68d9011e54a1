//! `kvstore del`: deletes the named keys, or the keys with a prefix.
//!
//! The node deletes a prefix itself where it can. The command lists the keys and deletes them in batches if the user
//! confirms their number, if `-r` chooses the replicas that list them, or if the node cannot do it.

use std::io::IsTerminal;
use std::process::ExitCode;

use serde::Deserialize;
use serde_json::Value;

use super::failure::{explain, prepend_hint};
use super::pages::{Pages, Range, key_lines};
use super::shared_flags::{Bytes, Connection, Repeats, bytes, condition, explain_prefix_switch, key};
use super::{confirm, not_done, print};
use crate::base::limits::IMPORT_BATCH_ROWS;
use crate::cli::args::{ArgError, Command, Help, SINGLE_VALUED, usage_error};
use crate::cli::{StartError, print_to};
use crate::http::Method;
use crate::http::client::put_query_value;
use crate::remote::client::{Client, Error, Kind, WriteOptions, put_parameter};

/// The number of keys that the node deletes for one request, which must take less than `-timeout`.
const KEYS_PER_REQUEST: u64 = 5000;

#[derive(clap::Args)]
pub(in crate::cli) struct Del {
    #[arg(value_parser = key())]
    keys: Vec<Bytes>,
    /// delete all keys with this prefix, as a majority of replicas lists them (in the zone, with local_quorum); asks on
    /// a terminal
    #[arg(long, value_name = "prefix", group = SINGLE_VALUED, value_parser = bytes())]
    prefix: Option<Bytes>,
    /// with -prefix: the lowest key to delete
    #[arg(long, value_name = "key", group = SINGLE_VALUED, value_parser = bytes())]
    start: Option<Bytes>,
    /// with -prefix: the highest key to delete
    #[arg(long, value_name = "key", group = SINGLE_VALUED, value_parser = bytes())]
    end: Option<Bytes>,
    /// delete one KEY, and only if it is "present", has this version, or both ("present,VERSION")
    #[arg(long = "if", value_name = "condition", group = SINGLE_VALUED, value_parser = condition)]
    condition: Option<WriteOptions>,
    /// with -prefix: print the keys and their number, and delete nothing
    #[arg(long)]
    dry_run: bool,
    /// do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    repeats: Repeats,
    #[command(flatten)]
    connection: Connection,
}

impl Command for Del {
    const HELP: Help = Help {
        usage: &[("kvstore del [flags] KEY..", ""), ("kvstore del [flags] -prefix PREFIX", "")],
        about: "Deletes keys. It is not an error if a key does not exist.",
        ..Help::KEYS
    };

    fn run(self) -> Result<ExitCode, StartError> {
        self.check()?;
        let nodes = &mut self.repeats.client(&self.connection)?;
        if let Some(word) = self.keys.iter().chain(&self.prefix).find(|word| word.ends_with(b"*")) {
            self.connection.hint_at_wildcard(word);
        }
        let Some(prefix) = self.prefix else {
            return delete_keys(nodes, &self.keys, self.condition.unwrap_or_default()).map(|()| ExitCode::SUCCESS);
        };
        let range =
            Range { prefix, start: self.start.unwrap_or_default(), end: self.end.unwrap_or_default(), reverse: false };
        let must_ask = !self.yes && std::io::stdin().is_terminal();
        delete_prefix(nodes, &range, self.dry_run, must_ask)?;
        Ok(ExitCode::SUCCESS)
    }

    fn explain(error: ArgError) -> StartError {
        explain_prefix_switch::<Self>(error, "the prefix follows its flag: kvstore del -prefix PREFIX")
    }
}

impl Del {
    fn check(&self) -> Result<(), StartError> {
        for (flag, bound) in [("-start", &self.start), ("-end", &self.end)] {
            match bound {
                Some(_) if self.prefix.is_none() => return Err(usage_error(format!("{flag} goes with -prefix"))),
                Some(key) if key.is_empty() => {
                    return Err(usage_error(format!("{flag} is empty: leave it out to set no bound")));
                }
                _ => {}
            }
        }
        match (&self.keys[..], &self.prefix) {
            _ if self.condition.is_some() && self.keys.len() != 1 => Err(usage_error("del -if takes one KEY")),
            ([], None) => Err(usage_error("del needs a KEY, or -prefix")),
            // An unset shell variable must not delete all data.
            ([], Some(prefix)) if prefix.is_empty() => Err(usage_error("-prefix is empty: that would be every key")),
            ([], Some(_)) if self.repeats.idempotency_key.is_some() => {
                Err(usage_error("-idempotency-key goes with a KEY, not with -prefix"))
            }
            ([_, ..], Some(_)) => Err(usage_error("del takes keys or -prefix, not both")),
            (_, None) if self.dry_run => Err(usage_error("-dry-run goes with -prefix")),
            _ => Ok(()),
        }
    }
}

/// The response to `POST /delete?prefix=`.
#[derive(Deserialize)]
struct Deletion {
    deleted: u64,
    more: bool,
}

fn delete_keys(nodes: &mut Client, keys: &[Vec<u8>], write_options: WriteOptions) -> Result<(), StartError> {
    for (at, key) in keys.iter().enumerate() {
        nodes
            .delete(key, write_options)
            .map_err(|error| with_deleted_count(error, at as u64, Some(keys.len() as u64)))?;
    }
    Ok(())
}

/// Adds to the hint how many keys had already been deleted, out of `all` if that is known.
fn with_deleted_count(error: Error, done: u64, all: Option<u64>) -> StartError {
    let of_all = all.map_or_else(String::new, |all| format!(" of {all}"));
    match done {
        0 => error.into(),
        _ => prepend_hint(&format!("{done}{of_all} keys were deleted before"), error.into()),
    }
}

/// Like [`with_deleted_count`], for a prefix, of which a request with an unknown outcome may have deleted any part.
fn with_prefix_progress(error: Error, done: u64, all: Option<u64>) -> StartError {
    let progress = match (error.kind, done) {
        (Kind::Unknown, 0) => "some keys may have been deleted".to_owned(),
        (Kind::Unknown, _) => format!("at least {} deleted", count_text(done)),
        _ => return with_deleted_count(error, done, all),
    };
    prepend_hint(&format!("{progress}, and some may remain"), explain(error, "run the command again"))
}

fn count_text(keys: u64) -> String {
    match keys {
        1 => "1 key".to_owned(),
        number => format!("{number} keys"),
    }
}

/// Deletes a range of the keys with a prefix, and prints their number.
fn delete_prefix(nodes: &mut Client, range: &Range, is_dry_run: bool, must_ask: bool) -> Result<(), StartError> {
    // This read also finds a member that answers, because a write does not fail over from a silent node.
    let status = match nodes.options().r {
        Some(_) => None,
        None => Some(match nodes.cluster_status() {
            Err(error) if error.status().is_none() => return Err(error.into()),
            // The status only helps to choose a quorum, so a proxy may refuse it.
            status => status.unwrap_or_default(),
        }),
    };
    if is_dry_run {
        let keys = keys_to_delete(nodes, range, status.as_ref())?;
        return print_dry_run(&keys, nodes.options().quiet);
    }
    let mut deleted = 0;
    let is_done = status.is_some()
        && !must_ask
        && delete_on_node(nodes, range, &mut deleted).map_err(|error| with_prefix_progress(error, deleted, None))?;
    if !is_done {
        // All keys are listed before the first is deleted, so that the user's confirmation does not extend to keys that
        // are written later.
        let keys =
            keys_to_delete(nodes, range, status.as_ref()).map_err(|error| with_deleted_count(error, deleted, None))?;
        let question = format!("delete {}", count_text(keys.len() as u64));
        if must_ask && !keys.is_empty() && !confirm(&question) {
            return Err(not_done(StartError::new(
                "nothing was deleted",
                "answer y to delete them, or use -yes to skip the question",
            )));
        }
        delete_in_batches(nodes, &range.prefix, &keys, &mut deleted)?;
    }
    if nodes.options().quiet {
        Ok(())
    } else {
        print(format!("{} deleted\n", count_text(deleted)).as_bytes()).map(drop)
    }
}

fn print_dry_run(keys: &[String], quiet: bool) -> Result<(), StartError> {
    print(key_lines(keys).as_bytes())?;
    if !quiet {
        print_to(&mut std::io::stderr(), &format!("{} would be deleted\n", count_text(keys.len() as u64)));
    }
    Ok(())
}

/// Has the node delete the keys, and adds their number to `deleted`. Returns false if the node cannot delete the rest.
fn delete_on_node(nodes: &mut Client, range: &Range, deleted: &mut u64) -> Result<bool, Error> {
    let mut target = format!("/delete?limit={KEYS_PER_REQUEST}");
    put_parameter(&mut target, "prefix", &range.prefix);
    if !range.end.is_empty() {
        put_parameter(&mut target, "end", &range.end);
    }
    let mut start = String::new();
    put_query_value(&mut start, &range.start);
    loop {
        let sent = nodes.write(Method::Post, format!("{target}&start={start}"), None, WriteOptions::default());
        let response = match sent {
            Ok(response) => response,
            Err(error) => {
                *deleted += error.body["deleted"].as_u64().unwrap_or(0);
                // Listing can still succeed for an empty prefix, at a level below a majority, or if the prefix and
                // `start` are too long for one query.
                let may_list = error.kind != Kind::Unknown && matches!(error.status(), Some(400 | 414 | 500..));
                return if may_list { Ok(false) } else { Err(error) };
            }
        };
        let malformed = |_| Error { kind: Kind::Unknown, ..Error::malformed("a deletion") };
        let deletion: Deletion = serde_json::from_slice(&response.body).map_err(malformed)?;
        *deleted += deletion.deleted;
        if !deletion.more {
            return Ok(true);
        }
        start = response.next.unwrap_or(start);
    }
}

fn delete_in_batches(nodes: &mut Client, prefix: &[u8], keys: &[String], deleted: &mut u64) -> Result<(), StartError> {
    let all = *deleted + keys.len() as u64;
    for chunk in keys.chunks(IMPORT_BATCH_ROWS) {
        let item = |key| serde_json::json!({"key": key, "delete": true});
        let sent = nodes.batch(&chunk.iter().map(item).collect::<Vec<_>>(), Some(prefix));
        sent.map_err(|error| with_prefix_progress(error, *deleted, Some(all)))?;
        *deleted += chunk.len() as u64;
    }
    Ok(())
}

/// Lists the keys of a range from a majority of the replicas, because a single replica may lack keys. `status` is the
/// response to `GET /cluster`, or `None` if `-r` is given. An explicit `-r` or `-consistency` is respected, and so is
/// a node whose reads already use a majority, of all replicas or of its zone.
fn keys_to_delete(nodes: &mut Client, range: &Range, status: Option<&Value>) -> Result<Vec<String>, Error> {
    let list = |nodes: &mut Client, mut pages: Pages| -> Result<Vec<String>, Error> {
        let mut keys = Vec::new();
        while let Some(page) = pages.next(nodes)? {
            keys.extend(page.keys()?);
        }
        Ok(keys)
    };
    let pages = || Pages::new(range, None, true);
    let Some(status) = status.filter(|_| nodes.options().consistency.is_none()) else {
        return list(nodes, pages());
    };
    // The node's default level is named, because a prefix rule could lower it.
    if status["local_quorum"]["default"] != true {
        if status["r"].as_u64().map(|r| 2 * r) > status["n"].as_u64() {
            return list(nodes, pages().with_level(&format!("r={}", status["r"])));
        }
    } else if nodes.options().w.is_none() {
        // Only without `-w` are the deletions local to the zone, so that the list may be too.
        let mut keys = list(nodes, pages().with_level("consistency=local_quorum"))?;
        let mut members = status["members"].as_array().into_iter().flatten();
        if members.any(|member| member["prefix_rules_hash"].as_u64() > Some(0)) {
            // The zone may lack keys that were written with a rule's `quorum`.
            keys.extend(list(nodes, pages())?);
            keys.sort();
            keys.dedup();
        }
        return Ok(keys);
    }
    list(nodes, pages().with_majority())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::client::Cause;

    #[test]
    fn an_unknown_outcome_keeps_a_specific_hint_and_does_not_count_zero_keys() {
        let error = |cause| Error::new(Kind::Unknown, cause, "failed".to_owned());
        let hint = with_prefix_progress(error(Cause::Refused(503)), 0, None).hint;
        assert_eq!(hint, "some keys may have been deleted, and some may remain; run the command again");
        let hint = with_prefix_progress(error(Cause::Malformed), 7, None).hint;
        assert!(hint.starts_with("at least 7 keys deleted, and some may remain; a proxy must"), "{hint}");
    }
}
