//! Streams the rows of this core's shards to their new replicas in a joint epoch.
//!
//! A receiver that has joined empty pulls its rows (`pulls`). All other rows are pushed once those pulls have ended.
//!
//! The shards are pushed one after the other. For each page of a shard, every receiver is sent the rows of its
//! slices. When all have made them durable, the task pauses to limit the rate, and then reads the next page.
//!
//! One scan of a shard serves all slices and receivers. Rows keep their versions, so sending a row twice changes
//! nothing. Nothing is skipped: streaming waits for a receiver that is down, and for unreadable rows until other
//! replicas have restored them.
//!
//! The displaced rows of a shard follow its current ones, which may be overwritten until they have been sent. A
//! shard that lacks part of its past passes on that of the other replicas (`relay`).
//!
//! Paxos promises are not streamed. A promise above its key's row may belong to a write that is still in flight and
//! that no node has seen. The scan therefore begins only when a later round, with quorums in both configurations, has
//! stored a row at or above each such promise (`Coordinator::sweep_promises`).

mod pulls;
mod relay;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use self::pulls::{Pulls, Remainder};
use self::relay::OldReplicas;
use super::Reconfig;
use super::transfer::{Delay, PAGE_BYTES, PAGE_ROWS, Transfer, saved_key};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::partitioner::Partitioner;
use crate::base::history::{DisplacedPage, PageEnd};
use crate::base::limits::DISPLACED_PAGE_BYTES;
use crate::base::member::NodeId;
use crate::base::rows::Rows;
use crate::base::scan::{Page, ScanRange};
use crate::base::slices::{Slice, Slices};
use crate::base::time::Instant;
use crate::cluster::placement::SliceTransfer;
use crate::data_dir::epoch_file::StreamProgress;
use crate::node::core::ClusterState;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shards::Shards;
use crate::node::shared::task::{Calls, TRANSFER_DUTY_CYCLE};
use crate::store::Store;
use crate::store::history::transfer::END_POSITION;
use crate::wire::protocol::history::HistoryMessage;
use crate::wire::protocol::{Message, RefusalReason};

/// The streaming of one core's shards in one epoch.
pub(super) struct Streaming {
    pub transfer: Transfer,
    partitioner: Partitioner,
    /// The number of shards of this node.
    shard_count: u16,
    calls: Rc<Calls<Reconfig>>,
    /// The transfers that this node sends, each with the name of its receiver.
    transfers: Vec<(SliceTransfer, String)>,
    /// The slices of all transfers together.
    slices: Slices,
    /// The streamed slices that still have a majority of their old replicas, so that a Paxos round can succeed. Only
    /// their open promises are waited for.
    paxos_slices: Slices,
    old_replicas: OldReplicas,
    move_rate: u64,
    /// The number of cores that share `MOVE_RATE`.
    sharing_cores: Cell<usize>,
    progress: RefCell<BTreeMap<u16, StreamProgress>>,
    /// The position in its history of each shard whose current rows have been sent.
    history_positions: RefCell<BTreeMap<u16, Vec<u8>>>,
    /// The number of slices that this node replicates.
    replicated_slices: usize,
    pulls: Pulls,
}

impl Streaming {
    /// Starts the streaming task of this core. Returns `None` if this node has nothing to stream. `streamed` is the
    /// progress that an earlier process has saved.
    pub(super) fn start(
        shards: &Shards,
        cluster: &ClusterState,
        streamed: &BTreeMap<u16, StreamProgress>,
        calls: &Rc<Calls<Reconfig>>,
    ) -> Option<Rc<Streaming>> {
        let placement = &cluster.members.placement;
        let member_table = &cluster.peers.member_table;
        placement.next.as_ref().and(member_table.own_member())?;
        let transfers = placement.transfers().into_iter().filter(|transfer| transfer.from == cluster.members.config.me);
        let transfers: Vec<_> = transfers
            .map(|transfer| {
                let name = member_table.name(transfer.to).to_owned();
                (transfer, name)
            })
            .collect();
        let slices: Slices = transfers.iter().flat_map(|(transfer, _)| transfer.slices.iter()).collect();
        if slices.is_empty() {
            return None;
        }
        let own = shards.owners.shards_of(shards.rt.core());
        let streaming = Rc::new(Streaming {
            transfer: Transfer::new(shards, placement.number),
            partitioner: shards.partitioner(),
            shard_count: shards.owners.shards(),
            calls: Rc::clone(calls),
            paxos_slices: slices.iter().filter(|slice| placement.has_old_majority(*slice)).collect(),
            old_replicas: OldReplicas::new(shards, &cluster.members, &slices),
            slices,
            transfers,
            move_rate: cluster.members.config.reconfig.move_rate,
            sharing_cores: Cell::new(shards.owners.cores()),
            progress: RefCell::new(
                own.clone().map(|shard| (shard, streamed.get(&shard).cloned().unwrap_or_default())).collect(),
            ),
            history_positions: RefCell::default(),
            replicated_slices: placement.slices_of(cluster.members.config.me).len(),
            pulls: Pulls::new(member_table.joiners(), cluster.members.config.pull_rate()),
        });
        let task = Rc::clone(&streaming);
        shards.rt.spawn(async move {
            task.stream_shards(own).await;
        });
        Some(streaming)
    }

