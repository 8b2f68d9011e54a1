//! Reads the rows of some ranges at one time, a page at a time.
//!
//! All replicas that can answer are read, because a majority may lack a write that was acknowledged with W = 1.

use std::collections::{BTreeSet, VecDeque};

use crate::base::history::read_time::ReadTime;
use crate::base::version::Version;
use crate::cli::StartError;
use crate::cli::client::ndjson::{self, Expiry, ExportLine};
use crate::cli::client::pages::{Page, Pages, Range, fix_time, malformed_page};
use crate::remote::client::{Client, Error, Options};

#[derive(PartialEq, Eq)]
pub(super) struct Value {
    pub bytes: Vec<u8>,
    pub expiry_ms: Option<u64>,
}

pub(super) struct Row {
    key: String,
    pub value: Value,
    pub version: Version,
}

pub(super) struct Snapshot {
    pub at: Version,
    nodes: Client,
    /// The scans that have not ended, in the order of their keys.
    scans: VecDeque<Pages>,
    rows: VecDeque<Row>,
    /// A sentence for each replica that some page lacks.
    pub omissions: BTreeSet<String>,
}

/// Returns a client whose reads show this time.
pub(super) fn client_at(time: ReadTime, options: &Options) -> Result<Client, StartError> {
    Ok(Client::from_settings(Options { as_of: Some(time), ..options.clone() })?.for_bulk())
}

impl Snapshot {
    /// Fixes the time. There must be at least one range.
    pub(super) fn open(ranges: &[Range], time: ReadTime, options: &Options) -> Result<Snapshot, StartError> {
        let mut nodes = client_at(time, options)?;
        let mut scans = VecDeque::new();
        let mut rows = VecDeque::new();
        match (fix_time(&mut nodes, &ranges[0]), ranges[0].only_key()) {
            (Ok(_), _) => scans.extend(ranges.iter().map(|range| Pages::new(range, None, false))),
            // Unlike a scan, a read of one key finds a listed write that is older than the window.
            (Err(error), Some(key)) if error.code() == "no_history" => {
                rows = parse_rows(&Page::of_key(&mut nodes, key)?)?
            }
            (Err(error), _) => return Err(error.into()),
        }
        let at = nodes.read_time()?;
        let mut omissions = BTreeSet::new();
        // If the time names the very write that was found, no other replica has a better answer.
        if scans.is_empty() && rows.front().is_none_or(|row| row.version.wall_ms() != at.wall_ms()) {
            omissions.insert("only a majority of the replicas could be asked for that time".to_owned());
        }
        let mut snapshot = Snapshot { at, nodes, scans, rows, omissions };
        // The time may be about to leave the window.
        snapshot.next_key()?;
        Ok(snapshot)
    }

    /// Returns the key of the next row, or `None` at the end.
    pub(super) fn next_key(&mut self) -> Result<Option<&String>, Error> {
        while self.rows.is_empty()
            && let Some(scan) = self.scans.front_mut()
        {
            let Some(page) = scan.next_with(&mut self.nodes, "&thorough=true")? else {
                self.scans.pop_front();
                continue;
            };
            self.rows = parse_rows(&page)?;
            for (member, reason) in &self.nodes.last_fields().skipped {
                let state =
                    if reason == "no_history" { "lacks the history of that time" } else { "could not be asked" };
                self.omissions.insert(format!("{member} {state}"));
            }
        }
        Ok(self.rows.front().map(|row| &row.key))
    }

    /// Takes the next row if it has this key.
    pub(super) fn take(&mut self, key: &str) -> Option<Row> {
        if self.rows.front()?.key == key { self.rows.pop_front() } else { None }
    }
}

fn parse_rows(page: &Page) -> Result<VecDeque<Row>, Error> {
    page.text.lines().map(|line| parse_row(line).ok_or_else(malformed_page)).collect()
}

fn parse_row(line: &str) -> Option<Row> {
    let Ok(ExportLine::Row(row)) = ndjson::parse(line.as_bytes()) else {
        return None;
    };
    let expiry_ms = if let Expiry::At(expiry_ms) = row.expiry { Some(expiry_ms) } else { None };
    let value = Value { bytes: row.value?, expiry_ms };
    Some(Row { key: row.key, value, version: Version::parse(row.version?.as_str()?.as_bytes())? })
}
