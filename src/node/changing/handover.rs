//! Streams the rows of this core's shards to their new replicas in a joint epoch.
//!
//! The shards are streamed one after the other. For each page of a shard, every receiver is sent the rows of its
//! slices. When all have made them durable, the task pauses to limit the rate, and then reads the next page.
//!
//! One scan of a shard serves all slices and receivers. Rows keep their versions, so sending a row twice changes
//! nothing. Nothing is skipped: streaming waits for a receiver that is down, and for unreadable rows until other
//! replicas have restored them.
//!
//! Paxos promises are not streamed. A promise above its key's row may belong to a write that is still in flight and
//! that no node has seen. The scan therefore begins only when a later round, with quorums in both configurations, has
//! stored a row above each such promise (`Router::sweep_promises`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::errand::{Awaited, Errand};
use crate::base::hash::KeyHash;
use crate::base::planted::{self, Bug};
use crate::base::rows::Rows;
use crate::base::slices::{Slice, Slices};
use crate::cluster::layout::Move;
use crate::node::journal::Logger;
use crate::node::mailbox::Mailbox;
use crate::node::peer::links::Heard;
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::node::stage::Progress;
use crate::rt::Rt;
use crate::store::{Page, ScanRange, Store};

/// The maximum number of rows in a page. A receiver applies a page in one step, which takes its core about a
/// millisecond.
const PAGE_ROWS: usize = 1024;
const PAGE_BYTES: usize = 512 << 10;
/// The delay before the first retry after a failure. It doubles with each failure, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// Only this many bytes of the last streamed key are saved as progress. Resuming from such a prefix only sends some
/// rows again.
const KEY_BYTES_KEPT: usize = 256;

/// The streaming of one core's shards in one epoch.
pub(super) struct Handover {
    rt: Rt,
    logger: Logger,
    errands: Rc<Mailbox<Errand>>,
    /// The transfers that this node sends, each with the name of its receiver.
    moves: Vec<(Move, String)>,
    /// The slices of all transfers together.
    slices: Slices,
    /// The streamed slices that still have a majority of their old replicas, so that a Paxos round can succeed. Only
    /// their open promises are waited for.
    settled: Slices,
    /// This core's share of `MOVE_RATE`.
    bytes_per_second: u64,
    progress: RefCell<BTreeMap<u16, Progress>>,
    has_ended: Cell<bool>,
}

impl Handover {
    /// Starts the streaming task of this core. Returns `None` if this node has nothing to stream. `handed` is the
    /// progress that an earlier process has saved.
    pub(super) fn start(
        shards: &Shards,
        members: &Membership,
        handed: &BTreeMap<u16, Progress>,
        errands: &Rc<Mailbox<Errand>>,
    ) -> Option<Rc<Handover>> {
        let (layout, roster) = (&members.layout, &members.peers.roster);
        layout.next.as_ref().and(roster.own_seat())?;
        let moves = layout
            .moves()
            .into_iter()
            .filter(|it| it.from == members.config.me);
        let moves: Vec<_> = moves
            .map(|it| {
                let name = roster.name(it.to).to_owned();
                (it, name)
            })
            .collect();
        let slices: Slices = moves.iter().flat_map(|(it, _)| it.slices.iter()).collect();
        if slices.is_empty() {
            return None;
        }
        let own = shards.owners.shards_of(shards.rt.core());
        let handover = Rc::new(Handover {
            rt: shards.rt.clone(),
            logger: shards.logger.clone(),
            errands: Rc::clone(errands),
            settled: slices
                .iter()
                .filter(|slice| layout.has_old_majority(*slice))
                .collect(),
            slices,
            moves,
            bytes_per_second: (members.config.changes.move_rate / shards.owners.cores() as u64)
                .max(1),
            progress: RefCell::new(
                own.clone()
                    .map(|shard| (shard, handed.get(&shard).cloned().unwrap_or_default()))
                    .collect(),
            ),
            has_ended: Cell::new(false),
        });
        let task = Rc::clone(&handover);
        shards.rt.spawn(async move {
            for (at, shard) in own.enumerate() {
                task.walk(at, shard).await;
            }
        });
        Some(handover)
    }

    pub(super) fn progress(&self) -> BTreeMap<u16, Progress> {
        self.progress.borrow().clone()
    }

    /// Stops the streaming, because its epoch has ended.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    /// Retries `work` with exponential backoff until it succeeds. Returns `None` if the streaming is stopped or the
    /// node shuts down first. Errors with an empty text are not logged.
    async fn insist<T>(&self, mut work: impl AsyncFnMut() -> Result<T, String>) -> Option<T> {
        let mut pause = RETRY_MIN;
        while !self.has_ended.get() && !self.rt.stop().is_raised() {
            match work().await {
                Ok(done) => return Some(done),
                Err(why) if pause == RETRY_MAX && !why.is_empty() => {
                    let line = format!("streaming to the new replicas is waiting: {why}");
                    self.logger.warn_once_a_minute(&line, &line);
                }
                Err(_) => {}
            }
            self.rt.sleep(pause).await;
            pause = RETRY_MAX.min(2 * pause);
        }
        None
    }