    pub(super) fn progress(&self) -> BTreeMap<u16, StreamProgress> {
        self.progress.borrow().clone()
    }

    /// Estimates how many bytes of tables, memtables and history the scans of this core's shards have passed.
    pub(super) fn scanned_bytes(&self, shards: &Shards) -> u64 {
        let mut scanned = 0;
        for (shard_index, store) in shards.open() {
            let shard = shards.first() + shard_index as u16;
            let progress = &self.progress.borrow()[&shard];
            let stats = store.stats();
            let row_bytes = stats.table_bytes + stats.memtable_bytes;
            let history_bytes = store.history.bytes_after(&[]);
            scanned += if progress.is_done {
                row_bytes + history_bytes
            } else if let Some(position) = self.history_positions.borrow().get(&shard) {
                row_bytes + history_bytes - store.history.bytes_after(position)
            } else if let Some(share) = store.share_of_tables_up_to(&progress.after) {
                let pulled = self.pulls.share_of(shard);
                (row_bytes as f64 * (pulled + (1.0 - pulled) * share)) as u64
            } else {
                // A memtable has no index of sizes, but its rows are as large there as they are when they are sent.
                row_bytes.min(progress.bytes * self.replicated_slices as u64 / self.sent_slices() as u64)
            };
        }
        scanned
    }

    /// Returns the number of streamed slices, counted once for each receiver.
    fn sent_slices(&self) -> usize {
        self.transfers.iter().map(|(transfer, _)| transfer.slices.len()).sum()
    }

    /// True if this core needs a share of `MOVE_RATE`.
    pub(super) fn is_sending(&self) -> bool {
        !self.pulls.is_idle.get() && self.progress.borrow().values().any(|shard| !shard.is_done)
    }

    pub(super) fn share_rate_among(&self, cores: usize) {
        self.sharing_cores.set(cores.max(1));
    }

    /// Returns this core's share of a rate of the node.
    fn share_of_rate(&self, bytes_per_second: u64) -> u64 {
        (bytes_per_second / self.sharing_cores.get() as u64).max(1)
    }

    /// Returns the size of the next page, which holds at most the bytes of one second.
    fn page_bytes(&self, bytes_max: usize) -> usize {
        self.share_of_rate(self.move_rate).min(bytes_max as u64) as usize
    }

    /// Gets the store of one of this core's shards from the event loop.
    async fn store(&self, shard: u16) -> Result<Rc<Store>, String> {
        let store = self.calls.call(move |(_, parts)| {
            let is_complete = parts.cluster.members.bootstrap.incomplete_slices().is_none();
            parts.shards.local(shard).filter(|_| is_complete).cloned()
        });
        store.await.ok_or_else(|| "the local replica is incomplete".to_owned())
    }

    /// Streams this core's shards, starting from their saved progress. Returns `None` if the streaming was stopped.
    async fn stream_shards(&self, shards: Range<u16>) -> Option<()> {
        // A receiver may need pages of several shards at once, and again those of a finished one after its crash.
        for shard in shards.clone() {
            if !self.progress.borrow()[&shard].is_done {
                self.wait_for_open_promises(shard).await?;
                self.send_grace(shard).await?;
            }
            self.pulls.offered.borrow_mut().insert(shard);
        }
        for (shard, remainder) in self.wait_for_pulls(shards).await? {
            if !remainder.receivers.is_empty() {
                self.push_rows(shard, remainder).await?;
            }
            self.stream_history(shard).await?;
            self.progress.borrow_mut().entry(shard).or_default().is_done = true;
            self.calls.push(|(reconfig, _)| reconfig.poll_soon());
        }
        Some(())
    }

