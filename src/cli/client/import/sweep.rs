//! Finds the keys that a follower must delete although no event has named them: those that have vanished from the
//! source before its subscription began. Nothing here writes.

use std::fmt;

use super::compare::lasting_keys;
use super::copied_keys::CopiedKeys;
use super::migration::Migration;
use super::node_clock::NodeClock;
use super::source::{PAGE_KEYS_MAX, Source, SourceError};
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::client::pages::Pages;
use crate::cli::client::{NOT_FOUND, not_done};
use crate::remote::client::Client;

/// A follower always deletes this many keys. It deletes more only if they are at most a tenth of the copy.
const FEW_KEYS: u64 = 20;
const COPY_SHARE_DIVISOR: u64 = 10;

pub(super) struct Sweep<'a> {
    pub(super) migration: &'a Migration,
    pub(super) source: &'a mut dyn Source,
    pub(super) nodes: &'a mut Client,
    pub(super) clock: NodeClock,
}

/// A number of keys, and the first of them.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) count: u64,
    example: String,
}

/// The copied keys that the source no longer has.
#[derive(Default)]
pub(super) struct Vanished {
    pub(super) keys: Vec<String>,
    /// Those of them that have a value in the copy, and are not about to expire there.
    lasting: Tally,
    /// The number of copied keys that the source still has.
    kept: u64,
}

impl Sweep<'_> {
    /// Looks at the keys in kvstore that are not known as copied. Those that the source has are about to be
    /// overwritten, so they count as copied. The others do only with `adopts`, and are returned otherwise.
    pub(super) fn find_foreign(&mut self, copied: &mut CopiedKeys, adopts: bool) -> Result<Tally, SourceError> {
        let mut foreign = Tally::default();
        let mut pages = Pages::new(&self.migration.target_range(), None, true);
        while let Some(page) = pages.next(self.nodes)? {
            let mut keys = page.keys()?;
            keys.retain(|key| self.migration.covers(key) && !copied.contains(key));
            let mut lacking = Vec::new();
            for (key, exists) in keys.iter().zip(self.exist(&keys)?) {
                if exists || adopts {
                    copied.insert(key);
                } else {
                    lacking.push(key);
                }
            }
            foreign.add(&lasting_keys(self.nodes, &lacking, self.clock)?);
        }
        Ok(foreign)
    }

    pub(super) fn find_vanished(&mut self, copied: &CopiedKeys) -> Result<Vanished, SourceError> {
        let mut vanished = Vanished::default();
        let migration = self.migration;
        let mut keys = copied.iter().filter(|key| migration.covers(key)).peekable();
        while keys.peek().is_some() {
            let page: Vec<_> = keys.by_ref().take(PAGE_KEYS_MAX).collect();
            let mut lacking = Vec::new();
            for (key, exists) in page.iter().zip(self.exist(&page)?) {
                if exists {
                    vanished.kept += 1;
                } else {
                    lacking.push(key.to_string());
                }
            }
            vanished.lasting.add(&lasting_keys(self.nodes, &lacking, self.clock)?);
            vanished.keys.extend(lacking);
        }
        Ok(vanished)
    }

    fn exist(&mut self, keys: &[impl AsRef<str>]) -> Result<Vec<bool>, SourceError> {
        self.source.exist(&Vec::from_iter(keys.iter().map(|key| self.migration.source_key(key.as_ref()))))
    }
}

impl Vanished {
    /// Refuses to delete many keys, unless the user has allowed that number. A source that has lost them by accident
    /// looks just the same, and the copy may be all that is left.
    pub(super) fn check(&self, allowed: u64) -> Result<(), StartError> {
        let count = self.lasting.count;
        let copy_keys = count + self.kept;
        if count <= FEW_KEYS.max(allowed) || count * COPY_SHARE_DIVISOR <= copy_keys {
            return Ok(());
        }
        Err(not_done(StartError::new(
            format!("of the {copy_keys} keys in the copy, the source has lost {}", self.lasting),
            format!(
                "the copy is left as it was, and -compare lists them as extra; if they were deleted on purpose, add \
                 -allow-deletions {count}"
            ),
        )))
    }
}

impl Tally {
    fn add(&mut self, keys: &[String]) {
        if let Some(first) = keys.first().filter(|_| self.count == 0) {
            self.example = quoted(first.as_bytes());
        }
        self.count += keys.len() as u64;
    }

    /// Fails with exit code 1 if the result of [`Sweep::find_foreign`] has any key.
    pub(super) fn check_no_foreign(&self) -> Result<(), StartError> {
        if self.count == 0 {
            return Ok(());
        }
        let error = format!("kvstore has keys that neither the source nor the state file has: {self}");
        let hint = "they stay; if an earlier copy has left them, -adopt deletes them; if they are another \
                    application's, pass -force";
        Err(StartError { exit: NOT_FOUND, ..StartError::new(error, hint) })
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, such as {}", self.count, self.example)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_are_refused_if_they_are_over_20_keys_and_over_a_tenth_of_the_copy() {
        for (count, kept, allowed, is_refused) in [
            (20, 0, 0, false),
            (21, 0, 0, true),
            (21, 189, 0, false),
            (21, 188, 0, true),
            (50, 0, 50, false),
            (50, 0, 49, true),
        ] {
            let vanished = Vanished { lasting: Tally { count, ..Tally::default() }, kept, keys: Vec::new() };
            assert_eq!(vanished.check(allowed).is_err(), is_refused, "{count} beside {kept}");
        }
    }
}
