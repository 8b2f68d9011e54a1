//! Counts what an import leaves out, by cause, and writes it to the file of `-rejects`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use xxhash_rust::xxh3::xxh3_64;

use super::cause::Cause;
use crate::base::quote::quoted;
use crate::cli::client::{NOT_FOUND, not_done};
use crate::cli::server::log::escape;
use crate::cli::{StartError, print_to};
use crate::rt::blocking_fs::AppendFile;

/// The number of examples that are shown for each cause.
const EXAMPLES_MAX: usize = 3;
const EXAMPLE_KEY_BYTES_MAX: usize = 100;
/// The most keys that are remembered as counted. Any further one is counted each time that it is read.
const COUNTED_KEYS_MAX: usize = 1 << 20;

pub(super) struct Rejects {
    file: Option<(PathBuf, AppendFile)>,
    tallies: BTreeMap<Cause, Tally>,
    /// The hashes of the counted keys. A scan may return a key twice, and a follower reads it after every change.
    counted_keys: BTreeSet<u64>,
}

#[derive(Default)]
struct Tally {
    count: u64,
    examples: Vec<String>,
}

impl Rejects {
    /// With `may_resume`, the file may be the list of an earlier run, which is replaced.
    pub(super) fn new(path: Option<&Path>, may_resume: bool) -> Result<Rejects, StartError> {
        let open = |path: &Path| match AppendFile::open(path) {
            Ok(file) if may_resume && is_list(&file) => file.truncate(0).map(|()| file),
            _ => AppendFile::create(path),
        };
        let create = |path: &Path| match open(path) {
            Ok(file) => Ok((path.to_owned(), file)),
            Err(error) => Err(StartError::usage(
                format!("-rejects {}: {error}", path.display()),
                "nothing was stored; name a new file for what is left out",
            )),
        };
        Ok(Rejects { file: path.map(create).transpose()?, tallies: BTreeMap::new(), counted_keys: BTreeSet::new() })
    }

    pub(super) fn count(&self) -> u64 {
        self.tallies.values().map(|tally| tally.count).sum()
    }

    /// Counts a key of a running store. Returns the key as an example if it is among the first of its cause.
    pub(super) fn add_key(&mut self, key: &[u8], cause: Cause) -> Result<Option<String>, StartError> {
        let hash = xxh3_64(key);
        if self.counted_keys.contains(&hash) {
            return Ok(None);
        }
        if self.counted_keys.len() < COUNTED_KEYS_MAX {
            self.counted_keys.insert(hash);
        }
        self.write(json!({"cause": cause.text()}), "key", key)?;
        let ellipsis = if key.len() > EXAMPLE_KEY_BYTES_MAX { ".." } else { "" };
        let example = quoted(&key[..key.len().min(EXAMPLE_KEY_BYTES_MAX)]) + ellipsis;
        Ok(self.tally(cause, &example).then_some(example))
    }

    /// Counts a row of a file. `error` says where it is and what is wrong with it.
    pub(super) fn add_row(&mut self, text: &[u8], cause: Cause, error: &str) -> Result<(), StartError> {
        self.tally(cause, error);
        self.write(json!({"cause": cause.text(), "error": error}), "row", text)
    }

    /// Returns true if the example is kept.
    fn tally(&mut self, cause: Cause, example: &str) -> bool {
        let tally = self.tallies.entry(cause).or_default();
        tally.count += 1;
        let is_kept = tally.examples.len() < EXAMPLES_MAX;
        if is_kept {
            tally.examples.push(example.to_owned());
        }
        is_kept
    }

    /// Appends `line` to the file, with `bytes` in the field `name`.
    fn write(&mut self, mut line: serde_json::Value, name: &str, bytes: &[u8]) -> Result<(), StartError> {
        let Some((path, file)) = &mut self.file else { return Ok(()) };
        match str::from_utf8(bytes) {
            Ok(text) => line[name] = text.into(),
            Err(_) => line[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
        }
        file.append(format!("{line}\n").as_bytes()).map_err(|error| {
            let error = format!("-rejects {}: {error}", path.display());
            not_done(StartError::new(error, "the import is incomplete; make room, and run it again"))
        })
    }

    /// Prints the counts and examples on standard error.
    pub(super) fn print(&self) {
        for (cause, Tally { count, examples }) in &self.tallies {
            let mut text = format!("left out: {count} ({})\n", cause.text());
            text.extend(examples.iter().map(|example| format!("  {}\n", escape(example))));
            print_to(&mut io::stderr(), &text);
        }
    }

    /// Fails with exit code 1 if anything was left out of an import that has otherwise ended well.
    pub(super) fn into_result(self, is_dry_run: bool) -> Result<(), StartError> {
        let error = match self.count() {
            0 => return Ok(()),
            1 => "1 row cannot be imported".to_owned(),
            count => format!("{count} rows cannot be imported"),
        };
        let rest = if is_dry_run { "nothing was stored" } else { "all others are stored" };
        let list = match &self.file {
            Some((path, _)) => format!("{} lists what is left out", path.display()),
            None => "with -rejects FILE, an import stores the rest and lists what it leaves out".to_owned(),
        };
        Err(StartError { exit: NOT_FOUND, ..StartError::new(error, format!("{rest}; {list}")) })
    }
}

fn is_list(file: &AppendFile) -> bool {
    const LINE_START: &[u8] = br#"{"cause":"#;
    let mut start = [0; LINE_START.len()];
    file.content().read_exact(&mut start).is_ok() && start == LINE_START
}