    /// Sends the current rows of a shard that have not been pulled.
    async fn push_rows(&self, shard: u16, remainder: Remainder) -> Option<()> {
        let after = remainder.after.max(self.progress.borrow()[&shard].after.clone());
        let mut range = ScanRange {
            after: (!after.is_empty()).then(|| after.into()),
            with_tombstones: true,
            is_background: true,
            slices: Some(Box::new(self.slices.clone())),
            ..ScanRange::default()
        };
        loop {
            let began = self.transfer.rt.now();
            let read = async || {
                let page = self.store(shard).await?.scan_page(&range, PAGE_ROWS, self.page_bytes(PAGE_BYTES)).await;
                page.map_err(|error| {
                    self.transfer.logger.unreadable(&error);
                    format!("part of shard {shard} cannot be read")
                })
            };
            let Page { rows, resume, .. } = self.transfer.retry(read).await?;
            let bytes = self.send(&rows, |node| remainder.receivers.contains(&node)).await?;
            if let Some(key) = &resume {
                self.progress.borrow_mut().entry(shard).or_default().after = saved_key(key);
            }
            range.after = resume;
            self.finish_page(shard, began, bytes).await;
            if range.after.is_none() {
                return Some(());
            }
        }
    }

    /// Counts the bytes of a page, and pauses for the duty cycle or, if that takes longer, for the rate limit.
    async fn finish_page(&self, shard: u16, began: Instant, bytes: u64) {
        self.progress.borrow_mut().entry(shard).or_default().bytes += bytes;
        let took = self.transfer.rt.now().since(began);
        let allowed = Duration::from_secs_f64(bytes as f64 / self.share_of_rate(self.move_rate) as f64);
        self.transfer.rt.sleep(TRANSFER_DUTY_CYCLE.pause_after(took).max(allowed.saturating_sub(took))).await;
    }

    /// Streams the displaced rows of a shard. Even a shard without history sends the last page, from which its
    /// receivers learn that they lack the past.
    async fn stream_history(&self, shard: u16) -> Option<()> {
        let mut after = Vec::new();
        let own_since = loop {
            self.history_positions.borrow_mut().insert(shard, after.clone());
            let began = self.transfer.rt.now();
            let read = async || {
                let bytes_max = self.page_bytes(DISPLACED_PAGE_BYTES);
                let page = self.store(shard).await?.displaced_page(&self.slices, &after, bytes_max).await;
                page.map_err(|_| format!("part of the history of shard {shard} cannot be read"))
            };
            let page = self.transfer.retry(read).await?;
            let bytes = self.send_displaced_rows(&page).await?;
            self.finish_page(shard, began, bytes).await;
            match page.end {
                PageEnd::Resume(position) => after = position,
                PageEnd::Since(since) => break since,
            }
        };
        let sent = self.relay_past(shard, own_since).await?;
        for (transfer, name) in &self.transfers {
            let end = PageEnd::Since(self.old_replicas.sendable_past(transfer, &sent));
            let last = DisplacedPage { rows: Rows::default(), until_ms: Vec::new(), end };
            self.transfer.retry(async || self.send_displaced(transfer, name, &last).await).await?;
        }
        Some(())
    }

    /// Sends each receiver its rows of a page, and returns their bytes. It never passes on the end of the page, at
    /// which a receiver would give up the past that is still to come from other replicas.
    async fn send_displaced_rows(&self, page: &DisplacedPage) -> Option<u64> {
        let mut bytes = 0;
        for (transfer, name) in &self.transfers {
            let is_theirs = |key: &[u8]| transfer.slices.contains(self.partitioner.hash(key).slice());
            let mut theirs = page.filtered(|key| is_theirs(key) && !bugs::is_active(Bug::HistoryNotStreamed));
            theirs.end = PageEnd::Resume(END_POSITION.to_vec());
            if !theirs.rows.is_empty() {
                self.transfer.retry(async || self.send_displaced(transfer, name, &theirs).await).await?;
            }
            bytes += theirs.rows.byte_len() as u64;
        }
        Some(bytes)
    }

