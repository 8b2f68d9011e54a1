//! Sends requests to other cores, and serves their requests for this core's shards.

use std::rc::Rc;

use super::{PendingOp, Shards};
use crate::base::entries::NO_ENTRY;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::REUSED_VALUE_BYTES_MAX;
use crate::base::record::{Entry, OwnedEntry, OwnedRow, Row};
use crate::cluster::quorum::Required;
use crate::node::messages::address::{ReplyTo, RequestId};
use crate::node::messages::mesh::{CoreRequest, LocalRequest, Msg, MsgKind, PromiseCheck, Reply};
use crate::node::messages::request_batch::{Batched, RequestBatch, Requests};
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::store::Lookup;

impl Shards {
    /// Fails if this core has too many unanswered requests to `core`.
    pub(crate) fn check_capacity(&self, core: usize) -> Result<(), Failure> {
        if self.in_flight[core] < self.shared.tunables.mesh_in_flight_max { Ok(()) } else { Err(Failure::Busy) }
    }

    /// Sends a request to another core. The reply is delivered later.
    pub(crate) fn send_request(&mut self, core: usize, reply_to: ReplyTo, request: CoreRequest) {
        let is_page = matches!(
            request,
            CoreRequest::Local(LocalRequest::Scan { .. } | LocalRequest::Changes(_)) | CoreRequest::Move(_)
        );
        // Queued transactions have a limit of their own. A rush on one key must leave room for the requests of others.
        self.in_flight[core] += usize::from(!is_page && !matches!(request, CoreRequest::Transaction(..)));
        self.counters.count(Metric::Forwarded);
        let touches_rows = matches!(&request, CoreRequest::Local(local) if !matches!(local, LocalRequest::Changes(_)));
        let ticket = self.tickets.insert(PendingOp::CoreRequest(reply_to, touches_rows));
        self.port.send(core, Msg(MsgKind::Request { ticket, request }));
    }

    /// Asks another core to read a key. The entry returns with the batch, or is delivered later as a reply.
    #[inline(always)] // Saves a copy of the request.
    pub(crate) fn send_read(&mut self, core: usize, kind: Batched, key: &[u8]) {
        self.begin_batched_request(core).push_read(kind, key);
        self.last_read_core = core;
    }

    /// Lets a connection await the batch of the read that it has just started. Returns false if the read is in no
    /// batch, or if the connection awaits that batch already.
    #[inline]
    pub(crate) fn await_batch_of(&mut self, read: RequestId) -> bool {
        match self.port.last_queued(self.last_read_core) {
            Some(Msg(MsgKind::Batch(batch))) => batch.add_waiter(read),
            _ => false,
        }
    }

