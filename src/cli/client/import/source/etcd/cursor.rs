//! Pure. The position of a scan of etcd, and the range that its next request covers.
//!
//! etcd counts all keys in a range, whatever the limit. If each request reached to the end, a scan would take quadratic
//! time. So a request covers only the keys that begin like its first one, in as many bytes as leave a few pages.

/// A range with more pages than this is narrowed.
const RANGE_PAGES_MAX: usize = 16;

pub(super) struct Cursor {
    prefix: Vec<u8>,
    /// The first key that has not been read.
    start: Vec<u8>,
    /// The number of bytes of `start` that the keys of the next request share. It is at least that of `prefix`.
    shared_bytes: usize,
}

impl Cursor {
    pub(super) fn new(prefix: &[u8]) -> Cursor {
        Cursor { prefix: prefix.to_vec(), start: prefix.to_vec(), shared_bytes: prefix.len() }
    }

    /// Returns the first key of the next request, and the prefix of all its keys.
    pub(super) fn range(&self) -> (&[u8], &[u8]) {
        (&self.start, &self.start[..self.shared_bytes])
    }

    /// Goes on after the key `last`, in a range that has `pages` pages.
    pub(super) fn advance(&mut self, last: &[u8], pages: usize) {
        self.start = [last, &[0]].concat();
        self.shared_bytes = self.start.len().min(self.shared_bytes + usize::from(pages > RANGE_PAGES_MAX));
    }

    /// Goes on after a range that has been read to its end. Returns false if the scan is complete.
    pub(super) fn leave_range(&mut self) -> bool {
        let Some(next) = prefix_end(self.range().1).filter(|next| next.starts_with(&self.prefix)) else { return false };
        self.shared_bytes = next.len() - 1;
        self.start = next;
        true
    }
}

/// Returns the first key after those with `prefix`, if there is one.
pub(super) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the keys that a scan finds, and how many the server has counted for it.
    fn scan(all: &BTreeSet<Vec<u8>>, prefix: &[u8], limit: usize) -> (Vec<Vec<u8>>, usize) {
        let mut cursor = Cursor::new(prefix);
        let mut found = Vec::new();
        let mut counted = 0;
        loop {
            let (start, shared) = cursor.range();
            let range: Vec<_> = all.range(start.to_vec()..).take_while(|key| key.starts_with(shared)).collect();
            counted += range.len();
            found.extend(range.iter().take(limit).map(|key| key.to_vec()));
            if range.len() > limit {
                cursor.advance(range[limit - 1], range.len() / limit);
            } else if !cursor.leave_range() {
                return (found, counted);
            }
        }
    }

    #[test]
    fn a_scan_finds_each_key_once() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut key = |length| Vec::from_iter((0..=length % 7).map(|_| [0, 1, 254, 255][random.usize(..4)]));
        let all: BTreeSet<_> = (0..1500).map(&mut key).collect();
        for prefix in [&[][..], &[0], &[255], &[1, 255], &[7]] {
            let expected: Vec<_> = all.iter().filter(|key| key.starts_with(prefix)).cloned().collect();
            assert_eq!(scan(&all, prefix, 1).0, expected, "{prefix:?}");
        }
    }

    #[test]
    fn the_server_counts_each_key_only_a_few_dozen_times() {
        let all: BTreeSet<_> = (0..10_000).map(|n| format!("user:{n:05}").into_bytes()).collect();
        let (found, counted) = scan(&all, b"", 10);
        assert!(found.len() == all.len() && counted < 40 * all.len(), "{counted}");
    }
}
