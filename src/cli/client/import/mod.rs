//! `kvstore import`: stores the rows of a file as new writes.

mod batches;
mod csv;
mod decoder;
mod foreign;
mod format;
#[cfg(fuzzing)]
#[path = "../../../../tests/fuzz/harness/import.rs"]
pub(in crate::cli) mod fuzz;
mod json;
mod json_text;
mod loader;
mod ndjson;
mod rate;
mod records;
mod rows;

use std::cell::RefCell;
use std::io::IsTerminal;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

pub(super) use self::format::{Format, InputOptions};
use self::loader::{FlushingInput, Loader};
pub(super) use self::records::RecordKey;
use super::ndjson::{Expiry, Row};
use super::{not_done, warn};
use crate::base::condition::Condition;
use crate::base::hash::Map;
use crate::base::limits::IMPORT_BATCH_ROWS;
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::args::url::ADDRESS_RULE;
use crate::node::api::request::write_options::check_expiry_time;
use crate::remote::client::{Client, Error, Kind, Options, Ttl, WriteOptions, format_ttl};
use crate::rt::threaded::pipe::Input;
use crate::rt::threaded::wall_ms;

const OPEN_ATTEMPT_WARNING: &str = "a node has not answered an attempt to store some rows; it may still store them, \
    and so undo later writes to their keys; wait until kvstore status shows all nodes before you change those keys";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Import {
    /// The input file, or `None` for standard input.
    pub(super) file: Option<PathBuf>,
    pub(super) input: InputOptions,
    /// Do not overwrite keys that have a value.
    pub(super) if_absent: bool,
    /// The most rows to store per second.
    pub(super) rate: Option<NonZeroU32>,
    /// The time to live of the rows that have no expiry of their own.
    pub(super) ttl: Option<Duration>,
}

/// The numbers of rows that were not stored.
#[derive(Default)]
struct SkippedRows {
    /// Rows that have expired.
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
    #[serde(skip_serializing_if = "Option::is_none")]
    ends: Option<u64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    delete: bool,
}

fn open(import: &Import) -> Result<Input, StartError> {
    let refused = |error: String| {
        StartError::usage(error, format!("kvstore import URL FILE, or kvstore import URL < FILE; {ADDRESS_RULE}"))
    };
    match &import.file {
        Some(path) => Input::open(path).map_err(|error| refused(format!("{}: {error}", path.display()))),
        None if std::io::stdin().is_terminal() => Err(refused("import reads a file or standard input".to_owned())),
        None => Input::standard().map_err(|error| refused(format!("standard input: {error}"))),
    }
}

pub(super) fn import(import: &Import, options: &Options) -> Result<(), StartError> {
    let input = open(import)?;
    let loader = RefCell::new(Loader::new(options, import)?);
    let read = read_rows(FlushingInput { input, loader: &loader }, import);
    // The rows before a bad one are stored too.
    let mut loader = loader.into_inner();
    loader.flush();
    if loader.has_open_attempt() {
        loader.progress.clear_line();
        warn(false, OPEN_ATTEMPT_WARNING);
    }
    if let Some(failure) = loader.failure.take() {
        return Err(failure);
    }
    read.map_err(not_done)?;
    loader.print_summary();
    Ok(())
}

/// Passes the rows to the input's loader, until they end or it fails.
fn read_rows(input: FlushingInput<'_>, import: &Import) -> Result<(), StartError> {
    let loader = input.loader;
    let mut rows = format::open(input, &import.input, Box::new(|text| warn(false, text)))?;
    let mut key_hashes = Map::default();
    while loader.borrow().failure.is_none() {
        let resume_skip = rows.position();
        let Some((mut row, length)) = rows.next()? else { break };
        if let Err(why) = check_row(&row, &import.input, &mut key_hashes) {
            let resume = format!("-skip {resume_skip} resumes at this row, -skip {} after it", rows.position());
            return Err(StartError::new(
                format!("the row with the key {}: {why}", quoted(row.key.as_bytes())),
                format!("only the rows before it are stored; {resume}"),
            ));
        }
        row.expiry = match (row.expiry, import.ttl) {
            (Expiry::Unspecified | Expiry::Implied, Some(ttl)) => Expiry::After(ttl),
            (Expiry::Implied, None) => Expiry::Never,
            (own, _) => own,
        };
        loader.borrow_mut().add(row, length, resume_skip);
    }
    Ok(())
}

