//! The sender's part when a member that has joined empty pulls its rows (`reconfig::pulling`): it serves the pages, and
//! asks the receivers what is left to push.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::Streaming;
use crate::base::bugs::{self, Bug};
use crate::base::hash::partitioner::overlapping_shards;
use crate::base::member::NodeId;
use crate::base::scan::{Page, ScanRange};
use crate::base::time::{DutyCycle, Instant};
use crate::cluster::placement::SliceTransfer;
use crate::node::peer::link::state::PeerResponse;
use crate::node::reconfig::transfer::{PAGE_BYTES, PAGE_ROWS};
use crate::node::shared::failure::Failure;
use crate::node::shared::task::TRANSFER_DUTY_CYCLE;
use crate::rt::semaphore::Semaphore;
use crate::wire::protocol::RefusalReason;
use crate::wire::protocol::moving::{MoveRequest, Pull, PullStatus, ShardOf};

/// How often the receivers are asked for their progress. A long pause looks for the end of the epoch as often.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A core is idle if no page has been requested for this long since one was allowed.
const IDLE_AFTER: Duration = Duration::from_millis(100);
/// A scan reads ahead, so its time leaves out most of the time for which it keeps a slow disk from clients.
const SLOW_DISK_DUTY_CYCLE: DutyCycle = DutyCycle { pause_per_work: 20, ..TRANSFER_DUTY_CYCLE };

/// The state of the pulls from one core.
pub(super) struct Pulls {
    /// The receivers that join in this epoch.
    joiners: Vec<NodeId>,
    /// `MOVE_RATE`, if it is set.
    rate: Option<u64>,
    /// The shards whose open promises have been closed, so that their rows may be read.
    pub offered: RefCell<BTreeSet<u16>>,
    /// For each shard, the share of all that it must send which has been pulled.
    shares: RefCell<BTreeMap<u16, f64>>,
    /// Pages are read one at a time.
    turn: Semaphore,
    next_page_at: Cell<Instant>,
    /// True while the receivers are busy with the shards of other cores, which then get this one's share of the rate.
    pub is_idle: Cell<bool>,
}

/// The rows of a shard that no receiver pulls.
#[derive(Default)]
pub(super) struct Remainder {
    pub receivers: Vec<NodeId>,
    /// All of them have the rows up to this key.
    pub after: Vec<u8>,
}

impl Pulls {
    pub(super) fn new(joiners: Vec<NodeId>, rate: Option<u64>) -> Pulls {
        let (offered, shares, next_page_at, is_idle) = Default::default();
        Pulls { joiners, rate, offered, shares, turn: Semaphore::new(1), next_page_at, is_idle }
    }

    pub(super) fn share_of(&self, shard: u16) -> f64 {
        self.shares.borrow().get(&shard).copied().unwrap_or(0.0)
    }
}

impl Remainder {
    fn add(&mut self, receiver: NodeId, after: Vec<u8>) {
        if self.receivers.is_empty() || after < self.after {
            self.after = after;
        }
        self.receivers.push(receiver);
    }
}

impl Streaming {
    /// Reads a page of one of this core's shards for a receiver, after the pause that the previous page has earned.
    pub(in crate::node::reconfig) async fn read_for_pull(&self, shard: u16, pull: Pull) -> Result<Page, Failure> {
        let Streaming { transfer, pulls, .. } = self;
        if !pulls.offered.borrow().contains(&shard) {
            return Err(Failure::Busy);
        }
        self.set_idle(false);
        let _turn = pulls.turn.acquire(1).await;
        while transfer.rt.now() < pulls.next_page_at.get() && !transfer.is_over() {
            transfer.rt.sleep(pulls.next_page_at.get().since(transfer.rt.now()).min(POLL_INTERVAL)).await;
        }
        let store = self.store(shard).await.map_err(|_| Failure::Busy)?;
        let began = transfer.rt.now();
        let range = ScanRange {
            after: (!pull.after.is_empty()).then(|| pull.after.into()),
            with_tombstones: true,
            is_background: true,
            slices: Some(Box::new(pull.slices)),
            ..ScanRange::default()
        };
        let rate = pulls.rate.map_or(u64::MAX, |rate| self.share_of_rate(rate));
        let bytes_max = rate.min(pull.bytes_max.into()).min(PAGE_BYTES as u64) as usize;
        let page = store.scan_page(&range, PAGE_ROWS, bytes_max).await;
        let mut page = page.map_err(|error| transfer.logger.unreadable(&error))?;
        // The cleanup of the next epoch may have removed rows while they were read.
        if transfer.is_over() {
            return Err(Failure::Closed);
        }
        if !self.shard_count.is_multiple_of(pull.part.shards) {
            let is_theirs = |key: &[u8]| self.partitioner.hash(key).shard(pull.part.shards) == pull.part.shard;
            page.rows = page.rows.iter().filter(|row| is_theirs(row.key)).collect();
        }
        if bugs::is_active(Bug::PulledRowRepeated) {
            page.rows = page.rows.iter().chain(page.rows.get(0)).collect();
        }
        let bytes = page.rows.byte_len() as u64;
        self.progress.borrow_mut().entry(shard).or_default().bytes += bytes;
        let now = transfer.rt.now();
        let duty_cycle = if transfer.rt.disk().is_slow() { SLOW_DISK_DUTY_CYCLE } else { TRANSFER_DUTY_CYCLE };
        let pause = if transfer.has_clients() { duty_cycle.pause_after(now.since(began)) } else { Duration::ZERO };
        pulls.next_page_at.set((now + pause).max(began + Duration::from_secs_f64(bytes as f64 / rate as f64)));
        Ok(page)
    }

