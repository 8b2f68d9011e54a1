//! Coordinates a range scan: requests pages as rows are sent to the client, and returns the response in chunks.
//!
//! A response of at most `SCAN_BUFFER_BYTES` is returned as a single [`Piece::Last`]. A longer one is returned as a
//! series of [`Piece::Part`], as fast as the client reads them, followed by [`Piece::Last`].
//!
//! Backpressure: rows are encoded only when the client can take them, and pages are requested only as rows are
//! consumed. A client that does not read stops the scan, with at most two pages per source in memory.
//!
//! A scan with a limit is always returned in one piece. It ends at the limit or at about `SCAN_BUFFER_BYTES`, whichever
//! comes first, and names the key after which the rest begins.

use std::borrow::Cow;
use std::cell::Cell;

use super::readers::Readers;
use super::streams::{Progress, RowWriter, Scan, Stream};
use super::{Router, Waiting};
use crate::base::limits::{SCAN_BUFFER_BYTES, SCAN_PAGE_BYTES, SCANS_PER_CORE_MAX};
use crate::base::member::NodeId;
use crate::cluster::merge::Disorder;
use crate::cluster::quorum::Need;
use crate::node::mailbox::{Asker, Place};
use crate::node::mesh::Failure;
use crate::node::peer::links::{Heard, What};
use crate::store::{Page, ScanRange};
use crate::wire::message::{self as wire, Message, Why};

/// A scan in progress for one client.
pub(super) struct ScanRun {
    pub(super) place: Place,
    /// True if the client has set a limit on the number of rows.
    limited: bool,
    pub(super) scan: Scan,
    /// The encoded rows for the client. If `taken` is set, the client has received them, and they are cleared before
    /// more are written.
    body: Vec<u8>,
    taken: bool,
    progress: Progress,
    /// True once part of the response has been handed to the connection.
    flows: bool,
    pub(super) failure: Option<Failure>,
    /// This scan's share of `Memory::scans`, the bytes that the core's scans hold.
    counted: usize,
    pub(super) readers: Readers,
}

/// The next output of a scan for its client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Piece<'a> {
    /// Pages have been requested. The connection is added to [`Router::stirred`] when they arrive.
    Waiting,
    /// Rows, with more to follow.
    Part(&'a [u8]),
    /// The last rows, or all of them. `after` is set if a limit ended the response, and more rows may follow that key.
    Last {
        rows: &'a [u8],
        after: Option<&'a [u8]>,
    },
    /// The scan has failed, and the rest of the response will not come.
    Failed(Failure),
}

impl ScanRun {
    /// True if there is output or a failure for the connection to take.
    fn is_ripe(&self) -> bool {
        self.failure.is_some()
            || match self.progress {
                Progress::Done { .. } | Progress::Full => true,
                Progress::Blocked => self.flows && !self.body.is_empty(),
            }
    }

    /// Updates this scan's share of `sum`, the bytes that all scans hold.
    fn recount(&mut self, sum: &Cell<usize>) {
        let held = self.scan.held_bytes() + self.body.len();
        sum.set(sum.get() - self.counted + held);
        self.counted = held;
    }
}