/// Refuses an impossible expiry, and a record that would replace an earlier one. `key_hashes` remembers those.
fn check_row(row: &Row, input: &InputOptions, key_hashes: &mut Map<u64, ()>) -> Result<(), String> {
    if let Expiry::At(ends) = row.expiry {
        check_expiry_time(ends, wall_ms())?;
    }
    if let Some(RecordKey { field, .. }) = &input.record_key
        && !input.force
        && key_hashes.insert(xxh3_64(row.key.as_bytes()), ()).is_some()
    {
        return Err(format!(
            "an earlier record has that key too, so the field {field:?} is not unique; name another with -key, or keep \
             one record of each key with -force"
        ));
    }
    Ok(())
}

/// Stores rows, one request at a time.
fn send_rows(nodes: &mut Client, rows: &[Row], if_absent: bool) -> Result<SkippedRows, Error> {
    let mut skipped = SkippedRows::default();
    for chunk in rows.chunks(IMPORT_BATCH_ROWS) {
        if if_absent {
            put_absent(nodes, chunk, &mut skipped)?;
        } else {
            write_batch(nodes, chunk, &mut skipped)?;
        }
    }
    Ok(skipped)
}

fn has_expired(row: &Row) -> bool {
    matches!(row.expiry, Expiry::At(ends_ms) if ends_ms <= wall_ms())
}

/// Stores the rows whose keys have no value.
fn put_absent(nodes: &mut Client, rows: &[Row], skipped: &mut SkippedRows) -> Result<(), Error> {
    for row in rows {
        let Some(bytes) = &row.value else {
            skipped.present += 1;
            continue;
        };
        if has_expired(row) {
            skipped.expired += 1;
            continue;
        }
        let ttl = match row.expiry {
            Expiry::Unspecified | Expiry::Implied => None,
            Expiry::Never => Some(Ttl::Remove),
            Expiry::At(ends_ms) => Some(Ttl::EndsAt(ends_ms)),
            Expiry::After(ttl) => Some(Ttl::After(ttl)),
        };
        let options = WriteOptions { condition: Some(Condition::Absent), if_present: false, ttl };
        match nodes.put(row.key.as_bytes(), bytes.clone(), options) {
            Err(failure) if failure.kind == Kind::ConditionFailed => skipped.present += 1,
            put => drop(put?),
        }
    }
    Ok(())
}

fn write_batch(nodes: &mut Client, rows: &[Row], skipped: &mut SkippedRows) -> Result<(), Error> {
    let mut items = Vec::new();
    for row in rows {
        let mut item = Item { key: &row.key, ..Item::default() };
        match &row.value {
            None => item.delete = true,
            // As in `/batch`, the key's earlier value must not outlive the row.
            Some(_) if has_expired(row) => {
                skipped.expired += 1;
                item.delete = true;
            }
            Some(bytes) => {
                item.value = str::from_utf8(bytes).ok();
                item.base64 = item.value.is_none().then(|| STANDARD.encode(bytes));
                match row.expiry {
                    Expiry::Unspecified | Expiry::Implied => {}
                    Expiry::Never => item.ttl = Some("none".to_owned()),
                    Expiry::At(ends_ms) => item.ends = Some(ends_ms),
                    Expiry::After(ttl) => item.ttl = Some(format_ttl(ttl)),
                }
            }
        }
        items.push(item);
    }
    nodes.batch(&items, None)
}
