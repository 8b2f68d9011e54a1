//! Fetches the history of a shard that has lost rows, to a gap or with its disk, once it has the current ones again.
//!
//! All other replicas are asked, because each may have a row that only this one shared with it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use crate::base::history::{DisplacedRequest, PageEnd};
use crate::base::member::NodeId;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::transaction::registers::Registers;
use crate::node::peer::membership::Membership;
use crate::node::repair::range_repair::repair_sources;
use crate::node::shards::Shards;
use crate::store::Store;
use crate::wire::protocol::Message;
use crate::wire::protocol::history::HistoryMessage;

pub(super) struct Refill {
    store: Rc<Store>,
    plan: Plan,
    /// The number of sources that have sent everything.
    finished: usize,
    /// The position in the next source.
    after: Vec<u8>,
}

/// What a refill rests on. If any of it changes, the refill begins again.
#[derive(PartialEq, Eq)]
struct Plan {
    shard: u16,
    shard_count: u16,
    epoch: u64,
    lost_ms: u64,
    /// The members to ask, each with one of its shards.
    sources: VecDeque<(NodeId, u16)>,
}

impl Refill {
    /// Returns the refill of the first shard that needs one, which may continue `suspended`.
    pub(super) fn next(shards: &Shards, members: &Membership, suspended: &mut Option<Refill>) -> Option<Refill> {
        let needs_refill = |store: &Store| store.history.coverage().refill_before_ms().is_some();
        let (at, store) = shards.open().find(|(_, store)| needs_refill(store) && members.placement.next.is_none())?;
        let plan = Plan {
            shard: shards.first() + at as u16,
            shard_count: shards.owners.shards(),
            epoch: members.placement.number,
            lost_ms: store.history.coverage().refill_before_ms()?,
            sources: repair_sources(shards, members, at)?,
        };
        let resumed = suspended.take().filter(|refill| refill.plan == plan);
        Some(resumed.unwrap_or(Refill { store: Rc::clone(store), plan, finished: 0, after: Vec::new() }))
    }

    /// Returns the refill if it has been interrupted.
    pub(super) async fn run(mut self, registers: &Registers) -> Option<Refill> {
        let rt = &registers.rt;
        while self.finished < self.plan.sources.len() {
            let began = rt.now();
            if rt.stop().is_raised() || self.fetch_page(registers).await.is_none() {
                return Some(self);
            }
            // Clients keep at least half of both cores.
            rt.sleep(rt.now().since(began).clamp(Duration::from_micros(1), Duration::from_secs(1))).await;
        }
        self.store.history.update_coverage(|coverage| coverage.on_refilled(self.plan.lost_ms));
        None
    }

    async fn fetch_page(&mut self, registers: &Registers) -> Option<()> {
        let Plan { shard: own_shard, shard_count, epoch, lost_ms, .. } = self.plan;
        let (node, shard) = self.plan.sources[self.finished];
        let after = self.after.clone();
        let request = move |coordinator: &mut Coordinator| {
            let members = coordinator.replicas().members.filter(|members| members.placement.number == epoch)?;
            let request = Box::new(DisplacedRequest { shard, slices: members.shared_slices(node), after });
            Some(coordinator.request_from_peer(node, None, &Message::History(HistoryMessage::Request(request))))
        };
        let page = registers.call(request).await?.displaced().await.ok()?;
        let own = page.filtered(|key| self.store.partitioner().hash(key).shard(shard_count) == own_shard);
        self.store.keep_displaced(&own, lost_ms).await.ok()?;
        self.after = match own.end {
            PageEnd::Resume(position) => position,
            PageEnd::Since(_) => {
                self.finished += 1;
                Vec::new()
            }
        };
        Some(())
    }
}
