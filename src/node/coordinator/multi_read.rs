//! Reads the keys of a multi-get from a majority together, with one message for each core of a peer.
//!
//! A *multi-read* only answers the keys that their replicas have in memory and agree on ([`Agreement`]). Every other
//! key gets an ordinary read, which handles disks, promises, intents, repairs and failures.

use std::rc::Rc;
use std::time::Duration;

use super::read::ReadOptions;
use super::{Coordinator, Pending};
use crate::base::entries::{Entries, NO_ENTRY};
use crate::base::hash::KeyHash;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::SPARE_BYTES_MAX;
use crate::base::member::NodeId;
use crate::base::record::Row;
use crate::base::rows::Rows;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::Target;
use crate::cluster::placement::Placement;
use crate::cluster::quorum::Quorum;
use crate::cluster::read::agreement::{Agreement, Verdict, choose_readers};
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTag, CoordinatorTicket, ReplyTo, RequestId, Timer};
use crate::node::messages::mesh::Reply;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::spares::{Reusable, Spares};
use crate::wire::protocol::Message;
use crate::wire::protocol::paxos::PaxosMessage;

/// A set of the requests of one multi-read, which has no more of them than this has bits.
type RequestMask = u64;

/// How long a core does without multi-reads after one has left most of its keys unsettled. Such keys, which are usually
/// on disk, take a lookup or a round trip more than ordinary reads.
const PAUSE: Duration = Duration::from_millis(100);

/// The multi-reads of one core that are not in flight.
pub(super) struct MultiReads {
    /// The one that keys are being added to. It is sent before the core does anything else.
    unsent: Option<Box<MultiRead>>,
    spares: Spares<Box<MultiRead>>,
    paused_until: Instant,
}

#[derive(Default)]
pub(super) struct MultiRead {
    /// The core of the clients.
    client_core: usize,
    reads: Vec<KeyRead>,
    /// The key of each read.
    keys: Rows,
    agreement: Agreement,
    requests: Vec<Request>,
    unanswered: RequestMask,
    /// The keys that the replicas have agreed on, less those that have needed an ordinary read after all.
    gain: isize,
    /// Holds the epoch watermark of the links back while the read is in flight.
    placement: Option<Rc<Placement>>,
}

/// The read of one key, for a client.
pub(super) struct KeyRead {
    pub client: ReplyTo,
    pub hash: PlacementHash,
    pub options: ReadOptions,
    /// The requests that include the key.
    requests: RequestMask,
}

/// A message to one core of a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Request {
    node: NodeId,
    peer_core: usize,
    versions_only: bool,
}

impl KeyRead {
    pub(super) fn new(client: ReplyTo, hash: PlacementHash, options: ReadOptions) -> KeyRead {
        KeyRead { client, hash, options, requests: 0 }
    }
}

impl MultiReads {
    pub(super) fn new(core: &Core) -> MultiReads {
        let spares = Spares::new(&core.shards.memory, core.shards.owners.cores(), SPARE_BYTES_MAX);
        MultiReads { unsent: None, spares, paused_until: Instant::default() }
    }

    /// Adds a key to the unsent multi-read. Returns false if it needs an ordinary read. `targets` are its replicas in
    /// order of preference, and a local one must be complete.
    pub(super) fn try_add(
        &mut self,
        core: &Core,
        now: Instant,
        key: &[u8],
        mut read: KeyRead,
        targets: &[Target],
        quorum: Quorum,
    ) -> bool {
        let (Some(peers), Some(readers)) = (core.peers(), choose_readers(targets, quorum)) else {
            return false;
        };
        if now < self.paused_until || peers.latencies.are_reads_overloaded() {
            return false;
        }
        let multi = self.unsent.get_or_insert_with(|| self.spares.take());
        let is_local = core.replicas().is_me(targets[0].node);
        for (at, target) in targets.iter().enumerate().skip(usize::from(is_local)) {
            if readers >> at & 1 == 1 {
                let versions_only = is_local || read.requests != 0;
                let Some(request) = multi.request_to(peers, target.node, read.hash, versions_only) else {
                    return false;
                };
                read.requests |= request;
            }
        }
        let peer_count = read.requests.count_ones();
        if peer_count == 0 {
            return false;
        } else if !is_local {
            multi.agreement.add_key(peer_count, None);
        } else if !core.shards.read_settled(key, read.hash, |row| multi.agreement.add_key(peer_count, Some(row))) {
            multi.gain -= 1;
            return false;
        }
        multi.unanswered |= read.requests;
        multi.keys.push(Row { key, entry: NO_ENTRY });
        multi.reads.push(read);
        true
    }

