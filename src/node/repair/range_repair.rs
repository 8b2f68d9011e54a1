//! Repairs the gaps in this core's shards, which are key ranges lost to corrupt blocks, with rows from the other
//! replicas.
//!
//! For each gap, it scans the range page by page on every shard of every other member that may hold such keys, and
//! writes the rows to the local log. When all of them have sent their rows, it closes the gap.
//!
//! *All* replicas must have sent their rows, because each may hold rows that no other has. Until then, reads of these
//! keys go to other replicas, as they did while the corrupt block was there. Rows that only the corrupt block held are
//! lost. A member that has a gap of its own sends the rows that it has left. This very repair may have revealed its
//! corruption, and each of the two then needs the other's rows. A bootstrapping member sends the rows that it has so
//! far, because it stays incomplete until the gap is closed.
//!
//! No progress is kept across a restart: the gap is in the manifest, and its repair starts again. Rows keep their
//! versions, so receiving a row twice changes nothing. If no other member replicates the keys, the gap remains.

use std::rc::Rc;
use std::time::Duration;

use super::sources::{Progress, Source, Sources};
use super::{RepairParts, RepairTask};
use crate::base::bugs::{self, Bug};
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::scan::Page;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::Reply;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shards::{OnCommit, Shards};
use crate::node::shared::counters::Metric;
use crate::node::shared::task::Oneshot;
use crate::store::Store;
use crate::store::format::edit::TableMeta;
use crate::wire::protocol::Message;
use crate::wire::protocol::scan::{Scan, ScanOptions};

/// How often a core checks its shards for gaps. A check costs only an allocation or two.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before a failed repair is retried. It doubles with each failure, up to `RETRY_MAX`.
const RETRY_AFTER: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The repair of one gap.
struct GapRepair {
    shard: u16,
    store: Rc<Store>,
    gap: TableMeta,
    sources: Sources,
    progress: Progress,
}

/// Repairs the gaps of this core's shards, one at a time.
pub(super) async fn run(task: RepairTask) {
    // The number of failures since a gap was last closed.
    let mut failures: usize = 0;
    let mut suspended: Vec<GapRepair> = Vec::new();
    task.rt.sleep(CHECK_INTERVAL).await;
    while !task.rt.stop().is_raised() {
        let Some(mut repair) = task.calls.call(move |core| GapRepair::next(core, failures)).await else {
            task.rt.sleep(CHECK_INTERVAL).await;
            continue;
        };
        for earlier in suspended.extract_if(.., |other| other.shard == repair.shard && other.gap.id == repair.gap.id) {
            // With another placement, or a member with another number of shards, all sources are scanned again.
            if earlier.sources == repair.sources {
                repair.progress = earlier.progress;
            }
        }
        if repair.fill_and_close(&task).await.is_some() {
            failures = 0;
            task.logger.warn(&format!(
                "shard {}: the other replicas have sent what they have of the rows that were lost to damage",
                repair.shard
            ));
        } else if task.placement().await == repair.sources.placement {
            suspended.push(repair);
            task.rt.sleep(RETRY_MAX.min(RETRY_AFTER * (1 << failures.min(5)))).await;
            failures += 1;
        }
    }
}

impl GapRepair {
    /// Chooses a gap. Each failure selects another, so that a gap that cannot be repaired does not block the others.
    fn next(core: &RepairParts<'_>, failures: usize) -> Option<GapRepair> {
        let mut gaps = Vec::new();
        for (shard_index, store) in core.shards.open() {
            gaps.extend(store.gaps().into_iter().map(|gap| (shard_index, store, gap)));
        }
        let (shard_index, store, gap) = gaps.swap_remove(failures.checked_rem(gaps.len())?);
        Some(GapRepair {
            shard: core.shards.first() + shard_index as u16,
            store: Rc::clone(store),
            gap,
            sources: Sources::of(core, shard_index)?,
            progress: Progress::default(),
        })
    }

    /// Stores the rows of the remaining sources, and closes the gap. Returns `None` if a step fails or the placement
    /// changes.
    async fn fill_and_close(&mut self, task: &RepairTask) -> Option<()> {
        let (shard, placement) = (self.shard, self.sources.placement);
        while let Some(&source) = self.sources.list.get(self.progress.finished) {
            let PeerResponse::Page(Page { rows, resume, .. }) = self.fetch_page(task, source).await else {
                return None;
            };
            // Under a later placement, this node may have cleaned up the slices of these rows.
            let started = task.calls.call(move |core| {
                (core.repair.placement == placement).then(|| write_own_rows(core.shards, shard, &rows))
            });
            let Reply::Applied(Ok(())) = started.await?.await else {
                return None;
            };
            self.progress.advance(resume);
            if bugs::is_active(Bug::GapClosedEarly) {
                break;
            }
        }
        if task.placement().await != placement {
            return None;
        }
        self.store.close_gap(self.gap.id).await.ok()
    }

    async fn fetch_page(&self, task: &RepairTask, source: Source) -> PeerResponse {
        let gap = self.gap.clone();
        let after = self.progress.after.clone();
        let response = task.ask(move |cluster| {
            let scan = Scan {
                shard: source.shard,
                rows_max: Scan::SKIP_GAPS,
                from: Some(&gap.smallest),
                after: after.as_deref(),
                to: Some(&gap.largest),
                slices: Some(Box::new(cluster.members.shared_slices(source.node))),
                options: ScanOptions::default(),
            };
            cluster.peers.ask(source.node, None, &Message::Scan(scan))
        });
        response.await
    }
}

/// Logs those of the rows that belong to a local shard. The reply says whether they are durable.
fn write_own_rows(shards: &mut Shards, shard: u16, rows: &Rows) -> Oneshot<Reply> {
    let is_own = |row: &Row<'_>| shards.partitioner().hash(row.key).shard(shards.owners.shards()) == shard;
    let rows: Vec<Row<'_>> = rows.iter().filter(is_own).collect();
    let (ticket, reply) = shards.task_requests.begin();
    if rows.is_empty() {
        shards.task_requests.finish(ticket, Reply::Applied(Ok(())));
        return reply;
    }
    match shards.append_to_log(shard, &rows, ReplyTo::Task(ticket), OnCommit::Applied) {
        Ok(()) => shards.counters.add(Metric::RowsRefilled, rows.len() as u64),
        Err(failure) => shards.task_requests.finish(ticket, Reply::Applied(Err(failure))),
    }
    reply
}
