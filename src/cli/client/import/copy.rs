//! `kvstore import -from`: passes the keys of a running store to the loader.

use std::time::Duration;

use super::Import;
use super::loader::Loader;
use super::migration::Migration;
use super::node_clock::NodeClock;
use super::rejects::Rejects;
use super::source::{Content, Entry, PAGE_KEYS_MAX, Source};
use crate::cli::StartError;
use crate::cli::client::ndjson::{Expiry, Row};
use crate::cli::client::warn;
use crate::remote::client::Options;

/// With `-rate`, a page has the keys of this fraction of a second, so that no value waits long after it was read.
const PAGES_PER_SECOND: u32 = 4;

pub(super) struct Copier<'a> {
    pub(super) migration: &'a Migration,
    pub(super) loader: Loader,
    pub(super) rejects: Rejects,
    pub(super) clock: NodeClock,
    /// The number of keys to ask the source for at once.
    pub(super) page_keys: usize,
    /// The time to live of the keys that do not expire in the source.
    ttl: Option<Duration>,
}

pub(super) fn copy(source: &mut dyn Source, mut copier: Copier<'_>) -> Result<(), StartError> {
    let copied = copier.copy_all(source);
    copier.loader.finish(copier.rejects, copied)
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        import: &Import,
        migration: &'a Migration,
        options: &Options,
        clock: NodeClock,
    ) -> Result<Copier<'a>, StartError> {
        let paced_keys = import.rate.map_or(usize::MAX, |rate| rate.get().div_ceil(PAGES_PER_SECOND) as usize);
        Ok(Copier {
            migration,
            loader: Loader::new(options, import)?,
            rejects: Rejects::new(import.rejects.as_deref(), import.follow)?,
            clock,
            page_keys: paced_keys.min(PAGE_KEYS_MAX),
            ttl: import.ttl,
        })
    }

    fn copy_all(&mut self, source: &mut dyn Source) -> Result<(), StartError> {
        while source.scan(self.page_keys, &mut |entries| self.store_all(entries))? {}
        self.loader.flush();
        self.loader.check()?;
        self.warn_if_empty();
        Ok(())
    }

    /// Warns if the source has had no key. All rows must have been stored.
    pub(super) fn warn_if_empty(&self) {
        if self.loader.progress.rows + self.rejects.count() == 0 {
            warn(false, &self.migration.empty_source_warning());
        }
    }

    fn store_all(&mut self, entries: Vec<Entry>) -> Result<(), StartError> {
        let now_ms = self.clock.now_ms();
        for entry in entries {
            if let Some(cause) = self.migration.obstacle(&entry, now_ms) {
                self.rejects.add_key(&entry.key, cause)?;
            } else if entry.content != Content::Absent
                && let Ok(key) = self.migration.target_key(&entry.key)
            {
                self.write(key, entry.content);
            }
        }
        self.loader.check()
    }

    /// Stores a value under a key of kvstore. Any other content deletes that key.
    pub(super) fn write(&mut self, key: String, content: Content) {
        let (value, expiry) = match content {
            Content::Value { bytes, ends: Some(ends) } => (Some(bytes), Expiry::At(ends.ms)),
            Content::Value { bytes, ends: None } => (Some(bytes), self.ttl.map_or(Expiry::Never, Expiry::After)),
            Content::Absent | Content::Unfit(_) => (None, Expiry::Unspecified),
        };
        let length = key.len() + value.as_ref().map_or(0, Vec::len);
        self.loader.add(Row { key, value, expiry, version: None }, length, None);
    }
}
