//! Executes the requests that other members send to this node as a replica: writes, reads, Paxos messages, scan pages,
//! change feeds and anti-entropy.

use std::borrow::Cow;
use std::time::Duration;

use super::link::{LinkContext, ReplyWriter};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::changefeed::FeedRequest;
use crate::base::condition::proposal::Needed;
use crate::base::entries::Entries;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{
    FRAME_BODY_BYTES_MAX, JOINED_PAGES_MAX, KEY_BYTES_MAX, MULTI_READ_REPLY_BYTES_MAX, ROW_VALUE_BYTES_MAX,
    SCAN_PAGE_BYTES, SCAN_PAGE_ROWS, TRANSACTION_ATTEMPT_MAX,
};
use crate::base::prefetch::PREFETCH_KEYS_MAX;
use crate::base::record::{Entry, OwnedEntry, OwnedRow, Row};
use crate::base::scan::ScanRange;
use crate::base::slices::Slices;
use crate::base::time::millis;
use crate::base::version::Version;
use crate::cluster::digest::Digest;
use crate::cluster::majority;
use crate::node::messages::address::{PeerRequestId, ReplyTo};
use crate::node::messages::mesh::{
    CasRequest, CompareRequest, CompareResult, CoreRequest, LocalRequest, PromiseCheck, Reply, ShardFilter,
    VersionBound,
};
use crate::node::shards::digest_reply;
use crate::node::shared::failure::{Failure, FreeSpace};
use crate::store::Lookup;
use crate::wire::anti_entropy::Compare;
use crate::wire::protocol::epochs::EpochMessage;
use crate::wire::protocol::history::HistoryMessage;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::scan::Scan;
use crate::wire::protocol::watch::WatchMessage;
use crate::wire::protocol::{Message, RefusalReason};

