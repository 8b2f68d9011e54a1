//! Coordinates a range scan: requests pages as rows are sent to the client, and returns the response in chunks.
//!
//! A response of at most `SCAN_BUFFER_BYTES` is returned as a single [`ScanChunk::Last`]. A longer one is returned as a
//! series of [`ScanChunk::Part`], as fast as the client reads them, followed by [`ScanChunk::Last`].
//!
//! Backpressure: rows are encoded only when the client can take them, and pages are requested only as rows are
//! consumed. A client that does not read stops the scan, with at most two pages per source in memory.
//!
//! A scan with a limit is always returned in one piece. It ends at the limit or at about `SCAN_BUFFER_BYTES`, whichever
//! comes first, and names the key at which the rest begins.

pub(crate) mod merge;
mod replicas;

use std::cell::Cell;

use self::merge::{PageRequest, ScanMerge, ScanProgress, ScanQuery};
use self::replicas::ScanReplicas;
use super::{Coordinator, Pending};
use crate::base::limits::{SCAN_BUFFER_BYTES, SCAN_PAGE_BYTES, SCANS_PER_CORE_MAX};
use crate::base::member::NodeId;
use crate::base::scan::Page;
use crate::cluster::merge::InvalidPage;
use crate::cluster::quorum::Required;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::shared::mailbox::{ReplyTo, RequestId};
use crate::node::shared::mesh::Failure;
use crate::node::sources::page_request;
use crate::wire::protocol::RefusalReason;

/// A scan in progress for one client.
pub(super) struct PendingScan {
    pub(super) request_id: RequestId,
    pub(super) scan: ScanMerge,
    /// The encoded rows for the client. If `taken` is set, the client has received them, and they are cleared before
    /// more are written.
    body: Vec<u8>,
    taken: bool,
    progress: ScanProgress,
    /// True once part of the response has been handed to the connection.
    is_streaming: bool,
    pub(super) failure: Option<Failure>,
    /// This scan's share of `MemoryUsage::scans`, the bytes that the core's scans hold.
    accounted_bytes: usize,
    pub(super) replicas: ScanReplicas,
}

/// The next output of a scan for its client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ScanChunk<'a> {
    /// Pages have been requested. The connection is added to [`Coordinator::writable`] when they arrive.
    Waiting,
    /// Rows, with more to follow.
    Part(&'a [u8]),
    /// The last rows, or all of them. `next` is set if a limit ended the response, and the scan continues at that key.
    Last {
        rows: &'a [u8],
        next: Option<&'a [u8]>,
    },
    /// The scan has failed, and the rest of the response will not come.
    Failed(Failure),
}

impl PendingScan {
    /// True if there is output or a failure for the connection to take.
    fn has_output(&self) -> bool {
        self.failure.is_some()
            || match self.progress {
                ScanProgress::Done | ScanProgress::Full => true,
                ScanProgress::Blocked | ScanProgress::Disputed => {
                    self.is_streaming && !self.body.is_empty()
                }
            }
    }

    /// Adds a page of a source. An invalid page counts as a failure of that source.
    fn add(&mut self, source: usize, page: Page) -> Result<(), Failure> {
        let added = self.scan.add(source, page);
        added.map_err(|InvalidPage| Failure::Lost)
    }

    /// Updates this scan's share of `sum`, the bytes that all scans hold.
    fn update_memory(&mut self, sum: &Cell<usize>) {
        let held = self.scan.held_bytes() + self.body.len();
        sum.set(sum.get() - self.accounted_bytes + held);
        self.accounted_bytes = held;
    }
}

impl Coordinator {
    /// Starts a scan, and returns the ticket with which [`Coordinator::next_scan_chunk`] fetches the response.
    pub(crate) fn start_scan(
        &mut self,
        request_id: RequestId,
        query: ScanQuery,
        needed: Required,
    ) -> Result<u64, Failure> {
        if self.scans >= SCANS_PER_CORE_MAX {
            return Err(Failure::Busy);
        }
        let sources = self.choose_scan_sources(needed)?;
        let replicas = ScanReplicas::new(needed, self.epoch(), query.direction);
        let scan = ScanMerge::new(query, sources, self.shards.now_ms());
        let ticket = self.pending.insert(Pending::Scan(Box::new(PendingScan {
            request_id,
            scan,
            body: Vec::new(),
            taken: false,
            progress: ScanProgress::Blocked,
            is_streaming: false,
            failure: None,
            accounted_bytes: 0,
            replicas,
        })));
        self.scans += 1;
        self.advance_scan(ticket, SCAN_BUFFER_BYTES);
        Ok(ticket)
    }

