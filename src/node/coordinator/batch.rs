//! Executes `POST /batch`: divides the items into parts, writes each part as one atomic record, and answers once.
//!
//! On a standalone node, a part is the items of one shard. In a cluster, it is the items of one shard and one set of
//! replicas, up to 4 MiB. A batch is not atomic across parts. If all parts are durable the client gets `200`, and
//! otherwise the failed items and the reason. If a key occurs more than once, only its last item in the array is
//! written.

use std::borrow::Cow;
use std::num::NonZeroU64;

use super::expiry::Expiry;
use super::write::WriteRequest;
use super::{Coordinator, Pending};
use crate::base::hash::Map;
use crate::base::hash::partitioner::Partitioner;
use crate::base::record::{Entry, OwnedRow, Row, State};
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::core::Core;
use crate::node::core::replicas::Replicas;
use crate::node::messages::address::{CoordinatorTicket, ItemRange, RequestId};
use crate::node::messages::outcome::{Outcome, PartialBatch};
use crate::node::shared::counters::WriteKind;
use crate::node::shared::failure::Failure;
use crate::store::format::block::common_prefix;
use crate::store::key_order::prefix;

/// One item of a batch, within the limits for keys and values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BatchItem<'a> {
    pub key: Cow<'a, str>,
    pub content: Content<'a>,
    pub expiry: Option<Expiry>,
}

/// The new content of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    Text(Cow<'a, str>),
    /// A value that is not UTF-8.
    Bytes(Cow<'a, [u8]>),
    Deleted,
}

impl BatchItem<'_> {
    pub(crate) fn into_owned(self) -> BatchItem<'static> {
        BatchItem { key: Cow::Owned(self.key.into_owned()), expiry: self.expiry, content: self.content.into_owned() }
    }
}

impl Content<'_> {
    pub(crate) fn of(value: &[u8]) -> Content<'_> {
        match str::from_utf8(value) {
            Ok(text) => Content::Text(text.into()),
            Err(_) => Content::Bytes(value.into()),
        }
    }

    pub(crate) fn into_owned(self) -> Content<'static> {
        match self {
            Content::Text(text) => Content::Text(text.into_owned().into()),
            Content::Bytes(bytes) => Content::Bytes(bytes.into_owned().into()),
            Content::Deleted => Content::Deleted,
        }
    }

    #[inline]
    pub(crate) fn state(&self) -> State<'_> {
        match self {
            Content::Text(text) => State::text(text),
            Content::Bytes(value) => State::Live { value, text: false },
            Content::Deleted => State::Deleted,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match self.state() {
            State::Live { value, .. } => value.len(),
            State::Deleted => 0,
        }
    }
}

/// A batch with parts that have not been answered yet.
pub(super) struct Batch {
    request_id: RequestId,
    parts_left: u32,
    /// Array positions of the items to be written, sorted into parts.
    items: Vec<u32>,
    /// Array positions of the items that failed.
    failed: Vec<u32>,
    failure: Failure,
}

/// The key that groups items into one record. `piece` divides a large group further, so that each record fits into one
/// frame between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PartKey {
    shard: u16,
    /// The number of the set of replicas within the batch.
    replicas: u32,
    piece: u16,
}

/// The rows of a part are in key order, which is fastest for the memtable, within each run of this many items of the
/// array. A run fits into the processor's cache, whereas the order of a whole large batch misses it at every item.
const SORTED_RUN_ITEMS: usize = 2048;

/// The most bytes of keys and values in one record that goes to peers, unless a single row has more.
const PART_BYTES_MAX: usize = 4 << 20;

