//! Pure. The cursor of a paged scan (`X-KV-Cursor` and `cursor=`). It holds the key at which the scan continues, and
//! uses only characters that need no percent-encoding.
//!
//! ```text
//! base64url without padding of: direction u8 (1 forward, 2 reverse; plus 4 with a time), [version], key, checksum u32
//! ```
//!
//! The checksum turns a truncated cursor, or a key passed as one, into an error instead of a page with missing rows.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::base::codec::{Cursor, put_version};
use crate::base::hash::KeyHash;
use crate::base::version::Version;
use crate::node::api::response::error::ApiError;

const FORWARD: u8 = 1;
const REVERSE: u8 = 2;
const HAS_TIME: u8 = 4;

pub(in crate::node::api) const BAD_CURSOR: ApiError =
    ApiError::BadParameter("cursor must be the unchanged X-KV-Cursor of the previous page");

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (KeyHash::of(bytes).fingerprint() as u32).to_le_bytes()
}

/// The cursor of a scan whose next page begins at `key`, inclusive.
pub(in crate::node::api) fn encode(key: &[u8], reverse: bool, at: Option<Version>) -> String {
    let mut bytes = vec![if reverse { REVERSE } else { FORWARD }];
    if let Some(at) = at {
        bytes[0] |= HAS_TIME;
        put_version(&mut bytes, at);
    }
    bytes.extend(key);
    bytes.extend(checksum(&bytes));
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The key in a cursor, which must come from a scan of the present in the same direction.
pub(in crate::node::api) fn decode(cursor: &[u8], reverse: bool) -> Result<Vec<u8>, ApiError> {
    let (key, at) = decode_with_time(cursor, reverse)?;
    if at.is_none() { Ok(key) } else { Err(BAD_CURSOR) }
}

/// The key in a cursor, and the time if it comes from a scan of the past.
pub(in crate::node::api) fn decode_with_time(
    cursor: &[u8],
    reverse: bool,
) -> Result<(Vec<u8>, Option<Version>), ApiError> {
    let bytes = URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default();
    let checked = bytes.split_last_chunk().filter(|(content, sum)| checksum(content) == **sum);
    let (flags, rest) = checked.and_then(|(content, _)| content.split_first()).ok_or(BAD_CURSOR)?;
    let mut rest = Cursor::new(rest);
    let at = (flags & HAS_TIME != 0).then(|| rest.version().map_err(|_| BAD_CURSOR)).transpose()?;
    match (flags & !HAS_TIME, reverse) {
        (FORWARD, false) | (REVERSE, true) => Ok((rest.rest().to_vec(), at)),
        (FORWARD | REVERSE, _) => Err(ApiError::BadParameter(
            "cursor comes from a scan in the other direction; keep reverse the same for all pages",
        )),
        _ => Err(BAD_CURSOR),
    }
}
