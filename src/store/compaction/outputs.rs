//! Writes the rows of a compaction to tables, and decides where one table ends and the next begins.

use std::io;
use std::rc::Rc;

use super::in_flight::InFlight;
use super::job::{Job, JobError};
use crate::base::record::{Entry, Row};
use crate::store::Store;
use crate::store::blob::separator::Separator;
use crate::store::format::edit::{LEVEL_MAX, TableMeta};
use crate::store::table::Table;
use crate::store::table::writer::TableWriter;

/// An output table ends when it overlaps this many times its target size in the level below. Otherwise a few tombstones
/// spread over a wide key range would make a small table whose compaction rewrites a whole level at once.
const OVERLAP_MAX: u64 = 25;

/// The output tables of a compaction, which are written one after the other.
pub(super) struct Outputs<'a> {
    job: &'a Job<'a>,
    /// The number of the level that receives the tables.
    number: u8,
    writer: Option<TableWriter>,
    separator: Separator<'a>,
    /// True if large values are to move to blob files.
    separates: bool,
    /// False for an ingestion, which has claimed no space for its output.
    is_compaction: bool,
    done: Vec<TableMeta>,
    /// The previous table, which is being finished while the merge continues.
    finishing: Option<InFlight<io::Result<TableMeta>>>,
    /// The tables of the level below, in key order.
    below: Vec<Rc<Table>>,
    /// The number of tables in `below` that end before the current key.
    passed: usize,
    /// The size of the tables in `below` that the current output table overlaps.
    overlap_bytes: u64,
}

impl<'a> Outputs<'a> {
    pub(super) fn new(job: &'a Job<'a>, number: u8) -> Outputs<'a> {
        Outputs {
            job,
            number,
            writer: None,
            separator: Separator::new(job),
            separates: job.store.blob_stats().files > 0,
            is_compaction: true,
            done: Vec::new(),
            finishing: None,
            below: tables_below(job.store, number),
            passed: 0,
            overlap_bytes: 0,
        }
    }

    /// Returns the outputs for rows that go beneath all others. As in a flush, all large values go to blob files.
    pub(super) fn for_ingestion(job: &'a Job<'a>) -> Outputs<'a> {
        Outputs { separates: true, is_compaction: false, ..Outputs::new(job, LEVEL_MAX) }
    }

    pub(super) async fn add(
        &mut self,
        key: &[u8],
        entry: Entry<'_>,
        late: bool,
        is_reference: bool,
    ) -> Result<(), JobError> {
        let target = self.job.store.table_bytes_target();
        while let Some(table) = self.below.get(self.passed)
            && table.meta().largest.as_slice() < key
        {
            self.overlap_bytes += table.meta_with_blobs().bytes;
            self.passed += 1;
        }
        let should_cut = |writer: &TableWriter| writer.bytes() >= target || self.overlap_bytes > OVERLAP_MAX * target;
        if self.writer.as_ref().is_some_and(should_cut) {
            self.cut().await?;
        }
        if self.writer.is_none() {
            self.overlap_bytes = 0;
            self.writer = Some(self.job.new_tables.create(self.number.into()).await?);
        }
        let writer = self.writer.as_mut().expect("a writer was just created");
        if is_reference {
            writer.add_reference(key, entry, late);
        } else if self.separates && self.separator.takes(&entry) {
            let written = self.separator.add(writer, Row { key, entry }, late).await;
            self.on_written(written.map_err(JobError::Disk)?)?;
        } else {
            writer.add(key, entry, late);
        }
        if let Some(writer) = self.writer.as_mut().filter(|writer| writer.is_full()) {
            let written = writer.drain().await.map_err(JobError::Disk)?;
            self.on_written(written)?;
        }
        Ok(())
    }

    fn on_written(&self, bytes: u64) -> Result<(), JobError> {
        if self.is_compaction { self.job.on_output_written(bytes) } else { Ok(()) }
    }

    /// Returns the number of tables that have reached their target size since the last [`Outputs::take`].
    pub(super) fn full_tables(&self) -> usize {
        let is_full = |writer: &TableWriter| writer.bytes() >= self.job.store.table_bytes_target();
        self.done.len() + usize::from(self.finishing.is_some()) + usize::from(self.writer.as_ref().is_some_and(is_full))
    }

    /// Records that requests have lately used the row that was added last.
    pub(super) fn mark_hot(&mut self) {
        self.writer.as_mut().expect("a row has been added").mark_hot();
    }

    /// Returns true if installing the output now would leave tables of at least half the target size, on average.
    pub(super) fn is_worth_installing(&self) -> bool {
        let half = self.job.store.table_bytes_target() / 2;
        let written = self.writer.as_ref().map_or(0, TableWriter::bytes);
        written >= half || self.finishing.is_some() || !self.done.is_empty()
    }

    /// Starts to finish the current table, after waiting for the previous one.
    async fn cut(&mut self) -> Result<(), JobError> {
        if let Some(writer) = self.writer.take() {
            self.await_finishing().await?;
            self.finishing = Some(self.job.new_tables.finish(writer));
        }
        Ok(())
    }

    /// Waits for the table that is being finished.
    async fn await_finishing(&mut self) -> Result<(), JobError> {
        if let Some(finishing) = self.finishing.take() {
            self.done.push(finishing.join().await.map_err(JobError::Disk)?);
        }
        Ok(())
    }

    /// Finishes and opens the tables that have been written since the last call, each with its level's number.
    pub(super) async fn take(&mut self) -> Result<Vec<(u8, Rc<Table>)>, JobError> {
        self.separator.finish().await.map_err(JobError::Disk)?;
        self.cut().await?;
        self.await_finishing().await?;
        let mut tables = Vec::new();
        for meta in self.done.drain(..) {
            tables.push((self.number, self.job.new_tables.open(meta).await?));
        }
        Ok(tables)
    }
}

/// Returns the tables of the run below the level with this number.
fn tables_below(store: &Store, number: u8) -> Vec<Rc<Table>> {
    let levels = store.levels();
    levels.level(levels.numbers().partition_point(|other| *other <= number)).to_vec()
}
