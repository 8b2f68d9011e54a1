//! Compares one page of local rows with another replica, and sends the rows that it lacks.
//!
//! The rows of the page are kept until the response arrives, because they may have to be sent. The scan reads no blob
//! file, so the values that are stored there are read only for the rows that the peer lacks.

use std::rc::Rc;

use super::{AntiEntropyTask, PassKind, repair_filter};
use crate::base::hash::KeyHash;
use crate::base::limits::{
    ANTI_ENTROPY_PAGE_BYTES_MAX, ANTI_ENTROPY_PAGE_ROWS, FRAME_BODY_BYTES_MAX, KEY_BYTES_MAX, ROW_VALUE_BYTES_MAX,
};
use crate::base::member::timeline::Timeline;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::scan::{Page, ScanRange};
use crate::cluster::anti_entropy::{Job, LocalRow, rows_to_send};
use crate::node::messages::mesh::ShardFilter;
use crate::node::peer::link::state::PeerResponse;
use crate::node::repair::RepairParts;
use crate::node::shared::counters::Metric;
use crate::node::shared::task::Oneshot;
use crate::store::scan::blobs::may_lack_value;
use crate::store::{ReadError, Store};
use crate::wire::anti_entropy::{Compare, KeyVersion, RangeDigest, RepairFilter};
use crate::wire::protocol::{Message, RefusalReason};

// Any page fits into a frame, because a page ends with the row that reaches its byte limit.
const _: () = assert!(
    ANTI_ENTROPY_PAGE_BYTES_MAX + ROW_VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * ANTI_ENTROPY_PAGE_ROWS
        <= FRAME_BODY_BYTES_MAX
);

/// The last key of a page, or `None` at either end of a job.
type Boundary = Option<Box<[u8]>>;

/// Why a page is not done.
pub(super) enum PageError {
    /// The peer cannot serve the request now.
    Busy,
    /// One of the two replicas cannot read its rows up to this key.
    Unreadable(Boundary),
    Failed,
}

impl From<PeerResponse> for PageError {
    fn from(unexpected: PeerResponse) -> PageError {
        match unexpected {
            PeerResponse::Refused(RefusalReason::Busy) => PageError::Busy,
            _ => PageError::Failed,
        }
    }
}

/// A page of local rows whose checksum has been sent.
struct ComparedPage {
    /// The rows of the page that are old enough to compare and belong to the peer's shard, in key order.
    rows: Rows,
    /// The last key of the previous page.
    after: Boundary,
    /// The filter that selected the rows for the checksum.
    filter: RepairFilter,
}

impl AntiEntropyTask {
    /// Repairs the page of `job` that follows the key `after`. Returns the key up to which the peer then has all rows.
    pub(super) async fn repair_page(&self, kind: PassKind, job: Job, after: Boundary) -> Result<Boundary, PageError> {
        if kind == PassKind::Full {
            return self.compare_page(kind, job, after).await;
        }
        if after.is_none() {
            let timeline = self.timeline(job).await?;
            self.call(move |passes, core| passes.routine.on_first_timeline(core, job, &timeline)).await;
        }
        let upto = self.compare_page(kind, job, after).await?;
        if upto.is_none() && self.passes.borrow().routine.needs_position() {
            let timeline = self.timeline(job).await?;
            self.call(move |passes, core| passes.routine.on_last_timeline(core.shards, &core.cluster.peers, &timeline))
                .await;
        }
        Ok(upto)
    }

    /// Asks for the timeline of the peer's shard in `job`.
    async fn timeline(&self, job: Job) -> Result<Timeline, PageError> {
        let request = Message::TimelineRequest { shard: job.shard };
        match self.task.ask(move |cluster| cluster.peers.ask(job.node, None, &request)).await {
            PeerResponse::Timeline(timeline) => Ok(timeline),
            response => Err(response.into()),
        }
    }

    /// Reads a local page, has the peer compare it, and sends what the peer lacks.
    async fn compare_page(&self, kind: PassKind, job: Job, after: Boundary) -> Result<Boundary, PageError> {
        let planned = self.call(move |passes, core| {
            passes.schedule(kind).begin_work(core.shards.rt.now());
            let range = ScanRange {
                after,
                with_tombstones: true,
                is_background: true,
                since: if kind == PassKind::Routine { passes.routine.since() } else { 0 },
                slices: Some(Box::new(core.cluster.members.shared_slices(job.node))),
                ..ScanRange::default()
            };
            Some((Rc::clone(core.shards.store_at(job.at)?), range, core.cluster.members.config.anti_entropy.rows))
        });
        let (store, range, rows_max) = planned.await.ok_or(PageError::Unreadable(None))?;
        let buffers = Rc::clone(self.passes.borrow_mut().buffers(kind));
        let page = store.scan_without_blobs(&range, &buffers, rows_max, ANTI_ENTROPY_PAGE_BYTES_MAX).await;
        let Page { rows, resume, .. } = page.map_err(|error| self.unreadable(error))?;
        let sent = self.call(move |passes, core| {
            let mut filter = repair_filter(core);
            if kind == PassKind::Routine {
                passes.routine.check_pass(core.shards, core.cluster);
                passes.routine.on_filter(&mut filter, core.cluster.purging.state().is_by_age());
            }
            let sent = send_checksum(core, job, &rows, range, filter)?;
            passes.schedule(kind).discount(core.cluster.peers.latencies.shortest_round_trip(job.node));
            Some(sent)
        });
        let Some((page, response)) = sent.await else {
            return Ok(resume);
        };
        if kind == PassKind::Routine {
            self.passes.borrow_mut().routine.on_compare_sent();
        }
        match self.task.receive(response).await {
            PeerResponse::Same => Ok(resume),
            PeerResponse::KeyVersions { key_versions, resume: listed_upto } => {
                let rows = page.missing_rows(key_versions, listed_upto.as_deref())?;
                self.send_rows(&store, job, Page { rows, resume: listed_upto.or(resume), omits_dead_rows: false }).await
            }
            PeerResponse::Refused(RefusalReason::Unreadable) => Err(PageError::Unreadable(resume)),
            response => Err(response.into()),
        }
    }