    fn finish(&mut self, core: &Core, multi: Box<MultiRead>) {
        if multi.gain < 0 {
            self.paused_until = core.now() + PAUSE;
        }
        self.spares.put_back(multi);
    }
}

impl MultiRead {
    /// Returns the bit of the request that can ask a peer for a key, if the peer and this multi-read allow one.
    #[inline]
    fn request_to(
        &mut self,
        peers: &Peers,
        node: NodeId,
        hash: PlacementHash,
        versions_only: bool,
    ) -> Option<RequestMask> {
        let request = Request { node, peer_core: peers.core_for_multi_read(node, hash)?, versions_only };
        let at = self.requests.iter().position(|known| *known == request).unwrap_or(self.requests.len());
        let bit = RequestMask::checked_shl(1, at as u32)?;
        if at == self.requests.len() {
            self.requests.push(request);
        }
        Some(bit)
    }

    /// Returns the indexes of the reads that a request includes.
    fn reads_of(reads: &[KeyRead], request: usize) -> impl Iterator<Item = usize> {
        (0..reads.len()).filter(move |at| reads[*at].requests >> request & 1 == 1)
    }

    fn key(&self, at: usize) -> &[u8] {
        self.keys.key(at).expect("each read has a key")
    }

    fn unanswered_requests(&self) -> impl Iterator<Item = usize> + use<> {
        let unanswered = self.unanswered;
        (0..self.requests.len()).filter(move |request| unanswered >> request & 1 == 1)
    }

    /// Returns the keys that wait for a reply.
    pub(super) fn open_keys(&self) -> impl Iterator<Item = KeyHash> {
        let open = (0..self.reads.len()).filter(|at| self.agreement.is_open(*at));
        open.map(|at| self.reads[at].hash.whole_key())
    }
}

impl Reusable for Box<MultiRead> {
    fn clear(&mut self) {
        self.reads.clear();
        self.keys.clear();
        self.agreement.clear();
        self.requests.clear();
        self.unanswered = 0;
        self.gain = 0;
        self.placement = None;
    }

    fn memory_bytes(&self) -> usize {
        let lists = self.reads.capacity() * size_of::<KeyRead>() + self.requests.capacity() * size_of::<Request>();
        size_of::<MultiRead>() + lists + self.keys.memory_bytes() + self.agreement.memory_bytes()
    }
}

impl Coordinator {
    /// Sends the reads that [`ReadOptions::is_one_of_many`] has held back. Their clients are on core `client_core`.
    #[inline]
    pub(crate) fn send_multi_read(&mut self, core: &mut Core, client_core: usize) {
        match self.multi_reads.unsent.take() {
            Some(multi) if multi.reads.is_empty() => self.multi_reads.finish(core, multi),
            Some(multi) => self.send_requests(core, multi, client_core),
            None => {}
        }
    }

