//! Runs a scan as a series of requests, one for each page.

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::ndjson;
use crate::base::limits::TARGET_BYTES_MAX;
use crate::base::version::Version;
use crate::http::client::put_query_value;
use crate::node::api::response::json::put_line_string;
use crate::remote::client::{Client, Error, key_target, put_parameter};
use crate::remote::connection::Response;

/// The maximum number of rows in one request. The node ends a page earlier if the page grows large.
const PAGE_ROWS_MAX: u64 = 10_000;
/// The room in a request target for the parameters that are added after the prefix has been fitted.
const LATER_PARAMETERS_BYTES_MAX: usize = 256;

/// The keys that a scan reads. An empty field sets no bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) prefix: Vec<u8>,
    pub(super) start: Vec<u8>,
    pub(super) end: Vec<u8>,
    /// Scan in descending order.
    pub(super) reverse: bool,
}

impl Range {
    /// Returns the key of a range that has only one.
    pub(super) fn only_key(&self) -> Option<&[u8]> {
        (!self.start.is_empty() && self.start == self.end).then_some(&self.start)
    }
}

/// The position of a paginated scan.
pub(super) struct Pages {
    /// The request target, up to the `=` of the range bound that advances with each page.
    target: String,
    /// The encoded key at which the next page begins, or `None` after the last page.
    next: Option<String>,
    /// True if `next` is known not to come before the keys with the prefix.
    has_reached_prefix: bool,
    prefix: Vec<u8>,
    has_delimiter: bool,
    rows_left: u64,
}

/// One page of rows, as one line of JSON for each row.
pub(super) struct Page {
    pub(super) text: String,
    pub(super) rows: u64,
}

/// A key with the length of its value.
#[derive(Deserialize)]
pub(super) struct KeySize {
    pub(super) key: String,
    pub(super) bytes: u64,
}

impl Pages {
    /// Starts a scan. If `keys` is true, the values are left out.
    pub(super) fn new(range: &Range, rows_max: Option<u64>, keys: bool) -> Pages {
        let mut bounds = [("start", &range.start), ("end", &range.end)];
        if range.reverse {
            bounds.reverse();
        }
        let [advancing, fixed] = bounds;
        let mut target = format!("/scan?format=ndjson&keys={keys}&reverse={}", range.reverse);
        for (name, value) in [fixed, (advancing.0, &Vec::new())] {
            put_parameter(&mut target, name, value);
        }
        let mut next = String::new();
        put_query_value(&mut next, advancing.1);
        Pages {
            target,
            next: Some(next),
            has_reached_prefix: advancing.1.starts_with(&range.prefix),
            prefix: range.prefix.clone(),
            has_delimiter: false,
            rows_left: rows_max.unwrap_or(u64::MAX),
        }
    }

    /// Reads from a majority of the replicas, whatever R the node is configured with.
    pub(super) fn with_majority(self) -> Pages {
        self.with_level("consistency=quorum")
    }

    /// Reads at the level that a query parameter names, such as `r=3`.
    pub(super) fn with_level(mut self, parameter: &str) -> Pages {
        self.target = self.target.replacen('?', &format!("?{parameter}&"), 1);
        self
    }

    /// Asks for the lengths of the values, so that each row is a [`KeySize`].
    pub(super) fn with_sizes(mut self) -> Pages {
        self.target = self.target.replacen('?', "?sizes=true&", 1);
        self
    }

    /// Lists one level: the keys that contain `delimiter` after the prefix are replaced by their common prefixes.
    pub(super) fn with_delimiter(mut self, delimiter: &[u8]) -> Pages {
        let mut beginning = "?delimiter=".to_owned();
        put_query_value(&mut beginning, delimiter);
        self.target = self.target.replacen('?', &(beginning + "&"), 1);
        self.has_delimiter = true;
        self
    }

    /// Returns the next page, or `None` at the end of the scan.
    pub(super) fn next(&mut self, nodes: &mut Client) -> Result<Option<Page>, Error> {
        self.next_with(nodes, "")
    }

