//! Passes on the past of the other old replicas, if the shard that is being streamed lacks part of its own.
//!
//! A receiver's history reaches no further back than what it is sent, for all its keys. Without this step, one member
//! without history would erase that of all its receivers (docs/decisions/0044-relayed-history.md).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use super::Streaming;
use crate::base::hash::partitioner::overlapping_shards;
use crate::base::history::key_times::KeyTimes;
use crate::base::history::{DisplacedPage, DisplacedRequest, NEVER, PageEnd};
use crate::base::member::NodeId;
use crate::base::rows::Rows;
use crate::base::slices::Slices;
use crate::cluster::placement::{SliceTransfer, sendable_past_ms};
use crate::cluster::ring::Ring;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::PeerResponse;
use crate::node::peer::membership::Membership;
use crate::node::reconfig::transfer::{Delay, PAGE_ROWS};
use crate::node::shards::Shards;
use crate::node::shared::task::Oneshot;
use crate::store::history::transfer::END_POSITION;
use crate::wire::protocol::Message;
use crate::wire::protocol::history::HistoryMessage;
use crate::wire::protocol::scan::{Scan, ScanOptions};

/// How long a member that is not down is asked again how far its history reaches.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a member whose past is needed has to send a page. That allows for a restart, but a change must not wait for
/// ever for a member whose current rows it does not need.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Since when the history of each member is complete. One that is not listed has none.
type Reach = BTreeMap<NodeId, KeyTimes>;

/// The replicas that the streamed slices have in the old configuration.
pub(super) struct OldReplicas {
    ring: Rc<Ring>,
    me: NodeId,
    /// The number of shards of this node.
    shard_count: u16,
    /// The other members with their streamed slices, except those that are lost or have been waited for in vain.
    others: RefCell<BTreeMap<NodeId, Slices>>,
}

/// Some slices in one shard of another member.
#[derive(Clone)]
struct Source {
    node: NodeId,
    shard: u16,
    slices: Slices,
}

impl OldReplicas {
    pub(super) fn new(shards: &Shards, members: &Membership, streamed: &Slices) -> OldReplicas {
        let (placement, me) = (&members.placement, members.config.me);
        let mut others: BTreeMap<NodeId, Slices> = BTreeMap::new();
        for slice in streamed.iter() {
            for node in placement.ring.replicas(slice) {
                others.entry(*node).or_default().insert(slice);
            }
        }
        // In a forced epoch, each member sends its own past.
        others.retain(|node, _| *node != me && !placement.lost.contains(node) && placement.forced_senders.is_empty());
        OldReplicas { ring: Rc::clone(&placement.ring), me, shard_count: shards.owners.shards(), others: others.into() }
    }

    /// Returns since when these members together have the past of all slices of a transfer.
    pub(super) fn sendable_past(&self, transfer: &SliceTransfer, reach: &Reach) -> KeyTimes {
        let mut replica_sets: Vec<&[NodeId]> = transfer.slices.iter().map(|slice| self.ring.replicas(slice)).collect();
        replica_sets.dedup();
        KeyTimes::sampled(reach.values().flat_map(KeyTimes::starts), |key| {
            let since_ms = |node| reach.get(&node).map_or(NEVER, |since| since.of_key(key));
            replica_sets.iter().map(|replicas| sendable_past_ms(replicas, self.me, since_ms)).fold(0, u64::max)
        })
    }
}

impl Streaming {
    /// Sends the past that other replicas have of a local shard, if it reaches back beyond `own`. Returns the reach of
    /// all that has been sent, or `None` if the streaming was stopped.
    pub(super) async fn relay_past(&self, shard: u16, own: KeyTimes) -> Option<Reach> {
        let store = self.transfer.retry(async || self.store(shard).await).await?;
        let others = self.old_replicas.others.borrow().clone();
        let mut sent = Reach::from([(self.old_replicas.me, own.clone())]);
        let mut offered = sent.clone();
        let mut longest = own;
        for &node in others.keys() {
            if let Some(since) = self.probe(node, shard).await {
                longest = longest.combined(&since, u64::min);
                offered.insert(node, since);
            }
        }
        // A member that has not answered probably has what the others have, and is then worth waiting for.
        for &node in others.keys() {
            offered.entry(node).or_insert_with(|| longest.clone());
        }
        let would_gain = |transfer| store.history.is_shorter_than(&self.old_replicas.sendable_past(transfer, &offered));
        if !self.transfers.iter().any(|(transfer, _)| would_gain(transfer)) {
            return Some(sent);
        }
        for (node, slices) in others {
            if let Some(since) = self.relay_member(node, slices, shard).await {
                sent.insert(node, since);
                continue;
            }
            if self.transfer.is_over() {
                return None;
            }
            self.old_replicas.others.borrow_mut().remove(&node);
            let name = self.calls.call(move |(_, parts)| parts.cluster.peers.member_table.name(node).to_owned()).await;
            self.transfer
                .logger
                .warn(&format!("{name} does not send the history that this node lacks, so receivers may lose it"));
        }
        Some(sent)
    }

