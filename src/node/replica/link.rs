//! An inbound link: a connection that another member has opened to send its requests to this node.
//!
//! The link begins as `GET /internal/peer`. The handshake responds with `101` and moves the connection to the requested
//! core, or with a 4xx status and the reason if the nodes are incompatible. A request is answered at once if possible,
//! and otherwise through `ReplyTo::Peer` when the store has replied.
//!
//! If the cluster has a secret, nothing is served until the peer has proven that it knows the secret. An invalid frame
//! closes the link. Its requests in flight then have an unknown outcome, as after any broken connection.

use std::io;

use super::requests::with_message;
use crate::base::limits::{FRAME_BODY_BYTES_MAX, PEER_UNSENT_BYTES_MAX};
use crate::base::time::Instant;
use crate::cluster::formation::Role;
use crate::cluster::standing::PONGS_TO_RETURN_FLAPPING;
use crate::node::core::ClusterState;
use crate::node::core::outbox::{Handover, Outbox};
use crate::node::messages::address::{PeerRequestId, ReplyTo};
use crate::node::messages::mesh::{CoreRequest, InboundPeer, PromiseCheck, Reply};
use crate::node::shards::Shards;
use crate::rt::net::{Net, Token};
use crate::wire::hello::Purpose;
use crate::wire::proof::Mac;
use crate::wire::protocol::epochs::EpochMessage;
use crate::wire::protocol::frame;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::watch::WatchMessage;
use crate::wire::protocol::{Message, RefusalReason};

/// The parts of the core that a link may use while the event loop serves it.
pub(crate) struct LinkContext<'a> {
    pub net: &'a mut Net,
    pub shards: &'a mut Shards,
    pub cluster: &'a ClusterState,
    pub outbox: &'a mut Outbox,
    /// The epoch fence: requests that were routed by an older epoch are refused.
    pub min_epoch: u64,
    /// True if the node is shutting down. This core then refuses new requests from peers, which store hints instead.
    pub is_stopping: bool,
}

impl LinkContext<'_> {
    /// Prefetches the rows for the reads of one kind at the start of `frames`. Returns the number of bytes that need no
    /// further look.
    fn prefetch_reads(&self, frames: &[u8], kind: u8) -> usize {
        if !self.shards.is_worth_prefetching() {
            return frames.len();
        }
        let mut rest = frames;
        self.shards.prefetch(std::iter::from_fn(|| frame::take_unverified_read(&mut rest, kind)));
        frames.len() - rest.len()
    }

    /// Serves a request for changes, or queues one for the status.
    fn serve_watch(&mut self, request_id: PeerRequestId, message: &WatchMessage<'_>) -> Result<(), RefusalReason> {
        let request = match message {
            WatchMessage::FeedRequest(request) => {
                return self.read_changes(request_id, request.clone());
            }
            WatchMessage::StatusRequest => CoreRequest::NodeStatus,
            WatchMessage::TopRequest => CoreRequest::NodeTop,
            WatchMessage::SizesRequest(slices) => CoreRequest::Sizes(slices.clone()),
            _ => return Err(RefusalReason::Unsupported),
        };
        self.hand_over(request_id, request);
        Ok(())
    }

    /// Leaves a member's request for the part that serves it.
    pub(super) fn hand_over(&mut self, request_id: PeerRequestId, request: CoreRequest) {
        self.outbox.handovers.push_back(Handover::Request(ReplyTo::Peer(request_id), request));
    }
}

/// An inbound link, owned by the core that serves it.
pub(crate) struct InboundLink {
    token: Token,
    peer: InboundPeer,
    /// True if the peer has proven that it knows the cluster secret, or if there is none.
    is_authenticated: bool,
    state: LinkState,
    interest: Interest,
    /// The maximum number of bytes of replies that the peer may leave unread.
    unsent_bytes_max: usize,
    /// The bytes that have been sent and not yet counted in the metrics.
    pub uncounted_bytes: usize,
    /// When the last complete frame arrived.
    pub last_frame_at: Instant,
    /// The number of pings answered, up to [`PONGS_TO_RETURN_FLAPPING`].
    pongs: u8,
    /// The shards that were last reported to the peer as full.
    full_shards: Vec<u16>,
    pub watermark: Watermark,
}

/// What the socket is polled for.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Interest {
    read: bool,
    write: bool,
}