    /// Like [`Pages::next`], with more query parameters. After an error, the same page can be requested again.
    pub(super) fn next_with(&mut self, nodes: &mut Client, parameters: &str) -> Result<Option<Page>, Error> {
        let Some(next) = self.next.as_ref().filter(|_| self.rows_left > 0) else {
            return Ok(None);
        };
        let rows_max = self.rows_left.min(PAGE_ROWS_MAX);
        let mut target = format!("{}{next}&limit={rows_max}{parameters}", self.target);
        let prefix = self.prefix_within(TARGET_BYTES_MAX.saturating_sub(target.len() + LATER_PARAMETERS_BYTES_MAX));
        put_parameter(&mut target, "prefix", prefix);
        let response = nodes.read(target, None)?;
        let next = response.next.clone();
        let mut page = Page::of_response(response)?;
        let has_left_prefix = prefix.len() < self.prefix.len() && page.truncate_to_prefix(&self.prefix)?;
        self.next = next.filter(|_| !has_left_prefix);
        self.has_reached_prefix = true;
        self.rows_left -= page.rows.min(self.rows_left);
        Ok(Some(page))
    }

    /// Returns as much of the prefix as fits into `room` bytes of a query, in which the position repeats it. It stays
    /// whole if a shorter one could add rows before the wanted ones, or change the common prefixes.
    fn prefix_within(&self, room: usize) -> &[u8] {
        let mut encoded = String::new();
        put_query_value(&mut encoded, &self.prefix);
        if encoded.len() <= room || !self.has_reached_prefix || self.has_delimiter {
            return &self.prefix;
        }
        // The cut may fall inside a character.
        let cut = &self.prefix[..room / "%00".len()];
        cut.utf8_chunks().next().map_or(&[], |chunk| chunk.valid().as_bytes())
    }
}

impl Page {
    /// Reads the row of one key. The page is empty if the key has no value.
    pub(super) fn of_key(nodes: &mut Client, key: &[u8]) -> Result<Page, Error> {
        Page::of_response(nodes.read(key_target("/mget?format=ndjson", key), None)?)
    }

    fn of_response(response: Response) -> Result<Page, Error> {
        let mut text = String::from_utf8(response.body).map_err(|_| malformed_page())?;
        if response.next.is_none() {
            // The last page must have the end line. Otherwise a proxy has dropped `X-Kv-Next`, and rows are missing.
            text.truncate(text.rfind("{\"end\":true,").ok_or_else(malformed_page)?);
        }
        Ok(Page { rows: text.lines().count() as u64, text })
    }

    /// Removes the rows from the first whose key lacks the prefix. Returns true if there was one.
    fn truncate_to_prefix(&mut self, prefix: &[u8]) -> Result<bool, Error> {
        let kept = self.keys()?.iter().take_while(|key| key.as_bytes().starts_with(prefix)).count();
        self.text.truncate(self.text.split_inclusive('\n').take(kept).map(str::len).sum());
        Ok(std::mem::replace(&mut self.rows, kept as u64) > kept as u64)
    }

    /// Returns the keys, and among them the common prefixes of a scan with a delimiter.
    pub(super) fn keys(&self) -> Result<Vec<String>, Error> {
        let name = |line: &[u8]| ndjson::key(line).or_else(|| ndjson::prefix(line));
        self.text.lines().map(|line| name(line.as_bytes()).ok_or_else(malformed_page)).collect()
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<Vec<T>, Error> {
        self.text.lines().map(|line| serde_json::from_str(line).map_err(|_| malformed_page())).collect()
    }

    pub(super) fn without_versions(&self) -> Result<String, Error> {
        let mut text = String::with_capacity(self.text.len());
        for line in self.text.lines() {
            text.extend([line.rsplit_once(",\"version\":").ok_or_else(malformed_page)?.0, "}\n"]);
        }
        Ok(text)
    }
}

/// Turns the time of a client that reads the past into an absolute one, by the clock of the nodes, and returns it.
pub(super) fn fix_time(nodes: &mut Client, range: &Range) -> Result<Version, Error> {
    Pages::new(range, Some(1), true).next(nodes)?;
    nodes.read_time()
}

/// Returns a line for each key. A key that could pass for others or control a terminal is written as a JSON string, and
/// so is one that begins like such a string.
pub(super) fn key_lines(keys: &[String]) -> String {
    let is_unsafe = |c: char| c.is_control() && c != '\t' || matches!(c, '\u{2028}' | '\u{2029}');
    let mut text = Vec::new();
    for key in keys {
        if key.starts_with('"') || key.contains(is_unsafe) {
            put_line_string(&mut text, key.as_bytes());
        } else {
            text.extend_from_slice(key.as_bytes());
        }
        text.push(b'\n');
    }
    String::from_utf8(text).expect("keys and their escapes are UTF-8")
}

pub(super) fn malformed_page() -> Error {
    Error::malformed("a scan")
}