    fn send_requests(&mut self, core: &mut Core, mut multi: Box<MultiRead>, client_core: usize) {
        multi.client_core = client_core;
        multi.placement = core.replicas().placement();
        let now = core.now();
        let ticket = self.pending.reserve();
        let asked = multi.unanswered_requests().map(|request| multi.requests[request].node);
        core.set_hedged_deadline(Timer::Read(ticket), now, asked);
        let mut failed = Vec::new();
        for request in multi.unanswered_requests() {
            let Request { node, versions_only, .. } = multi.requests[request];
            let hash = MultiRead::reads_of(&multi.reads, request).next().map(|at| multi.reads[at].hash);
            let mut keys = Vec::with_capacity(multi.reads.len());
            keys.extend(MultiRead::reads_of(&multi.reads, request).map(|at| multi.key(at)));
            let message = Message::Paxos(PaxosMessage::ReadMany { keys: keys.into(), versions_only });
            let tag = CoordinatorTag::MultiRead { ticket, request: request as u8 };
            if core.send(Some(now), node, hash, tag.into(), &message).is_err() {
                failed.push(request);
            }
        }
        self.pending.put_back(ticket, Pending::MultiRead(multi));
        for request in failed {
            self.on_multi_read_response(core, ticket, request, PeerResponse::Lost);
        }
    }

    /// Gives up the requests of a multi-read that are late. Their keys are read again from all replicas.
    pub(super) fn hedge_multi_read(&mut self, core: &mut Core, ticket: u64) {
        let Some(Pending::MultiRead(multi)) = self.pending.get(ticket) else {
            return;
        };
        core.count_hedge();
        for request in multi.unanswered_requests() {
            self.on_multi_read_response(core, ticket, request, PeerResponse::Lost);
        }
    }

    /// Answers the keys that a peer's response settles, and starts ordinary reads of those that it unsettles.
    pub(super) fn on_multi_read_response(&mut self, core: &mut Core, ticket: u64, request: usize, got: PeerResponse) {
        let Some(pending) = self.pending.take(ticket) else {
            return;
        };
        let Pending::MultiRead(mut multi) = pending else {
            unreachable!("the ticket of a multi-read belongs to no other request");
        };
        let (entries, failed) = match got {
            PeerResponse::GotMany(entries) => (*entries, None),
            _ => (Entries::default(), Some(multi.requests[request].node)),
        };
        multi.unanswered &= !(1 << request);
        for at in self.answer_agreed(core, &mut multi, request, &entries) {
            multi.gain -= isize::from(failed.is_none());
            self.read_unsettled(core, multi.key(at), &multi.reads[at], failed);
        }
        if multi.unanswered != 0 {
            return self.pending.put_back(ticket, Pending::MultiRead(multi));
        }
        self.pending.free(ticket);
        self.multi_reads.finish(core, multi);
    }

    /// Applies the entries with which a request was answered, and returns the indexes of the reads that they unsettle.
    fn answer_agreed(&mut self, core: &mut Core, multi: &mut MultiRead, request: usize, got: &Entries) -> Vec<usize> {
        let has_values = !multi.requests[request].versions_only;
        let mut batch = core.shards.spare_batch();
        let mut unsettled = Vec::new();
        let mut newest = Version::ZERO;
        for (place, at) in MultiRead::reads_of(&multi.reads, request).enumerate() {
            match multi.agreement.on_reply(at, got.get(place), has_values) {
                Verdict::Nothing => {}
                Verdict::Unsettled => unsettled.push(at),
                Verdict::Agreed(entry) => {
                    multi.gain += 1;
                    newest = newest.max(entry.unwrap_or(NO_ENTRY).version);
                    let client = multi.reads[at].client;
                    if !batch.answers.try_push(request_id_of(client), entry) {
                        self.reply(core, client, Reply::Got(Ok(entry.map(|entry| entry.to_owned()))));
                    }
                }
            }
        }
        core.shards.observe(newest);
        core.send_answers(multi.client_core, batch);
        unsettled
    }
}

fn request_id_of(client: ReplyTo) -> RequestId {
    match client {
        ReplyTo::Coordinator(CoordinatorTicket::ReadingClient(client)) | ReplyTo::CoreClient { client, .. } => client,
        _ => unreachable!("only the reads of clients are one of many"),
    }
}