impl Coordinator {
    /// Writes many keys, each part as one atomic record. The outcome is delivered to the request later. For `until_ms`,
    /// see [`WriteRequest::until_ms`].
    pub(crate) fn write_batch(
        &mut self,
        core: &mut Core,
        items: &[BatchItem<'_>],
        needed: Required,
        until_ms: Option<NonZeroU64>,
        request_id: RequestId,
    ) {
        let kept = group_into_parts(items, core.shards.partitioner(), core.shards.owners.shards(), core.replicas());
        let batch = self.pending.insert(Pending::Batch(Batch {
            request_id,
            // This function counts as one part, so that the batch cannot finish before the last part has been sent.
            parts_left: 1,
            items: kept.iter().map(|&(_, at)| at as u32).collect(),
            failed: Vec::new(),
            failure: Failure::Busy,
        }));
        let mut first = 0;
        for part in kept.chunk_by(|a, b| a.0 == b.0) {
            let count = part.len();
            let range = ItemRange { first, count };
            first += count;
            if let Some(Pending::Batch(batch)) = self.pending.get_mut(batch) {
                batch.parts_left += 1;
            }
            let rows = part.iter().map(|&(_, at)| Row {
                key: items[at].key.as_bytes(),
                entry: Entry { version: Version::ZERO, state: items[at].content.state() },
            });
            let mut rows: Vec<Row<'_>> = rows.collect();
            let expiring = (0..).zip(part).filter_map(|(row, &(_, at))| {
                let expiry = items[at].expiry?;
                let state = items[at].content.state();
                let (meta, state) = expiry.apply(state, core.shards.now_ms());
                Some((row, meta.wrap(Version::ZERO, state)))
            });
            let expiring: Vec<(usize, _)> = expiring.collect();
            for (row, entry) in &expiring {
                rows[*row].entry = entry.as_entry();
            }
            let reply_to = CoordinatorTicket::BatchPart { batch, items: range }.into();
            let shard = part[0].0.shard;
            let sent = match until_ms {
                None => self.route_write(core, shard, needed, &mut rows, reply_to),
                Some(_) => {
                    let rows = rows.iter().map(OwnedRow::of).collect();
                    let epoch = core.replicas().epoch();
                    let write = WriteRequest::new(core.shards.partitioner(), reply_to, shard, rows, needed, epoch);
                    self.route_request(core, WriteRequest { until_ms, ..write })
                }
            };
            if let Err(failure) = sent {
                self.finish_batch_part(core, batch, range, Err(failure));
            }
        }
        self.finish_batch_part(core, batch, ItemRange { first, count: 0 }, Ok(()));
    }

    /// Records the outcome of one part, and answers the client after the last one.
    pub(super) fn finish_batch_part(
        &mut self,
        core: &mut Core,
        ticket: u64,
        range: ItemRange,
        outcome: Result<(), Failure>,
    ) {
        let Some(Pending::Batch(batch)) = self.pending.get_mut(ticket) else {
            return;
        };
        batch.parts_left -= 1;
        if let Err(failure) = outcome {
            // An unknown outcome outweighs a refusal: the client must not believe that nothing happened.
            if batch.failed.is_empty() || failure.may_have_applied() {
                batch.failure = failure;
            }
            let items = batch.items.iter().skip(range.first).take(range.count);
            batch.failed.extend(items);
        }
        if batch.parts_left > 0 {
            return;
        }
        let outcome = if batch.failed.is_empty() {
            Outcome::Written(WriteKind::Batch, None)
        } else if batch.failed.len() == batch.items.len() {
            Outcome::Failed(batch.failure)
        } else {
            let mut failed = std::mem::take(&mut batch.failed);
            failed.sort_unstable();
            Outcome::PartialBatch(Box::new(PartialBatch { failed, items: batch.items.len(), failure: batch.failure }))
        };
        let request_id = batch.request_id;
        self.pending.remove(ticket);
        core.outbox.outcomes.push((request_id, outcome));
    }
}

/// Returns the array positions of the items to be written, sorted into parts, each with one shard and one set of
/// replicas. If a key occurs more than once, only its last item is kept.
fn group_into_parts(
    items: &[BatchItem<'_>],
    partitioner: Partitioner,
    shards: u16,
    replicas: Replicas<'_>,
) -> Vec<(PartKey, usize)> {
    let mut replica_sets = Map::default();
    let part_of = |item: &BatchItem<'_>| {
        let hash = partitioner.hash(item.key.as_bytes());
        let next = replica_sets.len() as u32;
        let replicas = replicas.cluster.map_or(0, |_| *replica_sets.entry(replicas.signature(hash)).or_insert(next));
        PartKey { shard: hash.shard(shards), replicas, piece: 0 }
    };
    let parts: Vec<PartKey> = items.iter().map(part_of).collect();
    let mut kept: Vec<(PartKey, usize)> = last_of_each_key(items).map(|at| (parts[at], at)).collect();
    kept.sort_by_key(|&(part, at)| (part.shard, part.replicas, at / SORTED_RUN_ITEMS));
    if replicas.cluster.is_some() {
        split_large_parts(&mut kept, |at| items[at].key.len() + items[at].content.bytes());
    }
    kept
}

/// Returns the array position of the last item of each key, in key order.
fn last_of_each_key(items: &[BatchItem<'_>]) -> impl Iterator<Item = usize> + use<> {
    let mut shared = items.first().map_or(&[][..], |item| item.key.as_bytes());
    for item in items {
        shared = &shared[..common_prefix(shared, item.key.as_bytes())];
    }
    let key = |at: usize| &items[at].key.as_bytes()[shared.len()..];
    // The bytes after the shared ones decide most comparisons without touching the keys.
    let mut order: Vec<_> = (0..items.len()).map(|at| (prefix(key(at)), at)).collect();
    order.sort_unstable_by(|&(own_prefix, own), &(other_prefix, other)| {
        let by_key = || key(own).cmp(key(other)).then(other.cmp(&own));
        own_prefix.cmp(&other_prefix).then_with(by_key)
    });
    order.dedup_by(|item, kept| item.0 == kept.0 && key(item.1) == key(kept.1));
    order.into_iter().map(|(_, at)| at)
}

/// Divides parts that are too large for one frame into pieces. `bytes_of` returns the size of the item at a position.
fn split_large_parts(kept: &mut [(PartKey, usize)], bytes_of: impl Fn(usize) -> usize) {
    for group in kept.chunk_by_mut(|(a, _), (b, _)| a == b) {
        let mut piece = 0;
        let mut bytes = 0;
        for (part, at) in group {
            let row = bytes_of(*at);
            if bytes > 0 && bytes + row > PART_BYTES_MAX {
                piece += 1;
                bytes = 0;
            }
            bytes += row;
            part.piece = piece;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_item_of_each_key_is_kept_also_if_keys_have_the_same_prefix() {
        let (long_a, long_b) = ("0123456789abcdef:a", "0123456789abcdef:b");
        let items = ["k", long_b, "k\0", long_a, long_b, "k", "a"].map(|key| BatchItem {
            key: key.into(),
            content: Content::Deleted,
            expiry: None,
        });
        let kept: Vec<usize> = last_of_each_key(&items).collect();
        assert_eq!(kept, [3, 4, 6, 5, 2]);
    }

    #[test]
    fn a_shard_has_one_part_with_the_last_item_of_each_key_however_many_runs_it_spans() {
        let keys = 2 * SORTED_RUN_ITEMS;
        let item = |at| BatchItem { key: format!("{}", at % keys).into(), content: Content::Deleted, expiry: None };
        let items: Vec<_> = (0..keys + 100).map(item).collect();
        let kept = group_into_parts(&items, Partitioner::UNGROUPED, 3, Replicas { cluster: None });
        assert_eq!(kept.chunk_by(|one, next| one.0 == next.0).count(), 3);
        let mut positions: Vec<_> = kept.iter().map(|(_, at)| *at).collect();
        positions.sort_unstable();
        assert!(positions.into_iter().eq(100..items.len()));
    }

    /// A part that fits into one frame stays atomic, regardless of the size of the parts before it.
    #[test]
    fn only_an_oversized_part_is_split() {
        const MIB: usize = 1 << 20;
        let part = |shard| PartKey { shard, replicas: 0, piece: 0 };
        let sizes = [3 * MIB, MIB, MIB, 2 * MIB, 2 * MIB, PART_BYTES_MAX + 1, 1];
        let shards = [0, 1, 1, 1, 1, 2, 2];
        let mut kept: Vec<_> = shards.into_iter().map(part).zip(0..).collect();
        split_large_parts(&mut kept, |at| sizes[at]);
        let pieces: Vec<_> = kept.iter().map(|(part, _)| part.piece).collect();
        assert_eq!(pieces, [0, 0, 0, 0, 1, 0, 1]);
    }
}
