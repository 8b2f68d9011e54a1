//! Pure. Reads one shard of an older member in reverse, by means of short forward scans called probes.
//!
//! ```text
//!  from ─────────────────────────────────────────── to
//!  ├─page─┤ ..                                          more than a page: the next probe starts higher
//!                                ├────── nothing ────┤  the range is read completely, so `to` is lowered
//!                      ├─ rows ─┤                       likewise, and the rows are output in reverse
//! ```
//!
//! Members before protocol version 5 scan only forwards. Searching the key space for the end of the range takes a few
//! dozen probes, however long the range is.

use super::merge::InvalidPage;
use crate::base::rows::Rows;

/// The minimum row limit of a probe, even if the client wants fewer rows. Smaller probes would make the search take
/// more steps.
pub(crate) const PROBE_ROWS_MIN: usize = 32;

/// Rows in descending order, and the key below which the next page starts, or `None` if no page follows.
pub(crate) type ReversePage = (Rows, Option<Box<[u8]>>);

/// The state of the search in one shard.
pub(crate) struct ReverseSearch {
    /// The lower bound of the next probe.
    from: Vec<u8>,
    /// The upper bound of the next probe. All rows above it have already been returned.
    to: Vec<u8>,
    /// True if the row at `to` itself has already been handled.
    is_to_done: bool,
    /// The earlier probes below `from` that found more than a page, lowest first. Their ranges must still be read.
    truncated: Vec<TruncatedProbe>,
    /// The number of consecutive probes that found nothing.
    misses: u32,
}

/// A probe whose range had more rows than fit into one page.
struct TruncatedProbe {
    from: Vec<u8>,
    /// The last key of the probe's page.
    last: Vec<u8>,
    /// The length of the common prefix of all keys of the page.
    common_prefix_len: usize,
}

impl ReverseSearch {
    /// Starts a search between two inclusive bounds, and below the key `after` if there is one.
    pub(crate) fn new([from, to]: [Option<&[u8]>; 2], after: Option<&[u8]>) -> ReverseSearch {
        ReverseSearch {
            from: from.unwrap_or_default().to_vec(),
            // The default is above every key, because keys are UTF-8, in which the byte 0xff never occurs.
            to: after.or(to).unwrap_or(b"\xff").to_vec(),
            is_to_done: after.is_some(),
            truncated: Vec::new(),
            misses: 0,
        }
    }

    /// Returns the inclusive bounds of the next probe.
    pub(crate) fn probe(&self) -> [&[u8]; 2] {
        [&self.from, &self.to]
    }

    /// Processes the page that the current probe has returned. Returns `None` if another probe is needed first.
    pub(crate) fn on_probe(&mut self, rows: &Rows, resume: Option<&[u8]>) -> Result<Option<ReversePage>, InvalidPage> {
        if resume.is_some_and(|last| *last < *self.from) {
            return Err(InvalidPage);
        }
        let mut found = Rows::default();
        if let Some(last) = resume.filter(|last| !self.is_last_key(last)) {
            self.truncated.push(TruncatedProbe {
                from: std::mem::take(&mut self.from),
                last: last.to_vec(),
                common_prefix_len: rows.get(0).map_or(0, |first| common_prefix_len(first.key, last)),
            });
            self.misses = 0;
        } else {
            let descending = rows.iter().rev();
            found = descending.filter(|row| !self.is_to_done || row.key != self.to).collect();
            self.misses = if found.is_empty() { self.misses + 1 } else { 0 };
            self.to = std::mem::take(&mut self.from);
            self.is_to_done = true;
        }
        let Some(below) = self.truncated.pop() else {
            return Ok(Some((found, None)));
        };
        if self.is_last_key(&below.last) {
            self.from = below.from;
        } else {
            self.from = self.next_lower_bound(&below);
            self.truncated.push(below);
        }
        Ok((!found.is_empty()).then(|| (found, Some(self.to.as_slice().into()))))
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
        let bytes = last.iter().enumerate().take(page.common_prefix_len + 1).skip(differs);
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
    use crate::base::record::{Entry, Row, State};
    use crate::base::version::Version;

    fn within<'a>(keys: &'a [String], [from, to]: [&[u8]; 2]) -> &'a [String] {
        let keys = &keys[keys.partition_point(|key| key.as_bytes() < from)..];
        &keys[..keys.partition_point(|key| key.as_bytes() <= to)]
    }

    /// Searches until `limit` keys are found, checks them against the sorted `keys`, and returns the number of probes.
    /// A probe returns at most `page_max` rows.
    fn probes(keys: &[String], bounds: [&[u8]; 2], limit: usize, page_max: usize) -> usize {
        let mut search = ReverseSearch::new(bounds.map(Some), None);
        let entry = Entry { version: Version::ZERO, state: State::text("") };
        let mut got: Vec<Vec<u8>> = Vec::new();
        let probes = (1..100_000).find(|_| {
            let found = within(keys, search.probe());
            let page = found.iter().take(page_max).map(String::as_bytes);
            let rows = page.map(|key| Row { key, entry }).collect();
            let resume = found.get(page_max - 1).map(String::as_bytes);
            let Some((rows, resume)) = search.on_probe(&rows, resume).unwrap() else {
                return false;
            };
            got.extend(rows.iter().map(|row| row.key.to_vec()));
            // A replica that takes over starts a new search.
            if let Some(after) = resume.as_deref().filter(|_| got.len().is_multiple_of(7)) {
                search = ReverseSearch::new(bounds.map(Some), Some(after));
            }
            resume.is_none() || got.len() > limit
        });
        let want = within(keys, bounds).iter().rev().map(String::as_bytes);
        assert!(got.iter().take(limit).eq(want.take(limit)));
        probes.unwrap()
    }

    #[test]
    fn any_range_is_returned_completely_in_descending_order() {
        const LETTERS: [char; 8] = ['\0', '\u{1}', '0', '9', 'a', 'b', 'é', char::MAX];
        for seed in 0..1000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let count = rng.usize(..300);
            let limit = rng.usize(1..300);
            let page_max = rng.usize(1..40);
            let mut key = || (0..rng.usize(1..5)).map(|_| LETTERS[rng.usize(..8)]).collect();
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
            probes(&keys, [b"", b"\xff"], 10, PROBE_ROWS_MIN)
        });
        assert!(counts.iter().all(|count| *count < 72), "{counts:?}");
    }
}
