//! Reads the file of an interrupted export, and makes sure that its rest will show the same moment.
//!
//! The lines of an export do not name its time, so that two exports of the same rows are equal. The time is an extended
//! attribute of the file, where the output can have one. An export that fails also ends with an unfinished line that
//! has the time, which survives a pipe or a copy.

use std::ffi::CStr;
use std::io::{self, BufReader, Read};
use std::os::fd::BorrowedFd;

use serde::Deserialize;
use serde_json::Value;

use crate::base::hash::KeyHash;
use crate::base::version::Version;
use crate::cli::StartError;
use crate::cli::client::ndjson::{self, ExportLine};
use crate::cli::client::not_done;
use crate::cli::client::pages::{Pages, Range};
use crate::remote::client::{Client, Kind, key_target};
use crate::rt::blocking_fs::AppendFile;
use crate::rt::xattr;

const ATTRIBUTE: &CStr = c"user.kvstore.as-of";
const PRESENT: &str = "present";
const UNFINISHED_LINE_START: &str = r#"{"end":false,"as_of":""#;

/// Returns the end of a snapshot that could not be completed.
pub(super) fn unfinished_line(at: Version) -> String {
    format!("{UNFINISHED_LINE_START}{at}\"")
}

fn time_of_unfinished_line(line: &[u8]) -> Option<Version> {
    Version::parse(line.strip_prefix(UNFINISHED_LINE_START.as_bytes())?.strip_suffix(b"\"")?)
}

/// What the rows of an export show.
#[derive(Clone, Copy)]
pub(super) enum Moment {
    /// Each row as it was when it was read.
    Present,
    Snapshot(Version),
}

impl Moment {
    fn of_file(file: BorrowedFd<'_>) -> Option<Moment> {
        let text = xattr::get(file, ATTRIBUTE).ok()?;
        if text == PRESENT.as_bytes() { Some(Moment::Present) } else { Version::parse(&text).map(Moment::Snapshot) }
    }

    /// Records a moment with the output, or clears it, if that is possible.
    pub(super) fn record(moment: Option<Moment>, output: BorrowedFd<'_>) {
        let text = match moment {
            None => String::new(),
            Some(Moment::Present) => PRESENT.to_owned(),
            Some(Moment::Snapshot(at)) => at.to_string(),
        };
        xattr::set(output, ATTRIBUTE, text.as_bytes()).unwrap_or_default();
    }
}

/// The rows that an interrupted export has written.
#[derive(Default)]
pub(super) struct Beginning {
    pub rows: u64,
    first_key: String,
    last_key: String,
    /// A hash of all keys and versions.
    digest: u64,
    pub moment: Option<Moment>,
    /// The length of the complete lines, until the file has been cut to it.
    complete_bytes: Option<u64>,
}

/// Reads a file up to the zero bytes at its end, which a power loss leaves in place of data that had not been synced.
/// JSON has no zero bytes, so one that other data follows is an error.
struct WithoutTrailingZeros<R> {
    input: R,
    has_met_zero: bool,
}

impl<R: Read> Read for WithoutTrailingZeros<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.input.read(buffer)?;
            let read = &buffer[..length];
            let text_bytes = if self.has_met_zero { 0 } else { read.iter().take_while(|byte| **byte != 0).count() };
            if read[text_bytes..].iter().any(|byte| *byte != 0) {
                return Err(io::Error::other("it has zero bytes before its end, which no export has"));
            }
            self.has_met_zero |= text_bytes < length;
            if text_bytes > 0 || length == 0 {
                return Ok(text_bytes);
            }
        }
    }
}

#[derive(Deserialize)]
struct KeyVersion {
    key: String,
    version: Option<Value>,
}

