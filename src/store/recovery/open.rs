//! Opens a shard by reading its manifest, its tables and then its WAL.
//!
//! The manifest lists the tables, and names the last WAL group that they contain (`flushed_seq`). Only later groups are
//! replayed into memtables. Skipping the earlier ones is necessary for correctness: a replayed value whose tombstone
//! has been purged would be resurrected. Nothing on disk is changed before everything has been read, so recovery after
//! a second crash finds the same files.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::gaps::Gaps;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::blob::BlobDir;
use crate::store::blob::live::LiveBlobs;
use crate::store::cached_rows::CachedRows;
use crate::store::compaction::cleanup::Cleanup;
use crate::store::compaction::in_flight::InFlight;
use crate::store::compaction::ingestion::InstallQueue;
use crate::store::compaction::manual::ManualCompaction;
use crate::store::compaction::reclaim::Reclaimer;
use crate::store::compaction::scheduler::Scheduler;
use crate::store::error::{FileError, LoadError};
use crate::store::feed::ChangeFeed;
use crate::store::format::edit::TableMeta;
use crate::store::format::row_format::RowFormat;
use crate::store::format::{CURRENT, Owner, TMP_SUFFIX, blob_id, shard_dir, table_id, table_name};
use crate::store::history::History;
use crate::store::history::displaced::Keeper;
use crate::store::levels::Levels;
use crate::store::manifest::{Contents, RecoveredManifest};
use crate::store::memtable::Memtable;
use crate::store::options::Options;
use crate::store::paxos::acceptor::Acceptor;
use crate::store::paxos::promises::Promises;
use crate::store::repair_state::RepairState;
use crate::store::repair_state::file::RepairFile;
use crate::store::shared::Shared;
use crate::store::space::admission::Admission;
use crate::store::space::disk_space;
use crate::store::space::reserve::Reserve;
use crate::store::table::Table;
use crate::store::wal::Wal;
use crate::store::{Counters, OpenError, Opened, State, Store};

/// A shard opens this many tables at once. Each holds its index and filter twice meanwhile, which limits the number.
const TABLES_OPENED_AT_ONCE: usize = 8;

impl Store {
    /// Recovers the shard and starts its commit loop. `shared.completions()` gets the outcomes of its writes.
    pub async fn open(rt: &Rt, options: Options, shared: &Rc<Shared>) -> Result<(Rc<Store>, Opened), OpenError> {
        let data_dir = options.dir.clone();
        let opened = Store::recover(rt, options, shared).await;
        opened.map_err(|failed| failed.error.relative_to(&data_dir).into())
    }

    pub(super) async fn recover(
        rt: &Rt,
        options: Options,
        shared: &Rc<Shared>,
    ) -> Result<(Rc<Store>, Opened), LoadError> {
        let dir = options.dir.join(shard_dir(options.shard));
        let disk = rt.space(&dir);
        let options = disk_space::fit_to_disk(options, disk, shared.shards_on_disk());
        let started_at = rt.now();
        let owner = Owner { node: options.node_uuid, shard: options.shard };
        let reserve = Rc::new(Reserve::find(rt, &dir, shared.reserve_bytes(&options, disk)).await);
        let found = RecoveredManifest::read(rt, &dir, owner).await?;
        let (gaps, listed) = found.contents.split_gaps_and_tables();
        let blob_dir = BlobDir::new(rt, &dir.join("sst"), options.shard);
        let levels = Levels::new(open_tables(rt, &dir, &blob_dir, &listed, shared).await?);
        let tables_done = rt.now();
        let next_table_id = (largest_file_id(rt, &dir).await? + 1).max(found.contents.next_file_id);
        let history = History::load(rt, shared, owner, &dir, &found).await.map_err(LoadError::inconclusive)?;
        let (repair_file, repair) = RepairFile::open(rt, &dir, owner, &found, shared.placement.get()).await;
        let mut state = State::recovered(levels, gaps, &found.contents, repair, &history);
        let mut promises = listed_promises(&found.contents, shared);
        let wal_dir = dir.join("wal");
        let replayed = state.replay(rt, &wal_dir, owner, &found.contents, options.memtable_bytes, &mut promises);
        let (replayed, unapplied_wal) = replayed.await?;
        let opened = Opened {
            tables: state.levels.totals().tables,
            tables_time: tables_done - started_at,
            wal_entries: replayed.entries,
            wal_time: rt.now() - tables_done,
            torn_tail: replayed.torn_tail,
            max_version: unapplied_wal.iter().map(|wal| wal.max_version).fold(state.max_version(), Version::max),
        };
        let wal = Wal::new(rt, wal_dir, owner, options.wal_policy(), &replayed.resume, shared.log(), &reserve);
        let store = Rc::new(Store {
            rt: rt.clone(),
            admission: Admission::new(rt, &options, shared, &wal, reserve),
            scheduler: Scheduler::default(),
            wal,
            history,
            row_format: Cell::new(found.contents.row_format()),
            acceptor: recovered_acceptor(promises, found.contents.row_format(), opened.max_version),
            manifest: found.into_manifest(rt, shared.manifest_bytes(disk)),
            applying: RefCell::default(),
            partial_record: Cell::default(),
            queued_rows: RefCell::default(),
            feed: ChangeFeed::default(),
            dir,
            shared: Rc::clone(shared),
            blob_dir,
            state: RefCell::new(state),
            cached_rows: CachedRows::new(shared.cache()),
            cleanup: Cleanup::default(),
            manual_compaction: ManualCompaction::new(next_table_id),
            install_queue: InstallQueue::default(),
            reclaimer: Reclaimer::default(),
            repair_file,
            next_table_id: Cell::new(next_table_id),
            counters: Counters::default(),
            has_unlink_task: Cell::new(false),
            queued_row_format: Cell::default(),
            is_writable: Cell::new(false),
            wal_ended: Cell::new(false),
            closing: Cell::new(false),
            is_closing_gap: Cell::new(false),
            options,
        });
        // All files have been read intact once, so a later error does not show that a file is corrupt.
        store.become_writable_when_possible(replayed.resume, unapplied_wal).await.map_err(LoadError::inconclusive)?;
        Ok((store, opened))
    }
}