/// The epoch watermark that the peer has last sent.
#[derive(Default)]
pub(crate) struct Watermark {
    /// The oldest epoch by which its further requests may have been routed.
    pub oldest: u64,
    /// The latest epoch that it knows.
    pub newest: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LinkState {
    Serving,
    /// The graceful-close frame is the last one in the output buffer. Input is read and discarded, because closing with
    /// unread bytes would reset the connection, and that frame could be lost.
    Closing,
    /// The graceful-close frame has been sent, and the peer is expected to disconnect.
    Closed,
}

/// Writes the reply to one request.
pub(super) struct ReplyWriter<'a> {
    /// Identifies the request if its reply has to wait.
    pub request_id: PeerRequestId,
    /// The name of the requesting member.
    pub name: &'a str,
    out: &'a mut Vec<u8>,
}

impl ReplyWriter<'_> {
    /// Appends the reply.
    #[inline]
    pub(super) fn send(&mut self, message: &Message<'_>) {
        frame::put(self.out, self.request_id.id, message);
    }
}

/// Why a link has ended.
#[derive(Debug)]
pub(crate) enum LinkClosed {
    /// The member has stopped or was lost. This is not logged here, because this node's outbound links report it.
    Disconnected,
    /// The peer violated the protocol. The text is for the log.
    ProtocolError(String),
}

impl LinkClosed {
    fn unproven() -> LinkClosed {
        LinkClosed::ProtocolError("it does not know the cluster secret".to_owned())
    }
}

impl InboundLink {
    /// `memory_budget` is the node's memory budget for requests, in bytes.
    pub(crate) fn new(token: Token, peer: InboundPeer, now: Instant, memory_budget: u64) -> InboundLink {
        InboundLink {
            token,
            is_authenticated: peer.proofs.is_none(),
            state: LinkState::Serving,
            peer,
            interest: Interest { read: true, write: false },
            unsent_bytes_max: PEER_UNSENT_BYTES_MAX.min(memory_budget as usize / 8),
            uncounted_bytes: 0,
            last_frame_at: now,
            pongs: 0,
            full_shards: Vec::new(),
            watermark: Watermark::default(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.peer.name
    }

    /// Returns the memory of the requests that are arriving, and of the replies that the peer has not read.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.peer.input.capacity() + self.peer.unsent.len()
    }

    /// True for a member's link, and false for a connection that carries a membership RPC.
    pub(crate) fn is_link(&self) -> bool {
        self.peer.purpose != Purpose::Rpc
    }

    /// Returns the peer's core for this link once the peer has received enough pongs to regard this node as up. This
    /// node cannot know how often the peer has seen it go down, so it assumes the worst case.
    pub(crate) fn established_peer_core(&self) -> Option<u16> {
        match self.peer.purpose {
            Purpose::Link { initiator_core } if self.pongs >= PONGS_TO_RETURN_FLAPPING => Some(initiator_core),
            _ => None,
        }
    }

    /// Processes the bytes that arrived with the upgrade request, and sends the output that is ready.
    pub(crate) fn begin(&mut self, context: &mut LinkContext<'_>) -> Result<(), LinkClosed> {
        self.process_input(context, &[])?;
        self.flush(context.net)
    }

    /// Handles a readiness event of the socket. `buffer` is the core's read buffer.
    pub(crate) fn on_ready(
        &mut self,
        context: &mut LinkContext<'_>,
        buffer: &mut [u8],
        readable: bool,
    ) -> Result<(), LinkClosed> {
        if readable && self.interest.read {
            match context.net.read(self.token, buffer) {
                Ok(0) => return Err(LinkClosed::Disconnected),
                Ok(_) if self.state != LinkState::Serving => {}
                Ok(count) => self.process_input(context, &buffer[..count])?,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return Err(LinkClosed::Disconnected),
            }
        }
        self.flush(context.net)
    }

    /// Appends a reply that had to wait. `InboundLink::flush` sends it. If `digest` is true, the peer wants only the
    /// digest of an entry.
    pub(crate) fn deliver(&mut self, id: u64, reply: &Reply, digest: bool) {
        if self.state == LinkState::Serving {
            with_message(reply, digest, |message| self.reply_writer(id).send(message));
        }
    }

    /// Appends a reply. `InboundLink::flush` sends it.
    pub(crate) fn reply(&mut self, id: u64, message: &Message<'_>) {
        if self.state == LinkState::Serving {
            self.reply_writer(id).send(message);
        }
    }

    /// Closes the link gracefully: tells the peer, once, that this core has answered all requests that it started and
    /// will start no more.
    pub(crate) fn close_gracefully(&mut self, net: &mut Net) -> Result<(), LinkClosed> {
        if !(self.is_link() && self.is_authenticated) {
            return Err(LinkClosed::Disconnected);
        }
        if self.state == LinkState::Serving {
            self.reply(frame::GOAWAY.id, &frame::GOAWAY.message);
            self.state = LinkState::Closing;
        }
        self.flush(net)
    }

    fn reply_writer(&mut self, id: u64) -> ReplyWriter<'_> {
        ReplyWriter {
            request_id: PeerRequestId { token: self.token, id },
            name: &self.peer.name,
            out: self.peer.unsent.tail(),
        }
    }

