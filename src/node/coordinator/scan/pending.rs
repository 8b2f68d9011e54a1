//! One scan in progress: requests its pages, encodes its rows, and replaces the replicas that fail.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::ScanChunk;
use super::merge::{PageRequest, ScanMerge, ScanProgress};
use super::replicas::ScanReplicas;
use crate::base::history::Selection;
use crate::base::limits::{SCAN_BUFFER_BYTES, SCAN_PAGE_BYTES};
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::scan::Page;
use crate::cluster::merge::InvalidPage;
use crate::node::coordinator::past::read::PastReader;
use crate::node::coordinator::timers::STARTUP_RETRY_DELAY;
use crate::node::coordinator::transaction::registers::Registers;
use crate::node::core::Core;
use crate::node::core::sources::page_request;
use crate::node::messages::address::{CoordinatorTag, CoordinatorTicket, Timer};
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::counters::Metric;
use crate::node::shared::failure::Failure;
use crate::node::shared::memory::MemoryUsage;
use crate::node::shared::quota::Tenant;
use crate::rt::net::Token;
use crate::wire::protocol::RefusalReason;

/// Pages are joined only while scans hold less than their memory divided by this, so that no scan is refused for them.
const JOINED_PAGES_DIVISOR: usize = 16;

/// The interval at which a scan that waits for peers checks whether they still answer.
const PAGE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A scan in progress for one client.
pub(super) struct PendingScan {
    registers: Rc<Registers>,
    ticket: u64,
    connection: Token,
    pub tenant: Tenant,
    merge: ScanMerge,
    /// The encoded rows for the client. If `taken` is set, the client has received them, and they are cleared before
    /// more are written.
    body: Vec<u8>,
    taken: bool,
    progress: ScanProgress,
    /// True once part of the response has been handed to the connection.
    is_streaming: bool,
    pub failure: Option<Failure>,
    /// The key whose read has caused the failure, if any.
    pub failed_key: Option<Box<[u8]>>,
    /// This scan's share of `MemoryUsage::scans`, the bytes that the core's scans hold.
    pub accounted_bytes: usize,
    replicas: ScanReplicas,
    /// True while the scan waits to choose its replicas again.
    is_retry_scheduled: bool,
    is_check_scheduled: bool,
    /// True if the scan may ask a peer for several pages at once.
    pub may_join_pages: bool,
}

impl PendingScan {
    pub(super) fn new(
        ticket: u64,
        connection: Token,
        tenant: Tenant,
        merge: ScanMerge,
        replicas: ScanReplicas,
        registers: Rc<Registers>,
    ) -> PendingScan {
        PendingScan {
            registers,
            ticket,
            connection,
            tenant,
            merge,
            body: Vec::new(),
            taken: false,
            progress: ScanProgress::Blocked,
            is_streaming: false,
            failure: None,
            failed_key: None,
            accounted_bytes: 0,
            replicas,
            is_retry_scheduled: false,
            is_check_scheduled: false,
            may_join_pages: false,
        }
    }

    /// Encodes rows while the body has space, and requests the pages that are needed next. A scan that would push the
    /// memory of all scans over the limit fails before it encodes anything.
    pub(super) fn advance(&mut self, core: &mut Core, bytes_max: usize) {
        if self.replicas.epoch != core.replicas().epoch() {
            self.replan(core);
        }
        if std::mem::take(&mut self.taken) {
            self.body.clear();
        }
        let before = self.accounted_bytes;
        let bytes = &core.shards.memory.scans;
        self.update_memory(bytes);
        let writes = (self.body.len() < bytes_max || self.merge.is_limited()) && self.progress != ScanProgress::Done;
        let more = if writes { self.merge.write_bytes_max(bytes_max) } else { 0 };
        // A scan that is alone always proceeds, or else a row above the limit could never be read.
        let is_only_scan = bytes.get() == self.accounted_bytes;
        let grows = self.accounted_bytes + more > before;
        if grows && !is_only_scan && bytes.get() + more > core.shards.memory.scan_bytes_max() {
            self.failure = Some(Failure::Busy);
            return;
        }
        if writes {
            // One allocation takes the place of a dozen doublings, each of which copies the body.
            let expected = self.merge.expected_bytes(self.body.len());
            self.body.reserve(expected.min(bytes_max.saturating_sub(self.body.len())));
            let rows_before = self.merge.rows_written();
            self.progress = self.merge.write(&mut self.body, bytes_max);
            core.shards.counters.add(Metric::ScanKeys, self.merge.rows_written() - rows_before);
            self.update_memory(bytes);
        }
        if self.progress == ScanProgress::Restart {
            self.progress = ScanProgress::Blocked;
            let restarted = self.replicas.restart(core, &mut self.merge);
            self.fail_on_error(core, restarted);
        }
        while let Some(key) = self.merge.next_key_to_read() {
            self.read_key(key);
        }
        self.merge.wanted_bytes = self.wanted_bytes(&core.shards.memory);
        // A page request that fails replaces its source, which can make further pages necessary.
        while self.failure.is_none()
            && let Some(request) = self.merge.next_page_request()
        {
            self.request_page(core, request);
        }
    }

