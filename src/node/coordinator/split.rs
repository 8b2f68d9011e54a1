//! Splits a multi-row write that was grouped in one epoch and is executed in another, when its keys no longer share
//! their replicas. The parts are separate writes with one combined reply.

use std::collections::BTreeMap;

use super::write::WriteRequest;
use super::{Coordinator, Pending};
use crate::base::record::OwnedRow;
use crate::base::version::Version;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo};
use crate::node::messages::mesh::Reply;
use crate::node::shared::failure::Failure;

/// A write that was split, and waits for its parts.
pub(super) struct SplitWrite {
    client: ReplyTo,
    /// The number of parts that have not replied.
    parts_left: usize,
    /// The combined outcome of the parts that have replied.
    outcome: Option<Result<Version, Failure>>,
}

impl Coordinator {
    /// Returns the write if all its rows have the same replicas. Otherwise starts one write for each set of replicas,
    /// and returns `None`.
    pub(super) fn split_if_needed(&mut self, core: &mut Core, request: WriteRequest) -> Option<WriteRequest> {
        let placement = core.cluster.as_ref().map(|cluster| &cluster.members.placement);
        let Some(placement) = placement.filter(|placement| placement.number != request.epoch && request.rows.len() > 1)
        else {
            return Some(request);
        };
        let replicas_of =
            |row: &OwnedRow| placement.replica_signature(core.shards.partitioner().hash(&row.key).slice());
        let first = replicas_of(&request.rows[0]);
        if request.rows.iter().all(|row| replicas_of(row) == first) {
            return Some(request);
        }
        let mut parts: BTreeMap<_, Vec<OwnedRow>> = BTreeMap::new();
        for row in request.rows {
            parts.entry(replicas_of(&row)).or_default().push(row);
        }
        let epoch = placement.number;
        let split = SplitWrite { client: request.client, parts_left: parts.len(), outcome: None };
        let reply_to = CoordinatorTicket::Split(self.pending.insert(Pending::Split(Box::new(split)))).into();
        for rows in parts.into_values() {
            let part =
                WriteRequest::new(core.shards.partitioner(), reply_to, request.shard, rows, request.needed, epoch);
            self.coordinate_write(core, WriteRequest { until_ms: request.until_ms, ..part });
        }
        None
    }

    /// Handles the reply of one part, and replies to the client after the last one.
    pub(super) fn on_split_reply(&mut self, core: &mut Core, ticket: u64, reply: &Reply) {
        let (Some(Pending::Split(split)), Reply::Written(part)) = (self.pending.get_mut(ticket), reply) else {
            return;
        };
        let outcome = match (split.outcome, *part) {
            (None, part) | (Some(Ok(_)), part @ Ok(_)) => part,
            (Some(Err(one)), Err(other)) if !one.may_have_applied() && !other.may_have_applied() => Err(one),
            _ => Err(Failure::Undecided),
        };
        split.outcome = Some(outcome);
        split.parts_left -= 1;
        if split.parts_left == 0 {
            let client = split.client;
            self.pending.remove(ticket);
            self.reply(core, client, Reply::Written(outcome));
        }
    }
}
