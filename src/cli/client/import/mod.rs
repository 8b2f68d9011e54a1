//! `kvstore import`: stores the rows of a file, or the keys of a running Redis or etcd, as new writes.

mod batches;
mod bounded_batch;
mod cause;
mod compare;
mod copied_keys;
mod copy;
mod csv;
mod decoder;
mod flags;
mod follow;
mod foreign;
mod format;
#[cfg(fuzzing)]
#[path = "../../../../tests/fuzz/harness/import.rs"]
pub(in crate::cli) mod fuzz;
mod json;
mod json_text;
mod loader;
mod migration;
mod ndjson;
mod node_clock;
mod rate;
mod records;
mod rejects;
mod rows;
mod source;
mod sweep;

use std::cell::RefCell;
use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_64;

use self::cause::Cause;
use self::copy::Copier;
pub(in crate::cli) use self::flags::Import;
use self::flags::Origin;
use self::format::InputOptions;
use self::loader::{FlushingInput, Loader, Writing};
use self::migration::{Migration, Mode};
use self::node_clock::{NodeClock, last_date_ms};
use self::records::RecordKey;
use self::rejects::Rejects;
use self::source::Access;
use super::ndjson::{Expiry, Row};
use super::shared_flags::{BULK_TIMEOUT, CONSISTENCY, TOKEN_NOTE, URLS, quiet};
use super::{not_done, print_hint, warn};
use crate::base::condition::Condition;
use crate::base::hash::Map;
use crate::base::limits::IMPORT_BATCH_ROWS;
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::args::url::ADDRESS_RULE;
use crate::cli::args::{Command, Help, SharedFlag};
use crate::node::api::request::write_options::check_expiry_time;
use crate::remote::client::{Client, Error, Kind, Options, Ttl, WriteOptions, format_ttl};
use crate::rt::threaded::pipe::Input;
use crate::rt::threaded::wall_ms;

impl Command for Import {
    const HELP: Help = Help {
        usage: &[("kvstore import [flags] [URL..] [FILE]", ""), ("kvstore import [flags] -from SOURCE [URL..]", "")],
        about: "Stores the rows of FILE or of standard input as new writes. It stops at the first bad row, and says \
                how to resume. It recognises an export, other JSON rows with the fields key and value, the body of \
                /batch, and CSV with those columns. With -key, it reads JSON objects or CSV with any fields. With \
                -from, it copies a running Redis, Valkey or etcd.",
        shared_flags: &[
            SharedFlag::new("w", "number of replicas that must store each write [a majority]").after("force"),
            CONSISTENCY.after("force"),
            URLS,
            BULK_TIMEOUT,
            quiet("print no progress"),
        ],
        notes: &[
            "To move in: start -follow, stop the source's writers, run -compare, stop the follower, and only then let \
             the application write to kvstore.",
            TOKEN_NOTE,
            "Exit codes: 0 done, 1 done except for what is reported, or -compare has found differences, 2 \
             usage, 3 not done or only partly done, 4 unknown: some rows may be stored, and were not sent again",
        ],
        ..Help::CLIENT
    };
    /// The error says where to resume.
    const ALWAYS_SHOWS_ERRORS: bool = true;

    fn run(self) -> Result<ExitCode, StartError> {
        let origin = self.origin()?;
        let options = self.connection.options_with(&self.urls())?;
        match origin {
            Origin::File(file, input) => import_file(&self, file.as_deref(), &input, &options)?,
            Origin::Store(migration) => migrate(&self, &migration, &options)?,
        }
        Ok(ExitCode::SUCCESS)
    }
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

impl Item<'_> {
    fn of(row: &Row) -> Item<'_> {
        let mut item = Item { key: &row.key, ..Item::default() };
        let Some(bytes) = &row.value else { return Item { delete: true, ..item } };
        item.value = str::from_utf8(bytes).ok();
        item.base64 = item.value.is_none().then(|| STANDARD.encode(bytes));
        match row.expiry {
            Expiry::Unspecified | Expiry::Implied => {}
            Expiry::Never => item.ttl = Some("none".to_owned()),
            Expiry::At(ends_ms) => item.ends = Some(ends_ms),
            Expiry::After(ttl) => item.ttl = Some(format_ttl(ttl)),
        }
        item
    }
}

fn open(file: Option<&Path>) -> Result<Input, StartError> {
    let refused = |error: String| {
        StartError::usage(error, format!("kvstore import URL FILE, or kvstore import URL < FILE; {ADDRESS_RULE}"))
    };
    match file {
        Some(path) => Input::open(path).map_err(|error| refused(format!("{}: {error}", path.display()))),
        None if std::io::stdin().is_terminal() => Err(refused("import reads a file or standard input".to_owned())),
        None => Input::standard().map_err(|error| refused(format!("standard input: {error}"))),
    }
}

fn migrate(import: &Import, migration: &Migration, options: &Options) -> Result<(), StartError> {
    let access = Access::load(&migration.source, options.timeout)?;
    if migration.mode == Mode::Follow {
        return follow::follow(import, migration, &access, options);
    }
    let connect = || Client::from_settings(options.clone()).map(Client::for_bulk);
    let clock = if import.is_dry_run { NodeClock::local() } else { NodeClock::ask(&mut connect()?)? };
    let source = &mut *source::open(&access, clock).map_err(|error| access.at_start(error))?;
    let scope = source.scope()?;
    let outcome = if migration.mode == Mode::Compare {
        scope.check_primary().map_err(not_done)?;
        compare::compare(source, migration, connect()?, clock)
    } else {
        copy::copy(source, Copier::new(import, migration, options, clock)?)
    };
    let databases = scope.check_databases();
    if let (Err(_), Err(second_error)) = (&outcome, &databases) {
        warn_of(second_error);
    }
    outcome.and(databases)
}

