//! `kvstore import`: stores the rows of a file as new writes. The next group of batches is read while the current one
//! is sent.

mod batches;
mod csv;
mod format;
#[cfg(fuzzing)]
#[path = "../../../../tests/fuzz/harness/import.rs"]
pub(in crate::cli) mod fuzz;
mod json;
mod json_text;
mod ndjson;
mod records;
mod rows;

use std::io::{IsTerminal, Read};
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use self::batches::BatchGroup;
pub(super) use self::format::{Format, InputOptions};
pub(super) use self::records::RecordKey;
use super::failure::prepend_hint;
use super::ndjson::{Expiry, Row};
use super::progress::Progress;
use super::{not_done, warn};
use crate::base::condition::Condition;
use crate::base::limits::{IMPORT_BATCH_ROWS, IMPORT_BATCHES};
use crate::cli::StartError;
use crate::remote::client::{Client, Error, Kind, Options, Ttl, WriteOptions, format_ttl};
use crate::rt::threaded::{threads, wall_ms};
use crate::rt::tree;

/// A row that expires sooner than this counts as expired, because nodes before 0.9.0 refuse a shorter `ttl`.
const REMAINING_TTL_MIN: Duration = Duration::from_secs(1);

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Import {
    /// The input file, or `None` for standard input.
    pub(super) file: Option<PathBuf>,
    pub(super) input: InputOptions,
    /// Do not overwrite keys that have a value.
    pub(super) if_absent: bool,
}

/// The numbers of rows that were not stored.
#[derive(Default)]
struct SkippedRows {
    /// Rows that have expired or are about to expire.
    expired: u64,
    /// Rows that `-if absent` did not apply.
    present: u64,
}

/// One item in the body of `POST /batch`.
#[derive(Default, Serialize)]
struct Item<'a> {
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    delete: bool,
}

fn open(import: &Import) -> Result<Box<dyn Read>, StartError> {
    const USAGE: &str = "kvstore import URL FILE, or kvstore import URL < FILE";
    match &import.file {
        Some(path) => match tree::open(path) {
            Ok(file) => Ok(Box::new(file)),
            Err(error) => Err(StartError::usage(format!("{}: {error}", path.display()), USAGE)),
        },
        None if std::io::stdin().is_terminal() => {
            Err(StartError::usage("import reads a file or standard input", USAGE))
        }
        None => Ok(Box::new(std::io::stdin().lock())),
    }
}

pub(super) fn import(import: &Import, options: &Options) -> Result<(), StartError> {
    let input = open(import)?;
    let senders = (0..IMPORT_BATCHES).map(|_| Sender::new(options));
    let mut senders = senders.collect::<Result<Vec<_>, _>>()?;
    let mut progress = Progress::start(options.quiet);
    let quiet = options.quiet;
    let warn = Box::new(move |text: &str| warn(quiet, text));
    let mut rows = format::open(input, &import.input, warn).map_err(not_done)?;
    let mut next = Some(BatchGroup::read(&mut *rows));
    let mut expired = 0;
    let mut present = 0;
    while let Some(group) = next.take() {
        let sent = threads::each(
            senders.iter_mut().zip(&group.batches),
            |(sender, rows)| sender.send(rows, import.if_absent),
            || next = group.end.is_none().then(|| BatchGroup::read(&mut *rows)),
        );
        for skipped in sent.iter().flatten() {
            expired += skipped.expired;
            present += skipped.present;
        }
        if let Some(worst) = sent.into_iter().filter_map(Result::err).max_by_key(|error| error.kind) {
            let resume = format!("-skip {} resumes after the rows that are certainly stored", group.resume_skip);
            return Err(prepend_hint(&resume, worst.into()));
        }
        let rows = group.batches.iter().map(|rows| rows.len() as u64).sum();
        progress.add(rows, group.bytes, &group.last_key);
        group.end.transpose()?;
    }
    progress.rows -= expired + present;
    let more = match expired + present {
        0 => String::new(),
        _ => format!("; left out: {expired} ended, {present} present"),
    };
    progress.end("imported", &more);
    Ok(())
}

/// Sends one batch at a time.
struct Sender {
    nodes: Client,
    /// The last node that has refused `ttl=none`. It runs 0.9.0 or older, so it has no prefix rules to override.
    old_node: Option<String>,
}

impl Sender {
    fn new(options: &Options) -> Result<Sender, StartError> {
        Ok(Sender { nodes: Client::from_settings(options.clone())?.for_bulk(), old_node: None })
    }

    fn send(&mut self, rows: &[Row], if_absent: bool) -> Result<SkippedRows, Error> {
        let mut skipped = SkippedRows::default();
        // Each chunk is one request, so a refusal has stored nothing of it.
        for chunk in rows.chunks(if if_absent { 1 } else { IMPORT_BATCH_ROWS }) {
            let sends_none = self.old_node.as_deref() != Some(self.nodes.current())
                && chunk.iter().any(|row| row.expiry == Expiry::Never);
            let more = match write_rows(&mut self.nodes, chunk, if_absent, sends_none) {
                Err(failure) if sends_none && failure.is_ttl_refused() => {
                    self.old_node = Some(self.nodes.current().to_owned());
                    let again = write_rows(&mut self.nodes, chunk, if_absent, false);
                    again.map_err(|error| Error { kind: error.kind.max(failure.kind), ..error })?
                }
                written => written?,
            };
            skipped.expired += more.expired;
            skipped.present += more.present;
        }
        Ok(skipped)
    }
}

/// Writes rows. If `sends_none` is true, the permanent ones get `ttl=none`.
fn write_rows(nodes: &mut Client, rows: &[Row], if_absent: bool, sends_none: bool) -> Result<SkippedRows, Error> {
    let mut items = Vec::new();
    let mut skipped = SkippedRows::default();
    for row in rows {
        let Some(bytes) = &row.value else {
            if if_absent {
                skipped.present += 1;
            } else {
                items.push(Item { key: &row.key, delete: true, ..Item::default() })
            }
            continue;
        };
        // Nodes before 0.9.0 ignore `ends`, so every expiry is sent as `ttl`.
        let ttl = match row.expiry {
            Expiry::Unspecified | Expiry::Never => None,
            Expiry::At(expires_at_ms) => Some(Duration::from_millis(expires_at_ms.saturating_sub(wall_ms()))),
            Expiry::After(ttl) => Some(ttl),
        };
        let overrides_rule = sends_none && row.expiry == Expiry::Never;
        if matches!(row.expiry, Expiry::At(_)) && ttl < Some(REMAINING_TTL_MIN) {
            skipped.expired += 1;
        } else if if_absent {
            let write_options = WriteOptions {
                condition: Some(Condition::Absent),
                if_present: false,
                ttl: ttl.map(Ttl::After).or(overrides_rule.then_some(Ttl::Remove)),
            };
            match nodes.put(row.key.as_bytes(), bytes.clone(), write_options) {
                Err(failure) if failure.kind == Kind::ConditionFailed => skipped.present += 1,
                put => drop(put?),
            }
        } else {
            // An old node that would ignore `ttl`, and keep the row forever, rejects `base64`. So a row with a TTL is
            // always sent as `base64`.
            let value = str::from_utf8(bytes).ok().filter(|_| ttl.is_none());
            items.push(Item {
                key: &row.key,
                value,
                base64: value.is_none().then(|| STANDARD.encode(bytes)),
                ttl: ttl.map(format_ttl).or_else(|| overrides_rule.then(|| "none".to_owned())),
                delete: false,
            });
        }
    }
    nodes.batch(&items, None).map(|()| skipped)
}