    /// Returns how many scans need not wait. While pages wait for their turn on this core, the limit of concurrent
    /// scans only delays further ones. Otherwise the running scans depend on their clients, the disk or other nodes,
    /// so no scan waits for them, and [`Coordinator::start_scan`] refuses those above the limit.
    pub(crate) fn scans_to_admit(&self) -> usize {
        match self.shards.has_queued_pages() {
            true => SCANS_PER_CORE_MAX.saturating_sub(self.scans),
            false => usize::MAX,
        }
    }

    /// Frees a scan that has finished or lost its connection. Pages that arrive later are dropped.
    pub(crate) fn end_scan(&mut self, ticket: u64) {
        if let Some(Pending::Scan(pending)) = self.pending.remove(ticket) {
            self.scans -= 1;
            let scans = &self.shards.memory.scans;
            scans.update(|bytes| bytes - pending.accounted_bytes);
        }
    }

    /// Encodes rows while the body has space, and requests the pages that are needed next. A scan that would push the
    /// memory of all scans over the limit fails before it encodes anything.
    fn advance_scan(&mut self, ticket: u64, bytes_max: usize) {
        self.replan_scan_if_outdated(ticket);
        let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        if std::mem::take(&mut pending.taken) {
            pending.body.clear();
        }
        let before = pending.accounted_bytes;
        let bytes = &self.shards.memory.scans;
        pending.update_memory(bytes);
        let writes = (pending.body.len() < bytes_max || pending.scan.is_limited())
            && pending.progress != ScanProgress::Done;
        let more = match writes {
            true => pending.scan.write_bytes_max(bytes_max),
            false => 0,
        };
        let is_only_scan = bytes.get() == pending.accounted_bytes;
        let grows = pending.accounted_bytes + more > before;
        if grows && !is_only_scan && bytes.get() + more > self.shards.memory.scan_bytes_max() {
            pending.failure = Some(Failure::Busy);
            return;
        }
        if writes {
            // Reserving about the size of the buffered rows takes one allocation instead of a dozen doublings.
            pending
                .body
                .reserve(pending.scan.held_bytes().min(bytes_max));
            pending.progress = pending.scan.write(&mut pending.body, bytes_max);
            pending.update_memory(bytes);
        }
        if pending.progress == ScanProgress::Disputed {
            pending.progress = ScanProgress::Blocked;
            self.resolve_scan_dispute(ticket);
        }
        // A page request that fails replaces its source, which can make further pages necessary.
        while let Some(request) = self.next_page_request(ticket) {
            self.request_page(ticket, request);
        }
    }

    /// Returns the next page that a scan needs, unless the scan has failed.
    fn next_page_request(&mut self, ticket: u64) -> Option<PageRequest> {
        let peers = self.cluster.as_ref().map(|cluster| &cluster.members.peers);
        let supports_options = |node| peers.is_some_and(|peers| peers.supports_scan_options(node));
        match self.pending.get_mut(ticket)? {
            Pending::Scan(pending) if pending.failure.is_none() => {
                pending.scan.next_page_request(supports_options)
            }
            _ => None,
        }
    }

    fn request_page(&mut self, ticket: u64, request: PageRequest) {
        let source = &request.source;
        if let Some(node) = source.node {
            // The member was resharded while the client did not read, so its shard numbers now mean other keys.
            let members = self.cluster.as_ref().map(|cluster| &cluster.members);
            if members.is_some_and(|members| members.peers.shards(node) != source.shards) {
                return self.replan_scan(ticket, None);
            }
            return self.request_peer_page(ticket, node, &request);
        }
        let reply_to = ReplyTo::ScanPage {
            scan: ticket,
            source: request.id,
        };
        self.shards
            .scan(source.shard, request.range, request.rows_max, reply_to);
    }