    async fn send_displaced(&self, transfer: &SliceTransfer, name: &str, page: &DisplacedPage) -> Result<(), String> {
        self.send_history(transfer, name, HistoryMessage::Keep(Box::new(page.clone()))).await
    }

    /// Names the shard's windows, so that a new member keeps the past even if its settings lack them.
    async fn send_grace(&self, shard: u16) -> Option<()> {
        let grace = self.transfer.retry(async || self.store(shard).await).await?.history.grace_for_receiver();
        if !grace.is_empty() {
            let message = HistoryMessage::Grace(Box::new(grace));
            for (transfer, name) in &self.transfers {
                self.transfer.retry(async || self.send_history(transfer, name, message.clone()).await).await?;
            }
        }
        Some(())
    }

    async fn send_history(&self, transfer: &SliceTransfer, name: &str, message: HistoryMessage) -> Result<(), String> {
        let node = transfer.to;
        let message = Message::History(message);
        let response = self.calls.call(move |(_, parts)| parts.cluster.peers.ask(node, None, &message)).await;
        match response.await {
            // Only a joining member takes a grace.
            PeerResponse::Refused(RefusalReason::Unsupported) => Ok(()),
            response => check_written(name, &response),
        }
    }

    /// Waits until each key with an open Paxos promise in the streamed slices has a row at or above the promised
    /// ballot.
    async fn wait_for_open_promises(&self, shard: u16) -> Option<()> {
        let store = self.transfer.retry(async || self.store(shard).await).await?;
        for (key, ballot) in store.acceptor.open_promises().into_iter().filter(|_| !bugs::is_active(Bug::PromisesLeft))
        {
            let hash = self.partitioner.hash(&key);
            let is_settled = async || match store.version_from_disk(&key, hash.whole_key()).await {
                Ok(Some(version)) if version >= ballot => Ok(()),
                // A fast round has withdrawn the promise.
                Ok(version) if store.acceptor.promised_above(&key, version.unwrap_or_default()).is_none() => Ok(()),
                _ => Err(Delay::Expected),
            };
            if self.paxos_slices.contains(hash.slice()) {
                self.transfer.retry(is_settled).await?;
            }
        }
        Some(())
    }

    /// Sends each chosen receiver its rows of a page, and retries until all are durable. Returns the number of bytes,
    /// or `None` if the streaming was stopped.
    async fn send(&self, rows: &Rows, is_receiver: impl Fn(NodeId) -> bool) -> Option<u64> {
        // A page that was read before the change was cancelled must not arrive after the fence of the next epoch.
        if self.transfer.is_stopped.get() {
            return None;
        }
        let slices: Vec<Slice> = rows.iter().map(|row| self.partitioner.hash(row.key).slice()).collect();
        let start_send = |node, rows: &Rc<Rows>| {
            let rows = Rc::clone(rows);
            self.calls.call(move |(_, parts)| parts.cluster.peers.ask_to_write(node, &rows))
        };
        // All first attempts begin before any is awaited, so that the receivers write at the same time.
        let mut bytes = 0;
        let mut in_flight = Vec::new();
        for (transfer, name) in self.transfers.iter().filter(|(transfer, _)| is_receiver(transfer.to)) {
            let theirs = rows.iter().zip(&slices).filter(|(_, slice)| transfer.slices.contains(**slice));
            let theirs: Rc<Rows> = Rc::new(theirs.map(|(row, _)| row).collect());
            bytes += theirs.byte_len() as u64;
            if !theirs.is_empty() {
                in_flight.push((transfer.to, name, Some(start_send(transfer.to, &theirs)), theirs));
            }
        }
        for (node, name, mut first_attempt, theirs) in in_flight {
            let attempt = async || {
                let response = first_attempt.take().unwrap_or_else(|| start_send(node, &theirs)).await;
                check_written(name, &response.await)
            };
            self.transfer.retry(attempt).await?;
        }
        Some(bytes)
    }
}

fn check_written(name: &str, response: &PeerResponse) -> Result<(), String> {
    match response {
        PeerResponse::Written => Ok(()),
        PeerResponse::Refused(why) => Err(format!("{name} refuses rows: {why:?}")),
        _ => Err(format!("{name} cannot be reached")),
    }
}