impl Beginning {
    /// Reads a file without changing it, so that it keeps its time if this run fails too.
    pub(super) fn read(file: &AppendFile) -> io::Result<Beginning> {
        let mut beginning = Beginning { moment: Moment::of_file(file.descriptor()), ..Beginning::default() };
        let mut input = BufReader::new(WithoutTrailingZeros { input: file.content(), has_met_zero: false });
        let mut line = Vec::new();
        let mut bytes = 0;
        while ndjson::read(&mut input, &mut line)? && !ndjson::is_truncated(&line) {
            let why = match ndjson::parse(&line) {
                Ok(ExportLine::Row(row)) if row.version.is_none() => "each row of an export has a version".into(),
                Ok(ExportLine::Row(_) | ExportLine::End(_)) if !line.ends_with(b"\n") => break,
                Ok(ExportLine::Row(row)) if row.key > beginning.last_key => {
                    beginning.add(row.key, row.version);
                    bytes += line.len() as u64;
                    continue;
                }
                Ok(ExportLine::End(rows)) if rows != beginning.rows => {
                    format!("this export had {rows} rows, but the file has {}", beginning.rows).into()
                }
                Ok(ExportLine::End(_)) => "this export is complete".into(),
                Ok(_) => "an export has a row in each line, in the order of their keys".into(),
                Err(why) => why,
            };
            return Err(io::Error::other(format!("line {}: {why}", beginning.rows + 1)));
        }
        if let Some(at) = time_of_unfinished_line(&line) {
            beginning.moment = Some(Moment::Snapshot(at));
        }
        beginning.complete_bytes = Some(bytes);
        Ok(beginning)
    }

    /// Prepares the file for its next line. Only the first call does anything.
    pub(super) fn drop_unfinished_line(&mut self, file: &AppendFile) -> io::Result<()> {
        self.complete_bytes.take().map_or(Ok(()), |bytes| file.truncate(bytes))
    }

    fn add(&mut self, key: String, version: Option<Value>) {
        self.digest ^= KeyHash::of(format!("{}{key}", version.unwrap_or_default()).as_bytes()).fingerprint();
        if self.rows == 0 {
            self.first_key.clone_from(&key);
        }
        self.rows += 1;
        self.last_key = key;
    }

    /// Returns the first key that the file lacks.
    pub(super) fn next_key(&self) -> Vec<u8> {
        format!("{}\0", self.last_key).into_bytes()
    }

    /// Fails if the rows cannot be the first ones of `range`. The file would be marked as complete with rows missing.
    pub(super) fn check_range(&self, range: &Range) -> Result<(), StartError> {
        let has_prefix = [&self.first_key, &self.last_key].iter().all(|key| key.as_bytes().starts_with(&range.prefix));
        let leaves_gap = range.start > self.next_key();
        let is_past_end = !range.end.is_empty() && self.last_key.as_bytes() > range.end.as_slice();
        if self.rows > 0 && (!has_prefix || leaves_gap || is_past_end) {
            let hint = "give the -prefix, -start and -end of the first run; the file is left as it is";
            return Err(not_done(StartError::new("the file has keys outside this range", hint)));
        }
        Ok(())
    }

    /// Returns the `-as-of` with which the rows were written. That of an empty file may be left from an earlier export.
    pub(super) fn snapshot_time(&self) -> Option<Version> {
        match self.moment {
            Some(Moment::Snapshot(at)) if self.rows > 0 => Some(at),
            _ => None,
        }
    }

    /// Fails unless the rows are those with which `range` begins, at the time that `nodes` reads.
    pub(super) fn check_is_snapshot(&self, nodes: &mut Client, range: Range) -> Result<(), StartError> {
        let mut expected = Beginning::default();
        let mut pages = Pages::new(&range, Some(self.rows), true);
        while let Some(page) = pages.next(nodes)? {
            for KeyVersion { key, version } in page.parse::<KeyVersion>()? {
                expected.add(key, version);
            }
        }
        if expected.digest != self.digest {
            let hint = "give the flags of the first run and the -as-of that it has printed, or begin a new export";
            return Err(not_done(StartError::new("the rows in the file are not those of that time", hint)));
        }
        Ok(())
    }

    /// Fails if the rows may be those of a snapshot, because their moment is not recorded and they have history.
    pub(super) fn check_is_no_snapshot(&self, nodes: &mut Client) -> Result<(), StartError> {
        if self.rows == 0 || self.moment.is_some() {
            return Ok(());
        }
        match nodes.read(key_target("/history?limit=1", self.last_key.as_bytes()), None) {
            Err(error) if error.code() == "no_history" => Ok(()),
            Err(error) if error.kind != Kind::NotFound => Err(error.into()),
            _ => Err(not_done(StartError::new(
                "the file was piped or copied, so it does not record whether it is the beginning of a snapshot",
                "give the -as-of that the first run has printed, or -force if it had none; the file is left as it is",
            ))),
        }
    }
}