    /// Asks another core to coordinate a plain write; see [`CoreRequest::Write`]. The reply is delivered later.
    pub(crate) fn send_write(
        &mut self,
        core: usize,
        reply_to: ReplyTo,
        shard: u16,
        rows: &[Row<'_>],
        needed: Required,
        epoch: u64,
    ) {
        if Requests::takes_write(rows) {
            let ticket = self.tickets.insert(PendingOp::CoreRequest(reply_to, false));
            self.begin_batched_request(core).push_write(Batched::Write { ticket, shard, needed, epoch }, rows);
        } else {
            let rows = rows.iter().map(OwnedRow::of).collect();
            self.send_request(core, reply_to, CoreRequest::Write { shard, rows, needed, epoch, until_ms: None });
        }
    }

    /// Counts a new request to `core`, and returns the batch to which it must be added. A batch takes requests only
    /// while it is the last message for that core, so no request overtakes an earlier message.
    #[inline]
    fn begin_batched_request(&mut self, core: usize) -> &mut Requests {
        self.in_flight[core] += 1;
        self.counters.count(Metric::Forwarded);
        if !matches!(self.port.last_queued(core), Some(Msg(MsgKind::Batch(batch))) if !batch.requests.is_full()) {
            self.port.send(core, Msg(MsgKind::Batch(self.spare_batches.take())));
        }
        match self.port.last_queued(core) {
            Some(Msg(MsgKind::Batch(batch))) => &mut batch.requests,
            _ => unreachable!("a batch has just been found or queued"),
        }
    }

    /// Returns a batch to the core that has sent it. Unless it has answers or is awaited, it is not worth a wake-up,
    /// and goes with the first reply to its requests.
    pub(crate) fn return_batch(&mut self, core: usize, batch: Box<RequestBatch>) {
        if batch.answers.len() == 0 && batch.waiters.is_empty() {
            self.port.send_with_next(core, Msg(MsgKind::ReturnedBatch(batch)));
        } else {
            self.port.send(core, Msg(MsgKind::ReturnedBatch(batch)));
        }
    }

    pub(crate) fn spare_batch(&mut self) -> Box<RequestBatch> {
        self.spare_batches.take()
    }

    /// Keeps a returned batch for later requests, after its answers have been delivered.
    pub(crate) fn reuse_batch(&mut self, batch: Box<RequestBatch>) {
        self.spare_batches.put_back(batch);
    }

    /// Sends a request to every core, including this one. Their replies are added to `initial`, and delivered as one.
    pub(super) fn ask_all_cores(
        &mut self,
        reply_to: ReplyTo,
        initial: Reply,
        request: impl Fn() -> LocalRequest,
    ) -> Result<(), Failure> {
        let cores = self.owners.cores();
        (0..cores).try_for_each(|core| self.check_capacity(core))?;
        let reply_to = self.gather(reply_to, cores, initial);
        for core in 0..cores {
            if core == self.rt.core() {
                self.serve(reply_to, request())
            } else {
                self.send_request(core, reply_to, CoreRequest::Local(request()))
            }
        }
        Ok(())
    }

    /// Handles a reply from another core, and returns it with its recipient.
    pub(crate) fn on_reply(&mut self, from: usize, ticket: u64, reply: Reply) -> Option<(ReplyTo, Reply)> {
        let was_counted =
            !matches!(reply, Reply::Page(_) | Reply::Changes(_) | Reply::PullStatus(_) | Reply::Transaction(_));
        self.in_flight[from] = self.in_flight[from].saturating_sub(usize::from(was_counted));
        match self.tickets.remove(ticket) {
            Some(PendingOp::CoreRequest(reply_to, _)) => Some((reply_to, reply)),
            _ => None,
        }
    }

    /// Notes that another core has answered `count` of the reads that were sent to it in batches.
    pub(crate) fn on_reads_answered(&mut self, from: usize, count: usize) {
        self.in_flight[from] -= count;
    }

    /// Replies to another core. The reply is sent in this iteration of the loop.
    pub(crate) fn send_reply(&mut self, core: usize, ticket: u64, reply: Reply) {
        self.port.send(core, Msg(MsgKind::Reply { ticket, reply }));
    }

    /// Spawns a task, and delivers its result as a reply.
    pub(crate) fn reply_later(&self, reply_to: ReplyTo, task: impl Future<Output = Reply> + 'static) {
        let mailbox = Rc::clone(&self.mailbox);
        self.rt.spawn(async move { mailbox.push((reply_to, task.await)) });
    }

    /// Executes another core's request for a local shard. The reply is delivered when it is ready.
    pub(crate) fn serve(&mut self, reply_to: ReplyTo, request: LocalRequest) {
        match request {
            LocalRequest::Fetch { key, hash, promise_check } => {
                if let Some(got) = self.fetch(&key, hash, promise_check, reply_to) {
                    self.mailbox.push((reply_to, Reply::Got(got)));
                }
            }
            LocalRequest::Newest { shard, keys, horizon, bootstrapping } => {
                if let Some(bound) = self.newest_version_in(shard, &keys, horizon, bootstrapping, reply_to) {
                    self.mailbox.push((reply_to, Reply::VersionBound(bound)));
                }
            }
            LocalRequest::Promise { key, ballot, only_adds_data } => {
                if let Err(failure) = self.promise(key, ballot, only_adds_data, reply_to) {
                    self.mailbox.push((reply_to, Reply::Got(Err(failure))));
                }
            }
            LocalRequest::CheckVersion { key, version } => {
                self.mailbox.push((reply_to, Reply::Applied(self.check_version(&key, version))));
            }
            LocalRequest::Apply { shard, rows, promise_check } => {
                let rows: Vec<Row<'_>> = rows.iter().map(OwnedRow::as_row).collect();
                if let Err(failure) = self.apply(shard, &rows, promise_check, reply_to) {
                    self.mailbox.push((reply_to, Reply::Applied(Err(failure))));
                }
            }
            LocalRequest::Scan { shard, range, rows_max } => self.scan(shard, range, rows_max, reply_to),
            LocalRequest::Displaced(request) => self.read_displaced(request, reply_to),
            LocalRequest::AdoptGrace(grace) => self.adopt_grace_here(&grace, reply_to),
            LocalRequest::KeepDisplaced(page) => self.keep_displaced_here(page, reply_to),
            LocalRequest::AdvanceClock(past) => self.advance_clock(past, reply_to),
            LocalRequest::Changes(follow) => self.read_changes(follow, reply_to),
            LocalRequest::Compaction { starts } => self.serve_compaction(starts, reply_to),
            LocalRequest::Compare(compare) => self.compare(*compare, reply_to),
            LocalRequest::Timeline { shard } => self.report_timeline(shard, reply_to),
        }
    }

    /// Reads one of this core's keys from the local replica. If the entry is not returned, it is delivered later as a
    /// reply.
    pub(crate) fn fetch(
        &mut self,
        key: &[u8],
        hash: PlacementHash,
        promise_check: PromiseCheck,
        reply_to: ReplyTo,
    ) -> Option<Result<Option<OwnedEntry>, Failure>> {
        let shard = hash.shard(self.owners.shards());
        let Some(store) = self.local(shard) else {
            return Some(Err(self.not_open_failure(shard)));
        };
        if store.holds_reads_of(hash.whole_key()) && !matches!(promise_check, PromiseCheck::OwnBallot(_)) {
            self.read_later(Rc::clone(store), 0, key.into(), hash, promise_check, reply_to);
            return None;
        }
        match store.get(key, hash.whole_key(), |entry| entry.map(|entry| entry.to_owned())) {
            Ok(Lookup::Answer(entry)) => {
                let version = entry.as_ref().map(|entry| entry.version);
                Some(promise_check.check(store, key, version).map(|()| entry))
            }
            Ok(Lookup::Disk(miss)) => {
                self.read_later(Rc::clone(store), miss.bytes(), key.into(), hash, promise_check, reply_to);
                None
            }
            Err(error) => Some(Err(self.logger.unreadable(&error))),
        }
    }

    /// Passes the row of a key to `read`, or [`NO_ENTRY`] if it has none. Returns false instead unless this core has
    /// the row in memory, its value is short, and no sync, promise or intent stands between it and a majority read.
    #[inline]
    pub(crate) fn read_settled(&self, key: &[u8], hash: PlacementHash, read: impl FnOnce(Entry<'_>)) -> bool {
        let store = self.local(hash.shard(self.owners.shards()));
        let Some(store) = store.filter(|store| !store.holds_reads_of(hash.whole_key())) else {
            return false;
        };
        let got = store.get(key, hash.whole_key(), |entry| {
            let entry = entry.unwrap_or(NO_ENTRY);
            let is_settled = entry.value().map_or(0, <[u8]>::len) <= REUSED_VALUE_BYTES_MAX
                && entry.intent().is_none()
                && PromiseCheck::Enforce.check(store, key, Some(entry.version)).is_ok();
            if is_settled {
                read(entry);
            }
            is_settled
        });
        matches!(got, Ok(Lookup::Answer(true)))
    }
}
