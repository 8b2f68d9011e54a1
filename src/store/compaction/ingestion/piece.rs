//! Writes one piece of an ingestion, and sets aside the rows that must go through the log.

use std::cmp::Ordering;
use std::rc::Rc;

use super::{IngestionError, check_space};
use crate::base::bugs::{self, Bug};
use crate::base::limits::{SCAN_PAGE_BYTES, SCAN_PAGE_ROWS};
use crate::base::record::{Entry, Row};
use crate::base::rows::Rows;
use crate::base::scan::{Page, ScanRange};
use crate::store::Store;
use crate::store::compaction::job::Job;
use crate::store::compaction::outputs::Outputs;
use crate::store::format::row_format::RowFormat;
use crate::store::table::Table;

/// A piece ends with this many tables of full size. A crash loses at most one piece for each core.
const PIECE_TABLES: usize = 4;
/// The free space is checked this many times for each table's worth of rows.
const SPACE_CHECKS_PER_TABLE: u64 = 16;

/// Consecutive rows of an ingestion, which are installed together.
pub(crate) struct Piece<'a> {
    pub(super) job: &'a Job<'a>,
    outputs: Outputs<'a>,
    row_format: RowFormat,
    /// The rows that the caller must write to the log.
    pub for_log: Rows,
    /// The last key that has been added, or empty if there is none.
    pub last_key: Vec<u8>,
    /// The length of the newest row of each key so far.
    pub bytes: u64,
    next_space_check_bytes: u64,
    /// Why the tables are unusable.
    failure: Option<String>,
}

/// A cursor over the rows that the shard already has. It may miss those written after the ingestion began.
#[derive(Default)]
pub(crate) struct StoredRows {
    page: Option<Page>,
    at: usize,
}

impl<'a> Piece<'a> {
    pub(crate) fn new(job: &'a Job<'a>) -> Piece<'a> {
        Piece {
            job,
            outputs: Outputs::for_ingestion(job),
            row_format: RowFormat::Plain,
            for_log: Rows::default(),
            last_key: Vec::new(),
            bytes: 0,
            next_space_check_bytes: 0,
            failure: None,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.outputs.full_tables() >= PIECE_TABLES || self.bytes >= self.job.store.shared.tunables.piece_bytes_max
    }

    /// Adds the rows that the senders have of the next key. After an error, the key has not been added.
    pub(crate) async fn add<'r>(
        &mut self,
        stored_rows: &mut StoredRows,
        newest: Row<'r>,
        others: impl Iterator<Item = Row<'r>>,
    ) -> Result<(), IngestionError> {
        let store = self.job.store;
        assert!(*newest.key > *self.last_key, "the caller has checked that the keys ascend");
        if self.bytes >= self.next_space_check_bytes {
            check_space(store)?;
            self.next_space_check_bytes = self.bytes + store.table_bytes_target() / SPACE_CHECKS_PER_TABLE;
        }
        let stored = stored_rows.find(store, newest.key).await?;
        let stored = stored.filter(|_| !bugs::is_active(Bug::StoredKeyIngested));
        // A row that loses may have been the state of its key, and no sender has it in its history then.
        let keeps_losers = store.state.borrow().windows.is_some() && !bugs::is_active(Bug::MergeLosersDropped);
        match stored.map(|stored| newest.entry.order(&stored)) {
            // The log raises the row format for an intent or a record. There are few of them.
            None if newest.is_transactional() => self.for_log.push(newest),
            None => self.write(newest).await?,
            Some(Ordering::Greater) => self.for_log.push(newest),
            Some(Ordering::Less) if keeps_losers => self.for_log.push(newest),
            Some(Ordering::Less | Ordering::Equal) => {}
        }
        if keeps_losers {
            for loser in others.filter(|other| other.entry.order(&newest.entry).is_ne()) {
                self.for_log.push(loser);
            }
        }
        self.last_key.clear();
        self.last_key.extend_from_slice(newest.key);
        self.bytes += (newest.key.len() + newest.entry.value().map_or(0, <[u8]>::len)) as u64;
        Ok(())
    }

    async fn write(&mut self, row: Row<'_>) -> Result<(), IngestionError> {
        self.row_format = self.row_format.max(RowFormat::of(&row));
        // Nothing lies beneath the row, so it is not late.
        let written = self.outputs.add(row.key, row.entry, false, false).await;
        written.map_err(|error| {
            self.failure = Some(error.to_string());
            IngestionError::from(&error)
        })
    }

    /// Makes the tables durable, and returns them with the format that their rows need.
    pub(super) async fn finish(mut self) -> Result<(Vec<Rc<Table>>, RowFormat), IngestionError> {
        if let Some(why) = self.failure {
            return Err(IngestionError::Failed(why));
        }
        let tables = self.outputs.take().await.map_err(|error| IngestionError::from(&error))?;
        Ok((tables.into_iter().map(|(_, table)| table).collect(), self.row_format))
    }
}

impl StoredRows {
    /// Returns the shard's newest row of `key`. The keys of successive calls must ascend.
    async fn find(&mut self, store: &Store, key: &[u8]) -> Result<Option<Entry<'_>>, IngestionError> {
        let covers_key = |page: &Page| page.resume.as_deref().is_none_or(|last| key <= last);
        if !self.page.as_ref().is_some_and(covers_key) {
            let range =
                ScanRange { from: Some(key.into()), with_tombstones: true, is_background: true, ..Default::default() };
            let page = Box::pin(store.scan_page(&range, SCAN_PAGE_ROWS, SCAN_PAGE_BYTES)).await;
            self.page = page.ok().filter(covers_key);
            self.at = 0;
        }
        let page = self.page.as_ref().ok_or(IngestionError::Impossible("some of the shard's rows cannot be read"))?;
        while page.rows.get(self.at).is_some_and(|row| row.key < key) {
            self.at += 1;
        }
        Ok(page.rows.get(self.at).filter(|row| row.key == key).map(|row| row.entry))
    }
}
