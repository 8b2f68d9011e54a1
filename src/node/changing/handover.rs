//! Hands the rows of this core's shards over to those who get them in this epoch.
//!
//! ```text
//!  each shard:  promises are settled ─▶ a page ─▶ to each receiver its rows ─▶ all on their disks ─▶ rest ─▶ next page ..
//! ```
//!
//! One walk serves all slices and receivers. Rows keep their versions, so what is sent twice changes nothing. Nothing
//! is passed over: a receiver that is down, or rows that cannot be read until other replicas have sent them, hold it
//! up.
//!
//! Promises do not travel. One that stands above its row may have a write on its way that nobody has seen. So the walk
//! begins only when a later round, which both lists take part in, has left a row above it (`Router::sweep_promises`).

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

/// A receiver applies a page in one go, which takes its core about a millisecond.
const PAGE_ROWS: usize = 1024;
const PAGE_BYTES: usize = 512 << 10;
/// Pause after a failure, doubled up to the last.
const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(1);
/// So much of the key that was reached is recorded. To go on from its beginning only sends some rows again.
const KEY_BYTES_KEPT: usize = 256;

pub(super) struct Handover {
    rt: Rt,
    logger: Logger,
    errands: Rc<Mailbox<Errand>>,
    /// With the names of their receivers.
    moves: Vec<(Move, String)>,
    slices: Slices,
    /// Those of them in which a round can be held.
    settled: Slices,
    bytes_per_second: u64,
    progress: RefCell<BTreeMap<u16, Progress>>,
    has_ended: Cell<bool>,
}

impl Handover {
    /// `None`: this node has nothing to hand over. `handed`: what an earlier process has done.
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

    /// Its epoch is over.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    /// Repeats `work` until it succeeds; `None`: the hand-over has ended first.
    async fn insist<T>(&self, mut work: impl AsyncFnMut() -> Result<T, String>) -> Option<T> {
        let mut pause = RETRY_MIN;
        while !self.has_ended.get() && !self.rt.stop().is_raised() {
            match work().await {
                Ok(done) => return Some(done),
                Err(why) if pause == RETRY_MAX && !why.is_empty() => {
                    let line = format!("the hand-over waits: {why}");
                    self.logger.warn_once_a_minute(&line, &line);
                }
                Err(_) => {}
            }
            self.rt.sleep(pause).await;
            pause = RETRY_MAX.min(2 * pause);
        }
        None
    }

    async fn store(&self, at: usize) -> Result<Rc<Store>, String> {
        let store = Awaited::new();
        self.errands.push(Errand::Store(at, Rc::clone(&store)));
        store
            .get()
            .await
            .ok_or_else(|| "this node's own copy is incomplete".to_owned())
    }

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
            // As long as the page took, so that clients have half of this core and of the receivers' at least.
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
                // It takes seconds as a rule.
                _ => Err(String::new()),
            };
            if self.settled.contains(Slice::of(hash.token())) {
                self.insist(is_settled).await?;
            }
        }
        Some(())
    }

    /// Returns how many bytes that were, once all are on stable storage.
    async fn send(&self, rows: &Rows) -> Option<u64> {
        // A page that was read before a cancel must not arrive behind the door of the next epoch.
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