/// Prints a failure that does not end the command.
fn warn_of(failure: &StartError) {
    warn(false, &failure.error);
    print_hint(false, &failure.hint);
}

fn import_file(
    import: &Import,
    file: Option<&Path>,
    reading: &InputOptions,
    options: &Options,
) -> Result<(), StartError> {
    let input = open(file)?;
    let loader = RefCell::new(Loader::new(options, import)?);
    let mut rejects = Rejects::new(import.rejects.as_deref(), false)?;
    let mut read = read_rows(FlushingInput { input, loader: &loader }, import, reading, &mut rejects).map_err(not_done);
    if let Err(failure) = &mut read
        && import.is_dry_run
    {
        failure.hint = "nothing was stored; an import would stop there too, even with -rejects".to_owned();
    }
    loader.into_inner().finish(rejects, read)
}

/// Passes the rows to the input's loader, until they end or it fails.
fn read_rows(
    input: FlushingInput<'_>,
    import: &Import,
    reading: &InputOptions,
    rejects: &mut Rejects,
) -> Result<(), StartError> {
    let loader = input.loader;
    let mut rows = format::open(input, reading, Box::new(|text| warn(false, text)))?;
    let goes_on = import.is_dry_run || import.rejects.is_some();
    let mut key_hashes = Map::default();
    while loader.borrow().check().is_ok() {
        let resume_skip = rows.position();
        let (mut row, length) = match rows.next() {
            Ok(Some(next)) => next,
            Ok(None) => break,
            Err(failure) => {
                let Some(text) = rows.take_bad_row().filter(|_| goes_on) else { return Err(failure) };
                rejects.add_row(&text, Cause::of_message(&failure.error), &failure.error)?;
                continue;
            }
        };
        if let Err((cause, why)) = check_row(&row, reading, &mut key_hashes) {
            let error = format!("the row with the key {}: {why}", quoted(row.key.as_bytes()));
            if goes_on {
                rejects.add_row(&serde_json::to_vec(&Item::of(&row)).expect("an item serializes"), cause, &error)?;
                continue;
            }
            let resume = format!("-skip {resume_skip} resumes at this row, -skip {} after it", rows.position());
            return Err(StartError::new(error, format!("only the rows before it are stored; {resume}")));
        }
        row.expiry = match (row.expiry, import.ttl) {
            (Expiry::Unspecified | Expiry::Implied, Some(ttl)) => Expiry::After(ttl),
            (Expiry::Implied, None) => Expiry::Never,
            (own, _) => own,
        };
        let mut loader = loader.borrow_mut();
        loader.set_level(rows.level())?;
        loader.add(row, length, Some(resume_skip));
    }
    Ok(())
}

/// Refuses an impossible expiry, and a record that would replace an earlier one. `key_hashes` remembers those.
fn check_row(row: &Row, input: &InputOptions, key_hashes: &mut Map<u64, ()>) -> Result<(), (Cause, String)> {
    if let Expiry::At(ends) = row.expiry {
        check_expiry_time(ends, wall_ms()).map_err(|why| (Cause::Expiry, why.to_owned()))?;
    }
    if let Some(RecordKey { field, .. }) = &input.record_key
        && !input.force
        && key_hashes.insert(xxh3_64(row.key.as_bytes()), ()).is_some()
    {
        let why = format!(
            "an earlier record has that key too, so the field {field:?} is not unique; name another with -key, or keep \
             one record of each key with -force"
        );
        return Err((Cause::RepeatedKey, why));
    }
    Ok(())
}

/// Stores rows, one request at a time. The nodes decide which rows have expired, because this machine's clock may be
/// wrong.
fn send_rows(nodes: &mut Client, rows: &[Row], writing: Writing) -> Result<SkippedRows, Error> {
    let mut skipped = SkippedRows::default();
    for chunk in rows.chunks(IMPORT_BATCH_ROWS) {
        let items = || Vec::from_iter(chunk.iter().map(Item::of));
        match writing {
            Writing::Once => nodes.batch(&items(), None)?,
            Writing::UntilStored => bounded_batch::send(nodes, &items())?,
            Writing::IfAbsent => {
                put_absent(nodes, chunk, &mut skipped)?;
                continue;
            }
        }
        let now_ms = last_date_ms(nodes);
        skipped.expired += chunk.iter().filter(|row| has_expired(row, now_ms)).count() as u64;
    }
    Ok(skipped)
}

fn has_expired(row: &Row, now_ms: u64) -> bool {
    row.value.is_some() && matches!(row.expiry, Expiry::At(ends_ms) if ends_ms <= now_ms)
}

/// Stores the rows whose keys have no value.
fn put_absent(nodes: &mut Client, rows: &[Row], skipped: &mut SkippedRows) -> Result<(), Error> {
    for row in rows {
        let Some(bytes) = &row.value else {
            skipped.present += 1;
            continue;
        };
        let ttl = match row.expiry {
            Expiry::Unspecified | Expiry::Implied => None,
            Expiry::Never => Some(Ttl::Remove),
            Expiry::At(ends_ms) => Some(Ttl::EndsAt(ends_ms)),
            Expiry::After(ttl) => Some(Ttl::After(ttl)),
        };
        let options = WriteOptions { condition: Some(Condition::Absent), if_present: false, ttl };
        match nodes.put(row.key.as_bytes(), bytes.clone(), options) {
            Err(failure) if failure.kind == Kind::ConditionFailed => skipped.present += 1,
            Err(failure) => return Err(failure),
            Ok(_) => skipped.expired += u64::from(has_expired(row, last_date_ms(nodes))),
        }
    }
    Ok(())
}