    /// Starts to read a key that the pages have not settled, as a GET at the scan's level and time would.
    #[cold]
    fn read_key(&self, key: Box<[u8]>) {
        let at = self.merge.at();
        let readers = self.replicas.readers.clone();
        let read = async move |registers: &Registers| {
            let row = match at {
                Some(at) => PastReader { registers, readers }.state(&key, at, Selection::State).await,
                None => registers.retry(async || registers.get(&key, readers.needed).await).await,
            };
            (key, row)
        };
        let ticket = self.ticket;
        self.registers.spawn(read, move |coordinator, core, (key, row)| {
            coordinator.scans.on_key_read(core, ticket, key, row);
        });
    }

    /// Returns the bytes that are worth fetching from peers in one round trip, or 0 if memory allows only single pages.
    fn wanted_bytes(&self, memory: &MemoryUsage) -> usize {
        let fits = memory.scans.get() + self.merge.joined_bytes_max() <= memory.scan_bytes_max() / JOINED_PAGES_DIVISOR;
        if !self.may_join_pages || !fits || memory.is_full() {
            0
        } else if self.is_streaming {
            usize::MAX
        } else {
            // A scan with a limit ends when its buffer is full, and discards the rest of its pages.
            SCAN_BUFFER_BYTES.saturating_sub(self.body.len())
        }
    }

    fn request_page(&mut self, core: &mut Core, request: PageRequest) {
        let PageRequest { id, source, mut range, rows_max } = request;
        let (Some(node), Some(cluster)) = (source.node, &mut core.cluster) else {
            let reply_to = CoordinatorTicket::ScanPage { scan: self.ticket, source: id }.into();
            return core.shards.scan(source.shard, range, rows_max, reply_to);
        };
        let peers = &mut cluster.peers;
        if peers.shards(node) != source.shards {
            // The member was resharded while the client did not read, so its shard numbers now mean other keys.
            return self.replan(core);
        }
        let deadline = core.shards.rt.now() + cluster.members.config.timeout;
        range.marks_promises &= peers.marks_promises(node);
        let message = page_request(source.shard, &range, rows_max);
        let tag = CoordinatorTag::ScanPage { scan: self.ticket, source: id }.into();
        let sent = peers.send(node, self.replicas.group, tag, &message);
        if sent.is_err() {
            return self.replace_replica(core, node, Failure::Lost);
        }
        let timer = Timer::Scan(self.ticket);
        core.timers.deadlines.push_back((deadline, timer));
        self.replicas.on_requested(id, node, deadline);
        self.schedule_check(core);
    }

    fn schedule_check(&mut self, core: &mut Core) {
        if !std::mem::replace(&mut self.is_check_scheduled, true) {
            let due = core.now() + PAGE_CHECK_INTERVAL;
            core.timers.schedule_check(due, Timer::LatePages(self.ticket));
        }
    }

    /// Replaces a peer that is silent or very late with a page, if the scan can do without it.
    pub(super) fn check_pages(&mut self, core: &mut Core) {
        self.is_check_scheduled = false;
        if self.failure.is_some() || !self.replicas.awaits_pages() {
            return;
        }
        self.schedule_check(core);
        if let Some(node) = self.replicas.find_replaceable(core) {
            self.replace_replica(core, node, Failure::Lost);
            self.resume(core);
        }
    }

    /// Handles a peer's response to a page request. If the peer has no page to give, other replicas take its place.
    pub(super) fn on_peer_page(&mut self, core: &mut Core, source: usize, response: PeerResponse) {
        let Some(node) = self.replicas.on_response(source) else {
            return;
        };
        // The replica may only be waiting to hear from this node, so the client is spared the failure.
        if matches!(response, PeerResponse::Refused(RefusalReason::Partial))
            && core.replicas().has_just_started()
            && !self.replicas.can_do_without(core, node)
        {
            return self.schedule_retry(core);
        }
        let added = match (response, &mut core.cluster) {
            (PeerResponse::Page(page), _) => self.add(source, page),
            (PeerResponse::Refused(RefusalReason::Unreadable | RefusalReason::Partial), Some(cluster)) => {
                cluster.peers.avoid_in_scans(node);
                Err(self.replicas.unavailable_failure(&cluster.members))
            }
            (PeerResponse::NotCovered { since_ms }, _) => Err(Failure::NoHistory { since_ms }),
            (PeerResponse::Refused(RefusalReason::Busy), _) => Err(Failure::Busy),
            _ => Err(Failure::Lost),
        };
        if let Err(failure) = added {
            self.replace_replica(core, node, failure);
        }
        self.resume(core);
    }