    /// Sends rows to the peer, and returns the key up to which it has them. Large values may end the page early.
    async fn send_rows(&self, store: &Store, job: Job, mut missing: Page) -> Result<Boundary, PageError> {
        if missing.rows.iter().any(|row| may_lack_value(&row.entry)) {
            let with_values = store.add_values(missing, ANTI_ENTROPY_PAGE_BYTES_MAX).await;
            missing = with_values.map_err(|error| self.unreadable(error))?;
        }
        let Page { rows, resume, .. } = missing;
        if rows.is_empty() {
            return Ok(resume);
        }
        let count = rows.len() as u64;
        match self.task.ask(move |cluster| cluster.peers.ask_to_write(job.node, &rows)).await {
            PeerResponse::Written => {
                self.passes.borrow_mut().sent_rows += count;
                self.task.counters.add(Metric::RowsRepaired, count);
                Ok(resume)
            }
            response => Err(response.into()),
        }
    }

    fn unreadable(&self, error: ReadError) -> PageError {
        self.task.logger.unreadable(&error);
        PageError::Unreadable(error.upto)
    }
}

/// Sends the peer the checksum of the rows that were read from `range`. Returns `None` if none is to be compared.
fn send_checksum(
    RepairParts { shards, cluster, .. }: &mut RepairParts<'_>,
    job: Job,
    rows: &Rows,
    range: ScanRange,
    filter: RepairFilter,
) -> Option<(ComparedPage, Oneshot<PeerResponse>)> {
    let theirs = ShardFilter { shard_count: cluster.peers.shards(job.node).max(1), shard: job.shard };
    let mut sum = RangeDigest::default();
    let is_compared = |row: &Row<'_>| {
        let hash = shards.partitioner().hash(row.key);
        let is_compared = !filter.is_recent(row.entry.version) && theirs.contains(hash);
        // A tombstone that the peer may have purged is left out of the checksum, or the two would never be equal. It
        // stays in the page, because the peer may turn out to have an older value instead.
        if is_compared && filter.includes(&row.entry) {
            sum.add(KeyVersion::of(hash.whole_key(), row.entry.version));
        }
        is_compared
    };
    let rows: Rows = rows.iter().filter(is_compared).collect();
    let last = rows.last()?;
    let compare = Compare {
        shard: job.shard,
        of: shards.owners.shards(),
        part: shards.first() + job.at as u16,
        window: filter,
        sum,
        after: range.after.as_deref(),
        to: last.key,
        slices: range.slices.expect("a page is read from the shared slices"),
    };
    let hash = shards.partitioner().hash(last.key);
    let response = cluster.peers.ask(job.node, Some(hash), &Message::Compare { compare, since: range.since });
    Some((ComparedPage { rows, after: range.after, filter }, response))
}

impl ComparedPage {
    /// Returns the rows that the peer lacks. `theirs` lists its key hashes and versions up to the key `listed_upto` or,
    /// if that is `None`, to the end of the page.
    fn missing_rows(self, mut theirs: Vec<KeyVersion>, listed_upto: Option<&[u8]>) -> Result<Rows, PageError> {
        if let Some(upto) = listed_upto
            && (Some(upto) <= self.after.as_deref() || self.rows.last().is_none_or(|row| row.key < upto))
        {
            // With an end key outside the page, the pass would never end, or would skip rows.
            return Err(PageError::Failed);
        }
        let listed = self.rows.iter().take_while(|row| listed_upto.is_none_or(|upto| row.key <= upto));
        let own: Vec<LocalRow> = listed
            .map(|row| LocalRow {
                head: KeyVersion::of(KeyHash::of(row.key), row.entry.version),
                over_older_only: !self.filter.includes(&row.entry),
            })
            .collect();
        Ok(rows_to_send(&own, &mut theirs).into_iter().filter_map(|at| self.rows.get(at)).collect())
    }
}