    /// Returns a member's shards that share keys with the local `shard`, unless the member is down.
    async fn shards_of(&self, node: NodeId, shard: u16) -> Option<Range<u16>> {
        let theirs = self.calls.call(move |(_, parts)| {
            let peers = &parts.cluster.peers;
            let is_usable = peers.is_reachable(node);
            // The number is 0 before the first handshake.
            Some(peers.shards(node)).filter(|count| is_usable && *count > 0)
        });
        Some(overlapping_shards(shard, self.old_replicas.shard_count, theirs.await?))
    }

    /// Asks since when a member has the history of the keys of the local `shard`.
    async fn probe(&self, node: NodeId, shard: u16) -> Option<KeyTimes> {
        let mut since = KeyTimes::uniform(0);
        for theirs in self.shards_of(node, shard).await? {
            let source = Source { node, shard: theirs, slices: Slices::NONE };
            let PageEnd::Since(part) = self.fetch_displaced(source, END_POSITION.to_vec(), PROBE_TIMEOUT).await?.end
            else {
                return None;
            };
            since = since.combined(&part, u64::max);
        }
        Some(since)
    }

    /// Sends all that a member has of these slices of the local `shard`, and returns since when that is complete.
    async fn relay_member(&self, node: NodeId, slices: Slices, shard: u16) -> Option<KeyTimes> {
        let mut since = KeyTimes::uniform(0);
        for theirs in self.retry_for(PAGE_TIMEOUT, async || self.shards_of(node, shard).await).await? {
            let source = Source { node, shard: theirs, slices: slices.clone() };
            // A row of the past is still current on a replica that has missed the next write.
            self.relay_current_rows(&source, shard).await?;
            since = since.combined(&self.relay_displaced_rows(&source, shard).await?, u64::max);
        }
        Some(since)
    }

    async fn relay_current_rows(&self, source: &Source, shard: u16) -> Option<()> {
        let mut after: Option<Box<[u8]>> = None;
        loop {
            let began = self.transfer.rt.now();
            let source = source.clone();
            let request = move |peers: &mut Peers| {
                let scan = Scan {
                    shard: source.shard,
                    rows_max: PAGE_ROWS as u32,
                    from: None,
                    after: after.as_deref(),
                    to: None,
                    slices: Some(Box::new(source.slices)),
                    options: ScanOptions::default(),
                };
                peers.ask(source.node, None, &Message::Scan(scan))
            };
            let PeerResponse::Page(page) = self.fetch(PAGE_TIMEOUT, request).await? else {
                return None;
            };
            let rows: Rows = page.rows.iter().filter(|row| self.is_in_shard(row.key, shard)).collect();
            let bytes = self.send(&rows, |_| true).await?;
            self.finish_page(shard, began, bytes).await;
            after = page.resume;
            if after.is_none() {
                return Some(());
            }
        }
    }

    async fn relay_displaced_rows(&self, source: &Source, shard: u16) -> Option<KeyTimes> {
        let mut after = Vec::new();
        loop {
            let began = self.transfer.rt.now();
            let page = self.fetch_displaced(source.clone(), after, PAGE_TIMEOUT).await?;
            let bytes = self.send_displaced_rows(&page.filtered(|key| self.is_in_shard(key, shard))).await?;
            self.finish_page(shard, began, bytes).await;
            match page.end {
                PageEnd::Resume(position) => after = position,
                PageEnd::Since(since) => return Some(since),
            }
        }
    }

    fn is_in_shard(&self, key: &[u8], shard: u16) -> bool {
        self.partitioner.hash(key).shard(self.old_replicas.shard_count) == shard
    }

    async fn fetch_displaced(&self, source: Source, after: Vec<u8>, timeout: Duration) -> Option<DisplacedPage> {
        let Source { node, shard, slices } = source;
        let request = Box::new(DisplacedRequest { shard, slices, after });
        let send = move |peers: &mut Peers| peers.ask(node, None, &Message::History(HistoryMessage::Request(request)));
        match self.fetch(timeout, send).await? {
            PeerResponse::Displaced(page) => Some(*page),
            _ => None,
        }
    }

    /// Repeats a request until it is neither refused nor lost.
    async fn fetch(
        &self,
        timeout: Duration,
        send: impl FnOnce(&mut Peers) -> Oneshot<PeerResponse> + Clone + 'static,
    ) -> Option<PeerResponse> {
        let attempt = async || {
            let send = send.clone();
            let response = self.calls.call(move |(_, parts)| send(&mut parts.cluster.peers)).await;
            let response = response.until(&self.transfer.rt, self.transfer.rt.now() + PAGE_TIMEOUT).await;
            response.filter(|response| !matches!(response, PeerResponse::Refused(_) | PeerResponse::Lost))
        };
        self.retry_for(timeout, attempt).await
    }

    /// Like `Transfer::retry`, but gives up with the first failure after `timeout`.
    async fn retry_for<T>(&self, timeout: Duration, mut work: impl AsyncFnMut() -> Option<T>) -> Option<T> {
        let deadline = self.transfer.rt.now() + timeout;
        let attempt = async || match work().await {
            None if self.transfer.rt.now() < deadline => Err(Delay::Expected),
            result => Ok(result),
        };
        self.transfer.retry(attempt).await?
    }
}
