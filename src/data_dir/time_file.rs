//! The file `TIME` in the data directory. It carries the trusted time, by which a node drops data, across restarts.
//!
//! Its fields are those of `cluster::trusted_clock::SavedClock`, and `base::checksummed` describes its checksum line.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{BadFile, read_or_default};
use crate::base::checksummed::{self, InvalidFile};
use crate::cluster::trusted_clock::SavedClock;
use crate::rt::Rt;

/// Name of the file in the data directory.
pub(crate) const FILE: &str = "TIME";
/// The newest format of the file.
const FORMAT: u32 = 1;

/// The JSON object in the file.
#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    #[serde(flatten)]
    clock: SavedClock,
}

pub(crate) fn encode(clock: SavedClock) -> Vec<u8> {
    checksummed::encode(&Content { format: FORMAT, clock })
}

fn decode(bytes: &[u8]) -> Result<Option<SavedClock>, InvalidFile> {
    checksummed::decode(bytes, FORMAT).map(|content: Content| Some(content.clock))
}

/// Reads the file. Returns `None` if the directory is new or restored, or was written by 0.18.0 or earlier.
pub(crate) async fn read(rt: &Rt, dir: &Path) -> Result<Option<SavedClock>, BadFile> {
    read_or_default(rt, &dir.join(FILE), decode).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_round_trips() {
        let line = r#"{"format":1,"trusted_ms":1764000000000,"steps":[{"time_ms":1764172800000,"left_ms":86340000}]}"#;
        let bytes = format!("{line}\ncrc32:7a84da92\n").into_bytes();
        assert_eq!(encode(decode(&bytes).unwrap().unwrap()), bytes);
    }
}
