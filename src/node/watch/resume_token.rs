//! Pure. The token with which a watch resumes, which clients see as `next`.
//!
//! Its text is `1`, followed by the base64url encoding of the fingerprint (u64), `passed_ms` (varint) and one varint
//! for each source. The token `0` matches no watch.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::base::codec::{Cursor, put_varint};

/// The position of a watch in all its sources. The default matches no watch, so it causes the state to be sent again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResumeToken {
    /// A hash of the watched keys, and of the feed and slices of each source.
    pub(super) fingerprint: u64,
    /// The latest expiry time that the client knows to have passed.
    pub(super) passed_ms: u64,
    /// The sequence number reached in each feed.
    pub(super) numbers: Vec<u64>,
}

impl ResumeToken {
    /// Parses a token. An invalid one yields the default, because another release may have written it.
    pub(crate) fn parse(text: &[u8]) -> ResumeToken {
        let read = |bytes: Vec<u8>| {
            let mut cursor = Cursor::new(&bytes);
            let fingerprint = cursor.u64().ok()?;
            let passed_ms = cursor.varint().ok()?;
            let mut numbers = Vec::new();
            while !cursor.is_empty() {
                numbers.push(cursor.varint().ok()?);
            }
            Some(ResumeToken { fingerprint, passed_ms, numbers })
        };
        URL_SAFE_NO_PAD.decode(text.strip_prefix(b"1").unwrap_or_default()).ok().and_then(read).unwrap_or_default()
    }
}

impl fmt::Display for ResumeToken {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.numbers.is_empty() {
            return out.write_str("0");
        }
        let mut bytes = self.fingerprint.to_le_bytes().to_vec();
        put_varint(&mut bytes, self.passed_ms);
        self.numbers.iter().for_each(|number| put_varint(&mut bytes, *number));
        // The leading digit also keeps the token from looking like a command line flag.
        write!(out, "1{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}
