//! Pure. A reverse scan, which is built from short forward scans called probes.
//!
//! ```text
//!  from ─────────────────────────────────────────── to
//!  ├─page─┤ ..                                          more than a page: the next probe starts higher
//!                                ├────── nothing ────┤  the range is read completely, so `to` is lowered
//!                      ├─ rows ─┤                       likewise, and the rows are output in reverse
//! ```
//!
//! Tables, the merge and the messages between nodes support only forward scans. Searching the key space for the end of
//! the range needs nothing more, so it works with members of any version. It takes a few dozen probes, however long the
//! range is.

use crate::base::limits::{SCAN_BUFFER_BYTES, SCAN_PAGE_ROWS};
use crate::base::record::Row;
use crate::node::api::response::row_format::RowFormat;
use crate::node::coordinator::scan::merge::RowWriter;
use crate::store::format::record;
use crate::store::format::record::Ops;

/// The minimum row limit of a probe, even if the client wants fewer rows. Smaller probes would make the search take
/// more steps.
const PROBE_ROWS_MIN: u64 = 32;

/// The row writer of a probe. It uses the WAL's record encoding, so that the rows can be decoded again.
pub(super) const PROBE: RowWriter = RowWriter {
    row: |out, row, _| record::encode(&[row], out),
    end: |_, _, _| {},
    growth: 2,
};

/// The state of one reverse scan, with the response body so far.
pub(in crate::node::api) struct ReverseScan {
    /// The lower bound of the next probe.
    from: Vec<u8>,
    /// The upper bound of the next probe. All rows above it are already in the response.
    to: Vec<u8>,
    /// True if the row at `to` itself has already been handled.
    is_to_done: bool,
    /// The earlier probes below `from` that found more than a page, lowest first. Their ranges must still be read.
    truncated: Vec<TruncatedProbe>,
    /// The number of consecutive probes that found nothing.
    misses: u32,
    format: RowFormat,
    rows: u64,
    rows_max: u64,
    pub body: Vec<u8>,
    /// The first key that did not fit into the response, at which the next page begins.
    pub next: Option<Vec<u8>>,
}

/// A probe whose range had more rows than fit into one page.
struct TruncatedProbe {
    from: Vec<u8>,
    /// The last key of the probe's page.
    last: Vec<u8>,
    /// The length of the common prefix of all keys of the page.
    common_prefix_len: usize,
}

impl ReverseScan {
    pub(super) fn new(
        [from, to]: [Option<&[u8]>; 2],
        rows_max: u64,
        format: RowFormat,
    ) -> ReverseScan {
        ReverseScan {
            from: from.unwrap_or_default().to_vec(),
            // This bound is above every key, because keys are UTF-8, in which the byte 0xff never occurs.
            to: to.unwrap_or(b"\xff").to_vec(),
            is_to_done: false,
            truncated: Vec::new(),
            misses: 0,
            format,
            rows: 0,
            rows_max,
            body: Vec::new(),
            next: None,
        }
    }

    /// Returns the inclusive bounds and the row limit of the next probe.
    pub(super) fn probe(&self) -> ([&[u8]; 2], u64) {
        let rows_max = self.rows_max.clamp(PROBE_ROWS_MIN, SCAN_PAGE_ROWS as u64);
        ([&self.from, &self.to], rows_max)
    }

    /// Processes the rows of the current probe. `after` is set if more rows may follow that key. Returns true if the
    /// response is complete.
    pub(super) fn on_probe(&mut self, rows: &[u8], after: Option<&[u8]>) -> bool {
        let mut rows = Ops::new(rows).map(|row| row.expect("the rows were encoded by PROBE"));
        if let Some(last) = after.filter(|last| !self.is_last_key(last)) {
            self.truncated.push(TruncatedProbe {
                from: std::mem::take(&mut self.from),
                last: last.to_vec(),
                common_prefix_len: rows
                    .next()
                    .map_or(0, |first| common_prefix_len(first.key, last)),
            });
            self.misses = 0;
        } else {
            let rows: Vec<_> = rows
                .filter(|row| !self.is_to_done || row.key != self.to)
                .collect();
            self.misses = if rows.is_empty() { self.misses + 1 } else { 0 };
            self.put(&rows);
            (self.to, self.is_to_done) = (std::mem::take(&mut self.from), true);
        }
        let Some(below) = self.truncated.pop().filter(|_| self.next.is_none()) else {
            (self.format.writer().end)(&mut self.body, self.rows, self.next.is_some());
            return true;
        };
        if self.is_last_key(&below.last) {
            self.from = below.from;
        } else {
            self.from = self.next_lower_bound(&below);
            self.truncated.push(below);
        }
        false
    }

