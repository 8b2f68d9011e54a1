//! Reads the rows of a range at one time, a page at a time.

use std::collections::VecDeque;

use crate::base::history::read_time::ReadTime;
use crate::base::version::Version;
use crate::cli::StartError;
use crate::cli::client::ndjson::{self, Expiry, ExportLine};
use crate::cli::client::pages::{Pages, Range, fix_time, malformed_page};
use crate::remote::client::{Client, Options};

#[derive(PartialEq, Eq)]
pub(super) struct Value {
    pub bytes: Vec<u8>,
    pub ends_ms: Option<u64>,
}

pub(super) struct Row {
    key: String,
    pub value: Value,
    pub version: Version,
}

pub(super) struct Snapshot {
    pub at: Version,
    nodes: Client,
    pages: Pages,
    rows: VecDeque<Row>,
}

/// Returns a client whose reads show this time.
pub(super) fn client_at(time: ReadTime, options: &Options) -> Result<Client, StartError> {
    Ok(Client::from_settings(Options { as_of: Some(time), ..options.clone() })?.for_bulk())
}

impl Snapshot {
    pub(super) fn open(range: &Range, time: ReadTime, options: &Options) -> Result<Snapshot, StartError> {
        let mut nodes = client_at(time, options)?;
        let at = fix_time(&mut nodes, range)?;
        Ok(Snapshot { at, nodes, pages: Pages::new(range, None, false), rows: VecDeque::new() })
    }

    /// Returns the key of the next row, or `None` at the end.
    pub(super) fn next_key(&mut self) -> Result<Option<&String>, StartError> {
        while self.rows.is_empty()
            && let Some(page) = self.pages.next(&mut self.nodes)?
        {
            self.rows = page.text.lines().map(parse_row).collect::<Option<_>>().ok_or_else(malformed_page)?;
        }
        Ok(self.rows.front().map(|row| &row.key))
    }

    /// Takes the next row if it has this key.
    pub(super) fn take(&mut self, key: &str) -> Option<Row> {
        if self.rows.front()?.key == key { self.rows.pop_front() } else { None }
    }
}

fn parse_row(line: &str) -> Option<Row> {
    let Ok(ExportLine::Row(row)) = ndjson::parse(line.as_bytes()) else {
        return None;
    };
    let ends_ms = if let Expiry::At(ends_ms) = row.expiry { Some(ends_ms) } else { None };
    let value = Value { bytes: row.value?, ends_ms };
    Some(Row { key: row.key, value, version: Version::parse(row.version?.as_str()?.as_bytes())? })
}
