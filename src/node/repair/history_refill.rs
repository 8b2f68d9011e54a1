//! Fetches the history of a shard that has lost rows, to a gap or with its disk, once it has the current ones again.
//!
//! All other replicas are asked, because each may have a row that only this one shared with it.

use std::rc::Rc;
use std::time::Duration;

use super::sources::{Progress, Source, Sources};
use super::{RepairParts, RepairTask};
use crate::base::history::{DisplacedRequest, PageEnd};
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::task::TRANSFER_DUTY_CYCLE;
use crate::store::Store;
use crate::wire::protocol::Message;
use crate::wire::protocol::history::HistoryMessage;

/// How often a core looks for a shard that needs a refill.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

struct Refill {
    store: Rc<Store>,
    plan: Plan,
    progress: Progress,
}

/// What a refill rests on. If any of it changes, the refill begins again.
#[derive(PartialEq, Eq)]
struct Plan {
    shard: u16,
    shard_count: u16,
    lost_ms: u64,
    sources: Sources,
}

/// Refills the history of this core's shards, one at a time.
pub(super) async fn run(task: RepairTask) {
    let mut suspended: Option<Refill> = None;
    while !task.rt.stop().is_raised() {
        if let Some(next) = task.calls.call(Refill::next).await {
            let mut refill = suspended.take().filter(|earlier| earlier.plan == next.plan).unwrap_or(next);
            if refill.fetch_all(&task).await.is_none() {
                suspended = Some(refill);
            }
        }
        task.rt.sleep(CHECK_INTERVAL).await;
    }
}

impl Refill {
    /// Returns the refill of the first shard that needs one.
    fn next(core: &mut RepairParts<'_>) -> Option<Refill> {
        if !core.shards.shared.has_history() || core.cluster.members.placement.next.is_some() {
            return None;
        }
        let (at, store) =
            core.shards.open().find(|(_, store)| store.history.coverage().refill_before_ms().is_some())?;
        let plan = Plan {
            shard: core.shards.first() + at as u16,
            shard_count: core.shards.owners.shards(),
            lost_ms: store.history.coverage().refill_before_ms()?,
            sources: Sources::of(core, at)?,
        };
        Some(Refill { store: Rc::clone(store), plan, progress: Progress::default() })
    }

    /// Stores the pages of the remaining sources. Returns `None` if that is interrupted.
    async fn fetch_all(&mut self, task: &RepairTask) -> Option<()> {
        while let Some(&source) = self.plan.sources.list.get(self.progress.finished) {
            let began = task.rt.now();
            self.fetch_page(task, source).await?;
            task.rt.sleep(TRANSFER_DUTY_CYCLE.pause_after(task.rt.now().since(began))).await;
        }
        self.store.history.update_coverage(|coverage| coverage.on_refilled(self.plan.lost_ms));
        Some(())
    }

    async fn fetch_page(&mut self, task: &RepairTask, Source { node, shard }: Source) -> Option<()> {
        let Plan { shard: own_shard, shard_count, lost_ms, .. } = self.plan;
        let after = self.progress.after.clone().unwrap_or_default().into_vec();
        let response = task.ask(move |cluster| {
            let slices = cluster.members.shared_slices(node);
            let request = Box::new(DisplacedRequest { shard, slices, after });
            cluster.peers.ask(node, None, &Message::History(HistoryMessage::Request(request)))
        });
        let PeerResponse::Displaced(page) = response.await else {
            return None;
        };
        if task.placement().await != self.plan.sources.placement || task.rt.stop().is_raised() {
            return None;
        }
        let own = page.filtered(|key| self.store.partitioner().hash(key).shard(shard_count) == own_shard);
        self.store.keep_displaced(&own, lost_ms).await.ok()?;
        match own.end {
            PageEnd::Resume(position) => self.progress.advance(Some(position.into())),
            PageEnd::Since(_) => self.progress.advance(None),
        }
        Some(())
    }
}