    /// Sends the buffered output. Stops reading requests while the peer is slow to read its replies.
    pub(crate) fn flush(&mut self, net: &mut Net) -> Result<(), LinkClosed> {
        let out = &mut self.peer.unsent;
        let queued = out.len();
        out.send(net, self.token).map_err(|_| LinkClosed::Disconnected)?;
        self.uncounted_bytes += queued - out.len();
        if self.state == LinkState::Closing && out.is_empty() {
            self.state = LinkState::Closed;
            net.shutdown_write(self.token);
        }
        let interest = Interest { read: out.len() < self.unsent_bytes_max, write: !out.is_empty() };
        if interest != self.interest {
            self.interest = interest;
            net.set_interest(self.token, interest.read, interest.write).map_err(|_| LinkClosed::Disconnected)?;
        }
        Ok(())
    }

    fn process_input(&mut self, context: &mut LinkContext<'_>, bytes: &[u8]) -> Result<(), LinkClosed> {
        let mut input = std::mem::take(&mut self.peer.input);
        frame::offer(&mut input, bytes, |bytes| self.process_frames(context, bytes))?;
        self.peer.input = input;
        Ok(())
    }

    /// Serves the complete frames at the start of `bytes`, and returns their total length.
    fn process_frames(&mut self, context: &mut LinkContext<'_>, bytes: &[u8]) -> Result<usize, LinkClosed> {
        let broken = |broken| LinkClosed::ProtocolError(format!("it sent an invalid frame: {broken:?}"));
        let mut used = 0;
        let mut prefetched_to = 0;
        let now = context.shards.rt.now();
        loop {
            let body_bytes_max =
                if self.is_authenticated { FRAME_BODY_BYTES_MAX } else { frame::UNAUTHENTICATED_BODY_BYTES_MAX };
            let Some(frame) = frame::next_raw(&bytes[used..], body_bytes_max).map_err(broken)? else {
                return Ok(used);
            };
            let Ok(message) = &frame.message() else {
                return Err(broken(frame.error()));
            };
            let is_read = matches!(message, Message::Read { .. } | Message::Paxos(PaxosMessage::Read { .. }));
            if is_read && used >= prefetched_to && self.is_authenticated {
                prefetched_to = used + context.prefetch_reads(&bytes[used..], frame.kind);
            }
            used += frame.len();
            self.last_frame_at = now;
            self.serve(context, frame.id, message)?;
        }
    }

    /// Applies changed secrets. A peer that has not sent its first proof yet is checked when that arrives.
    pub(crate) fn on_new_secrets(&mut self, context: &mut LinkContext<'_>) -> Result<(), LinkClosed> {
        if self.is_authenticated {
            self.check_proofs(context, None)?;
        }
        self.flush(context.net)
    }

    /// Fails unless the peer has proven an accepted secret, now or earlier. Proves the first secret if it has changed.
    #[cold]
    fn check_proofs(&mut self, context: &mut LinkContext<'_>, received: Option<Mac>) -> Result<(), LinkClosed> {
        let expects_proofs = self.is_link();
        let secrets = context.cluster.peers.secrets_for(context.net.binding(self.token));
        let (proofs, secrets) = self.peer.proofs.as_mut().zip(secrets).ok_or_else(LinkClosed::unproven)?;
        proofs.received = received.or(proofs.received);
        self.is_authenticated = proofs.verify(&secrets);
        if !self.is_authenticated {
            return Err(LinkClosed::unproven());
        }
        if expects_proofs && let Some(mac) = proofs.renew(&secrets) {
            self.reply(frame::UNSOLICITED_ID, &Message::Proof { mac });
        }
        Ok(())
    }

    fn serve(&mut self, context: &mut LinkContext<'_>, id: u64, message: &Message<'_>) -> Result<(), LinkClosed> {
        if let Message::Proof { mac } = message {
            return self.check_proofs(context, Some(*mac));
        }
        if !self.is_authenticated {
            return Err(LinkClosed::unproven());
        }
        if message.is_reply() {
            return Err(LinkClosed::ProtocolError("it sent a response instead of a request".to_owned()));
        }
        if let Err(why) = self.execute(context, id, message) {
            if why == RefusalReason::Full {
                self.report_full_shards(context.shards);
            }
            self.reply(id, &Message::Refused { why });
        }
        Ok(())
    }