    /// Gets the store of the shard with index `at` on this core from the event loop.
    async fn store(&self, at: usize) -> Result<Rc<Store>, String> {
        let store = Awaited::new();
        self.errands.push(Errand::Store(at, Rc::clone(&store)));
        store
            .get()
            .await
            .ok_or_else(|| "the local replica is incomplete".to_owned())
    }

    /// Streams one shard, starting from its saved progress. Returns `None` if the shard was already finished or the
    /// streaming was stopped.
    async fn walk(&self, at: usize, shard: u16) -> Option<()> {
        let mut progress = self
            .progress
            .borrow()
            .get(&shard)
            .cloned()
            .filter(|it| !it.is_done)?;
        self.settle_promises(at).await?;
        let mut range = ScanRange {
            after: (!progress.after.is_empty()).then(|| progress.after.clone().into()),
            dead: true,
            apart: true,
            slices: Some(Box::new(self.slices.clone())),
            ..ScanRange::default()
        };
        let page_bytes = self.bytes_per_second.clamp(1, PAGE_BYTES as u64) as usize;
        while !progress.is_done {
            let began = self.rt.now();
            let read = async || {
                let page = self
                    .store(at)
                    .await?
                    .scan(&range, PAGE_ROWS, page_bytes)
                    .await;
                page.map_err(|error| {
                    self.logger.unreadable(&error);
                    format!("part of shard {shard} cannot be read")
                })
            };
            let Page { rows, resume } = self.insist(read).await?;
            let bytes = self.send(&rows).await?;
            progress.bytes += bytes;
            progress.is_done = resume.is_none();
            progress.after = resume
                .iter()
                .flat_map(|key| key.iter().take(KEY_BYTES_KEPT).copied())
                .collect();
            range.after = resume;
            self.progress.borrow_mut().insert(shard, progress.clone());
            // Pause at least as long as the page took, so that clients get at least half of this core and of the
            // receivers' cores. Pause longer if the rate limit requires it.
            let took = self
                .rt
                .now()
                .since(began)
                .clamp(Duration::from_micros(1), RETRY_MAX);
            let allowed = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
            self.rt.sleep(took.max(allowed.saturating_sub(took))).await;
        }
        self.errands.push(Errand::Look);
        Some(())
    }

    /// Waits until each key with an open Paxos promise in the streamed slices has a row at or above the promised
    /// ballot.
    async fn settle_promises(&self, at: usize) -> Option<()> {
        let store = self.insist(async || self.store(at).await).await?;
        for (key, ballot) in store
            .promises_open()
            .into_iter()
            .filter(|_| !planted::is(Bug::PromisesLeft))
        {
            let hash = KeyHash::of(&key);
            let is_settled = async || match store.get_from_disk(&key, hash).await {
                Ok(Some(row)) if row.version >= ballot => Ok(()),
                // Waiting for some seconds is normal here, so nothing is logged.
                _ => Err(String::new()),
            };
            if self.settled.contains(Slice::of(hash.token())) {
                self.insist(is_settled).await?;
            }
        }
        Some(())
    }

    /// Sends each receiver its rows of a page, and retries until all are durable. Returns the number of bytes, or
    /// `None` if the streaming was stopped.
    async fn send(&self, rows: &Rows) -> Option<u64> {
        // A page that was read before the change was cancelled must not arrive after the fence of the next epoch.
        (!self.has_ended.get()).then_some(())?;
        let slices: Vec<Slice> = rows
            .iter()
            .map(|row| Slice::of(KeyHash::of(row.key).token()))
            .collect();
        let bytes = Cell::new(0);
        let begin = |it: &Move| {
            let theirs = rows
                .iter()
                .zip(&slices)
                .filter(|(_, slice)| it.slices.contains(**slice));
            let (theirs, heard): (Rows, _) = (theirs.map(|(row, _)| row).collect(), Awaited::new());
            bytes.update(|bytes| bytes + theirs.byte_len() as u64);
            match theirs.is_empty() {
                true => heard.set(Heard::Written),
                false => self
                    .errands
                    .push(Errand::Rows(it.to, theirs, Rc::clone(&heard))),
            }
            heard
        };
        let begun: Vec<_> = self.moves.iter().map(|(it, _)| Some(begin(it))).collect();
        let bytes = bytes.get();
        for ((it, name), mut heard) in self.moves.iter().zip(begun) {
            self.insist(
                async || match heard.take().unwrap_or_else(|| begin(it)).get().await {
                    Heard::Written => Ok(()),
                    Heard::Refused(why) => Err(format!("{name} refuses rows: {why:?}")),
                    _ => Err(format!("{name} cannot be reached")),
                },
            )
            .await?;
        }
        Some(bytes)
    }
}
