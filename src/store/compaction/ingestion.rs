//! Ingestion: adds sorted rows from other replicas to a shard as tables, without the log and the memtable.
//!
//! ```text
//!  sorted rows ─▶ piece: tables that the manifest does not list ── one edit ──▶ the oldest run
//!                   └─▶ the log, if the shard has a row of the key
//! ```
//!
//! The tables go beneath all others, although a lookup stops at the first row that is not `late`. No such row can
//! hide an ingested one:
//!
//! - While an ingestion runs, every row that is written is flagged `late`.
//! - A key that had a row before is never ingested (`piece`).
//! - An install raises `sealed_max`, so a row that is written or replayed later is flagged unless it is newer.
//!
//! A compaction cannot see the rows that are still on their way, so no tombstone is purged meanwhile. A crash forgets
//! those rows, so none of this state has to be durable.

mod piece;

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::{fmt, io};

pub(crate) use self::piece::{Piece, StoredRows};
use super::job::{Job, JobError};
use super::numbering::number_oldest_run;
use super::pace::Pace;
use crate::base::bugs::{self, Bug};
use crate::base::limits::RUNS_MAX;
use crate::base::notify::Notify;
use crate::store::Store;
use crate::store::format::edit::Edit;
use crate::store::format::row_format::RowFormat;
use crate::store::space::disk_space::DiskSpace;
use crate::store::table::Table;

/// The reason why rows were not ingested.
#[derive(Debug)]
pub(crate) enum IngestionError {
    /// The shard refuses puts.
    Full,
    /// A table or the manifest could not be written. Another attempt may succeed.
    Failed(String),
    /// Only the log can take the remaining rows.
    Impossible(&'static str),
    Cancelled,
}

impl fmt::Display for IngestionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "the disk is full",
            Self::Failed(why) => why,
            Self::Impossible(why) => why,
            Self::Cancelled => "the change has ended",
        })
    }
}

impl std::error::Error for IngestionError {}

impl From<&JobError> for IngestionError {
    fn from(error: &JobError) -> IngestionError {
        IngestionError::Failed(error.to_string())
    }
}

/// The running ingestion of a shard. It ends when this is dropped.
pub(crate) struct Ingestion {
    store: Rc<Store>,
    is_cancelled: Rc<Cell<bool>>,
    pace: Pace,
}

/// Passes a piece to the compaction lane, which alone may change runs, and passes the outcome back.
#[derive(Default)]
pub(in crate::store) struct InstallQueue {
    waiting: Cell<Option<FinishedPiece>>,
    has_waiting: Cell<bool>,
    outcome: Cell<Option<Result<(), IngestionError>>>,
    has_outcome: Notify,
}

/// Durable tables with ascending keys.
struct FinishedPiece {
    tables: Vec<Rc<Table>>,
    row_format: RowFormat,
    is_cancelled: Rc<Cell<bool>>,
}

impl Ingestion {
    /// Begins an ingestion, which must precede the reading of any of its rows. `is_resumed` is true if an earlier one
    /// has installed the preceding keys. Returns `None` while the shard is not writable, or has another ingestion.
    pub(crate) fn begin(store: &Rc<Store>, is_resumed: bool, is_cancelled: &Rc<Cell<bool>>) -> Option<Ingestion> {
        let mut state = store.state.borrow_mut();
        if state.is_ingesting || !store.is_writable.get() {
            return None;
        }
        state.is_ingesting = true;
        state.levels = Rc::new(state.levels.with_oldest_run_filling(is_resumed));
        let pace = Pace::new(&store.rt, store.shared.tunables.job_quantum);
        Some(Ingestion { store: Rc::clone(store), is_cancelled: Rc::clone(is_cancelled), pace })
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// The pace of the task that adds rows.
    pub(crate) fn pace(&self) -> &Pace {
        &self.pace
    }

    /// Returns the context for the files of one [`Piece`].
    pub(crate) fn job(&self) -> Job<'_> {
        Job::new(&self.store, &self.pace)
    }

    /// Makes the rows of a piece durable and visible. After an error, it has removed their files.
    pub(crate) async fn install(&self, piece: Piece<'_>) -> Result<(), IngestionError> {
        let job = piece.job;
        let installed = match piece.finish().await {
            Ok((tables, _)) if tables.is_empty() => Ok(()),
            Ok((tables, row_format)) => {
                let piece = FinishedPiece { tables, row_format, is_cancelled: Rc::clone(&self.is_cancelled) };
                self.store.install_queue.run(&self.store, piece).await
            }
            Err(error) => Err(error),
        };
        // A shard whose manifest has failed is closing, and may have listed the tables. Its next start decides.
        if installed.is_err() && !self.store.closing.get() {
            job.new_tables.discard().await;
        }
        installed
    }
}

