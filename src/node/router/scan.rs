//! One scan: asks for pages as rows leave, and hands the answer out in pieces.
//!
//! ```text
//!  pages ─▶ streams ─▶ body ──(whole and at most SCAN_BUFFER_BYTES)──▶ Piece::Last
//!                       └─────(longer)──▶ Piece::Part .., as fast as the client takes them ─▶ Piece::Last
//! ```
//!
//! Backpressure: rows are written only when the client has room for them, and pages are requested only as rows leave. A
//! client that does not read stops the scan, with at most two pages per stream in memory.
//!
//! With a limit the answer is always whole: it ends at the limit or at about SCAN_BUFFER_BYTES, whichever comes first,
//! and says after which key the rest begins.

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

/// A scan on its way to one client.
pub(super) struct ScanRun {
    pub(super) place: Place,
    limited: bool,
    pub(super) scan: Scan,
    /// Rows for the client. If `taken`, it has got them, and they are dropped before others are written.
    body: Vec<u8>,
    taken: bool,
    progress: Progress,
    /// Part of the answer has been handed out.
    flows: bool,
    pub(super) failure: Option<Failure>,
    /// The part of the core's bytes for scans that belongs to this one.
    counted: usize,
    pub(super) readers: Readers,
}

/// What a scan has for its client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Piece<'a> {
    /// Pages are on their way; the connection is added to [`Router::stirred`] when they arrive.
    Waiting,
    /// Rows, with more to follow.
    Part(&'a [u8]),
    /// The last rows, or all. `after`: a limit has ended the answer, and rows may follow this key.
    Last {
        rows: &'a [u8],
        after: Option<&'a [u8]>,
    },
    /// The rest of the answer will not come.
    Failed(Failure),
}

impl ScanRun {
    /// Whether there is something for the connection to take.
    fn is_ripe(&self) -> bool {
        self.failure.is_some()
            || match self.progress {
                Progress::Done { .. } | Progress::Full => true,
                Progress::Blocked => self.flows && !self.body.is_empty(),
            }
    }

    /// Updates the sum of the bytes that all scans hold.
    fn recount(&mut self, sum: &Cell<usize>) {
        let held = self.scan.held_bytes() + self.body.len();
        sum.set(sum.get() - self.counted + held);
        self.counted = held;
    }
}

impl Router {
    /// Starts a scan and returns its ticket, under which [`Router::next_piece`] hands out the answer.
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

    /// Forgets a scan that is done or has lost its connection. Pages still on their way are dropped.
    pub(crate) fn end_scan(&mut self, ticket: u64) {
        if let Some(Waiting::Scan(run)) = self.waiting.remove(ticket) {
            self.scans -= 1;
            let scans = &self.shards.memory.scans;
            scans.update(|bytes| bytes - run.counted);
        }
    }

    /// Writes rows while there is room in the body, and requests the pages that are needed next. A scan that would grow
    /// the sum of what all scans hold beyond the limit fails before it has written anything.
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
            // About the length of the rows at hand: one allocation instead of a dozen doublings.
            run.body.reserve(run.scan.held_bytes().min(bytes_max));
            run.progress = run.scan.write(&mut run.body, bytes_max);
            run.recount(bytes);
        }
        // Each page that cannot be asked for makes others wanted.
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

    /// Takes in a page of a peer. If it has none to give, others read on in its place.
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

    /// Has others read on in place of peers that have not sent their pages in time.
    pub(super) fn on_scan_overdue(&mut self, ticket: u64) {
        let now = self.now();
        while let Some(Waiting::Scan(run)) = self.waiting.get_mut(ticket)
            && let Some(node) = run.readers.overdue(now)
        {
            self.replace_reader(ticket, node, Failure::Lost);
            self.go_on(ticket);
        }
    }

    /// Takes in a page of a shard of this node. If that is damaged, others read on in its place.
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

    /// Writes what can be written now, and tells the connection if there is something for it.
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

    /// Hands out the part of the answer that is ready. Only for a connection's first unanswered request; after the last
    /// piece or a failure the caller ends the scan.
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