    /// Tells the peer which shards of this core refuse puts, if that has changed.
    fn report_full_shards(&mut self, shards: &Shards) {
        let own = shards.owners.shards_of(shards.rt.core());
        let full: Vec<u16> = own.filter(|shard| shards.local(*shard).is_some_and(|store| store.lacks_room())).collect();
        if full != self.full_shards {
            self.reply(frame::UNSOLICITED_ID, &Message::FullShards(full.clone()));
            self.full_shards = full;
        }
    }

    fn pong(&mut self, context: &LinkContext<'_>, id: u64) {
        let cluster = context.cluster;
        if let Some(generation) = cluster.members.rollback_guard.state.generation {
            self.reply(frame::UNSOLICITED_ID, &Message::Epoch(EpochMessage::Generation(generation)));
        }
        self.report_full_shards(context.shards);
        self.reply(id, &cluster.members.pong(&cluster.peers, &self.peer.name));
        self.pongs = PONGS_TO_RETURN_FLAPPING.min(self.pongs + 1);
    }

    fn execute(&mut self, context: &mut LinkContext<'_>, id: u64, message: &Message<'_>) -> Result<(), RefusalReason> {
        match *message {
            Message::Epoch(EpochMessage::Watermark { oldest, newest }) => {
                self.watermark = Watermark { oldest, newest };
                return Ok(());
            }
            Message::Epoch(EpochMessage::RpcRequest(rpc)) if !self.is_link() => {
                let request_id = self.reply_writer(id).request_id;
                context.hand_over(request_id, CoreRequest::EpochRpc(self.peer.partitioner, rpc.into()));
                return Ok(());
            }
            _ if !self.is_link() => return Err(RefusalReason::Unsupported),
            // These pass the epoch fence. In particular, this node routes a forwarded compare-and-set by its own epoch.
            Message::Ping
            | Message::Watch(WatchMessage::StatusRequest | WatchMessage::TopRequest)
            | Message::Paxos(PaxosMessage::Cas { .. }) => {}
            _ if context.cluster.peers.member_table.role == Role::Forming => return Err(RefusalReason::Closed),
            _ if self.watermark.oldest < context.min_epoch => return Err(RefusalReason::Outdated),
            _ => {}
        }
        let (reads, wants_values) = match message {
            Message::Read { digest_only, .. } | Message::Paxos(PaxosMessage::Read { digest_only, .. }) => {
                (true, !digest_only)
            }
            Message::Scan(_) | Message::Paxos(PaxosMessage::Prepare { .. } | PaxosMessage::FencedRead { .. }) => {
                (true, true)
            }
            Message::Paxos(PaxosMessage::ReadMany { versions_only, .. }) => (true, !versions_only),
            Message::Watch(WatchMessage::FeedRequest(_)) => (true, true),
            Message::Move(request) => (false, request.pull.is_some()),
            _ => (false, false),
        };
        if reads || matches!(message, Message::Write { .. } | Message::Paxos(_)) {
            context.shards.counters.replica_requests.update(|count| count + 1);
        }
        // One read of the socket may hold a thousand requests for a value of 8 MiB.
        if wants_values && self.peer.unsent.len() >= self.unsent_bytes_max {
            return Err(RefusalReason::Busy);
        }
        if let Message::Ping = message {
            self.pong(context, id);
            return Ok(());
        }
        let peer_epoch = self.watermark.newest;
        let writer = &mut self.reply_writer(id);
        match message {
            _ if context.is_stopping => Err(RefusalReason::Closed),
            Message::Write { rows } => context.write(writer.request_id, rows, PromiseCheck::Ignore),
            Message::Read { key, digest_only } => context.read(writer, key, *digest_only, PromiseCheck::Ignore),
            Message::Scan(scan) => context.scan(writer.request_id, scan.clone()),
            Message::Compare { compare, since } => context.compare(writer.request_id, compare.clone(), *since),
            Message::TimelineRequest { shard } => context.report_timeline(writer.request_id, *shard),
            Message::History(message) => context.serve_history(writer.request_id, message),
            Message::Move(request) => {
                context.hand_over(writer.request_id, CoreRequest::Move(request.clone()));
                Ok(())
            }
            Message::Watch(message) => context.serve_watch(writer.request_id, message),
            Message::Paxos(paxos) => context.serve_paxos(writer, paxos, peer_epoch),
            _ => Err(RefusalReason::Unsupported),
        }
    }
}
