//! Creates, finishes and opens the output tables of a background job, and removes them if the job fails.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::task::Poll;

use super::in_flight::InFlight;
use super::job::JobError;
use crate::base::notify::Notify;
use crate::rt::Rt;
use crate::store::Store;
use crate::store::format::bloom::BloomSize;
use crate::store::format::compress::Compression;
use crate::store::format::edit::TableMeta;
use crate::store::format::{TMP_SUFFIX, table_name};
use crate::store::table::Table;
use crate::store::table::cache::output::OutputCache;
use crate::store::table::writer::{TablePolicy, TableWriter};

/// The maximum size of a data block with more than one entry. A read that misses the cache fetches a whole block.
pub(in crate::store) const BLOCK_BYTES_MAX: usize = 4 << 10;

/// The tables and blob files that a job has created, so that they can be removed if it fails.
pub(crate) struct NewTables<'a> {
    store: &'a Store,
    ids: RefCell<Vec<u64>>,
    blob_ids: RefCell<Vec<u64>>,
    finishing: Rc<Finishing>,
    /// The length of the tables that have been written and opened.
    pub table_bytes: Cell<u64>,
    /// `None` if only requests fill the cache.
    pub cache: Option<Rc<OutputCache>>,
}

/// Counts the tables that separate tasks are finishing while the job continues.
#[derive(Default)]
struct Finishing {
    count: Cell<usize>,
    /// Notified when `count` decreases.
    decreased: Notify,
}

impl<'a> NewTables<'a> {
    pub(super) fn new(store: &'a Store) -> NewTables<'a> {
        let cache = store.shared.table_memory.output_cache(store.options.shard).map(Rc::new);
        NewTables {
            store,
            cache,
            ids: RefCell::default(),
            blob_ids: RefCell::default(),
            finishing: Rc::default(),
            table_bytes: Cell::new(0),
        }
    }

    /// Waits until none of the job's files is being written or renamed.
    async fn wait_until_finished(&self) {
        poll_fn(|cx| {
            if self.finishing.count.get() == 0 {
                return Poll::Ready(());
            }
            self.finishing.decreased.register(cx);
            Poll::Pending
        })
        .await;
    }

    /// Removes the tables that a failed job has made, complete or not, except any that are already in use.
    pub(super) async fn discard(&self) {
        let sst = self.store.dir.join("sst");
        self.wait_until_finished().await;
        let ids = self.ids.take();
        for id in ids.into_iter().filter(|id| !self.store.state.borrow().references_table(*id)) {
            self.store.uncache_file(id);
            let name = table_name(id);
            for name in [name.clone() + TMP_SUFFIX, name] {
                // Usually only one of the two exists. A file that stays is removed at the next open.
                self.store.rt.remove(&sst.join(name)).await.ok();
            }
        }
        for id in self.blob_ids.take() {
            if !self.store.state.borrow().blobs.contains(id) {
                self.store.uncache_file(id);
                self.store.rt.remove(&self.store.blob_dir.path_of(id)).await.ok();
            }
        }
    }

    /// Returns the id for a new blob file of a job.
    pub(crate) fn new_blob_id(&self) -> u64 {
        let id = self.store.next_table_id.replace(self.store.next_table_id.get() + 1);
        self.blob_ids.borrow_mut().push(id);
        id
    }

    /// Starts a table file under its temporary name, for the level with this number.
    pub(crate) async fn create(&self, number: usize) -> Result<TableWriter, JobError> {
        let id = self.store.next_table_id.get();
        self.ids.borrow_mut().push(id);
        self.store.next_table_id.set(id + 1);
        let bloom = if number == 0 { self.store.options.bloom_l0 } else { self.store.options.bloom_l1 };
        let bloom = BloomSize::new(bloom);
        let levels = self.store.levels();
        let is_last = levels.numbers().iter().all(|other| usize::from(*other) <= number);
        // Writers wait for flushes, which compression speeds up only on a slow disk.
        let compresses = number > 0 || self.store.rt.disk().is_slow();
        let policy = TablePolicy {
            keys_per_block_max: self.store.options.keys_per_block_max,
            block_bytes_max: BLOCK_BYTES_MAX,
            bloom: if is_last { bloom } else { bloom.for_upper_level() },
            prefixes: self.store.shared.prefix_rule(),
            compression: if compresses { self.store.shared.compression() } else { Compression::Off },
        };
        let path = self.store.dir.join("sst").join(table_name(id) + TMP_SUFFIX);
        let writer = TableWriter::create(&self.store.rt, &path, id, policy).await.map_err(JobError::Disk)?;
        Ok(writer.caching_in(self.cache.clone()))
    }

    /// Finishes a table in a separate task, and durably renames it to its final name. The table becomes part of the
    /// tree when the manifest lists it.
    pub(crate) fn finish(&self, writer: TableWriter) -> InFlight<io::Result<TableMeta>> {
        let rt = self.store.rt.clone();
        let sst = self.store.dir.join("sst");
        let finishing = Rc::clone(&self.finishing);
        finishing.count.update(|count| count + 1);
        InFlight::start(&self.store.rt, async move {
            let finished = finish(&rt, &sst, writer).await;
            finishing.count.update(|count| count - 1);
            finishing.decreased.notify();
            finished
        })
    }

    pub(crate) async fn open(&self, meta: TableMeta) -> Result<Rc<Table>, JobError> {
        let path = self.store.dir.join("sst").join(table_name(meta.id));
        let table = Table::open_sharing(&self.store.rt, &path, &self.store.blob_dir, meta, &self.store.shared.tunables)
            .await
            .map_err(|failed| failed.error)?;
        self.store.shared.table_memory.admit(&table);
        self.table_bytes.update(|bytes| bytes + table.meta().bytes);
        table.open_blob_files().await?;
        Ok(table)
    }
}

async fn finish(rt: &Rt, sst: &Path, writer: TableWriter) -> io::Result<TableMeta> {
    let meta = writer.finish().await?;
    let name = table_name(meta.id);
    let tmp = sst.join(name.clone() + TMP_SUFFIX);
    rt.rename(&tmp, &sst.join(name)).await?;
    rt.sync_dir(sst).await?;
    Ok(meta)
}
