//! The file `RETAINED`, with the settings and prefix rules that stay in force for a day after they have disappeared.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::base::checksummed;
use crate::base::time::Instant;
use crate::rt::blocking_fs;

pub(crate) const FILE: &str = "RETAINED";
const FORMAT: u32 = 1;
/// The longest file that is read. It has room for the prefixes of several rules files.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    #[serde(flatten)]
    values: RetainedValues,
}

/// The values whose absence would destroy data. The serialized names are stored on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetainedValues {
    /// `GC_GRACE`, if it is above the default.
    pub gc_grace_ms: Option<u64>,
    /// `REQUEST_LOG_SIZE`, if it is above the default.
    pub request_log_bytes: Option<u64>,
    pub exemptions: BTreeMap<String, Exemption>,
}

/// A rule that lets the values of a prefix live longer than the rule of a shorter prefix would.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exemption {
    pub ttl_ms: Option<u64>,
    pub outer_ttl_ms: u64,
    /// When this process first found the rule missing.
    #[serde(skip)]
    pub missing_since: Option<Instant>,
}

/// Reads the file at `path`. A node that has never retained a value has none.
pub(crate) fn read(path: &Path) -> Result<RetainedValues, String> {
    let content: Option<Content> = super::read_within(path, FILE_BYTES_MAX, FORMAT)?;
    Ok(content.map(|content| content.values).unwrap_or_default())
}

pub(crate) fn write(path: &Path, values: &RetainedValues) -> io::Result<()> {
    blocking_fs::replace_small(path, &checksummed::encode(&Content { format: FORMAT, values: values.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_and_written() {
        let bytes = include_bytes!("../../tests/golden/format/retained-1.txt");
        let content: Content = checksummed::decode(bytes, FORMAT).unwrap();
        assert_eq!(checksummed::encode(&content), bytes);
    }
}
