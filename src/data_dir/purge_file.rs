//! The file `PURGE` in the data directory. It records which tombstones the directory has received, and which it may
//! purge.
//!
//! ```text
//! {"format":1,"baseline_ms":1764000000000,"received_ms":1764007200000,"purgeable_ms":1764003600000,
//!  "purged_ms":1763143200000,"outdated":false}\n      on one line; the fields are `cluster::purge::Watermarks`
//! crc32:1a2b3c4d\n                                    see base/checksummed.rs
//! ```

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{BadFile, read_or_default};
use crate::base::checksummed;
use crate::base::checksummed::InvalidFile;
use crate::cluster::purge::Watermarks;
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(crate) const FILE: &str = "PURGE";
/// The newest format of the file.
const FORMAT: u32 = 1;

/// The JSON object in the file.
#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    #[serde(flatten)]
    watermarks: Watermarks,
}

pub(crate) fn encode(watermarks: Watermarks) -> Vec<u8> {
    checksummed::encode(&Content { format: FORMAT, watermarks })
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Option<Watermarks>, InvalidFile> {
    checksummed::decode(bytes, FORMAT).map(|content: Content| Some(content.watermarks))
}

/// Reads the file. Returns `None` if the directory is new or was written by a version before 0.9.0.
pub(crate) async fn read(rt: &Rt, dir: &Path) -> Result<Option<Watermarks>, BadFile> {
    read_or_default(rt, &dir.join(FILE), decode).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_names_are_stable_and_round_trip() {
        let watermarks = Watermarks { baseline_ms: 1, received_ms: 4, purgeable_ms: 3, purged_ms: 2, outdated: true };
        let bytes = encode(watermarks);
        let line = r#"{"format":1,"baseline_ms":1,"received_ms":4,"purgeable_ms":3,"purged_ms":2,"outdated":true}"#;
        assert!(bytes.starts_with(line.as_bytes()));
        assert_eq!(decode(&bytes), Ok(Some(watermarks)));
        assert!(decode(&bytes[..bytes.len() - 1]).is_err());
    }
}
