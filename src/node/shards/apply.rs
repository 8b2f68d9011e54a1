//! Makes rows durable that come with their versions: those of other members, of repairs and of hints.

use super::{Shards, Then, Ticket};
use crate::base::record::{OwnedRow, Row};
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, Bound, Failure, Heed, OwnCopy, Reply};

/// A request that went to several shards.
pub(super) struct Gather {
    asker: Asker,
    left: usize,
    /// What those that have answered add up to.
    sum: Reply,
}

impl Shards {
    /// Makes rows durable, those of each shard as one record. The outcome goes to the asker.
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

    /// Makes rows of one shard durable, whichever core owns it. The outcome goes to the asker.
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
            // The next write to any of these keys is stamped here, and must win.
            for row in rows {
                self.observe(row.entry.version);
            }
            return self.log(shard, rows, asker, then);
        }
        let core = self.way_to(shard).map_err(|failure| match failure {
            // Nothing was written, so it is owed.
            Failure::Damaged(_) => Failure::Closed,
            other => other,
        })?;
        let rows = rows.iter().map(OwnedRow::of).collect();
        self.ask(core, asker, Ask::Own(OwnCopy::Apply { shard, rows, heed }));
        Ok(())
    }

    /// Returns who waits for so many parts in the asker's place. `sum`: the reply if there were none.
    pub(super) fn gather(&mut self, asker: Asker, left: usize, sum: Reply) -> Asker {
        Asker::Gather(
            self.tickets
                .insert(Ticket::Gather(Gather { asker, left, sum })),
        )
    }

    /// Takes in the reply to one part of a request to several shards; returns that of the whole with the last.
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

/// Sorts rows by shard and key and keeps only the newest row of each key: a record holds each key once.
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
