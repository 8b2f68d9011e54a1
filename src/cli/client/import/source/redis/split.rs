//! Presents each field of a hash as a key of its own, for `-split-hashes`.
//!
//! The name of a field is the hash's key, the separator and the field. Keys may contain the separator too, so a name
//! can have several origins: `a:b:c` may be a key, the field `b:c` of `a`, or the field `c` of `a:b`.

use std::collections::{BTreeMap, BTreeSet};

use super::connection::Connection;
use crate::cli::client::import::cause::Cause;
use crate::cli::client::import::source::{Content, Ends, Entry, PAGE_KEYS_MAX, SourceError};

/// What was read under one key of Redis.
pub(super) struct Found {
    /// The key itself. That of a hash which is split is absent, because it may have had another type before.
    pub(super) entry: Entry,
    /// The fields of such a hash, and when it expires.
    pub(super) fields: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(super) ends: Option<Ends>,
}

/// A name, and the length of the key that it is known to come from, if any.
type Query<'a> = (&'a [u8], Option<usize>);

pub(super) struct Splitter {
    separator: Vec<u8>,
    /// The fields of each hash that a follower has been told of. An event does not say which field was deleted.
    reported: Option<BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>>,
}

impl Splitter {
    pub(super) fn new(separator: &str) -> Splitter {
        Splitter { separator: separator.into(), reported: None }
    }

    /// Makes [`Splitter::entries`] include the fields that a key has lost.
    pub(super) fn report_lost_fields(&mut self) {
        self.reported = Some(BTreeMap::new());
    }

    /// Returns for each name whether a key or a field has it.
    pub(super) fn exist(&mut self, connection: &mut Connection, names: &[Vec<u8>]) -> Result<Vec<bool>, SourceError> {
        self.have_other_origins(connection, &Vec::from_iter(names.iter().map(|name| (&name[..], None))))
    }

    /// Returns an entry for each name that the keys have or had. A name with two origins cannot be copied.
    pub(super) fn entries(&mut self, connection: &mut Connection, all: Vec<Found>) -> Result<Vec<Entry>, SourceError> {
        let mut named = Vec::new();
        for found in all {
            self.split(found, &mut named);
        }
        let queries: Vec<_> = named.iter().map(|(entry, key_bytes)| (&entry.key[..], Some(*key_bytes))).collect();
        let are_shared = self.have_other_origins(connection, &queries)?;
        let mut entries = Vec::new();
        for ((entry, _), is_shared) in named.into_iter().zip(are_shared) {
            if !is_shared {
                entries.push(entry);
            } else if entry.content != Content::Absent {
                entries.push(Entry { content: Content::Unfit(Cause::SharedName), ..entry });
            }
        }
        Ok(entries)
    }

    /// Adds the entries of one key to `named`, each with the length of that key.
    fn split(&mut self, found: Found, named: &mut Vec<(Entry, usize)>) {
        let Found { entry: whole, fields, ends } = found;
        let mut add = |field: &[u8], content| {
            named.push((Entry { key: [&whole.key, &self.separator, field].concat(), content }, whole.key.len()));
        };
        if let Some(reported) = &mut self.reported {
            for field in reported.remove(&whole.key).unwrap_or_default() {
                if !fields.contains_key(&field) {
                    add(&field, Content::Absent);
                }
            }
            if !fields.is_empty() {
                reported.insert(whole.key.clone(), fields.keys().cloned().collect());
            }
        }
        for (field, bytes) in fields {
            add(&field, Content::Value { bytes, ends });
        }
        let key_bytes = whole.key.len();
        named.push((whole, key_bytes));
    }

    /// Returns for each name whether it has an origin beside the known one.
    fn have_other_origins(
        &mut self,
        connection: &mut Connection,
        queries: &[Query<'_>],
    ) -> Result<Vec<bool>, SourceError> {
        let prefix_bytes = connection.access.options.prefix.len();
        let mut answers = Vec::new();
        for page in queries.chunks(PAGE_KEYS_MAX) {
            let candidates: Vec<_> = page.iter().map(|query| self.candidates(*query, prefix_bytes)).collect();
            for (key, field) in candidates.iter().flatten() {
                match field {
                    Some(field) => connection.push(&[b"HEXISTS", key, field]),
                    None => connection.push(&[b"TYPE", key]),
                }
            }
            for of_name in candidates {
                let mut has_origin = false;
                for (key, field) in of_name {
                    has_origin |= self.is_origin(connection, key, field)?;
                }
                answers.push(has_origin);
            }
        }
        Ok(answers)
    }

    /// Returns the other keys that a name may come from, each with the field unless it is the whole name.
    fn candidates<'a>(&self, (name, known): Query<'a>, prefix_bytes: usize) -> Vec<(&'a [u8], Option<&'a [u8]>)> {
        let mut candidates = Vec::new();
        for key_bytes in (prefix_bytes..=name.len()).filter(|key_bytes| Some(*key_bytes) != known) {
            let (key, rest) = name.split_at(key_bytes);
            let field = rest.strip_prefix(&self.separator[..]);
            if field.is_some() || rest.is_empty() {
                candidates.push((key, field));
            }
        }
        candidates
    }

    /// Reads the reply about one candidate.
    fn is_origin(
        &mut self,
        connection: &mut Connection,
        key: &[u8],
        field: Option<&[u8]>,
    ) -> Result<bool, SourceError> {
        let Some(field) = field else {
            return Ok(!matches!(&*connection.reply::<String>()?, "none" | "hash"));
        };
        let exists = connection.reply_unless(&["WRONGTYPE"])? == Some(true);
        if exists && let Some(reported) = &mut self.reported {
            reported.entry(key.to_vec()).or_default().insert(field.to_vec());
        }
        Ok(exists)
    }
}
