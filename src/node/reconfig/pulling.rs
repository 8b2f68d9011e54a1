//! Fills this core's shards in a joint epoch, if the node has joined empty (docs/decisions/0078-pulled-rows.md).
//!
//! The shards are filled one after the other. Each pulls pages from all its senders, merges them (`sources`), and
//! writes the result as tables, which are installed in pieces (`store::compaction::ingestion`). The senders ask how far
//! it has come. They wait while it pulls, and push the remaining rows if it declines to go on.

mod sources;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use self::sources::{Sender, Sources};
use super::Reconfig;
use super::transfer::{Delay, PAGE_BYTES, PAGE_ROWS, Transfer, saved_key};
use crate::base::bugs::{self, Bug};
use crate::base::rows::Rows;
use crate::data_dir::epoch_file::StreamProgress;
use crate::node::core::ClusterState;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{PromiseCheck, Reply};
use crate::node::shards::Shards;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::node::shared::task::Calls;
use crate::store::compaction::ingestion::{Ingestion, IngestionError, Piece, StoredRows, check_space};
use crate::wire::protocol::moving::{PullStatus, ShardOf};

/// The filling of one core's shards in one epoch.
pub(super) struct Pulling {
    pub transfer: Transfer,
    calls: Rc<Calls<Reconfig>>,
    senders: Vec<Sender>,
    /// The number of shards of this node.
    shard_count: u16,
    /// The memory for the pages of one shard's senders.
    memory_bytes: usize,
    /// What is durable. Core 0 saves it in `EPOCH`.
    progress: RefCell<BTreeMap<u16, StreamProgress>>,
    /// What the senders are told.
    statuses: RefCell<BTreeMap<u16, PullStatus>>,
}

/// The reason why an attempt to fill a shard has ended early.
enum Interruption {
    /// Another attempt resumes after the last piece.
    Failed(String),
    /// The senders must push the rest.
    Declined(String),
    /// The epoch has ended, or the node shuts down.
    Over,
}

impl From<IngestionError> for Interruption {
    fn from(error: IngestionError) -> Interruption {
        match error {
            IngestionError::Full | IngestionError::Failed(_) => Interruption::Failed(error.to_string()),
            IngestionError::Impossible(why) => Interruption::Declined(why.to_owned()),
            IngestionError::Cancelled => Interruption::Over,
        }
    }
}

impl Pulling {
    /// Starts the task of this core. Returns `None` unless the node has joined empty in this epoch, which `saved`
    /// records by having an entry for each shard.
    pub(super) fn start(
        shards: &Shards,
        cluster: &ClusterState,
        saved: &BTreeMap<u16, StreamProgress>,
        calls: &Rc<Calls<Reconfig>>,
    ) -> Option<Rc<Pulling>> {
        if !cluster.peers.member_table.is_joining() || saved.is_empty() {
            return None;
        }
        let own = shards.owners.shards_of(shards.rt.core());
        let progress: BTreeMap<u16, StreamProgress> =
            own.clone().map(|shard| (shard, saved.get(&shard).cloned().unwrap_or_default())).collect();
        let status_of = |saved: &StreamProgress| {
            if saved.is_done { PullStatus::Done } else { PullStatus::Pulling(saved.after.clone()) }
        };
        let memory_share = shards.rt.memory_pool().size() as usize / shards.owners.cores();
        let pulling = Rc::new(Pulling {
            transfer: Transfer::new(shards, cluster.members.placement.number),
            calls: Rc::clone(calls),
            senders: Sender::all(cluster),
            shard_count: shards.owners.shards(),
            memory_bytes: memory_share.min(shards.shared.tunables.pull_bytes_per_core_max),
            statuses: RefCell::new(progress.iter().map(|(shard, saved)| (*shard, status_of(saved))).collect()),
            progress: RefCell::new(progress),
        });
        let task = Rc::clone(&pulling);
        shards.rt.spawn(async move {
            for shard in own {
                task.fill_shard(shard).await;
            }
        });
        Some(pulling)
    }

    pub(super) fn progress(&self) -> BTreeMap<u16, StreamProgress> {
        self.progress.borrow().clone()
    }

    /// Returns the status of one of this core's shards.
    pub(super) fn status(&self, shard: u16) -> PullStatus {
        self.statuses.borrow()[&shard].clone()
    }

    fn durable_key(&self, shard: u16) -> Vec<u8> {
        self.progress.borrow()[&shard].after.clone()
    }

