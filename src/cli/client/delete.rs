//! `kvstore del`: deletes the named keys, or the keys with a prefix.
//!
//! The node deletes a prefix itself where it can. The command lists the keys and deletes them in batches if the user
//! confirms their number, if `-r` chooses the replicas that list them, or if the node cannot do it.

use std::io::IsTerminal;

use serde::Deserialize;
use serde_json::Value;

use super::nodes::{Nodes, put_parameter};
use super::options::{CommonOptions, Range, WriteOptions};
use super::pages::Pages;
use super::response::{RequestKind, UNKNOWN_OUTCOME_HINT, check_response};
use super::{UNKNOWN, confirm, not_done, print, warn};
use crate::base::limits::IMPORT_BATCH_ROWS;
use crate::cli::StartError;
use crate::cli::server::log::escape;
use crate::http::request::Method;

/// The number of keys that the node deletes for one request, which must take less than `-timeout`.
const KEYS_PER_REQUEST: u64 = 5000;

/// Whether `kvstore del -prefix` deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeleteMode {
    AskOnTerminal,
    Confirmed,
    /// The keys are only printed.
    DryRun,
}

/// The response to `POST /delete?prefix=`.
#[derive(Deserialize)]
struct Deletion {
    deleted: u64,
    more: bool,
}

pub(super) fn keys(nodes: &mut Nodes, keys: &[Vec<u8>], write_options: WriteOptions) -> Result<(), StartError> {
    for (at, key) in keys.iter().enumerate() {
        let mut target = "/delete".to_owned();
        put_parameter(&mut target, "key", key);
        let deleted = nodes.write(Method::Post, target, None, write_options);
        deleted.map_err(with_deleted_count(at as u64, Some(keys.len() as u64)))?;
    }
    Ok(())
}

/// Returns a function that adds to a failure's hint how many keys had already been deleted, out of `all` if that is
/// known.
fn with_deleted_count(done: u64, all: Option<u64>) -> impl FnOnce(StartError) -> StartError {
    let of_all = all.map_or_else(String::new, |all| format!(" of {all}"));
    move |failure| match done {
        0 => failure,
        _ => StartError { hint: format!("{done}{of_all} keys were deleted before; {}", failure.hint), ..failure },
    }
}

/// Like [`with_deleted_count`], for a prefix, of which a request with an unknown outcome may have deleted any part.
fn with_prefix_progress(done: u64, all: Option<u64>) -> impl FnOnce(StartError) -> StartError {
    move |failure| match failure.exit {
        UNKNOWN => {
            let progress = match done {
                0 => "some keys may have been deleted".to_owned(),
                _ => format!("at least {} deleted", count_text(done)),
            };
            let advice = match failure.hint.as_str() {
                UNKNOWN_OUTCOME_HINT => "run the command again",
                specific => specific,
            };
            let hint = format!("{progress}, and some may remain; {advice}");
            StartError { hint, ..failure }
        }
        _ => with_deleted_count(done, all)(failure),
    }
}

fn count_text(keys: u64) -> String {
    match keys {
        1 => "1 key".to_owned(),
        number => format!("{number} keys"),
    }
}

