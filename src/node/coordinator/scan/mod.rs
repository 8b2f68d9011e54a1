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
mod pending;
mod replicas;

use std::rc::Rc;

use self::merge::{ScanMerge, ScanQuery};
use self::pending::PendingScan;
use self::replicas::ScanReplicas;
use super::transaction::registers::Registers;
use crate::base::limits::{
    RESERVED_SCANS_PER_CORE, RESERVED_SCANS_PER_TOKEN, SCAN_BUFFER_BYTES, SCANS_PER_CORE_MAX,
    SCANS_WITH_JOINED_PAGES_MAX,
};
use crate::base::record::OwnedEntry;
use crate::base::scan::Page;
use crate::base::slab::Slab;
use crate::cluster::live_merge::Isolation;
use crate::node::coordinator::readers::Readers;
use crate::node::core::Core;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::failure::Failure;
use crate::node::shared::quota::{Quota, QuotaLimits, Tenant};
use crate::rt::net::Token;

/// The next output of a scan for its client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ScanChunk<'a> {
    /// Pages have been requested. The connection is added to `Outbox::writable` when they arrive.
    Waiting,
    /// Rows, with more to follow.
    Part(&'a [u8]),
    /// The last rows, or all of them. `next` is set if a limit ended the response, and the scan continues at that key.
    Last { rows: &'a [u8], next: Option<&'a [u8]> },
    /// The scan has failed, and the rest of the response will not come.
    Failed(Failure),
}

/// The scans of one core, by ticket. Pages and deadlines of a scan that has ended are ignored.
pub(crate) struct Scans {
    open: Slab<Box<PendingScan>>,
    quota: Quota,
    /// For the reads of unsettled keys.
    registers: Rc<Registers>,
}

impl Scans {
    pub(super) fn new(registers: Rc<Registers>) -> Scans {
        Scans {
            registers,
            open: Slab::new(),
            quota: Quota::new(QuotaLimits {
                shared: SCANS_PER_CORE_MAX,
                reserved: RESERVED_SCANS_PER_CORE,
                per_tenant: RESERVED_SCANS_PER_TOKEN,
            }),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.open.len() > 0
    }

    pub(super) fn is_open(&self, ticket: u64) -> bool {
        self.open.get(ticket).is_some()
    }

    /// Returns how many scans need not wait. While pages wait for their turn on this core, the limit of concurrent
    /// scans only delays further ones. Otherwise the running scans depend on their clients, the disk or other nodes,
    /// so no scan waits for them, and [`Scans::start`] refuses those above the limit.
    pub(crate) fn places(&self, core: &Core) -> usize {
        if core.shards.has_queued_pages() { SCANS_PER_CORE_MAX.saturating_sub(self.open.len()) } else { usize::MAX }
    }

    /// True if the limit is reached, but a scan of this tenant would start all the same.
    pub(crate) fn has_reserve_for(&self, tenant: Tenant) -> bool {
        self.quota.admits_to_reserve(tenant)
    }

    /// Starts a scan, and returns the ticket with which [`Scans::next_chunk`] fetches the response.
    pub(crate) fn start(
        &mut self,
        core: &mut Core,
        connection: Token,
        tenant: Tenant,
        query: ScanQuery,
        readers: Readers,
        isolation: Isolation,
    ) -> Result<u64, Failure> {
        if !self.quota.admits(tenant) {
            return Err(Failure::Busy);
        }
        let partitioner = core.shards.partitioner();
        let group = query.group(partitioner);
        let replicas = ScanReplicas::new(readers, group, core.replicas().epoch(), query.direction);
        let sources = replicas.choose(core, |_| false)?;
        let time_ms = isolation.at().map_or(core.shards.now_ms().max(query.expired_by_ms), |at| at.wall_ms());
        let mut merge = ScanMerge::new(partitioner, query, sources, time_ms);
        merge.set_isolation(isolation);
        let may_join_pages = self.open.len() < SCANS_WITH_JOINED_PAGES_MAX;
        let ticket = self.open.reserve();
        let mut scan =
            Box::new(PendingScan::new(ticket, connection, tenant, merge, replicas, Rc::clone(&self.registers)));
        scan.may_join_pages = may_join_pages;
        scan.advance(core, SCAN_BUFFER_BYTES);
        self.open.put_back(ticket, scan);
        self.quota.acquire(tenant);
        Ok(ticket)
    }

    /// Returns the part of the response that is ready. Call this only for a connection's first unanswered request.
    /// After the last chunk or a failure, the caller must end the scan.
    pub(crate) fn next_chunk(&mut self, core: &mut Core, ticket: u64) -> ScanChunk<'_> {
        match self.open.get_mut(ticket) {
            Some(scan) => scan.next_chunk(core),
            None => ScanChunk::Failed(Failure::Lost),
        }
    }

    /// Returns the key that a scan was reading by itself when it failed, if any.
    pub(crate) fn failed_key(&self, ticket: u64) -> Option<&[u8]> {
        self.open.get(ticket)?.failed_key.as_deref()
    }

    /// Lets a scan fail as overloaded, and drops the requests for its pages that are queued on this core.
    pub(crate) fn cancel(&mut self, core: &mut Core, ticket: u64) {
        if let Some(scan) = self.open.get_mut(ticket) {
            scan.failure.get_or_insert(Failure::Busy);
            core.shards.drop_queued_pages(ticket);
        }
    }

    /// Frees a scan that has finished or lost its connection.
    pub(crate) fn end(&mut self, core: &Core, ticket: u64) {
        if let Some(scan) = self.open.remove(ticket) {
            self.quota.release(scan.tenant);
            let bytes = &core.shards.memory.scans;
            bytes.update(|sum| sum - scan.accounted_bytes);
        }
    }

    pub(super) fn on_local_page(&mut self, core: &mut Core, ticket: u64, source: usize, page: Result<Page, Failure>) {
        if let Some(scan) = self.open.get_mut(ticket) {
            scan.on_local_page(core, source, page);
        }
    }

    pub(super) fn on_peer_page(&mut self, core: &mut Core, ticket: u64, source: usize, response: PeerResponse) {
        if let Some(scan) = self.open.get_mut(ticket) {
            scan.on_peer_page(core, source, response);
        }
    }

    fn on_key_read(&mut self, core: &mut Core, ticket: u64, key: Box<[u8]>, row: Result<Option<OwnedEntry>, Failure>) {
        if let Some(scan) = self.open.get_mut(ticket) {
            scan.on_key_read(core, key, row);
        }
    }

    pub(super) fn on_retry(&mut self, core: &mut Core, ticket: u64) {
        if let Some(scan) = self.open.get_mut(ticket) {
            scan.on_retry(core);
        }
    }

    pub(super) fn check_pages(&mut self, core: &mut Core, ticket: u64) {
        if let Some(scan) = self.open.get_mut(ticket) {
            scan.check_pages(core);
        }
    }

    pub(super) fn on_deadline(&mut self, core: &mut Core, ticket: u64) {
        if let Some(scan) = self.open.get_mut(ticket) {
            scan.on_deadline(core);
        }
    }
}