impl Drop for Ingestion {
    fn drop(&mut self) {
        let mut state = self.store.state.borrow_mut();
        state.is_ingesting = false;
        state.levels = Rc::new(state.levels.with_oldest_run_filling(false));
        self.store.shared.sizes.rescan();
        self.store.shared.wake();
    }
}

impl InstallQueue {
    pub(super) fn has_piece(&self) -> bool {
        self.has_waiting.get()
    }

    async fn run(&self, store: &Store, piece: FinishedPiece) -> Result<(), IngestionError> {
        self.waiting.set(Some(piece));
        self.has_waiting.set(true);
        store.shared.wake();
        poll_fn(|cx| match self.outcome.take() {
            Some(outcome) => Poll::Ready(outcome),
            None => {
                self.has_outcome.register(cx);
                Poll::Pending
            }
        })
        .await
    }
}

/// Fails if a put would be refused. That leaves the room for flushes, deletions and the end of a piece.
pub(crate) fn check_space(store: &Store) -> Result<(), IngestionError> {
    store.update_admission();
    let is_full = store.admission.space_state() == DiskSpace::Full || store.refuses_puts();
    if is_full { Err(IngestionError::Full) } else { Ok(()) }
}

/// Runs the job of a [`Work::Ingest`](super::job::Work::Ingest).
pub(super) async fn install_waiting_piece(job: &Job<'_>) -> Result<(), JobError> {
    let queue = &job.store.install_queue;
    queue.has_waiting.set(false);
    let piece = queue.waiting.take().expect("the job runs only while a piece waits");
    let (outcome, result) = match install_beneath(job, piece).await {
        Ok(outcome) => (outcome, Ok(())),
        Err(error) => (Err(IngestionError::from(&error)), Err(error)),
    };
    if let Err(JobError::Manifest(why)) = &result {
        job.store.fail(why);
    }
    queue.outcome.set(Some(outcome));
    queue.has_outcome.notify();
    result
}

/// Adds a piece to the run of the earlier ones, or else as a new oldest run. The outer error is a failure of the lane.
async fn install_beneath(job: &Job<'_>, piece: FinishedPiece) -> Result<Result<(), IngestionError>, JobError> {
    let store = job.store;
    let levels = store.levels();
    let oldest = levels.depth() - 1;
    let is_free = |table: &Rc<Table>| levels.overlapping_range(oldest, table.meta()).next().is_none();
    let number = if levels.is_oldest_run_filling() && piece.tables.iter().all(is_free) {
        levels.numbers()[oldest]
    } else if oldest < RUNS_MAX {
        number_oldest_run(job).await?
    } else {
        return Ok(Err(IngestionError::Impossible("the shard has too many runs")));
    };
    store.queued_row_format.update(|queued| queued.max(piece.row_format));
    store.upgrade_row_format().await;
    if store.row_format.get() < piece.row_format {
        return Err(JobError::Disk(io::Error::other("the format of the manifest cannot be raised")));
    }
    if piece.is_cancelled.get() && !bugs::is_active(Bug::CancelledPieceInstalled) {
        return Ok(Err(IngestionError::Cancelled));
    }
    for table in piece.tables.iter().filter(|_| !bugs::is_active(Bug::IngestedVersionsUnsealed)) {
        let mut state = store.state.borrow_mut();
        state.sealed_max = state.sealed_max.max(table.meta().max_version);
    }
    // Repair and watches learn of rows from the log. Their positions must not be stored as valid for this edit.
    store.repair_state_mut().on_rows_lost();
    let added = piece.tables.iter().map(|table| (number, table.meta().clone())).collect();
    store.commit_edit(Edit { added, ..store.empty_edit() }).await?;
    store.install_tables(&[], piece.tables.into_iter().map(|table| (number, table)).collect(), |state| {
        state.levels = Rc::new(state.levels.with_oldest_run_filling(true));
        state.repair.on_rows_lost();
    });
    if !bugs::is_active(Bug::IngestionKeepsCachedRows) {
        store.cached_rows.clear();
    }
    store.feed.end();
    store.save_repair_state();
    Ok(Ok(()))
}