/// Deletes the keys with a prefix, and prints their number.
pub(super) fn prefix(options: CommonOptions, prefix: Vec<u8>, mode: DeleteMode) -> Result<(), StartError> {
    let nodes = &mut Nodes::new(options)?;
    let must_ask = mode == DeleteMode::AskOnTerminal && std::io::stdin().is_terminal();
    // This read also finds a member that answers, because a write does not fail over from a silent node.
    let status = match nodes.options().r {
        Some(_) => None,
        None => Some(match nodes.cluster_status() {
            Err(failure) if !nodes.has_reached_node() => return Err(failure),
            // The first release has no `/cluster` endpoint.
            status => status.unwrap_or_default(),
        }),
    };
    let range = Range { prefix, ..Range::default() };
    if mode == DeleteMode::DryRun {
        let keys = keys_to_delete(nodes, &range, status.as_ref())?;
        return print_dry_run(&keys, nodes.options().quiet);
    }
    let mut deleted = 0;
    let is_done = status.is_some()
        && !must_ask
        && delete_on_node(nodes, &range.prefix, &mut deleted).map_err(with_prefix_progress(deleted, None))?;
    if !is_done {
        // All keys are listed before the first is deleted, so that the user's confirmation does not extend to keys that
        // are written later.
        let keys = keys_to_delete(nodes, &range, status.as_ref()).map_err(with_deleted_count(deleted, None))?;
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
    let mut text: String = keys.iter().map(|key| escape(key) + "\n").collect();
    if !quiet {
        text += &format!("{} would be deleted\n", count_text(keys.len() as u64));
    }
    print(text.as_bytes()).map(drop)
}

/// Has the node delete the keys, and adds their number to `deleted`. Returns false if the node cannot delete the rest.
/// The requests name no key and have no body, so a node that does not know `prefix` deletes nothing.
fn delete_on_node(nodes: &mut Nodes, prefix: &[u8], deleted: &mut u64) -> Result<bool, StartError> {
    let mut target = format!("/delete?limit={KEYS_PER_REQUEST}");
    put_parameter(&mut target, "prefix", prefix);
    let mut start = String::new();
    loop {
        let response = nodes.post_unchecked(format!("{target}&start={start}"))?;
        let status = response.status;
        let json = serde_json::from_slice::<Value>(&response.body).unwrap_or_default();
        let response = match check_response(response, RequestKind::Write, nodes.current()) {
            Ok(response) => response,
            Err(failure) => {
                *deleted += json["deleted"].as_u64().unwrap_or(0);
                // Listing can still succeed after a `400` from an older node, or without a majority.
                let may_list = failure.exit != UNKNOWN && matches!(status, 400 | 500..);
                return if may_list { Ok(false) } else { Err(failure) };
            }
        };
        let deletion = Deletion::deserialize(json).map_err(|_| StartError {
            exit: UNKNOWN,
            ..StartError::new("the response to a deletion is malformed", "a proxy must pass on the body as it is")
        })?;
        *deleted += deletion.deleted;
        if !deletion.more {
            return Ok(true);
        }
        start = response.next.unwrap_or(start);
    }
}

fn delete_in_batches(nodes: &mut Nodes, prefix: &[u8], keys: &[String], deleted: &mut u64) -> Result<(), StartError> {
    let all = *deleted + keys.len() as u64;
    for chunk in keys.chunks(IMPORT_BATCH_ROWS) {
        let item = |key| serde_json::json!({"key": key, "delete": true});
        let sent = nodes.batch(&chunk.iter().map(item).collect::<Vec<_>>(), Some(prefix));
        sent.map_err(with_prefix_progress(*deleted, Some(all)))?;
        *deleted += chunk.len() as u64;
    }
    Ok(())
}

/// Lists the keys of a range from a majority of the replicas, because a single replica may lack keys. `status` is the
/// response to `GET /cluster`, or `None` if `-r` is given. An explicit `-r` or `-consistency` is respected, and so is
/// a node whose reads already use a majority, of all replicas or of its zone. If the majority read fails, the
/// configured R is used, with a warning.
fn keys_to_delete(nodes: &mut Nodes, range: &Range, status: Option<&Value>) -> Result<Vec<String>, StartError> {
    let list = |nodes: &mut Nodes, mut pages: Pages| -> Result<Vec<String>, StartError> {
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
    list(nodes, pages().with_majority()).or_else(|failure: StartError| {
        let keys = list(nodes, pages())?;
        let why = failure.error;
        let text = format!("no majority could list the keys, so some may not be deleted ({why})");
        // The exit code does not show this, so `-q` does not hide it.
        warn(false, &text);
        Ok(keys)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_keeps_a_specific_hint_and_does_not_count_zero_keys() {
        let hint_after = |done, hint: &str| {
            let failure = StartError { exit: UNKNOWN, ..StartError::new("failed", hint) };
            with_prefix_progress(done, None)(failure).hint
        };
        assert_eq!(
            hint_after(0, UNKNOWN_OUTCOME_HINT),
            "some keys may have been deleted, and some may remain; run the command again"
        );
        assert_eq!(hint_after(7, "check the proxy"), "at least 7 keys deleted, and some may remain; check the proxy");
    }
}
