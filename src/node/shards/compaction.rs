//! Starts the manual compaction of all shards of the node, and collects its status.

use super::Shards;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{LocalRequest, Reply};
use crate::node::shared::failure::Failure;
use crate::store::compaction::manual::CompactionStatus;

impl Shards {
    /// Asks every core for the status of its manual compaction, after starting one if `starts` is true. The sum is
    /// delivered later as a reply.
    pub(crate) fn request_compaction(&mut self, starts: bool, reply_to: ReplyTo) -> Result<(), Failure> {
        self.ask_all_cores(reply_to, Reply::Compaction(Box::default()), || LocalRequest::Compaction { starts })
    }

    /// Does this core's part of [`Shards::request_compaction`].
    pub(super) fn serve_compaction(&self, starts: bool, reply_to: ReplyTo) {
        let damaged = self.closed().next();
        let mut status = CompactionStatus {
            failure: damaged.map(|(_, damage)| format!("a shard is damaged: {}", damage.why)),
            ..CompactionStatus::default()
        };
        for (_, store) in self.open() {
            if starts {
                store.manual_compaction.start(store);
            }
            status.add(store.manual_compaction.status(store));
        }
        self.reply_soon(reply_to, Reply::Compaction(Box::new(status)));
    }
}