impl Router {
    /// Starts a scan, and returns the ticket with which [`Router::next_piece`] fetches the response.
    pub(crate) fn start_scan(
        &mut self,
        place: Place,
        [from, to]: [Option<Cow<'_, [u8]>>; 2],
        rows_max: Option<u64>,
        needed: Need,
        writer: &'static RowWriter,
    ) -> Result<u64, Failure> {
        if self.scans >= SCANS_PER_CORE_MAX {
            return Err(Failure::Busy);
        }
        let own = |end: Cow<'_, [u8]>| end.into_owned().into_boxed_slice();
        let sources = self.sources(needed)?;
        let mut scan = Scan::new(from.map(own), to.map(own), rows_max, sources, writer);
        scan.now_ms = self.shards.now_ms();
        let ticket = self.waiting.insert(Waiting::Scan(Box::new(ScanRun {
            place,
            limited: rows_max.is_some(),
            scan,
            body: Vec::new(),
            taken: false,
            progress: Progress::Blocked,
            flows: false,
            failure: None,
            counted: 0,
            readers: Readers::new(needed, self.epoch()),
        })));
        self.scans += 1;
        self.advance(ticket, SCAN_BUFFER_BYTES);
        Ok(ticket)
    }

    /// Frees a scan that has finished or lost its connection. Pages that arrive later are dropped.
    pub(crate) fn end_scan(&mut self, ticket: u64) {
        if let Some(Waiting::Scan(run)) = self.waiting.remove(ticket) {
            self.scans -= 1;
            let scans = &self.shards.memory.scans;
            scans.update(|bytes| bytes - run.counted);
        }
    }

    /// Encodes rows while the body has space, and requests the pages that are needed next. A scan that would push the
    /// memory of all scans over the limit fails before it encodes anything.
    fn advance(&mut self, ticket: u64, bytes_max: usize) {
        self.follow_epoch(ticket);
        let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket) else {
            return;
        };
        if std::mem::take(&mut run.taken) {
            run.body.clear();
        }
        let before = run.counted;
        let bytes = &self.shards.memory.scans;
        run.recount(bytes);
        let writes = run.body.len() < bytes_max && !matches!(run.progress, Progress::Done { .. });
        let more = match writes {
            true => run.scan.write_bytes_max(bytes_max),
            false => 0,
        };
        let alone = bytes.get() == run.counted;
        let grows = run.counted + more > before;
        if grows && !alone && bytes.get() + more > self.shards.memory.scan_bytes_max() {
            run.failure = Some(Failure::Busy);
            return;
        }
        if writes {
            // Reserving about the size of the buffered rows takes one allocation instead of a dozen doublings.
            run.body.reserve(run.scan.held_bytes().min(bytes_max));
            run.progress = run.scan.write(&mut run.body, bytes_max);
            run.recount(bytes);
        }
        // A page request that fails replaces its source, which can make further pages necessary.
        while let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket)
            && run.failure.is_none()
            && let Some((at, range, rows_max)) = run.scan.next_wanted()
        {
            if let Some(stream) = run.scan.stream(at).cloned() {
                self.ask_page(ticket, at, &stream, range, rows_max);
            }
        }
    }

    fn ask_page(
        &mut self,
        ticket: u64,
        at: usize,
        stream: &Stream,
        range: ScanRange,
        rows_max: usize,
    ) {
        let shard = stream.shard;
        if let Some(node) = stream.node {
            // The member was resharded while the client did not read, so its shard numbers now mean other keys.
            let members = self.cluster.as_ref().map(|cluster| &cluster.members);
            if members.is_some_and(|members| members.peers.shards(node) != stream.shards) {
                return self.choose_anew(ticket, None);
            }
            return self.ask_peer_page(ticket, at, (node, shard), &range, rows_max);
        }
        let asker = Asker::Page {
            scan: ticket,
            stream: at,
        };
        self.shards.scan(shard, range, rows_max, asker);
    }

    fn ask_peer_page(
        &mut self,
        ticket: u64,
        at: usize,
        (node, shard): (NodeId, u16),
        range: &ScanRange,
        rows_max: usize,
    ) {
        let now = self.now();
        let message = page_request(shard, range, rows_max);
        let Some(cluster) = &mut self.cluster else {
            return;
        };
        let request = (ticket, What::Page(at));
        let members = &mut cluster.members;
        let sent = members.peers.send(node, None, request, &message);
        let deadline = now + members.config.timeout;
        if sent.is_err() {
            return self.replace_reader(ticket, node, Failure::Lost);
        }
        cluster.deadlines.push_back((deadline, ticket));
        if let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket) {
            run.readers.asked(at, node, deadline);
        }
    }

    /// Handles a peer's response to a page request. If the peer has no page to give, other replicas continue in its
    /// place.
    pub(super) fn on_peer_page(&mut self, ticket: u64, (node, at): (NodeId, usize), heard: Heard) {
        let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket) else {
            return;
        };
        if !run.readers.answered(at) {
            return;
        }
        let added = match (heard, &mut self.cluster) {
            (Heard::Page { rows, resume }, _) => {
                let added = run.scan.add(at, rows, resume);
                added.map_err(|Disorder| Failure::Lost)
            }
            (Heard::Refused(Why::Unreadable | Why::Partial), Some(cluster)) => {
                cluster.members.peers.spare_scans(node);
                Err(run.readers.one_short(cluster.members.copies()))
            }
            (Heard::Refused(Why::Busy), _) => Err(Failure::Busy),
            _ => Err(Failure::Lost),
        };
        if let Err(failure) = added {
            self.replace_reader(ticket, node, failure);
        }
        self.go_on(ticket);
    }

    /// Replaces the peers that have not sent their pages in time.
    pub(super) fn on_scan_overdue(&mut self, ticket: u64) {
        let now = self.now();
        while let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket)
            && let Some(node) = run.readers.overdue(now)
        {
            self.replace_reader(ticket, node, Failure::Lost);
            self.go_on(ticket);
        }
    }

    /// Handles a page from a local shard. If the shard is corrupt, other replicas continue in its place.
    pub(super) fn on_page(&mut self, ticket: u64, at: usize, page: Result<Page, Failure>) {
        let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket) else {
            return;
        };
        if run.scan.has_ended(at) {
            return;
        }
        let added = page.and_then(|page| {
            let added = run.scan.add(at, page.rows, page.resume);
            added.map_err(|Disorder| Failure::Lost)
        });
        match (added, &mut self.cluster) {
            (Ok(()), _) => {}
            (Err(why @ (Failure::Unreadable | Failure::Damaged(_))), Some(cluster)) => {
                let me = cluster.members.config.me;
                cluster.members.peers.spare_scans(me);
                self.replace_reader(ticket, me, why);
            }
            (Err(failure), _) => {
                run.failure.get_or_insert(failure);
            }
        }
        self.go_on(ticket);
    }

    /// Encodes the rows that are available, and wakes the connection if there is output for it.
    fn go_on(&mut self, ticket: u64) {
        if let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket)
            && run.failure.is_none()
        {
            self.advance(ticket, SCAN_BUFFER_BYTES);
        }
        if let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket)
            && run.is_ripe()
        {
            self.stirred.push(run.place.token);
        }
    }

    /// Returns the part of the response that is ready. Call this only for a connection's first unanswered request.
    /// After the last chunk or a failure, the caller must end the scan.
    pub(crate) fn next_piece(&mut self, ticket: u64) -> Piece<'_> {
        if matches!(self.waiting.get(ticket), Some(Waiting::Scan(run)) if run.taken) {
            self.advance(ticket, SCAN_PAGE_BYTES);
        }
        let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket) else {
            return Piece::Failed(Failure::Lost);
        };
        if let Some(failure) = run.failure {
            return Piece::Failed(failure);
        }
        if run.progress == Progress::Full && run.limited {
            run.scan.cut();
            run.progress = run.scan.write(&mut run.body, usize::MAX);
        }
        if !run.is_ripe() {
            return Piece::Waiting;
        }
        if let Progress::Done { cut } = run.progress {
            return Piece::Last {
                rows: &run.body,
                after: cut.then(|| run.scan.last_key()),
            };
        }
        (run.taken, run.flows) = (true, true);
        Piece::Part(&run.body)
    }
}

pub(super) fn page_request(shard: u16, range: &ScanRange, rows_max: usize) -> Message<'_> {
    Message::Scan(wire::Scan {
        shard,
        rows_max: rows_max as u32,
        from: range.from.as_deref(),
        after: range.after.as_deref(),
        to: range.to.as_deref(),
        slices: range.slices.clone(),
    })
}
