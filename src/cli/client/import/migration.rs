//! Pure. What `kvstore import -from` is asked to do, and how a key of the source becomes a row.

use std::collections::BTreeSet;

use serde_json::json;

use super::cause::Cause;
use super::source::{Content, Entry, SourceOptions};
use crate::base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::cli::client::pages::Range;
use crate::node::api::request::write_options::check_expiry_time;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Migration {
    pub(super) source: SourceOptions,
    /// The text that is put before each key.
    pub(super) prefix: String,
    pub(super) mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    Copy,
    Follow,
    Compare,
}

impl Migration {
    /// Returns the name that a key of the source has in kvstore.
    pub(super) fn target_key(&self, key: &[u8]) -> Result<String, Cause> {
        let key = [&self.prefix, str::from_utf8(key).map_err(|_| Cause::KeyNotText)?].concat();
        if (1..=KEY_BYTES_MAX).contains(&key.len()) { Ok(key) } else { Err(Cause::KeyLength) }
    }

    /// The inverse of [`Migration::target_key`], for a key in [`Migration::target_range`].
    pub(super) fn source_key(&self, key: &str) -> Vec<u8> {
        key.strip_prefix(&self.prefix).unwrap_or(key).into()
    }

    /// Returns the keys in kvstore that the copy may occupy.
    pub(super) fn target_range(&self) -> Range {
        Range { prefix: [&*self.prefix, &self.source.prefix].concat().into_bytes(), ..Range::default() }
    }

    /// True if a key of kvstore belongs to the part of the source that is copied.
    pub(super) fn covers(&self, key: &str) -> bool {
        key.strip_prefix(&self.prefix).is_some_and(|key| self.source.selects(key.as_bytes()))
    }

    /// Describes what is copied where. Followers with the same description share a state file.
    pub(super) fn identity(&self, nodes: &[String]) -> String {
        let SourceOptions { address, prefix, .. } = &self.source;
        let nodes = BTreeSet::from_iter(nodes);
        json!([address.authority, address.database.unwrap_or(0), prefix, self.prefix, nodes]).to_string()
    }

    /// Returns the warning for a source in which nothing was found. A copy of nothing would even compare as equal.
    pub(super) fn empty_source_warning(&self) -> String {
        let SourceOptions { address, prefix, .. } = &self.source;
        match &**prefix {
            "" => format!("{address} has no keys; is that the right server and database?"),
            _ => format!("{address} has no keys that begin with {prefix:?}; -from-prefix is plain text, not a pattern"),
        }
    }

    /// Returns why an entry that the source has cannot be stored, if that is so.
    pub(super) fn obstacle(&self, entry: &Entry, now_ms: u64) -> Option<Cause> {
        let of_content = match &entry.content {
            Content::Absent => return None,
            Content::Unfit(cause) => Some(*cause),
            Content::Value { bytes, .. } if bytes.len() > VALUE_BYTES_MAX => Some(Cause::TooLarge),
            Content::Value { ends: Some(ends), .. } if check_expiry_time(ends.ms, now_ms).is_err() => {
                Some(Cause::Expiry)
            }
            Content::Value { .. } => None,
        };
        self.target_key(&entry.key).err().or(of_content)
    }
}
