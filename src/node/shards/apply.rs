//! Stores rows that already have their versions: replicated writes, repairs and hints.

use super::{OnCommit, PendingOp, Shards};
use crate::base::bugs::{self, Bug};
use crate::base::record::{OwnedRow, Row};
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CoreRequest, LocalRequest, PromiseCheck, Reply, VersionBound};
use crate::node::shared::failure::Failure;

/// A request that was divided among several shards.
pub(super) struct Gather {
    reply_to: ReplyTo,
    /// The number of parts that have not replied.
    parts_left: usize,
    /// The combined reply of the parts that have replied.
    combined: Reply,
    /// The commit of a transaction, which is stored if all parts succeed.
    commit: Option<Box<OwnedRow>>,
}

impl Shards {
    /// Makes rows durable, with one record for each shard. After `Ok`, the outcome is delivered later as a reply.
    ///
    /// Hints may have several versions of a key. All are stored, oldest first, because history needs each of them.
    pub(crate) fn apply_all(
        &mut self,
        mut rows: Vec<(u16, Row<'_>)>,
        promise_check: PromiseCheck,
        reply_to: ReplyTo,
    ) -> Result<(), Failure> {
        if let [(shard, row)] = &rows[..] {
            return self.apply(*shard, std::slice::from_ref(row), promise_check, reply_to);
        }
        rows.sort_by_key(|(shard, row)| (*shard, row.key, row.entry.version));
        if bugs::is_active(Bug::OlderHintsDropped) {
            rows.reverse();
            rows.dedup_by_key(|(_, row)| row.key);
        }
        let parts = rows.chunk_by(|a, b| a.0 == b.0);
        let count = parts.clone().count();
        if count <= 1 {
            return match rows.first() {
                Some((shard, _)) => self.apply(*shard, &without_shards(&rows), promise_check, reply_to),
                None => {
                    self.mailbox.push((reply_to, Reply::Applied(Ok(()))));
                    Ok(())
                }
            };
        }
        let reply_to = self.gather(reply_to, count, Reply::Applied(Ok(())));
        for part in parts {
            if let Err(failure) = self.apply(part[0].0, &without_shards(part), promise_check, reply_to) {
                self.mailbox.push((reply_to, Reply::Applied(Err(failure))));
            }
        }
        Ok(())
    }

    /// Makes rows of one shard durable, on the core that owns it. After `Ok`, the outcome is delivered later as a
    /// reply.
    pub(crate) fn apply(
        &mut self,
        shard: u16,
        rows: &[Row<'_>],
        promise_check: PromiseCheck,
        reply_to: ReplyTo,
    ) -> Result<(), Failure> {
        if let Some(store) = self.local(shard) {
            let promised = (promise_check != PromiseCheck::Ignore).then(|| store.acceptor.promised_against(rows));
            let on_commit = promised.flatten().map_or(OnCommit::Applied, OnCommit::Preempted);
            // The next write to any of these keys gets its version on this core, and that version must be higher.
            for row in rows {
                self.observe(row.entry.version);
            }
            self.append_to_log(shard, rows, reply_to, on_commit)?;
            if let [row] = rows
                && row.entry.version.is_reserved()
            {
                self.on_fast_apply(shard, row, matches!(reply_to, ReplyTo::Coordinator(_)));
            }
            return Ok(());
        }
        let core = self.remote_owner(shard).map_err(|failure| match failure {
            // Nothing was written, so the coordinator must store a hint.
            Failure::Damaged(_) => Failure::Closed,
            other => other,
        })?;
        let rows = rows.iter().map(OwnedRow::of).collect();
        self.send_request(core, reply_to, CoreRequest::Local(LocalRequest::Apply { shard, rows, promise_check }));
        Ok(())
    }

    /// Returns an address that collects the given number of replies, combines them and passes the result on. The last
    /// argument is the initial value of the result.
    pub(super) fn gather(&mut self, reply_to: ReplyTo, parts_left: usize, combined: Reply) -> ReplyTo {
        ReplyTo::Gather(self.tickets.insert(PendingOp::Gather(Gather { reply_to, parts_left, combined, commit: None })))
    }

    /// Like [`Shards::gather`], for the checks that precede a commit. The commit becomes one more part under the same
    /// ticket, so that a barrier which waits for the checks also waits for it.
    pub(super) fn gather_before_commit(
        &mut self,
        reply_to: ReplyTo,
        checks: usize,
        commit: Option<OwnedRow>,
    ) -> ReplyTo {
        let combined = Reply::Applied(Ok(()));
        let gather = Gather { reply_to, parts_left: checks, combined, commit: commit.map(Box::new) };
        ReplyTo::Gather(self.tickets.insert(PendingOp::Gather(gather)))
    }

    /// Handles the reply to one part of a request to several shards. After the last part, returns the combined reply.
    pub(crate) fn on_gather_reply(&mut self, ticket: u64, reply: Reply) -> Option<(ReplyTo, Reply)> {
        let Some(PendingOp::Gather(gather)) = self.tickets.get_mut(ticket) else {
            return None;
        };
        match (&mut gather.combined, reply) {
            (
                Reply::Applied(combined),
                Reply::Applied(part @ (Ok(()) | Err(Failure::Preempted(_) | Failure::Contended))),
            ) => *combined = combined.and(part),
            // The other parts may have been written.
            (Reply::Applied(combined), _) => *combined = Err(Failure::Unknown),
            (Reply::VersionBound(Ok(combined)), Reply::VersionBound(Ok(VersionBound { version, bootstrapping }))) => {
                combined.version = combined.version.max(version);
                combined.bootstrapping |= bootstrapping;
            }
            (combined @ Reply::VersionBound(Ok(_)), failed) => *combined = failed,
            (Reply::Compaction(combined), Reply::Compaction(part)) => combined.add(*part),
            (Reply::VersionBound(Err(_)), _) => {}
            _ => debug_assert!(false, "these replies cannot be combined"),
        }
        gather.parts_left -= 1;
        if gather.parts_left == 0
            && matches!(gather.combined, Reply::Applied(Ok(())))
            && let Some(commit) = gather.commit.take()
        {
            gather.parts_left = 1;
            let shard = self.partitioner().hash(&commit.key).shard(self.owners.shards());
            let queued = self.apply(shard, &[commit.as_row()], PromiseCheck::Enforce, ReplyTo::Gather(ticket));
            return queued.err().and_then(|_| self.on_gather_reply(ticket, Reply::Applied(Err(Failure::Contended))));
        }
        match (gather.parts_left == 0).then(|| self.tickets.remove(ticket))?? {
            PendingOp::Gather(Gather { reply_to, combined, .. }) => Some((reply_to, combined)),
            _ => None,
        }
    }
}

fn without_shards<'a>(rows: &[(u16, Row<'a>)]) -> Vec<Row<'a>> {
    rows.iter().map(|(_, row)| *row).collect()
}
