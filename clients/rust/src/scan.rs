//! Reads a range of keys page by page.

use futures_util::{Stream, stream};

use crate::request::Request;
use crate::row::rows_of;
use crate::{Client, Error, Row};

const DEFAULT_PAGE_ROWS: usize = 1000;
/// A node accepts a query of 16 KiB. This leaves room for the parameters that are not keys.
const ENCODED_KEYS_MAX: usize = 16_000;
/// A cursor takes up to 5.4 KiB of a query.
const ENCODED_RANGE_MAX: usize = 10_000;

/// The options of [`Client::scan`]. [`Scan::stream`] returns the rows.
#[derive(Clone, Debug)]
#[must_use = "a scan does nothing unless its stream is read"]
pub struct Scan {
    client: Client,
    prefix: String,
    start: String,
    end: String,
    after: String,
    reverse: bool,
    limit: usize,
    page_rows: usize,
}

impl Scan {
    pub(crate) fn new(client: &Client, prefix: &str) -> Self {
        Self {
            client: client.clone(),
            prefix: prefix.to_owned(),
            start: String::new(),
            end: String::new(),
            after: String::new(),
            reverse: false,
            limit: usize::MAX,
            page_rows: DEFAULT_PAGE_ROWS,
        }
    }

    /// Sets the lowest key, which is included.
    pub fn start(mut self, key: impl AsRef<str>) -> Self {
        self.start = key.as_ref().to_owned();
        self
    }

    /// Sets the highest key, which is included. An empty one is no bound.
    pub fn end(mut self, key: impl AsRef<str>) -> Self {
        self.end = key.as_ref().to_owned();
        self
    }

    /// Continues after this key, which is left out. In a reverse scan, the rows are those below it. Pass the last key
    /// of one page to get the next, and an empty key for the first.
    pub fn after(mut self, key: impl AsRef<str>) -> Self {
        self.after = key.as_ref().to_owned();
        self
    }

    /// Begins at the highest key.
    pub fn reverse(mut self, reverse: bool) -> Self {
        self.reverse = reverse;
        self
    }

    /// Sets the most rows in all.
    pub fn limit(mut self, rows: usize) -> Self {
        self.limit = rows;
        self
    }

    /// Sets the most rows in one request, by default 1,000.
    pub fn page_rows(mut self, rows: usize) -> Self {
        self.page_rows = rows;
        self
    }

    /// Returns the rows. Each page is retried like any read, and the stream ends after an error.
    #[must_use = "a scan does nothing unless its stream is read"]
    pub fn stream(mut self) -> impl Stream<Item = Result<Row, Error>> + Send + Unpin {
        self.narrow_to_after();
        let pages = Pages { rows_left: self.limit, scan: self, cursor: None, page: Vec::new().into_iter() };
        Box::pin(stream::try_unfold(pages, |mut pages| async {
            let row = pages.next_row().await?;
            Ok(row.map(|row| (row, pages)))
        }))
    }

    /// Moves the first bound to the key `after`. A node knows only bounds that are included, so the key may come back.
    fn narrow_to_after(&mut self) {
        if !self.reverse && self.after > self.start {
            self.start = self.after.clone();
        }
        if self.reverse && !self.after.is_empty() && (self.end.is_empty() || self.after < self.end) {
            self.end = self.after.clone();
        }
    }

    /// Returns the request for a page. If the keys are too long for a query, the page may run past the range.
    fn request(&self, cursor: Option<&str>, rows: usize) -> Request {
        let mut request = self.client.read("/scan").with("format", "ndjson").with("limit", rows);
        let mut bounds = [("start", &self.start), ("end", &self.end)];
        if self.reverse {
            request.set("reverse", true);
            bounds.reverse();
        }
        let [(first_name, first_key), (last_name, last_key)] = bounds;
        if encoded_len(&self.prefix) + encoded_len(first_key) + encoded_len(last_key) <= ENCODED_RANGE_MAX {
            request.set(last_name, last_key);
        }
        match cursor {
            Some(cursor) => request.with("prefix", shortened(&self.prefix, ENCODED_RANGE_MAX)).with("cursor", cursor),
            None if self.begins_at_prefix(first_key) => request.with("prefix", &self.prefix),
            None => {
                let room = ENCODED_KEYS_MAX.saturating_sub(encoded_len(first_key));
                request.with("prefix", shortened(&self.prefix, room)).with(first_name, first_key)
            }
        }
    }

    /// True if the first bound excludes no key with the prefix.
    fn begins_at_prefix(&self, first: &str) -> bool {
        first.is_empty() || !first.starts_with(&self.prefix) && (first < self.prefix.as_str()) != self.reverse
    }

    fn contains(&self, row: &Row) -> bool {
        row.key.starts_with(&self.prefix) && row.key >= self.start && (self.end.is_empty() || row.key <= self.end)
    }
}

/// The position of a running scan.
struct Pages {
    scan: Scan,
    page: std::vec::IntoIter<Row>,
    cursor: Option<String>,
    /// The most rows that further pages may add, which is 0 after the last page.
    rows_left: usize,
}

impl Pages {
    async fn next_row(&mut self) -> Result<Option<Row>, Error> {
        while self.page.len() == 0 && self.rows_left > 0 {
            let may_repeat_after = self.cursor.is_none() && !self.scan.after.is_empty();
            let wanted = self.rows_left.saturating_add(may_repeat_after.into());
            let request = self.scan.request(self.cursor.as_deref(), wanted.min(self.scan.page_rows));
            let answer = self.scan.client.send(&request).await?;
            let mut rows = rows_of(&answer)?;
            rows.retain(|row| row.key != self.scan.after);
            rows.truncate(self.rows_left);
            self.page = rows.into_iter();
            self.cursor = answer.header("x-kv-cursor").map(str::to_owned);
            self.rows_left = if self.cursor.is_some() { self.rows_left - self.page.len() } else { 0 };
        }
        Ok(self.page.next().filter(|row| self.scan.contains(row)))
    }
}

fn encoded_len(text: &str) -> usize {
    form_urlencoded::byte_serialize(text.as_bytes()).map(str::len).sum()
}

/// Returns as much of a prefix as fits into this room in a query.
fn shortened(prefix: &str, room: usize) -> String {
    let mut used = 0;
    let fits = |character: &char| {
        used += encoded_len(character.encode_utf8(&mut [0; 4]));
        used <= room
    };
    prefix.chars().take_while(fits).collect()
}
