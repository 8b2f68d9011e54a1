//! Splits a multi-row write that was grouped in one epoch and is executed in another, when its keys no longer share
//! their replicas. The parts are separate writes with one combined reply.

use std::collections::BTreeMap;

use super::write::Draft;
use super::{Router, Waiting};
use crate::base::hash::KeyHash;
use crate::base::record::OwnedRow;
use crate::base::slices::Slice;
use crate::base::version::Version;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Failure, Reply};

/// A write that was split, and waits for its parts.
pub(super) struct Split {
    client: Asker,
    /// The number of parts that have not replied.
    left: usize,
    /// The combined outcome of the parts that have replied.
    outcome: Option<Result<Version, Failure>>,
}

impl Router {
    /// Returns the write if all its rows have the same replicas. Otherwise starts one write for each set of replicas,
    /// and returns `None`.
    pub(super) fn unless_split(&mut self, draft: Draft) -> Option<Draft> {
        let layout = self.cluster.as_ref().map(|cluster| &cluster.members.layout);
        let Some(layout) =
            layout.filter(|layout| layout.number != draft.epoch && draft.rows.len() > 1)
        else {
            return Some(draft);
        };
        let placement = |row: &OwnedRow| layout.placement(Slice::of(KeyHash::of(&row.key).token()));
        let first = placement(&draft.rows[0]);
        if draft.rows.iter().all(|row| placement(row) == first) {
            return Some(draft);
        }
        let mut parts: BTreeMap<_, Vec<OwnedRow>> = BTreeMap::new();
        for row in draft.rows {
            parts.entry(placement(&row)).or_default().push(row);
        }
        let epoch = layout.number;
        let split = Split {
            client: draft.client,
            left: parts.len(),
            outcome: None,
        };
        let asker = Asker::Split(self.waiting.insert(Waiting::Split(Box::new(split))));
        for rows in parts.into_values() {
            self.write_for(asker, (draft.shard, draft.needed), rows, epoch);
        }
        None
    }

    /// Handles the reply of one part, and replies to the client after the last one.
    pub(super) fn on_split(&mut self, ticket: u64, reply: &Reply) {
        let (Some(Waiting::Split(split)), Reply::Written(part)) =
            (self.waiting.get_mut(ticket), reply)
        else {
            return;
        };
        let outcome = match (split.outcome, *part) {
            (None, part) | (Some(Ok(_)), part @ Ok(_)) => part,
            (Some(Err(one)), Err(other)) if !one.leaves_doubt() && !other.leaves_doubt() => {
                Err(one)
            }
            _ => Err(Failure::Undecided),
        };
        (split.outcome, split.left) = (Some(outcome), split.left - 1);
        if split.left == 0 {
            let client = split.client;
            self.waiting.remove(ticket);
            self.reply(client, Reply::Written(outcome));
        }
    }
}