    fn schedule_retry(&mut self, core: &mut Core) {
        if !self.is_retry_scheduled {
            self.is_retry_scheduled = true;
            core.timers.schedule_check(core.shards.rt.now() + STARTUP_RETRY_DELAY, Timer::Scan(self.ticket));
        }
    }

    /// Chooses all replicas again, after one that the scan needs has refused because this node has just started.
    pub(super) fn on_retry(&mut self, core: &mut Core) {
        self.is_retry_scheduled = false;
        self.replicas.forget_failures();
        self.replan(core);
        self.resume(core);
    }

    /// Replaces the peers that have not sent their pages in time.
    pub(super) fn on_deadline(&mut self, core: &mut Core) {
        let now = core.shards.rt.now();
        while let Some(node) = self.replicas.overdue(now) {
            self.replace_replica(core, node, Failure::Lost);
            self.resume(core);
        }
    }

    /// Handles a page from a local shard. If the shard is corrupt, other replicas take its place.
    pub(super) fn on_local_page(&mut self, core: &mut Core, source: usize, page: Result<Page, Failure>) {
        if self.merge.has_ended(source) {
            return;
        }
        let added = page.and_then(|page| self.add(source, page));
        match (added, &mut core.cluster) {
            (Ok(()), _) => {}
            (Err(why @ (Failure::Unreadable | Failure::Damaged(_))), Some(cluster)) => {
                let me = cluster.members.config.me;
                cluster.peers.avoid_in_scans(me);
                self.replace_replica(core, me, why);
            }
            (Err(why @ Failure::NoHistory { .. }), Some(cluster)) => {
                let me = cluster.members.config.me;
                self.replace_replica(core, me, why);
            }
            (Err(failure), _) => {
                self.failure.get_or_insert(failure);
            }
        }
        self.resume(core);
    }

    /// Handles the result of the read of an unsettled key. A failure does not count if the response has done without
    /// that key.
    pub(super) fn on_key_read(&mut self, core: &mut Core, key: Box<[u8]>, row: Result<Option<OwnedEntry>, Failure>) {
        let entry = row.as_ref().ok().and_then(Option::as_ref).map(OwnedEntry::as_entry);
        let was_awaited = self.merge.add_read(&key, entry);
        if let Err(failure) = row
            && was_awaited
            && self.failure.is_none()
        {
            self.failure = Some(failure);
            self.failed_key = Some(key);
        }
        self.resume(core);
    }

    pub(super) fn next_chunk(&mut self, core: &mut Core) -> ScanChunk<'_> {
        if self.taken {
            self.advance(core, SCAN_PAGE_BYTES);
        }
        if let Some(failure) = self.failure {
            return ScanChunk::Failed(failure);
        }
        if !self.has_output() {
            return ScanChunk::Waiting;
        }
        if self.progress == ScanProgress::Done {
            return ScanChunk::Last { rows: &self.body, next: self.merge.next_key() };
        }
        debug_assert!(!self.merge.is_limited(), "a scan with a limit is returned in one piece");
        self.taken = true;
        self.is_streaming = true;
        ScanChunk::Part(&self.body)
    }

    /// Encodes the rows that are available, and wakes the connection if there is output for it.
    fn resume(&mut self, core: &mut Core) {
        if self.failure.is_none() {
            self.advance(core, SCAN_BUFFER_BYTES);
        }
        if self.has_output() {
            core.outbox.writable.push(self.connection);
        }
    }

    fn replan(&mut self, core: &mut Core) {
        let planned = self.replicas.replan(core, &mut self.merge, None);
        self.fail_on_error(core, planned);
    }

    fn replace_replica(&mut self, core: &mut Core, node: NodeId, failure: Failure) {
        let replaced = self.replicas.replace(core, &mut self.merge, node, failure);
        self.fail_on_error(core, replaced);
    }

    fn fail_on_error(&mut self, core: &mut Core, result: Result<(), Failure>) {
        if let Err(failure) = result {
            self.failure.get_or_insert(failure);
            core.outbox.writable.push(self.connection);
        }
    }

    /// True if there is output or a failure for the connection to take.
    fn has_output(&self) -> bool {
        self.failure.is_some()
            || match self.progress {
                ScanProgress::Done | ScanProgress::Full => true,
                ScanProgress::Blocked | ScanProgress::Restart => self.is_streaming && !self.body.is_empty(),
            }
    }

    /// Adds a page of a source. An invalid page counts as a failure of that source.
    fn add(&mut self, source: usize, page: Page) -> Result<(), Failure> {
        let added = self.merge.add(source, page);
        added.map_err(|InvalidPage| Failure::Lost)
    }

    /// Updates this scan's share of `sum`, the bytes that all scans hold.
    fn update_memory(&mut self, sum: &Cell<usize>) {
        let held = self.merge.held_bytes() + self.body.len();
        sum.set(sum.get() - self.accounted_bytes + held);
        self.accounted_bytes = held;
    }
}
