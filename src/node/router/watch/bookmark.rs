//! Pure. `next`: where a stream may go on.
//!
//! ```text
//! 1, then base64url of: sum u64, passed_ms varint, a varint for each source; or 0, which is nowhere
//! ```

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::base::codec::{Cursor, put_varint};

/// The default fits no stream, so it leads to the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bookmark {
    /// Over the keys watched, and the feed and slices of each source.
    pub(super) sum: u64,
    /// The latest end of a value that the client knows to have passed.
    pub(super) passed_ms: u64,
    /// The number reached in each feed.
    pub(super) numbers: Vec<u64>,
}

impl Bookmark {
    /// What cannot be read is nowhere: another version may have written it.
    pub(crate) fn parse(text: &[u8]) -> Bookmark {
        let read = |bytes: Vec<u8>| {
            let mut cursor = Cursor::new(&bytes);
            let (sum, passed_ms, mut numbers) =
                (cursor.u64().ok()?, cursor.varint().ok()?, Vec::new());
            while !cursor.is_empty() {
                numbers.push(cursor.varint().ok()?);
            }
            Some(Bookmark {
                sum,
                passed_ms,
                numbers,
            })
        };
        URL_SAFE_NO_PAD
            .decode(text.strip_prefix(b"1").unwrap_or_default())
            .ok()
            .and_then(read)
            .unwrap_or_default()
    }
}

impl fmt::Display for Bookmark {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.numbers.is_empty() {
            return out.write_str("0");
        }
        let mut bytes = self.sum.to_le_bytes().to_vec();
        put_varint(&mut bytes, self.passed_ms);
        self.numbers
            .iter()
            .for_each(|number| put_varint(&mut bytes, *number));
        // The digit also keeps it from looking like a flag.
        write!(out, "1{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}
