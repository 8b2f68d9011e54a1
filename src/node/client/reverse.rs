//! Pure. A scan from the last key down, made of short scans upwards (probes).
//!
//! ```text
//!  from ─────────────────────────────────────────── to
//!  ├─page─┤ ..                                          more than a page: probe higher up
//!                                ├────── nothing ────┤  all of it is known: `to` comes down
//!                      ├─ rows ─┤                       the same, and they leave, last first
//! ```
//!
//! Tables, the merge and the messages between members know one direction only. A search over the keys needs nothing
//! else of them: it works with members of any version, and takes some dozens of probes however long the range is.

use super::rows::Shown;
use crate::base::limits::{SCAN_BUFFER_BYTES, SCAN_PAGE_ROWS};
use crate::base::record::Row;
use crate::node::router::streams::RowWriter;
use crate::store::format::record::{self, Ops};

/// Rows of a probe, however few are wanted: with fewer the search takes more steps.
const PROBE_ROWS_MIN: u64 = 32;

/// How a probe writes its rows: so that they can be read again.
pub(super) const PROBE: RowWriter = RowWriter {
    row: |out, row, _| record::encode(&[row], out),
    end: |_, _, _| {},
    growth: 2,
};

/// One answer in the making.
pub(super) struct Reverse {
    /// The range of the next probe. All above it is in the answer.
    from: Vec<u8>,
    to: Vec<u8>,
    /// So is `to` itself.
    is_to_done: bool,
    /// The probes below `from` that found more than a page, lowest first.
    crowded: Vec<Crowded>,
    /// The number of probes in a row that found nothing.
    misses: u32,
    shown: Shown,
    rows: u64,
    rows_max: u64,
    pub body: Vec<u8>,
    /// The first key that the answer had no room for.
    pub next: Option<Vec<u8>>,
}

struct Crowded {
    from: Vec<u8>,
    /// The last key of its page.
    last: Vec<u8>,
    /// The number of bytes with which all keys of the page begin alike.
    alike: usize,
}

impl Reverse {
    pub(super) fn new([from, to]: [Option<&[u8]>; 2], rows_max: u64, shown: Shown) -> Reverse {
        Reverse {
            from: from.unwrap_or_default().to_vec(),
            // Above every key: keys are UTF-8, in which this byte never occurs.
            to: to.unwrap_or(b"\xff").to_vec(),
            is_to_done: false,
            crowded: Vec::new(),
            misses: 0,
            shown,
            rows: 0,
            rows_max,
            body: Vec::new(),
            next: None,
        }
    }

    /// The next probe: its ends, both included, and its limit.
    pub(super) fn probe(&self) -> ([&[u8]; 2], u64) {
        let rows_max = self.rows_max.clamp(PROBE_ROWS_MIN, SCAN_PAGE_ROWS as u64);
        ([&self.from, &self.to], rows_max)
    }

    /// Takes in the rows of that probe; `after`: more may follow this key. Returns whether the answer is complete.
    pub(super) fn take(&mut self, rows: &[u8], after: Option<&[u8]>) -> bool {
        let mut rows = Ops::new(rows).map(|row| row.expect("PROBE has written them"));
        if let Some(last) = after.filter(|last| !self.ends_with(last)) {
            self.crowded.push(Crowded {
                from: std::mem::take(&mut self.from),
                last: last.to_vec(),
                alike: rows.next().map_or(0, |first| alike(first.key, last)),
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
        let Some(below) = self.crowded.pop().filter(|_| self.next.is_none()) else {
            (self.shown.writer().end)(&mut self.body, self.rows, self.next.is_some());
            return true;
        };
        if self.ends_with(&below.last) {
            self.from = below.from;
        } else {
            self.from = self.between(&below);
            self.crowded.push(below);
        }
        false
    }

    fn put(&mut self, rows: &[Row<'_>]) {
        for row in rows.iter().rev() {
            if self.rows == self.rows_max || self.body.len() >= SCAN_BUFFER_BYTES {
                self.next = Some(row.key.to_vec());
                return;
            }
            (self.shown.writer().row)(&mut self.body, *row, self.rows == 0);
            self.rows += 1;
        }
    }

    /// Whether no key above this one is still to be read.
    fn ends_with(&self, key: &[u8]) -> bool {
        *key >= *self.to || self.is_to_done && self.to.strip_suffix(b"\0") == Some(key)
    }

    /// Where to probe above a page: halfway to `to` in the first byte that leaves a choice. After misses, ever nearer to
    /// the page, because keys tend to begin alike; at last right behind it.
    fn between(&self, page: &Crowded) -> Vec<u8> {
        let last = &page.last[..];
        let differs = alike(last, &self.to);
        let bytes = last.iter().enumerate().take(page.alike + 1).skip(differs);
        let mut choices = bytes.filter_map(|(at, &byte)| {
            let end = match self.to.get(at..).filter(|_| at == differs) {
                Some([end, rest @ ..]) => end.saturating_add(u8::from(!rest.is_empty())),
                _ => u8::MAX,
            };
            (end.saturating_sub(byte) > 1).then_some((at, byte, end))
        });
        let chosen = match self.misses {
            0 => choices.next().map(|(at, byte, end)| {
                // Where a digit is, others are likely.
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

fn alike(one: &[u8], other: &[u8]) -> usize {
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

    /// Compares one answer with the sorted keys, and returns the number of its probes. `page_max`: long values end a
    /// probe after so many rows.
    fn probes(keys: &[String], ends: [&[u8]; 2], limit: usize, page_max: usize) -> usize {
        let mut reverse = Reverse::new(ends.map(Some), limit as u64, Shown::Keys);
        let entry = Entry {
            version: Version::ZERO,
            state: State::text(""),
        };
        let probes = (1..100_000).find(|_| {
            let (ends, rows_max) = reverse.probe();
            let (found, rows_max) = (within(keys, ends), page_max.min(rows_max as usize));
            let mut rows = Vec::new();
            for key in found.iter().take(rows_max).map(String::as_bytes) {
                (PROBE.row)(&mut rows, Row { key, entry }, false);
            }
            reverse.take(&rows, found.get(rows_max - 1).map(String::as_bytes))
        });
        let mut want = within(keys, ends).iter().rev().cloned();
        let got: Vec<String> = serde_json::from_slice(&reverse.body).unwrap();
        assert_eq!(got, want.by_ref().take(limit).collect::<Vec<_>>());
        assert_eq!(reverse.next, want.next().map(String::into_bytes));
        probes.unwrap()
    }

    #[test]
    fn any_range_comes_whole_and_last_first() {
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