    /// Waits until no receiver pulls from these shards any more, and returns what is left of each unfinished one.
    pub(super) async fn wait_for_pulls(&self, shards: Range<u16>) -> Option<BTreeMap<u16, Remainder>> {
        let mut waiting: BTreeSet<u16> = shards.filter(|shard| !self.progress.borrow()[shard].is_done).collect();
        let mut remainders = BTreeMap::new();
        loop {
            for shard in waiting.clone() {
                if let Some(remainder) = self.transfer.retry(async || self.find_remainder(shard).await).await? {
                    remainders.insert(shard, remainder);
                    waiting.remove(&shard);
                }
            }
            let is_overdue = self.transfer.rt.now() > self.pulls.next_page_at.get() + IDLE_AFTER;
            self.set_idle(is_overdue && !waiting.is_empty());
            if waiting.is_empty() {
                return Some(remainders);
            }
            self.transfer.rt.sleep(POLL_INTERVAL).await;
        }
    }

    fn set_idle(&self, is_idle: bool) {
        if self.pulls.is_idle.replace(is_idle) != is_idle {
            self.calls.push(|(reconfig, _)| reconfig.poll_soon());
        }
    }

    /// Asks the receivers of a shard for their progress. Returns `None` while any of them pulls.
    async fn find_remainder(&self, shard: u16) -> Result<Option<Remainder>, String> {
        let store = self.store(shard).await?;
        let mut remainder = Remainder::default();
        let mut is_pulled = false;
        let mut share = 0.0;
        for (transfer, name) in &self.transfers {
            if !self.pulls.joiners.contains(&transfer.to) {
                remainder.add(transfer.to, Vec::new());
                continue;
            }
            for (part, status) in self.ask_receiver(shard, transfer, name).await? {
                let weight = overlap(ShardOf { shard, shards: self.shard_count }, part) * transfer.slices.len() as f64
                    / self.sent_slices() as f64;
                match status {
                    PullStatus::Done => share += weight,
                    PullStatus::Declined(after) => remainder.add(transfer.to, after),
                    PullStatus::Pulling(after) => {
                        is_pulled = true;
                        share += weight * store.share_of_tables_up_to(&after).unwrap_or(0.0);
                    }
                }
            }
        }
        self.pulls.shares.borrow_mut().insert(shard, share.min(1.0));
        Ok((!is_pulled).then_some(remainder))
    }

    /// Returns the status of each shard of a receiver that gets rows from `shard`.
    async fn ask_receiver(
        &self,
        shard: u16,
        transfer: &SliceTransfer,
        name: &str,
    ) -> Result<Vec<(ShardOf, PullStatus)>, String> {
        let node = transfer.to;
        let unreachable = || format!("{name} cannot be reached");
        let shards = self.calls.call(move |(_, parts)| parts.cluster.peers.shards(node)).await;
        if shards == 0 {
            return Err(unreachable());
        }
        let mut statuses = Vec::new();
        for theirs in overlapping_shards(shard, self.shard_count, shards) {
            let part = ShardOf { shard: theirs, shards };
            let request = MoveRequest { epoch: self.transfer.epoch, shard: part, pull: None };
            let response = self.calls.call(move |(_, parts)| parts.cluster.peers.ask_shard(node, request)).await;
            let status = match response.await {
                PeerResponse::PullStatus(status) => status,
                // The receiver has yet to raise its fence.
                PeerResponse::Refused(RefusalReason::Busy) => PullStatus::Pulling(Vec::new()),
                PeerResponse::Refused(why) => return Err(format!("{name} refuses rows: {why:?}")),
                _ => return Err(unreachable()),
            };
            statuses.push((part, status));
        }
        Ok(statuses)
    }
}

/// Returns the share of the keys of one shard that belong to a shard of another node.
fn overlap(ours: ShardOf, theirs: ShardOf) -> f64 {
    let start = |of: ShardOf| f64::from(of.shard) / f64::from(of.shards);
    let end = |of: ShardOf| f64::from(of.shard + 1) / f64::from(of.shards);
    (end(ours).min(end(theirs)) - start(ours).max(start(theirs))) * f64::from(ours.shards)
}