    fn request_peer_page(&mut self, ticket: u64, node: NodeId, request: &PageRequest) {
        let (now, at) = (self.now(), request.id);
        let message = page_request(
            request.source.shard,
            &request.range,
            request.rows_max,
            request.with_options,
        );
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        let request = (ticket, RequestKind::Page(at));
        let members = &mut cluster.members;
        let sent = members.peers.send(node, None, request, &message);
        let deadline = now + members.config.timeout;
        if sent.is_err() {
            return self.replace_scan_replica(ticket, node, Failure::Lost);
        }
        cluster.deadlines.push_back((deadline, ticket));
        if let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket) {
            pending.replicas.on_requested(at, node, deadline);
        }
    }

    /// Handles a peer's response to a page request. If the peer has no page to give, other replicas continue in its
    /// place.
    pub(super) fn on_peer_page(
        &mut self,
        ticket: u64,
        (node, at): (NodeId, usize),
        response: PeerResponse,
    ) {
        let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        if !pending.replicas.on_response(at) {
            return;
        }
        let added = match (response, &mut self.cluster) {
            (PeerResponse::Page(page), _) => pending.add(at, page),
            (
                PeerResponse::Refused(RefusalReason::Unreadable | RefusalReason::Partial),
                Some(cluster),
            ) => {
                cluster.members.peers.avoid_in_scans(node);
                Err(pending.replicas.unavailable_failure(&cluster.members))
            }
            (PeerResponse::Refused(RefusalReason::Busy), _) => Err(Failure::Busy),
            _ => Err(Failure::Lost),
        };
        if let Err(failure) = added {
            self.replace_scan_replica(ticket, node, failure);
        }
        self.continue_scan(ticket);
    }

    /// Replaces the peers that have not sent their pages in time.
    pub(super) fn on_scan_overdue(&mut self, ticket: u64) {
        let now = self.now();
        while let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket)
            && let Some(node) = pending.replicas.overdue(now)
        {
            self.replace_scan_replica(ticket, node, Failure::Lost);
            self.continue_scan(ticket);
        }
    }

    /// Handles a page from a local shard. If the shard is corrupt, other replicas continue in its place.
    pub(super) fn on_local_page(&mut self, ticket: u64, at: usize, page: Result<Page, Failure>) {
        let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        if pending.scan.has_ended(at) {
            return;
        }
        let added = page.and_then(|page| pending.add(at, page));
        match (added, &mut self.cluster) {
            (Ok(()), _) => {}
            (Err(why @ (Failure::Unreadable | Failure::Damaged(_))), Some(cluster)) => {
                let me = cluster.members.config.me;
                cluster.members.peers.avoid_in_scans(me);
                self.replace_scan_replica(ticket, me, why);
            }
            (Err(failure), _) => {
                pending.failure.get_or_insert(failure);
            }
        }
        self.continue_scan(ticket);
    }

    /// Encodes the rows that are available, and wakes the connection if there is output for it.
    fn continue_scan(&mut self, ticket: u64) {
        if let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket)
            && pending.failure.is_none()
        {
            self.advance_scan(ticket, SCAN_BUFFER_BYTES);
        }
        if let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket)
            && pending.has_output()
        {
            self.writable.push(pending.request_id.token);
        }
    }

    /// Returns the part of the response that is ready. Call this only for a connection's first unanswered request.
    /// After the last chunk or a failure, the caller must end the scan.
    pub(crate) fn next_scan_chunk(&mut self, ticket: u64) -> ScanChunk<'_> {
        if matches!(self.pending.get(ticket), Some(Pending::Scan(pending)) if pending.taken) {
            self.advance_scan(ticket, SCAN_PAGE_BYTES);
        }
        let Some(Pending::Scan(pending)) = self.pending.get_mut(ticket) else {
            return ScanChunk::Failed(Failure::Lost);
        };
        if let Some(failure) = pending.failure {
            return ScanChunk::Failed(failure);
        }
        if !pending.has_output() {
            return ScanChunk::Waiting;
        }
        if pending.progress == ScanProgress::Done {
            return ScanChunk::Last {
                rows: &pending.body,
                next: pending.scan.next_key(),
            };
        }
        (pending.taken, pending.is_streaming) = (true, true);
        ScanChunk::Part(&pending.body)
    }
}
