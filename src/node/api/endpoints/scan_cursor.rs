//! Pure. The cursor of a paged scan (`X-KV-Cursor` and `cursor=`). It holds the key at which the scan continues, and
//! uses only characters that need no percent-encoding.
//!
//! ```text
//! base64url without padding of: direction u8 (1 forward, 2 reverse), key, checksum u32
//! ```
//!
//! The checksum turns a truncated cursor, or a key passed as one, into an error instead of a page with missing rows.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::base::hash::KeyHash;
use crate::node::api::response::error::ApiError;

const FORWARD: u8 = 1;
const REVERSE: u8 = 2;

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (KeyHash::of(bytes).fingerprint() as u32).to_le_bytes()
}

/// The cursor of a scan whose next page begins at `key`, inclusive.
pub(super) fn encode(key: &[u8], reverse: bool) -> String {
    let mut bytes = [&[if reverse { REVERSE } else { FORWARD }], key].concat();
    bytes.extend(checksum(&bytes));
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The key in a cursor, which must come from a scan in the same direction.
pub(in crate::node::api) fn decode(cursor: &[u8], reverse: bool) -> Result<Vec<u8>, ApiError> {
    let bytes = URL_SAFE_NO_PAD.decode(cursor).unwrap_or_default();
    let checked = bytes.split_last_chunk().filter(|(content, sum)| checksum(content) == **sum);
    match (checked.map(|(content, _)| content), reverse) {
        (Some([FORWARD, key @ ..]), false) | (Some([REVERSE, key @ ..]), true) => Ok(key.to_vec()),
        (Some([FORWARD | REVERSE, ..]), _) => Err(ApiError::BadParameter(
            "cursor comes from a scan in the other direction; keep reverse the same for all pages",
        )),
        _ => Err(ApiError::BadParameter("cursor must be the unchanged X-KV-Cursor of the previous page")),
    }
}
