//! Reads of a time before history begins.
//!
//! The oldest write that `/history` lists for a key was still current when history begins, and may be much older.
//! Its time and version can be read all the same, because no write lies between it and that beginning.

use super::PastQuery;
use super::read::PastReader;
use crate::base::history::{NEVER, Selection};
use crate::base::record::OwnedEntry;
use crate::base::version::Version;
use crate::node::messages::outcome::{PastFailure, PastRows};
use crate::node::shared::failure::Failure;

/// The beginning of history moves on while it is being read, so a read may have to follow it.
const ATTEMPTS_MAX: usize = 4;

impl PastReader<'_> {
    /// Answers a query that asks for the oldest listed write of one key. Otherwise adds the time to `refusal`.
    pub(super) async fn too_early(
        &self,
        refusal: Failure,
        query: &PastQuery,
        at: Version,
    ) -> Result<PastRows, PastFailure> {
        let since_ms = match refusal {
            Failure::NoHistory { since_ms } if since_ms != NEVER => since_ms,
            _ => return Err(refusal.into()),
        };
        if let PastQuery::Keys(keys) = query
            && let [key] = &keys[..]
            && let Some(row) = Box::pin(self.earliest_row(key, at)).await?
            && is_written_at(&row, at)
        {
            return Ok(PastRows { at, rows: vec![Some(row)], next: None });
        }
        Err(PastFailure::TooEarly { at_ms: at.wall_ms(), since_ms })
    }

    /// Returns the row of `key` at the first time from `at` on that enough replicas know.
    async fn earliest_row(&self, key: &[u8], mut at: Version) -> Result<Option<OwnedEntry>, Failure> {
        for _ in 0..ATTEMPTS_MAX {
            match self.state(key, at, Selection::LastChange).await {
                Err(Failure::NoHistory { since_ms: NEVER } | Failure::FutureVersion) => break,
                Err(Failure::NoHistory { since_ms }) => at = at.max(Version::at_ms(since_ms)),
                found => return found,
            }
        }
        Ok(None)
    }
}

/// True if `at` is the version of the write that has made `row`, or later in the same millisecond.
fn is_written_at(row: &OwnedEntry, at: Version) -> bool {
    let entry = row.as_entry();
    let begin = entry.begin();
    begin == entry.visible_version() && begin <= at && begin.wall_ms() == at.wall_ms()
}
