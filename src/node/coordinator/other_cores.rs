//! Starts the reads and writes that another core has sent in a batch. They take the same path as those of this core.

use super::Coordinator;
use super::read::ReadOptions;
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::node::core::Core;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::Reply;
use crate::node::messages::request_batch::{Batched, RequestBatch};

impl Coordinator {
    /// Starts the requests in a batch of core number `from`, in their order, and returns the batch.
    pub(crate) fn on_batch(&mut self, core: &mut Core, from: usize, mut batch: Box<RequestBatch>) {
        let RequestBatch { requests, answers, .. } = &mut *batch;
        let prefetches = requests.as_slice().len() > 1 && core.shards.is_worth_prefetching();
        for chunk in requests.as_slice().chunks(PREFETCH_KEYS_MAX) {
            if prefetches {
                core.shards.prefetch(chunk.iter().filter(|request| request.is_read()).map(|read| requests.key(read)));
            }
            for request in chunk {
                match request.kind {
                    Batched::Read { client, hash, needed, after, is_memory_only, is_one_of_many } => {
                        let options = ReadOptions { needed, after, is_memory_only, is_one_of_many };
                        self.coordinate_read(core, (from, client), requests.key(request), hash, options, answers);
                    }
                    Batched::Write { ticket, shard, needed, epoch } => {
                        let reply_to = ReplyTo::Core { core: from, ticket };
                        let started = requests.with_rows(request, |rows| {
                            self.write_to_own_shard(core, reply_to, shard, rows, needed, epoch)
                        });
                        if let Err(failure) = started {
                            core.reply(reply_to, Reply::Written(Err(failure)));
                        }
                    }
                }
            }
        }
        self.send_multi_read(core, from);
        core.shards.return_batch(from, batch);
    }
}