impl LinkContext<'_> {
    /// Makes a peer's rows durable. The reply is sent later.
    pub(super) fn write(
        &mut self,
        request_id: PeerRequestId,
        rows: &[Row<'_>],
        promise_check: PromiseCheck,
    ) -> Result<(), RefusalReason> {
        let shards = self.shards.owners.shards();
        let reply_to = ReplyTo::Peer(request_id);
        if let [row] = rows
            && !bugs::is_active(Bug::ReplicaAssignsVersion)
        {
            let shard = self.shards.partitioner().hash(row.key).shard(shards);
            return Ok(self.shards.apply(shard, rows, promise_check, reply_to)?);
        }
        let mut rows: Vec<(u16, Row<'_>)> =
            rows.iter().map(|row| (self.shards.partitioner().hash(row.key).shard(shards), *row)).collect();
        if bugs::is_active(Bug::ReplicaAssignsVersion) {
            for (_, row) in &mut rows {
                row.entry.version = self.shards.next_version();
            }
        }
        let sent = self.shards.apply_all(rows, promise_check, reply_to);
        sent.map_err(RefusalReason::from)
    }

    /// Reads one key for a peer.
    pub(super) fn read(
        &mut self,
        writer: &mut ReplyWriter<'_>,
        key: &[u8],
        digest_only: bool,
        promise_check: PromiseCheck,
    ) -> Result<(), RefusalReason> {
        let hash = self.shards.partitioner().hash(key);
        let shard = hash.shard(self.shards.owners.shards());
        let reply_to =
            if digest_only { ReplyTo::PeerDigest(writer.request_id) } else { ReplyTo::Peer(writer.request_id) };
        if self.is_bootstrapping(hash) {
            return Err(RefusalReason::Partial);
        }
        let Some(store) = self.shards.local(shard).cloned() else {
            let core = self.shards.remote_owner(shard)?;
            let key = key.into();
            self.shards.send_request(
                core,
                reply_to,
                CoreRequest::Local(LocalRequest::Fetch { key, hash, promise_check }),
            );
            return Ok(());
        };
        if store.holds_reads_of(hash.whole_key()) {
            self.shards.read_later(store, 0, key.into(), hash, promise_check, reply_to);
            return Ok(());
        }
        let got = store.get(key, hash.whole_key(), |entry| {
            writer.send(&match promise_check.check(&store, key, entry.map(|entry| entry.version)) {
                Ok(()) if digest_only => Message::digest_of(entry.as_ref()),
                Ok(()) => Message::Got { entry },
                Err(failure) => failure_message(failure),
            });
        });
        let Lookup::Disk(miss) = got.map_err(|error| self.shards.logger.unreadable(&error))? else {
            return Ok(());
        };
        if digest_only && let Some(summary) = miss.summary() {
            with_message(&digest_reply(&store, key, summary, promise_check), true, |message| writer.send(message));
        } else {
            self.shards.read_later(store, miss.bytes(), key.into(), hash, promise_check, reply_to);
        }
        Ok(())
    }

    /// Reads the keys of a peer's multi-read, as far as that needs no waiting.
    fn read_many(&self, keys: &[&[u8]], versions_only: bool) -> Box<Entries> {
        let mut entries = Box::new(Entries::with_capacity(keys.len()));
        let prefetches = self.shards.is_worth_prefetching();
        for chunk in keys.chunks(PREFETCH_KEYS_MAX) {
            if prefetches {
                self.shards.prefetch(chunk.iter().copied());
            }
            for key in chunk {
                let hash = self.shards.partitioner().hash(key);
                let is_refused = entries.byte_len() >= MULTI_READ_REPLY_BYTES_MAX || self.is_bootstrapping(hash);
                let push =
                    |entry: Entry<'_>| entries.push(Some(if versions_only { entry.without_value() } else { entry }));
                if is_refused || !self.shards.read_settled(key, hash, push) {
                    entries.push(None);
                }
            }
        }
        entries
    }

    /// Stores the row of a fast write if this replica has nothing as new, and confirms that before the row is durable.
    /// `is_in_step` is true if the peer knows the same epoch as this core.
    fn accept_if_newest(
        &mut self,
        writer: &mut ReplyWriter<'_>,
        row: Row<'_>,
        is_in_step: bool,
    ) -> Result<(), RefusalReason> {
        let hash = self.shards.partitioner().hash(row.key);
        let shard = hash.shard(self.shards.owners.shards());
        let is_complete = is_in_step && !self.is_bootstrapping(hash);
        let Some(store) = self.shards.local(shard).filter(|store| is_complete && !store.is_wiped()) else {
            writer.send(&Message::Paxos(PaxosMessage::Declined { bound: None }));
            return Ok(());
        };
        let mut bound = store.newest_version();
        if bound >= row.entry.version {
            bound = store.newest_version_of(row.key);
        }
        if bound >= row.entry.version {
            if bugs::is_active(Bug::DeclinedRowStored) {
                self.shards.apply(shard, &[row], PromiseCheck::Enforce, ReplyTo::Discard).ok();
            }
            writer.send(&Message::Paxos(PaxosMessage::Declined { bound: Some(bound) }));
            return Ok(());
        }
        self.write(writer.request_id, &[row], PromiseCheck::Enforce)?;
        writer.send(&Message::Paxos(PaxosMessage::Confirmed));
        Ok(())
    }

    /// Takes part in a peer's fast round. Returns false if it declines. There is no early `Confirmed`, because a crash
    /// before the sync would lose the promise.
    fn accept_over(
        &mut self,
        writer: &mut ReplyWriter<'_>,
        row: Row<'_>,
        over: Version,
        only_adds_data: bool,
    ) -> Result<bool, RefusalReason> {
        let hash = self.shards.partitioner().hash(row.key);
        let shard = hash.shard(self.shards.owners.shards());
        if only_adds_data && self.shards.local(shard).is_some_and(|store| store.refuses_value_of(row.key)) {
            return Err(RefusalReason::Full);
        }
        let reply_to = ReplyTo::Peer(writer.request_id);
        let is_accepted = !self.is_bootstrapping(hash) && self.shards.accept_over(shard, row, over, reply_to)?;
        if is_accepted && bugs::is_active(Bug::FastRoundConfirmedEarly) {
            writer.send(&Message::Paxos(PaxosMessage::Confirmed));
        }
        Ok(is_accepted)
    }

    /// Begins to validate a peer's transaction, and stores its commit if that succeeds. Returns false if it declines at
    /// once.
    fn accept_if_unchanged(&mut self, request_id: PeerRequestId, row: Row<'_>, versions: &[(&[u8], Version)]) -> bool {
        let partitioner = self.shards.partitioner();
        let shard = partitioner.hash(row.key).shard(self.shards.owners.shards());
        let is_complete = versions.iter().all(|(key, _)| !self.is_bootstrapping(partitioner.hash(key)));
        // After a longer time, a key could have been deleted and its tombstone purged, which the check would miss.
        let is_recent = self.shards.now_ms() < row.entry.version.wall_ms() + millis(TRANSACTION_ATTEMPT_MAX / 2);
        let may_validate = is_complete && is_recent && self.shards.has_rows(shard);
        if may_validate {
            let versions = versions.iter().map(|(key, version)| (Box::from(*key), *version)).collect();
            self.shards.check_unchanged(versions, Some(OwnedRow::of(&row)), ReplyTo::Peer(request_id));
        }
        may_validate
    }

    /// Executes a Paxos message or a query for the newest version. `peer_epoch` is the latest epoch that the peer
    /// knows.
    pub(super) fn serve_paxos(
        &mut self,
        writer: &mut ReplyWriter<'_>,
        message: &PaxosMessage<'_>,
        peer_epoch: u64,
    ) -> Result<(), RefusalReason> {
        let reply_to = ReplyTo::Peer(writer.request_id);
        let is_in_step = peer_epoch == self.cluster.members.placement.number;
        match *message {
            PaxosMessage::VersionQuery { horizon, ref keys } => {
                let bootstrapping = keys.iter().any(|key| self.is_bootstrapping(self.shards.partitioner().hash(key)));
                if let Some(bound) = self.shards.newest_version(keys, horizon, bootstrapping, reply_to) {
                    with_message(&Reply::VersionBound(bound), false, |message| writer.send(message));
                }
                Ok(())
            }
            PaxosMessage::Accept { ref rows } => self.write(writer.request_id, rows, PromiseCheck::Enforce),
            PaxosMessage::AcceptIfNewest { row } => self.accept_if_newest(writer, row, is_in_step),
            PaxosMessage::AcceptOver { row, over, only_adds_data } => {
                if !(is_in_step && self.accept_over(writer, row, over, only_adds_data)?) {
                    writer.send(&Message::Paxos(PaxosMessage::Declined { bound: None }));
                }
                Ok(())
            }
            PaxosMessage::AcceptIfUnchanged { row, ref versions } => {
                if !(is_in_step && self.accept_if_unchanged(writer.request_id, row, versions)) {
                    writer.send(&Message::Paxos(PaxosMessage::Declined { bound: None }));
                }
                Ok(())
            }
            PaxosMessage::Read { key, digest_only } => self.read(writer, key, digest_only, PromiseCheck::Enforce),
            PaxosMessage::ReadMany { ref keys, versions_only } => {
                writer.send(&Message::Paxos(PaxosMessage::GotMany(self.read_many(keys, versions_only))));
                Ok(())
            }
            PaxosMessage::FencedRead { key, fence } => self.read(writer, key, false, PromiseCheck::Fence(fence)),
            PaxosMessage::Prepare { key, .. } if self.is_bootstrapping(self.shards.partitioner().hash(key)) => {
                Err(RefusalReason::Partial)
            }
            PaxosMessage::Prepare { key, ballot, only_adds_data } => {
                Ok(self.shards.promise(key.into(), ballot, only_adds_data, reply_to)?)
            }
            PaxosMessage::Cas { .. } if !self.cluster.members.may_propose(&self.cluster.peers) => {
                Err(RefusalReason::Closed)
            }
            PaxosMessage::Cas { key, ref proposal, held_ms } => {
                let mut proposal = proposal.to_owned();
                let least = majority(self.cluster.members.replication_factor());
                proposal.needed = proposal.needed.max(Needed::AtLeast(least));
                let request = CasRequest {
                    forwarded_by: self.cluster.peers.member_table.find(writer.name),
                    held_for: Duration::from_millis(held_ms.into()),
                    ..CasRequest::new(key.into(), proposal)
                };
                self.hand_over(writer.request_id, CoreRequest::Cas(Box::new(request)));
                Ok(())
            }
            PaxosMessage::VersionBound { .. }
            | PaxosMessage::Preempted { .. }
            | PaxosMessage::GotMany(_)
            | PaxosMessage::Confirmed
            | PaxosMessage::Declined { .. }
            | PaxosMessage::CasResult(_) => Err(RefusalReason::Unsupported),
        }
    }

    fn is_bootstrapping(&self, hash: PlacementHash) -> bool {
        self.cluster.members.is_incomplete(&self.cluster.peers, hash.slice(), self.cluster.members.config.me)
    }

    /// Reads one page of a shard for a peer. The reply is sent later.
    pub(super) fn scan(&mut self, request_id: PeerRequestId, scan: Scan<'_>) -> Result<(), RefusalReason> {
        self.check_shard(scan.shard)?;
        let slices = scan.slices.as_deref().unwrap_or(&Slices::ALL);
        let skips_gaps = scan.rows_max == Scan::SKIP_GAPS;
        // A member that repairs a gap cannot finish sending its rows to this node before it has had this node's rows.
        if self.cluster.members.is_incomplete_in_any(slices)
            && !(skips_gaps && self.cluster.members.may_serve_gap_repair(slices))
        {
            return Err(RefusalReason::Partial);
        }
        let options = scan.options;
        let owned = |end: Option<&[u8]>| end.map(Box::from);
        let range = ScanRange {
            from: owned(scan.from),
            after: owned(scan.after),
            to: owned(scan.to),
            with_tombstones: true,
            slices: scan.slices,
            is_background: false,
            skips_gaps,
            direction: options.direction,
            live_at_ms: options.live_at_ms,
            projection: options.projection,
            marks_promises: options.marks_promises,
            since: 0,
            past: options.past,
        };
        let pages_max = if self.shards.memory.is_full() { 1 } else { JOINED_PAGES_MAX };
        let rows_max = (scan.rows_max as usize).min(pages_max * SCAN_PAGE_ROWS);
        self.shards.scan(scan.shard, range, rows_max, ReplyTo::Peer(request_id));
        Ok(())
    }

    /// Reads or stores a page of displaced rows for a peer. The reply is sent later.
    pub(super) fn serve_history(
        &mut self,
        request_id: PeerRequestId,
        message: &HistoryMessage,
    ) -> Result<(), RefusalReason> {
        let reply_to = ReplyTo::Peer(request_id);
        match message {
            HistoryMessage::Request(request) if self.cluster.members.is_incomplete_in_any(&request.slices) => {
                Err(RefusalReason::Partial)
            }
            HistoryMessage::Request(request) => {
                self.check_shard(request.shard)?;
                self.shards.read_displaced(request.clone(), reply_to);
                Ok(())
            }
            HistoryMessage::Keep(page) => Ok(self.shards.keep_displaced(page, reply_to)?),
            HistoryMessage::Grace(grace) if self.cluster.peers.member_table.is_joining() => {
                Ok(self.shards.adopt_grace(grace, reply_to)?)
            }
            HistoryMessage::Grace(_) | HistoryMessage::Page(_) | HistoryMessage::NotCovered { .. } => {
                Err(RefusalReason::Unsupported)
            }
        }
    }

    /// Reads the change feed of a shard for a peer. The reply is sent later.
    pub(super) fn read_changes(
        &mut self,
        request_id: PeerRequestId,
        request: Box<FeedRequest>,
    ) -> Result<(), RefusalReason> {
        self.check_shard(request.shard)?;
        if self.cluster.members.is_incomplete_in_any(request.slices.as_deref().unwrap_or(&Slices::ALL)) {
            return Err(RefusalReason::Partial);
        }
        self.shards.read_changes(request, ReplyTo::Peer(request_id));
        Ok(())
    }

    /// Compares a key range for a peer's anti-entropy pass. The reply is sent later.
    pub(super) fn compare(
        &mut self,
        request_id: PeerRequestId,
        compare: Compare<'_>,
        since: u64,
    ) -> Result<(), RefusalReason> {
        self.check_shard(compare.shard)?;
        let config = &self.cluster.members.config.anti_entropy;
        let request = CompareRequest {
            shard: compare.shard,
            shard_filter: ShardFilter { shard_count: compare.of, shard: compare.part },
            row_filter: compare.window,
            digest: compare.sum,
            range: ScanRange {
                after: compare.after.map(Box::from),
                to: Some(compare.to.into()),
                with_tombstones: true,
                is_background: true,
                slices: Some(compare.slices),
                since,
                ..ScanRange::default()
            },
            page_rows: config.rows,
            versions_max: config.versions_max,
        };
        self.shards.compare(request, ReplyTo::Peer(request_id));
        Ok(())
    }

    /// Reports the timeline of a shard to a peer. The reply is sent later.
    pub(super) fn report_timeline(&mut self, request_id: PeerRequestId, shard: u16) -> Result<(), RefusalReason> {
        self.check_shard(shard)?;
        self.shards.report_timeline(shard, ReplyTo::Peer(request_id));
        Ok(())
    }

    /// Fails if the shard does not exist, or if its core is overloaded.
    fn check_shard(&self, shard: u16) -> Result<(), RefusalReason> {
        let owners = self.shards.owners;
        if shard >= owners.shards() {
            return Err(RefusalReason::Unsupported);
        }
        match owners.core_of(shard) {
            core if core == self.shards.rt.core() => Ok(()),
            core => self.shards.check_capacity(core).map_err(RefusalReason::from),
        }
    }
}

/// Converts a reply into the message for a peer, and passes that to the callback. If `digest` is true, the peer wants
/// only the digest of an entry.
pub(crate) fn with_message(reply: &Reply, digest: bool, send: impl FnOnce(&Message<'_>)) {
    match reply {
        Reply::Applied(Ok(())) => send(&Message::Written),
        Reply::Got(Ok(entry)) => {
            let entry = entry.as_ref().map(OwnedEntry::as_entry);
            if digest {
                send(&Message::digest_of(entry.as_ref()));
            } else {
                send(&Message::Got { entry });
            }
        }
        &Reply::Digest(Digest { version, sum }) => send(&Message::Digest { version, sum }),
        Reply::Page(Ok(page)) => {
            send(&Message::Page {
                rows: Cow::Borrowed(&page.rows),
                resume: page.resume.as_deref(),
                omits_dead_rows: page.omits_dead_rows,
            });
        }
        Reply::Changes(Ok(changes)) => send(&Message::Watch(WatchMessage::FeedResponse(Cow::Borrowed(changes)))),
        Reply::Displaced(Ok(page)) => send(&Message::History(HistoryMessage::Page(page.clone()))),
        Reply::PullStatus(Ok(status)) => send(&Message::PullStatus(status.clone())),
        Reply::Json(json) => send(&Message::Watch(WatchMessage::Status { json: json.as_bytes() })),
        Reply::Top(Ok(top)) => send(&Message::Watch(WatchMessage::Top { json: top.to_json().as_bytes() })),
        Reply::EpochRpc(Some(json)) => send(&Message::Epoch(EpochMessage::RpcResponse(json))),
        Reply::Timeline(Ok(timeline)) => send(&Message::Timeline(timeline.clone())),
        Reply::Compared(Ok(CompareResult::Same)) => send(&Message::Same),
        Reply::Compared(Ok(CompareResult::Differs { versions, resume })) => {
            send(&Message::KeyVersions { key_versions: versions.clone(), resume: resume.as_deref() })
        }
        &Reply::VersionBound(Ok(VersionBound { version, bootstrapping })) => {
            send(&Message::Paxos(PaxosMessage::VersionBound { version, is_incomplete: bootstrapping }))
        }
        Reply::Verdict(verdict) => send(&Message::Paxos(PaxosMessage::CasResult(*verdict))),
        Reply::Applied(Err(failure))
        | Reply::VersionBound(Err(failure))
        | Reply::Written(Err(failure))
        | Reply::Compared(Err(failure))
        | Reply::Timeline(Err(failure))
        | Reply::Top(Err(failure))
        | Reply::Displaced(Err(failure))
        | Reply::PullStatus(Err(failure))
        | Reply::Changes(Err(failure))
        | Reply::Got(Err(failure))
        | Reply::Page(Err(failure)) => send(&failure_message(*failure)),
        // No request of a peer has such a reply.
        Reply::EpochRpc(None)
        | Reply::Written(Ok(_))
        | Reply::Changed(_)
        | Reply::Snapshot(_)
        | Reply::Backup(_)
        | Reply::Compaction(_)
        | Reply::Transaction(_)
        | Reply::EpochChecked { .. }
        | Reply::Done
        | Reply::TransactionsHeld(_)
        | Reply::Memory(_) => send(&Message::Refused { why: RefusalReason::Unknown }),
    }
}

fn failure_message(failure: Failure) -> Message<'static> {
    match failure {
        Failure::Preempted(by) => Message::Paxos(PaxosMessage::Preempted { by }),
        Failure::NoHistory { since_ms } => Message::History(HistoryMessage::NotCovered { since_ms }),
        _ => Message::Refused { why: failure.into() },
    }
}

impl From<Failure> for RefusalReason {
    fn from(failure: Failure) -> RefusalReason {
        match failure {
            Failure::Busy => RefusalReason::Busy,
            Failure::Full(FreeSpace::NoneForReceipts) => RefusalReason::FullOfReceipts,
            Failure::Full(_) => RefusalReason::Full,
            Failure::Closed | Failure::LogFailed => RefusalReason::Closed,
            Failure::Unreadable | Failure::Damaged(_) => RefusalReason::Unreadable,
            Failure::Contended => RefusalReason::Contended,
            // Nothing was done, and another proposer may reach more replicas.
            Failure::Unavailable { .. }
            | Failure::TimedOut { .. }
            | Failure::NotApplied { .. }
            | Failure::MemberSilent(_)
            | Failure::RecordUnreachable(_) => RefusalReason::Closed,
            Failure::Unknown
            | Failure::Uncertain { .. }
            | Failure::Undecided
            | Failure::Unanswered(_)
            | Failure::Lost
            | Failure::NoLocalReplica
            | Failure::ZoneFilling
            | Failure::Stale
            | Failure::NoHistory { .. }
            | Failure::FutureVersion
            | Failure::Preempted(_) => RefusalReason::Unknown,
        }
    }
}

/// A page always fits into a frame, because it ends with the row that fills it.
const _: () = assert!(
    JOINED_PAGES_MAX * (SCAN_PAGE_BYTES + 64 * SCAN_PAGE_ROWS) + ROW_VALUE_BYTES_MAX + KEY_BYTES_MAX
        <= FRAME_BODY_BYTES_MAX
);
