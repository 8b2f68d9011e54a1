//! The local replica's part in moving history, and in fixing the time of a read on a standalone node.

use std::rc::Rc;

use super::Shards;
use crate::base::history::retention::Grace;
use crate::base::history::{DisplacedPage, DisplacedRequest, NEVER};
use crate::base::limits::DISPLACED_PAGE_BYTES;
use crate::base::version::Version;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CoreRequest, LocalRequest, Reply, VersionBound};
use crate::node::shared::failure::Failure;
use crate::node::shared::logging::Logger;
use crate::store::history::read::PastError;

impl Shards {
    /// Reads a page of displaced rows on the core that owns the shard. It is delivered later as a reply.
    pub(crate) fn read_displaced(&mut self, request: Box<DisplacedRequest>, reply_to: ReplyTo) {
        let Some(store) = self.local(request.shard).cloned() else {
            return match self.remote_owner(request.shard) {
                Ok(core) => self.send_request(core, reply_to, CoreRequest::Local(LocalRequest::Displaced(request))),
                Err(failure) => self.reply_soon(reply_to, Reply::Displaced(Err(failure))),
            };
        };
        let logger = self.logger.clone();
        let generation = Rc::clone(&self.generation);
        self.reply_later(reply_to, async move {
            let _held = generation;
            let page = store.displaced_page(&request.slices, &request.after, DISPLACED_PAGE_BYTES).await;
            Reply::Displaced(page.map(Box::new).map_err(|error| past_failure(&logger, &error)))
        });
    }

    /// Has all shards store their part of a streamed page. The outcome is delivered later as a reply.
    pub(crate) fn keep_displaced(&mut self, page: &DisplacedPage, reply_to: ReplyTo) -> Result<(), Failure> {
        self.ask_all_cores(reply_to, Reply::Applied(Ok(())), || LocalRequest::KeepDisplaced(Box::new(page.clone())))
    }

    pub(super) fn keep_displaced_here(&self, page: Box<DisplacedPage>, reply_to: ReplyTo) {
        self.open().for_each(|(_, store)| store.history.on_page_received());
        if !self.shared.has_history() {
            return self.reply_soon(reply_to, Reply::Applied(Ok(())));
        }
        let own = self.owners.shards_of(self.rt.core());
        let stores: Vec<_> = own.map(|shard| (shard, self.local(shard).cloned())).collect();
        let (partitioner, shards) = (self.partitioner(), self.owners.shards());
        let keep = async move {
            for (shard, store) in stores {
                let own = page.filtered(|key| partitioner.hash(key).shard(shards) == shard);
                store.ok_or(Failure::Closed)?.keep_displaced(&own, NEVER).await.map_err(|_| Failure::Busy)?;
            }
            Ok(())
        };
        self.reply_later(reply_to, async { Reply::Applied(keep.await) });
    }

    /// Has all shards of a joining node store the windows of a sender. The outcome is delivered later as a reply.
    pub(crate) fn adopt_grace(&mut self, grace: &Grace, reply_to: ReplyTo) -> Result<(), Failure> {
        self.ask_all_cores(reply_to, Reply::Applied(Ok(())), || LocalRequest::AdoptGrace(Box::new(grace.clone())))
    }

    pub(super) fn adopt_grace_here(&self, grace: &Grace, reply_to: ReplyTo) {
        let stores: Vec<_> = self.open().map(|(_, store)| Rc::clone(store)).collect();
        stores.iter().for_each(|store| store.history.adopt_grace(store, grace));
        self.reply_later(reply_to, async move {
            for store in stores {
                if store.history.save(&store).await.is_err() {
                    return Reply::Applied(Err(Failure::Busy));
                }
            }
            Reply::Applied(Ok(()))
        });
    }

    /// Advances the clocks of all cores past a version. The reply bounds all versions that they have assigned.
    pub(crate) fn advance_all_clocks(&mut self, past: Version, reply_to: ReplyTo) -> Result<(), Failure> {
        let initial = Reply::VersionBound(Ok(VersionBound::default()));
        self.ask_all_cores(reply_to, initial, || LocalRequest::AdvanceClock(past))
    }

    pub(super) fn advance_clock(&mut self, past: Version, reply_to: ReplyTo) {
        self.clock.observe(past);
        let stored = self.open().map(|(_, store)| store.newest_version());
        let version = Version { origin: u32::MAX, ..stored.fold(self.clock.current(), Version::max) };
        self.reply_soon(reply_to, Reply::VersionBound(Ok(VersionBound { version, bootstrapping: false })));
    }
}

pub(super) fn past_failure(logger: &Logger, error: &PastError) -> Failure {
    match error {
        &PastError::NotCovered { since_ms } => Failure::NoHistory { since_ms },
        PastError::Incomplete => Failure::Unreadable,
        PastError::Unreadable(error) => logger.unreadable(error),
    }
}