impl State {
    fn recovered(levels: Levels, gaps: Gaps, contents: &Contents, repair: RepairState, history: &History) -> State {
        let in_tables = levels.tables().map(|table| table.meta().max_version).max();
        let mut blobs = LiveBlobs::default();
        levels.tables().for_each(|table| blobs.add(table));
        State {
            blobs,
            active: Rc::new(RefCell::new(Memtable::default())),
            frozen: VecDeque::new(),
            sealed_max: contents.sealed_max.max(in_tables.unwrap_or(Version::ZERO)),
            is_ingesting: false,
            levels: Rc::new(levels),
            gaps,
            wal_bytes_before: 0,
            obsolete: Vec::new(),
            repair,
            windows: history.windows_if_on(),
            keeper: Keeper::default(),
        }
    }

    pub(in crate::store) fn max_version(&self) -> Version {
        self.sealed_max.max(self.active.borrow().max_version())
    }

    /// Returns true if the table is in the tree, or has been replaced and still awaits its unlinking.
    pub(crate) fn references_table(&self, id: u64) -> bool {
        self.levels.find(id).is_some() || self.obsolete.iter().any(|table| table.meta().id == id)
    }
}

fn listed_promises(contents: &Contents, shared: &Shared) -> Promises {
    let mut promises = Promises::new(shared.tunables);
    for (key, ballot) in contents.promises.iter().flatten() {
        promises.record(key, *ballot);
    }
    promises
}

fn recovered_acceptor(mut promises: Promises, row_format: RowFormat, max_version: Version) -> Acceptor {
    if row_format > RowFormat::Plain {
        promises.resume(max_version);
    }
    Acceptor::new(promises)
}

async fn open_tables(
    rt: &Rt,
    dir: &Path,
    blob_dir: &Rc<BlobDir>,
    listed: &BTreeMap<u64, (u8, TableMeta)>,
    shared: &Rc<Shared>,
) -> Result<Vec<(u8, Rc<Table>)>, LoadError> {
    check_levels_disjoint(dir, listed)?;
    let listed: Vec<&(u8, TableMeta)> = listed.values().collect();
    let mut tables = Vec::new();
    for batch in listed.chunks(TABLES_OPENED_AT_ONCE) {
        let mut tasks = Vec::new();
        for (_, meta) in batch {
            let path = dir.join("sst").join(table_name(meta.id));
            let open = open_table(rt.clone(), path, Rc::clone(blob_dir), meta.clone(), Rc::clone(shared));
            tasks.push(InFlight::start(rt, open));
        }
        // All tasks end before an error is returned, because the caller may then replace the shard's files.
        let mut results = Vec::new();
        for task in tasks {
            results.push(task.join().await);
        }
        for ((number, _), table) in batch.iter().zip(results) {
            tables.push((*number, table?));
        }
    }
    Ok(tables)
}

async fn open_table(
    rt: Rt,
    path: PathBuf,
    blob_dir: Rc<BlobDir>,
    meta: TableMeta,
    shared: Rc<Shared>,
) -> Result<Rc<Table>, LoadError> {
    let table = Table::open_sharing(&rt, &path, &blob_dir, meta, &shared.tunables).await?;
    shared.table_memory.admit(&table);
    table.open_blob_files().await?;
    Ok(table)
}

/// Rejects a manifest in which tables of one level below level 0 overlap. With valid checksums, that can result only
/// from a bug or from tampering.
pub(in crate::store) fn check_levels_disjoint(
    dir: &Path,
    listed: &BTreeMap<u64, (u8, TableMeta)>,
) -> Result<(), FileError> {
    let below_0 = listed.values().filter(|(number, _)| *number > 0);
    let mut ranges: Vec<_> = below_0.map(|(number, meta)| (number, &meta.smallest, &meta.largest)).collect();
    ranges.sort_unstable();
    let disjoint = ranges.is_sorted_by(|a, b| a.0 < b.0 || a.2 < b.1);
    if disjoint {
        Ok(())
    } else {
        let why = "the manifest lists overlapping tables in one level";
        Err(FileError::corrupt(&dir.join(CURRENT), 0, why))
    }
}

async fn largest_file_id(rt: &Rt, dir: &Path) -> Result<u64, FileError> {
    let sst = dir.join("sst");
    let names = match rt.list(&sst).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(FileError::io(&sst))?,
    };
    let id = |name: &String| table_id(name.strip_suffix(TMP_SUFFIX).unwrap_or(name)).or(blob_id(name));
    Ok(names.iter().filter_map(id).max().unwrap_or(0))
}