    /// Fills one shard, starting from its saved progress. Returns `None` if it was already filled or the epoch ends.
    async fn fill_shard(&self, shard: u16) -> Option<()> {
        let saved = self.progress.borrow().get(&shard).cloned().filter(|saved| !saved.is_done)?;
        let begin = async || {
            let store = self.calls.call(move |(_, parts)| parts.shards.local(shard).cloned()).await;
            let is_resumed = !saved.after.is_empty();
            let ingestion = store.and_then(|store| Ingestion::begin(&store, is_resumed, &self.transfer.is_stopped));
            ingestion.ok_or_else(|| format!("shard {shard} takes no rows"))
        };
        let ingestion = self.transfer.retry(begin).await?;
        let attempt = async || match ingestion.pace().drive(self.pull_pieces(&ingestion, shard)).await {
            Ok(()) => Ok(PullStatus::Done),
            Err(Interruption::Declined(why)) => {
                self.transfer.logger.info(&format!("shard {shard} gets its remaining rows as writes: {why}"));
                Ok(PullStatus::Declined(self.durable_key(shard)))
            }
            Err(Interruption::Failed(why)) => Err(Delay::Failed(why)),
            Err(Interruption::Over) => Err(Delay::Expected),
        };
        let status = self.transfer.retry(attempt).await?;
        self.progress.borrow_mut().entry(shard).or_default().is_done = status == PullStatus::Done;
        self.statuses.borrow_mut().insert(shard, status);
        self.calls.push(|(reconfig, _)| reconfig.poll_soon());
        Some(())
    }

    /// Pulls and installs all rows after the last durable key.
    async fn pull_pieces(&self, ingestion: &Ingestion, shard: u16) -> Result<(), Interruption> {
        // Without room, pages would be pulled in vain, and their senders would count them as progress.
        check_space(ingestion.store())?;
        let part = ShardOf { shard, shards: self.shard_count };
        let mut sources = Sources::open(self, part, self.durable_key(shard)).await?;
        let mut stored_rows = StoredRows::default();
        loop {
            let job = ingestion.job();
            let mut piece = Piece::new(&job);
            // The rows before an interruption are complete, so they are installed in any case.
            let has_more = self.fill_piece(ingestion, &mut piece, &mut sources, &mut stored_rows).await;
            let logged = self.write_to_log(shard, &mut piece).await;
            let last_key = saved_key(&piece.last_key);
            let bytes = piece.bytes;
            ingestion.install(piece).await?;
            logged?;
            if bytes > 0 {
                self.progress.borrow_mut().entry(shard).or_default().after = last_key;
                self.calls.push(move |(reconfig, parts)| {
                    parts.shards.counters.add(Metric::PulledBytes, bytes);
                    reconfig.poll_soon();
                });
            }
            if !has_more? {
                return Ok(());
            }
        }
    }

    /// Adds rows to a piece until it is full. Returns false if the senders have no more.
    async fn fill_piece(
        &self,
        ingestion: &Ingestion,
        piece: &mut Piece<'_>,
        sources: &mut Sources<'_>,
        stored_rows: &mut StoredRows,
    ) -> Result<bool, Interruption> {
        let shard = sources.part.shard;
        while !piece.is_full() {
            if sources.needs_page() {
                if !piece.last_key.is_empty() {
                    self.statuses.borrow_mut().insert(shard, PullStatus::Pulling(saved_key(&piece.last_key)));
                }
                sources.fetch_pages().await?;
            }
            let Some((newest, others)) = sources.next_key() else {
                return Ok(false);
            };
            if !(newest.entry.is_deletion() && bugs::is_active(Bug::MergeDropsTombstones)) {
                piece.add(stored_rows, newest, others).await?;
            }
            if piece.for_log.len() >= PAGE_ROWS || piece.for_log.byte_len() >= PAGE_BYTES {
                self.write_to_log(shard, piece).await?;
            }
            ingestion.pace().yield_if_due(|| !self.transfer.has_clients()).await;
        }
        Ok(true)
    }

    /// Makes the rows durable that a piece has set aside, a page at a time. They stay there unless that succeeds.
    async fn write_to_log(&self, shard: u16, piece: &mut Piece<'_>) -> Result<(), Interruption> {
        let mut page = Rows::default();
        for (at, row) in piece.for_log.iter().enumerate() {
            page.push(row);
            if page.byte_len() >= PAGE_BYTES || at + 1 == piece.for_log.len() {
                let rows = Rc::new(std::mem::take(&mut page));
                self.transfer.retry(async || self.write_page(shard, &rows).await).await.ok_or(Interruption::Over)?;
            }
        }
        piece.for_log = Rows::default();
        Ok(())
    }

    async fn write_page(&self, shard: u16, rows: &Rc<Rows>) -> Result<(), String> {
        let rows = Rc::clone(rows);
        let is_stopped = Rc::clone(&self.transfer.is_stopped);
        let reply = self.calls.call(move |(_, parts)| {
            let (ticket, reply) = parts.shards.task_requests.begin();
            let started = if is_stopped.get() {
                Err(Failure::Closed)
            } else {
                let rows = rows.iter().map(|row| (shard, row)).collect();
                parts.shards.apply_all(rows, PromiseCheck::Ignore, ReplyTo::Task(ticket))
            };
            if let Err(failure) = started {
                parts.shards.task_requests.finish(ticket, Reply::Applied(Err(failure)));
            }
            reply
        });
        match reply.await.await {
            Reply::Applied(Ok(())) => Ok(()),
            _ => Err(format!("shard {shard} refuses writes")),
        }
    }
}
