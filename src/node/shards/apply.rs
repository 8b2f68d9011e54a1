//! Stores rows that already have their versions: replicated writes, repairs and hints.

use super::{Shards, Then, Ticket};
use crate::base::record::{OwnedRow, Row};
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, Bound, Failure, Heed, OwnCopy, Reply};

/// A request that was divided among several shards.
pub(super) struct Gather {
    asker: Asker,
    /// The number of parts that have not replied.
    left: usize,
    /// The combined reply of the parts that have replied.
    sum: Reply,
}

impl Shards {
    /// Makes rows durable, with one record for each shard. The rows must be grouped by shard. After `Ok`, the outcome
    /// is delivered later as a reply.
    pub(crate) fn apply_all(
        &mut self,
        rows: &[(u16, Row<'_>)],
        heed: Heed,
        asker: Asker,
    ) -> Result<(), Failure> {
        let parts = rows.chunk_by(|a, b| a.0 == b.0);
        let count = parts.clone().count();
        if count <= 1 {
            return match rows.first() {
                Some((shard, _)) => self.apply(*shard, &plain(rows), heed, asker),
                None => {
                    self.mailbox.push((asker, Reply::Applied(Ok(()))));
                    Ok(())
                }
            };
        }
        let asker = self.gather(asker, count, Reply::Applied(Ok(())));
        for part in parts {
            if let Err(failure) = self.apply(part[0].0, &plain(part), heed, asker) {
                self.mailbox.push((asker, Reply::Applied(Err(failure))));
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
        heed: Heed,
        asker: Asker,
    ) -> Result<(), Failure> {
        if let Some(store) = self.local(shard) {
            let promised = (heed != Heed::Nothing).then(|| store.promised_against(rows));
            let then = promised.flatten().map_or(Then::Applied, Then::Outbid);
            // The next write to any of these keys gets its version on this core, and that version must be higher.
            for row in rows {
                self.observe(row.entry.version);
            }
            return self.log(shard, rows, asker, then);
        }
        let core = self.way_to(shard).map_err(|failure| match failure {
            // Nothing was written, so the coordinator must store a hint.
            Failure::Damaged(_) => Failure::Closed,
            other => other,
        })?;
        let rows = rows.iter().map(OwnedRow::of).collect();
        self.ask(core, asker, Ask::Own(OwnCopy::Apply { shard, rows, heed }));
        Ok(())
    }

    /// Returns an address that collects the given number of replies, combines them and passes the result on. The last
    /// argument is the initial value of the result.
    pub(super) fn gather(&mut self, asker: Asker, left: usize, sum: Reply) -> Asker {
        Asker::Gather(
            self.tickets
                .insert(Ticket::Gather(Gather { asker, left, sum })),
        )
    }

    /// Handles the reply to one part of a request to several shards. After the last part, returns the combined reply.
    pub(crate) fn gathered(&mut self, ticket: u64, reply: Reply) -> Option<(Asker, Reply)> {
        let Some(Ticket::Gather(gather)) = self.tickets.get_mut(ticket) else {
            return None;
        };
        match (&mut gather.sum, reply) {
            (Reply::Applied(sum), Reply::Applied(part @ (Ok(()) | Err(Failure::Outbid(_))))) => {
                *sum = sum.and(part)
            }
            // The other parts may have been written.
            (Reply::Applied(sum), _) => *sum = Err(Failure::Unknown),
            (Reply::Bound(Ok(sum)), Reply::Bound(Ok(Bound { version, partial }))) => {
                sum.version = sum.version.max(version);
                sum.partial |= partial;
            }
            (sum @ Reply::Bound(Ok(_)), failed) => *sum = failed,
            _ => {}
        }
        gather.left -= 1;
        match (gather.left == 0).then(|| self.tickets.remove(ticket))?? {
            Ticket::Gather(Gather { asker, sum, .. }) => Some((asker, sum)),
            _ => None,
        }
    }
}

/// Sorts rows by shard and key, and keeps only the newest row of each key, because a record may hold each key only
/// once.
pub(crate) fn newest_of_each(rows: &mut Vec<(u16, Row<'_>)>) {
    rows.sort_by(|a, b| {
        (a.0, a.1.key)
            .cmp(&(b.0, b.1.key))
            .then(b.1.entry.order(&a.1.entry))
    });
    rows.dedup_by(|later, first| later.1.key == first.1.key);
}

fn plain<'a>(rows: &[(u16, Row<'a>)]) -> Vec<Row<'a>> {
    rows.iter().map(|(_, row)| *row).collect()
}