    /// Appends `rows` to the body in reverse order, until the row limit or the size limit is reached.
    fn put(&mut self, rows: &[Row<'_>]) {
        for row in rows.iter().rev() {
            if self.rows == self.rows_max || self.body.len() >= SCAN_BUFFER_BYTES {
                self.next = Some(row.key.to_vec());
                return;
            }
            (self.format.writer().row)(&mut self.body, *row, self.rows == 0);
            self.rows += 1;
        }
    }

    /// Returns true if no key above `key` remains to be read.
    fn is_last_key(&self, key: &[u8]) -> bool {
        *key >= *self.to || self.is_to_done && self.to.strip_suffix(b"\0") == Some(key)
    }

    /// Returns the lower bound for a probe above `page`: halfway to `to`, in the first byte that leaves a choice. After
    /// empty probes it moves closer to the page, because keys tend to share prefixes, and finally it is the key
    /// directly after the page.
    fn next_lower_bound(&self, page: &TruncatedProbe) -> Vec<u8> {
        let last = &page.last[..];
        let differs = common_prefix_len(last, &self.to);
        let bytes = last
            .iter()
            .enumerate()
            .take(page.common_prefix_len + 1)
            .skip(differs);
        let mut choices = bytes.filter_map(|(at, &byte)| {
            let end = match self.to.get(at..).filter(|_| at == differs) {
                Some([end, rest @ ..]) => end.saturating_add(u8::from(!rest.is_empty())),
                _ => u8::MAX,
            };
            (end.saturating_sub(byte) > 1).then_some((at, byte, end))
        });
        let chosen = match self.misses {
            0 => choices.next().map(|(at, byte, end)| {
                // If this byte is a digit, other keys probably have a digit in this position too.
                let likely = if byte.is_ascii_digit() { b'9' + 2 } else { end };
                (at, byte.midpoint(end.min(likely)))
            }),
            misses => {
                let far = choices.take(2_usize.saturating_pow(misses - 1)).last();
                far.map(|(at, byte, _)| (at, byte + 1))
            }
        };
        let (at, byte) = chosen.unwrap_or((last.len(), 0));
        [&last[..at], &[byte]].concat()
    }
}

/// Returns the length of the common prefix of two keys.
fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::{Entry, State};
    use crate::base::version::Version;

    fn within<'a>(keys: &'a [String], [from, to]: [&[u8]; 2]) -> &'a [String] {
        let keys = &keys[keys.partition_point(|key| key.as_bytes() < from)..];
        &keys[..keys.partition_point(|key| key.as_bytes() <= to)]
    }

    /// Runs one reverse scan, checks its result against the sorted `keys`, and returns the number of probes. `page_max`
    /// simulates long values, which end a probe after that many rows.
    fn probes(keys: &[String], bounds: [&[u8]; 2], limit: usize, page_max: usize) -> usize {
        let mut reverse = ReverseScan::new(bounds.map(Some), limit as u64, RowFormat::Keys);
        let entry = Entry {
            version: Version::ZERO,
            state: State::text(""),
        };
        let probes = (1..100_000).find(|_| {
            let (bounds, rows_max) = reverse.probe();
            let (found, rows_max) = (within(keys, bounds), page_max.min(rows_max as usize));
            let mut rows = Vec::new();
            for key in found.iter().take(rows_max).map(String::as_bytes) {
                (PROBE.row)(&mut rows, Row { key, entry }, false);
            }
            reverse.on_probe(&rows, found.get(rows_max - 1).map(String::as_bytes))
        });
        let mut want = within(keys, bounds).iter().rev().cloned();
        let got: Vec<String> = serde_json::from_slice(&reverse.body).unwrap();
        assert_eq!(got, want.by_ref().take(limit).collect::<Vec<_>>());
        assert_eq!(reverse.next, want.next().map(String::into_bytes));
        probes.unwrap()
    }

    #[test]
    fn any_range_is_returned_completely_in_descending_order() {
        const LETTERS: [char; 8] = ['\0', '\u{1}', '0', '9', 'a', 'b', 'é', char::MAX];
        for seed in 0..1000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (count, limit, page_max) = (rng.usize(..300), rng.usize(1..300), rng.usize(1..40));
            let mut key = || {
                (0..rng.usize(1..5))
                    .map(|_| LETTERS[rng.usize(..8)])
                    .collect()
            };
            let mut keys: Vec<String> = (0..count).map(|_| key()).collect();
            keys.sort();
            keys.dedup();
            probes(&keys, [key().as_bytes(), key().as_bytes()], limit, page_max);
            probes(&keys, [b"", b"\xff"], limit, page_max);
        }
    }

    #[test]
    fn the_end_of_a_long_range_is_found_in_some_dozen_probes() {
        let shapes: [fn(u64) -> String; 4] = [
            |n| format!("user:{n}"),
            |n| format!("log/{:020}", 1_764_000_000_000 + n * 37),
            |n| format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
            |n| format!("{}{n:06}", "deep/".repeat(40)),
        ];
        let counts = shapes.map(|shape| {
            let mut keys: Vec<String> = (0..100_000).map(shape).collect();
            keys.sort();
            probes(&keys, [b"", b"\xff"], 10, usize::MAX)
        });
        assert!(counts.iter().all(|count| *count < 72), "{counts:?}");
    }
}
