//! Sends requests to other cores, and serves their requests for this core's shards.

use std::rc::Rc;

use super::{Shards, Ticket};
use crate::base::hash::KeyHash;
use crate::base::limits::MESH_IN_FLIGHT_MAX;
use crate::base::record::{OwnedEntry, OwnedRow, Row};
use crate::node::counters::Metric;
use crate::node::mailbox::Asker;
use crate::node::mesh::{Ask, Failure, Heed, Kind, Msg, OwnCopy, Reply};
use crate::store::Got;

impl Shards {
    /// Fails if this core has too many unanswered requests to `core`.
    pub(crate) fn may_ask(&self, core: usize) -> Result<(), Failure> {
        if self.in_flight[core] < MESH_IN_FLIGHT_MAX {
            Ok(())
        } else {
            Err(Failure::Busy)
        }
    }

    /// Sends a request to another core. The reply is delivered later.
    pub(crate) fn ask(&mut self, core: usize, asker: Asker, ask: Ask) {
        let is_page = matches!(ask, Ask::Own(OwnCopy::Scan { .. } | OwnCopy::Follow(_)));
        self.in_flight[core] += usize::from(!is_page);
        self.counters.count(Metric::Forwarded);
        let touches_rows = matches!(&ask, Ask::Own(own) if !matches!(own, OwnCopy::Follow(_)));
        let ticket = self.tickets.insert(Ticket::Asked(asker, touches_rows));
        self.port.send(core, Msg(Kind::Ask { ticket, ask }));
    }

    /// Handles a reply from another core, and returns it with its recipient.
    pub(crate) fn on_reply(
        &mut self,
        from: usize,
        ticket: u64,
        reply: Reply,
    ) -> Option<(Asker, Reply)> {
        let is_page = matches!(reply, Reply::Page(_) | Reply::Followed(_));
        self.in_flight[from] = self.in_flight[from].saturating_sub(usize::from(!is_page));
        match self.tickets.remove(ticket) {
            Some(Ticket::Asked(asker, _)) => Some((asker, reply)),
            _ => None,
        }
    }

    /// Replies to another core. The reply is sent at the end of the loop iteration.
    pub(crate) fn answer(&mut self, core: usize, ticket: u64, reply: Reply) {
        self.port.send(core, Msg(Kind::Reply { ticket, reply }));
    }

    /// Spawns a task, and delivers its result as a reply.
    pub(crate) fn reply_later(&self, asker: Asker, task: impl Future<Output = Reply> + 'static) {
        let mailbox = Rc::clone(&self.mailbox);
        self.rt
            .spawn(async move { mailbox.push((asker, task.await)) });
    }

    /// Executes another core's request for a local shard. The reply is delivered when it is ready.
    pub(crate) fn serve(&mut self, asker: Asker, ask: OwnCopy) {
        match ask {
            OwnCopy::Fetch { key, hash, heed } => {
                if let Some(got) = self.fetch(&key, hash, heed, asker) {
                    self.mailbox.push((asker, Reply::Got(got)));
                }
            }
            OwnCopy::Newest {
                shard,
                keys,
                horizon,
                partial,
            } => {
                if let Some(bound) = self.newest_in(shard, &keys, (horizon, partial), asker) {
                    self.mailbox.push((asker, Reply::Bound(bound)));
                }
            }
            OwnCopy::Promise { key, ballot, adds } => {
                if let Err(failure) = self.promise(key, (ballot, adds), asker) {
                    self.mailbox.push((asker, Reply::Got(Err(failure))));
                }
            }
            OwnCopy::Apply { shard, rows, heed } => {
                let rows: Vec<Row<'_>> = rows.iter().map(OwnedRow::as_row).collect();
                if let Err(failure) = self.apply(shard, &rows, heed, asker) {
                    self.mailbox.push((asker, Reply::Applied(Err(failure))));
                }
            }
            OwnCopy::Scan {
                shard,
                range,
                rows_max,
            } => self.scan(shard, range, rows_max, asker),
            OwnCopy::Follow(follow) => self.follow(follow, asker),
            OwnCopy::Compare(question) => self.compare(*question, asker),
        }
    }

    /// Reads one of this core's keys from the local replica. If the entry is not returned, it is delivered later as a
    /// reply.
    pub(crate) fn fetch(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        heed: Heed,
        asker: Asker,
    ) -> Option<Result<Option<OwnedEntry>, Failure>> {
        let shard = hash.shard(self.owners.shards());
        let Some(store) = self.local(shard).map(Rc::clone) else {
            return Some(Err(self.absence(shard)));
        };
        match store.get(key, hash, |entry| entry.map(|entry| entry.to_owned())) {
            Ok(Got::Answer(entry)) => {
                let version = entry.as_ref().map(|entry| entry.version);
                Some(heed.check(&store, key, version).map(|()| entry))
            }
            Ok(Got::Disk(miss)) => {
                self.read_later((store, miss.bytes()), (key.into(), hash), heed, asker);
                None
            }
            Err(error) => Some(Err(self.logger.unreadable(&error))),
        }
    }
}
