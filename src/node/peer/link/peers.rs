//! One core's pool of outbound links to the other members. It connects, sends requests and receives the responses.
//!
//! Requests are queued in a buffer for each link, and written to the socket once per iteration of the event loop.
//! Responses are matched to their requests by frame id. A link goes through these states:
//!
//! ```text
//!  idle ──connect──▶ handshaking ──101 accepted──▶ open ──error or timeout──▶ idle, reconnected later
//! ```
//!
//! Each core has its own pool, with a link for each core of each peer, so that a request goes straight to the core that
//! owns its key. The first link to a peer is always kept open, so that there is one for heartbeats. The others are
//! opened when they are first needed. Until then any open link is used, and the peer forwards the request to the right
//! core.
//!
//! The pool does not decide whether a peer's identity is acceptable, or whether this node may serve. It reports what
//! matters for those decisions as a [`LinkEvent`], which `Membership` handles.
//!
//! Every request gets exactly one entry in `Peers::responses`: the peer's response, or `Lost` if the link closes first.
//! A fast write may get `Confirmed` in addition. No request is ever sent twice.
//!
//! A link carries at most `PEER_REQUESTS_MAX` requests at a time, and all links to one member together may use only a
//! part of the memory budget for requests. Beyond these limits, `send` returns `Busy` at once. Responses are
//! interpreted by the callers, such as `node::coordinator`, and inbound links are served by `node::replica`.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::accept::LocalIdentity;
use super::releases::Releases;
use super::state::{Link, LinkEvent, LinkId, LinkState, Peer, PeerResponse, measured_by};
use crate::base::hash::Map;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::limits::{FRAME_BODY_BYTES_MAX, PEER_REQUESTS_MAX};
use crate::base::member::NodeId;
use crate::base::rows::Rows;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::cluster::clock::SkewDetector;
use crate::cluster::latency::{Latencies, Measured};
use crate::cluster::standing;
use crate::cluster::standing::{DOWN_AFTER, FailureDetector, PING_INTERVAL, Standing};
use crate::node::messages::address::{CoordinatorTag, RequestTag};
use crate::node::peer::config::ClusterSettings;
use crate::node::peer::log_messages;
use crate::node::peer::log_messages::LogLine;
use crate::node::peer::membership::member_table::MemberTable;
use crate::node::shared::logging::Logger;
use crate::node::shared::task::{Oneshot, Requests};
use crate::rt::Rt;
use crate::rt::net::{Net, Token};
use crate::rt::reload::Latest;
use crate::wire::epochs::Generation;
use crate::wire::protocol::epochs::EpochMessage;
use crate::wire::protocol::frame;
use crate::wire::protocol::moving::MoveRequest;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::{Message, RefusalReason};
use crate::wire::secrets::Secrets;

/// The time limit for connecting and completing the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before the first attempt to reconnect. It doubles with each failure, up to `RECONNECT_DELAY_MAX`.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(50);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long after a start this node waits for the other members to connect to it, before it reports itself ready
/// without them.
const INBOUND_LINKS_TIMEOUT: Duration = Duration::from_secs(10);
/// An open link with outstanding requests is closed when it has received nothing for this long.
const LINK_SILENCE_MAX: Duration = Duration::from_secs(5);
/// The longest time between two readings of clocks that count as simultaneous.
const CLOCK_READING_MAX: Duration = Duration::from_millis(10);

/// One core's links to the other members, and what the core has learned about those members over the links.
pub(crate) struct Peers {
    pub rt: Rt,
    pub config: Rc<ClusterSettings>,
    /// The cluster secrets that this core has applied.
    pub(super) secrets: Option<Secrets>,
    /// The members according to the latest epoch that this core knows.
    pub member_table: MemberTable,
    /// The oldest epoch to which a request of this core can belong, as announced on its links.
    pub oldest_epoch: u64,
    /// The newest epoch that a peer has reported in a handshake while it was in another epoch than this node.
    pub(in crate::node::peer) newest_epoch_seen: u64,
    /// The names of nodes that appear to be in another epoch. The membership change code drains this list and exchanges
    /// epochs with them.
    pub epoch_mismatch: Vec<String>,
    /// The latest generation that each member has reported, by its data directory (`peer::rollback_guard`).
    pub generations: BTreeMap<String, Generation>,
    pub releases: Releases,
    pub(in crate::node::peer) identity: LocalIdentity,
    /// The state of each peer, indexed by [`NodeId`]. This node's own entry only records whether scans avoid the local
    /// replica.
    pub(in crate::node::peer) peers: Vec<Peer>,
    /// Maps each socket to the link that uses it.
    pub(super) by_token: Map<Token, LinkId>,
    /// The outstanding requests of all links, indexed by frame id.
    requests: Slab<OutstandingRequest>,
    /// The requests with the tag [`RequestTag::Task`].
    pub(crate) task_requests: Requests<PeerResponse>,
    /// The limit on the bytes of outstanding requests to one member. It can be exceeded by one request.
    in_flight_bytes_max: usize,
    /// The maximum number of requests in flight on one link.
    pub(crate) requests_max: usize,
    pub(crate) detector: FailureDetector,
    /// The measured response times of the peers.
    pub(crate) latencies: Latencies,
    /// The bytes that this core has sent to members in other zones.
    pub(super) cross_zone_bytes: u64,
    /// When this core began to connect to its peers.
    pub(in crate::node::peer) started: Instant,
    /// The estimated offsets of the peers' wall clocks.
    pub(crate) clocks: SkewDetector,
    /// The sockets of the links that have bytes to send.
    pub(super) to_flush: Vec<Token>,
    /// Responses that have not been collected yet.
    responses: Vec<ReceivedResponse>,
    /// Events that `Membership` has not handled yet. Only [`Peers::on_ready`] and the steps of a handshake add any.
    pub(in crate::node::peer) events: VecDeque<LinkEvent>,
    pinged_at: Instant,
    pub(in crate::node::peer) logger: Logger,
}

/// An outstanding request: it has been queued or sent, and has no response yet.
#[derive(Clone, Copy)]
struct OutstandingRequest {
    tag: RequestTag,
    /// When the request was queued.
    sent: Instant,
    measures: Option<Measured>,
    /// The socket on which the request was sent. A link id would not do, because a link can move to another position.
    token: Token,
    /// The bytes that this request counts towards the limit of its peer.
    bytes: usize,
}

/// A peer's response, with the tag of its request.
pub(crate) struct ReceivedResponse {
    pub tag: RequestTag,
    pub node: NodeId,
    pub response: PeerResponse,
}

/// The reason why a request was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotSent {
    /// No link is open.
    Down,
    /// The limit on outstanding requests or their bytes has been reached.
    Busy,
}

impl Peers {
    pub(crate) fn new(rt: &Rt, config: &Rc<ClusterSettings>, identity: LocalIdentity, logger: Logger) -> Peers {
        let now = rt.now();
        let members = config.topology.members().len();
        Peers {
            rt: rt.clone(),
            member_table: MemberTable::new(config),
            oldest_epoch: 0,
            newest_epoch_seen: 0,
            epoch_mismatch: Vec::new(),
            generations: BTreeMap::new(),
            releases: Releases::default(),
            peers: (0..members).map(|at| Peer::new(at, now)).collect(),
            config: Rc::clone(config),
            secrets: config.secrets.as_ref().map(Latest::get),
            by_token: Map::default(),
            requests: Slab::new(),
            task_requests: Requests::new(),
            requests_max: PEER_REQUESTS_MAX,
            // All cores together may have half of the memory budget for requests outstanding to one member.
            in_flight_bytes_max: rt.memory_pool().size() as usize / 2 / usize::from(identity.cores),
            detector: FailureDetector::new(members, config.me, now),
            latencies: Latencies::new(members, config.me),
            cross_zone_bytes: 0,
            started: now,
            clocks: SkewDetector::new(members),
            to_flush: Vec::new(),
            responses: Vec::new(),
            events: VecDeque::new(),
            pinged_at: now,
            identity,
            logger,
        }
    }

    /// True once `INBOUND_LINKS_TIMEOUT` has passed since the start. If a member has no link to this node by then, the
    /// recent start is not the reason.
    pub(in crate::node::peer) fn is_past_startup(&self) -> bool {
        self.rt.now().since(self.started) >= INBOUND_LINKS_TIMEOUT
    }

    /// Records that this core begins to connect to its peers. The time that they have to appear is counted from now.
    pub(crate) fn start_probe(&mut self) {
        self.started = self.rt.now();
    }

    /// True if this node has started so recently that other members may not have heard from it.
    pub(crate) fn has_just_started(&self) -> bool {
        self.rt.now().since(self.started) < DOWN_AFTER
    }

    /// Queues a request for a peer. `hash` is the hash of its key, if it has one, and selects the peer's core.
    pub(crate) fn send(
        &mut self,
        node: NodeId,
        hash: Option<PlacementHash>,
        request: RequestTag,
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        self.send_at(self.rt.now(), node, hash, request, message)
    }

    /// Like [`Peers::send`], for a task, which awaits the response. That is `Lost` if the request cannot be sent.
    pub(crate) fn ask(
        &mut self,
        node: NodeId,
        hash: Option<PlacementHash>,
        message: &Message<'_>,
    ) -> Oneshot<PeerResponse> {
        let (ticket, response) = self.task_requests.begin();
        if self.send(node, hash, RequestTag::Task(ticket), message).is_err() {
            self.task_requests.finish(ticket, PeerResponse::Lost);
        }
        response
    }

    /// Like [`Peers::ask`], on the link to the core that owns the shard of the request.
    pub(crate) fn ask_shard(&mut self, node: NodeId, request: MoveRequest) -> Oneshot<PeerResponse> {
        let (ticket, response) = self.task_requests.begin();
        let shard = request.shard.shard;
        match self.send_to_shard(node, shard, RequestTag::Task(ticket), &Message::Move(Box::new(request))) {
            Ok(()) => {}
            Err(NotSent::Busy) => self.task_requests.finish(ticket, PeerResponse::Refused(RefusalReason::Busy)),
            Err(NotSent::Down) => self.task_requests.finish(ticket, PeerResponse::Lost),
        }
        response
    }

    /// Like [`Peers::send`], on the link to the core that owns one of the peer's shards.
    pub(crate) fn send_to_shard(
        &mut self,
        node: NodeId,
        shard: u16,
        request: RequestTag,
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let core = self.peers[node.index()].core_for_shard(Some(shard)).ok_or(NotSent::Down)? as u16;
        self.send_on(self.rt.now(), LinkId { node, core }, request, message)
    }

    /// Asks a peer to store rows under the versions that they have.
    pub(crate) fn ask_to_write(&mut self, node: NodeId, rows: &Rows) -> Oneshot<PeerResponse> {
        let hash = rows.get(0).map(|row| self.partitioner().hash(row.key));
        self.ask(node, hash, &Message::Write { rows: rows.iter().collect() })
    }

    /// Like [`Peers::send`], for a caller that has just read the clock.
    pub(crate) fn send_at(
        &mut self,
        now: Instant,
        node: NodeId,
        hash: Option<PlacementHash>,
        request: RequestTag,
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let core = self.peers[node.index()].core_for(hash).ok_or(NotSent::Down)? as u16;
        self.send_on(now, LinkId { node, core }, request, message)
    }

    /// Queues a request on the given link. See [`Peers::send`].
    #[inline(always)]
    fn send_on(
        &mut self,
        sent: Instant,
        link_id: LinkId,
        tag: RequestTag,
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let peer = &mut self.peers[link_id.node.index()];
        let link = &mut peer.links[usize::from(link_id.core)];
        let token = link.state.token().ok_or(NotSent::Down)?;
        if link.requests >= self.requests_max || peer.in_flight_bytes >= self.in_flight_bytes_max {
            return Err(NotSent::Busy);
        }
        if link.requests == 0
            && let LinkState::Open { last_received, .. } = &mut link.state
        {
            // An idle link has nothing to receive, so its silence is counted from this request.
            *last_received = sent;
        }
        let id = self.requests.reserve();
        let counts = !matches!(tag, RequestTag::Watch(_));
        link.requests += usize::from(counts);
        if link.out.is_empty() {
            self.to_flush.push(token);
        }
        let before = link.out.len();
        frame::put(link.out.tail(), id, message);
        let bytes = (link.out.len() - before) * usize::from(counts);
        peer.in_flight_bytes += bytes;
        let request = OutstandingRequest { tag, sent, measures: measured_by(tag, message), token, bytes };
        self.requests.put_back(id, request);
        Ok(())
    }

    /// Returns the total bytes of the outstanding requests to all peers.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.peers.iter().map(|peer| peer.in_flight_bytes).sum()
    }

    /// Returns the requests that have no response yet, each with its peer and the time at which it was queued.
    pub(crate) fn outstanding(&self) -> impl Iterator<Item = (NodeId, RequestTag, Instant)> {
        self.requests
            .values()
            .filter_map(|request| Some((self.by_token.get(&request.token)?.node, request.tag, request.sent)))
    }

    /// True if [`Peers::next_response`] has something to return.
    #[inline]
    pub(crate) fn has_responses(&self) -> bool {
        !self.responses.is_empty()
    }

    /// Removes and returns one of the responses that have arrived.
    #[inline]
    pub(crate) fn next_response(&mut self) -> Option<ReceivedResponse> {
        self.responses.pop()
    }

    /// Sends what this iteration of the event loop has queued, with one write per link.
    pub(crate) fn flush(&mut self, net: &mut Net) {
        let mut to_flush = std::mem::take(&mut self.to_flush);
        for token in to_flush.drain(..) {
            if let Some(&link_id) = self.by_token.get(&token) {
                self.write_output(net, link_id);
            }
        }
        self.to_flush = to_flush;
    }

    /// Handles readiness of a link's socket. `buffer` is the core's read buffer.
    pub(in crate::node::peer) fn on_ready(
        &mut self,
        net: &mut Net,
        token: Token,
        buffer: &mut [u8],
        readable: bool,
        writable: bool,
    ) {
        let Some(&link_id) = self.by_token.get(&token) else {
            return;
        };
        if writable {
            self.write_output(net, link_id);
        }
        if readable && self.by_token.contains_key(&token) {
            match net.read(token, buffer) {
                Ok(0) => self.drop_link(net, link_id, "it has closed the connection"),
                Ok(count) => self.on_input(net, link_id, &buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => self.on_socket_error(net, link_id, &error),
            }
        }
    }

    /// Returns the time at which [`Peers::tick`] is next due.
    pub(crate) fn wake_at(&self) -> Instant {
        let links = self.others().flat_map(|node| &self.peers[node.index()].links);
        links
            .filter_map(|link| match link.state {
                LinkState::Idle(connect_at) => connect_at,
                LinkState::Handshaking { since, .. } => Some(since + HANDSHAKE_TIMEOUT),
                LinkState::Open { .. } => None,
            })
            .fold(self.detector.wake_at().min(self.pinged_at + PING_INTERVAL), Instant::min)
    }

    /// Does the periodic work: connects links that are due, closes those that have timed out, sends pings, and logs
    /// changes in the state of peers and clocks. `purged_ms` is this node's purge watermark, which each handshake
    /// carries.
    pub(in crate::node::peer) fn tick(&mut self, net: &mut Net, purged_ms: u64) {
        let now = self.rt.now();
        let nodes: Vec<NodeId> = self.others().collect();
        for node in nodes {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                self.poll_link(net, LinkId { node, core }, now, purged_ms);
            }
        }
        if now >= self.pinged_at + PING_INTERVAL {
            self.pinged_at = now;
            self.measure_overdue_requests(now);
            self.ping_all();
        }
        self.latencies.tick(now);
        let mut lines = Vec::new();
        for change in self.detector.tick(now) {
            let name = self.member_table.name(change.node);
            let peer = &self.peers[change.node.index()];
            // The mismatch itself has been logged already.
            if !peer.mismatch && self.member_table.others.contains(&change.node) {
                lines.extend(log_messages::peer_state_message(change, name, &peer.last_error));
            }
        }
        self.log_lines(&lines);
        self.check_clock_skew();
    }

    /// Checks the clock skew again if the wall clock has been stepped. It must run before any version is assigned in an
    /// iteration of the event loop, because versions from a clock that has jumped ahead would win over later writes of
    /// other members.
    pub(crate) fn check_for_clock_step(&mut self, now: Instant, wall_ms: u64) {
        if self.clocks.was_stepped(now, wall_ms) {
            self.check_clock_skew();
        }
    }

    /// Compares this node's wall clock with those of its peers, and logs any change in the result.
    pub(crate) fn check_clock_skew(&mut self) {
        let (now, wall_ms) = self.read_clocks();
        let name = |node: NodeId| self.member_table.name(node);
        let events = self.clocks.check(now, wall_ms).iter();
        let lines: Vec<LogLine> = events.map(|event| log_messages::clock_message(*event, name)).collect();
        self.log_lines(&lines);
    }

    /// Returns the monotonic clock and the wall clock of one moment. A pause between the two readings would look like a
    /// step of the wall clock, so they are repeated after one.
    fn read_clocks(&self) -> (Instant, u64) {
        loop {
            let now = self.rt.now();
            let wall_ms = self.rt.wall_ms();
            if self.rt.now().since(now) <= CLOCK_READING_MAX {
                return (now, wall_ms);
            }
        }
    }

    /// Logs these lines, but only on core 0, because every core observes the same events.
    pub(in crate::node::peer) fn log_lines(&self, lines: &[LogLine]) {
        if self.rt.core() == 0 {
            for line in lines {
                match line {
                    LogLine::Warn(text) => self.logger.warn(text),
                    LogLine::Info(text) => self.logger.info(text),
                }
            }
        }
    }

    /// Closes all links permanently. No request may be sent afterwards.
    pub(crate) fn close(&mut self, net: &mut Net) {
        for token in self.by_token.keys() {
            net.close(*token);
        }
        self.by_token.clear();
    }

    /// Iterates over the other members without borrowing `self`.
    pub(in crate::node::peer) fn others(&self) -> impl Iterator<Item = NodeId> + use<> {
        let others = Rc::clone(&self.member_table.others);
        (0..others.len()).map(move |at| others[at])
    }

    /// Connects a link that is due, or closes it if its handshake or its requests have timed out.
    fn poll_link(&mut self, net: &mut Net, link_id: LinkId, now: Instant, purged_ms: u64) {
        let link = &self.peers[link_id.node.index()].links[usize::from(link_id.core)];
        match link.state {
            LinkState::Idle(Some(at)) if at <= now => self.connect(net, link_id, now, purged_ms),
            LinkState::Handshaking { since, .. } if now.since(since) >= HANDSHAKE_TIMEOUT => {
                self.drop_link(net, link_id, "it does not answer the handshake");
            }
            LinkState::Open { last_received, .. }
                if now.since(last_received) >= LINK_SILENCE_MAX && link.requests > 0 =>
            {
                self.drop_link(net, link_id, "it is silent");
            }
            LinkState::Idle(_) | LinkState::Handshaking { .. } | LinkState::Open { .. } => {}
        }
    }

    /// Counts the age of each request that has been outstanding for a whole ping interval towards its peer's latency.
    fn measure_overdue_requests(&mut self, now: Instant) {
        let mut overdue = Vec::new();
        for id in self.requests.tickets(|request| now.since(request.sent) >= PING_INTERVAL) {
            if let Some(request) = self.requests.get(id)
                && let Some((kind, link_id)) = request.measures.zip(self.by_token.get(&request.token))
            {
                overdue.push((link_id.node, kind, now.since(request.sent)));
            }
        }
        self.latencies.set_overdue(&overdue);
    }

    /// Sends a ping on every open link. The peer would otherwise close an unused link as silent, possibly just as the
    /// first request is sent on it.
    fn ping_all(&mut self) {
        let nodes: Vec<NodeId> = self.others().collect();
        for node in nodes {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                let link_id = LinkId { node, core };
                if self.link(link_id).is_open() {
                    self.ping(link_id);
                }
            }
        }
    }

    pub(super) fn ping(&mut self, link_id: LinkId) {
        let now = self.rt.now();
        self.latencies.on_ping(now, link_id.node);
        self.detector.on_ping(now, link_id.node);
        // A busy link needs no ping: its outstanding requests show whether the peer responds.
        self.send_on(now, link_id, RequestTag::Ping, &Message::Ping).ok();
    }

    /// Returns the standing of a peer for which a request waits. A quiet one is pinged, unless a ping is under way, so
    /// that it soon becomes responsive or silent. The coordinator gets the answer.
    pub(crate) fn probe(&mut self, now: Instant, node: NodeId) -> Standing {
        let standing = self.standing(now, node);
        if standing == Standing::Quiet && self.detector.on_ping(now, node) {
            // A link that cannot take it is busy or closed, and either will show.
            self.send_at(now, node, None, CoordinatorTag::Probe.into(), &Message::Ping).ok();
        }
        standing
    }

    pub(super) fn link(&mut self, link_id: LinkId) -> &mut Link {
        &mut self.peers[link_id.node.index()].links[usize::from(link_id.core)]
    }

    /// Writes as much of a link's output as the socket accepts, and waits for writability if some is left.
    fn write_output(&mut self, net: &mut Net, link_id: LinkId) {
        let link = self.link(link_id);
        let Some(token) = link.state.token() else {
            return;
        };
        let queued = link.out.len();
        if let Err(error) = link.out.send(net, token) {
            return self.on_socket_error(net, link_id, &error);
        }
        let sent = queued - link.out.len();
        self.count_sent(link_id.node, sent);
        let link = self.link(link_id);
        let blocked = !link.out.is_empty();
        if blocked != link.blocked {
            link.blocked = blocked;
            if let Err(error) = net.set_interest(token, true, blocked) {
                self.drop_link(net, link_id, &error.to_string());
            }
        }
    }

    /// Processes bytes received on a link: first the handshake response, then frames. Frames that arrive together with
    /// the response stay buffered until the link is opened.
    pub(super) fn on_input(&mut self, net: &mut Net, link_id: LinkId, bytes: &[u8]) {
        let mut input = std::mem::take(&mut self.link(link_id).input);
        let taken = frame::offer::<frame::FrameError>(&mut input, bytes, |bytes| match self.link(link_id).state {
            LinkState::Handshaking { .. } => Ok(self.on_handshake_response(net, link_id, bytes).unwrap_or(0)),
            LinkState::Idle(_) | LinkState::Open { .. } => self.process_frames(link_id, bytes),
        });
        match taken {
            // If the link has just been closed, the next connection attempt clears this input.
            Ok(()) => self.link(link_id).input = input,
            Err(broken) => self.drop_link(net, link_id, &format!("it sent an invalid frame: {broken:?}")),
        }
    }

    /// Processes the complete frames in `bytes`, and returns the number of bytes consumed.
    fn process_frames(&mut self, link_id: LinkId, bytes: &[u8]) -> Result<usize, frame::FrameError> {
        let now = self.rt.now();
        let mut used = 0;
        while let Some(frame) = frame::next_raw(&bytes[used..], FRAME_BODY_BYTES_MAX)? {
            used += frame.len();
            match &mut frame.message() {
                Ok(message) => self.on_message(link_id, now, frame.id, message),
                Err(_) => return Err(frame.error()),
            }
        }
        if let LinkState::Open { last_received, .. } = &mut self.link(link_id).state {
            *last_received = now;
        }
        Ok(used)
    }

    /// Handles the message of the frame with this id.
    fn on_message(&mut self, link_id: LinkId, now: Instant, id: u64, message: &mut Message<'_>) {
        let node = link_id.node;
        if let Message::Epoch(EpochMessage::Generation(generation)) = *message {
            self.record_generation(node, generation);
        }
        let peer = &mut self.peers[node.index()];
        let link = &mut peer.links[usize::from(link_id.core)];
        if id == frame::GOAWAY.id
            && *message == frame::GOAWAY.message
            && let LinkState::Open { received_goaway, .. } = &mut link.state
        {
            *received_goaway = true;
        }
        // A response is accepted only on the connection on which its request was sent.
        let token = link.state.token();
        let Some(&request) = self.requests.get(id).filter(|request| Some(request.token) == token) else {
            match (message, &mut link.proofs, token) {
                (Message::Proof { mac }, Some(proofs), _) => proofs.received = Some(*mac),
                (Message::FullShards(shards), _, Some(token)) => peer.set_full_shards(token, shards),
                _ => {}
            }
            return;
        };
        if let (Message::Paxos(PaxosMessage::Confirmed), RequestTag::Coordinator(CoordinatorTag::Write(_))) =
            (&message, request.tag)
        {
            self.latencies.on_response(now, node, Measured::Query, now.since(request.sent));
            self.detector.on(now, node, standing::Event::Heard);
            return self.responses.push(ReceivedResponse { tag: request.tag, node, response: PeerResponse::Confirmed });
        }
        self.requests.discard(id);
        link.requests -= usize::from(!matches!(request.tag, RequestTag::Watch(_)));
        peer.in_flight_bytes -= request.bytes;
        // A refusal comes at once, and would make an overloaded peer look fast.
        if let Some(kind) = request.measures
            && !matches!(message, Message::Refused { .. } | Message::Paxos(PaxosMessage::Declined { .. }))
        {
            self.latencies.on_response(now, node, kind, now.since(request.sent));
        }
        if !matches!(request.tag, RequestTag::Ping) {
            self.detector.on(now, node, standing::Event::Heard);
            return self.responses.push(ReceivedResponse {
                tag: request.tag,
                node,
                response: PeerResponse::take_from(message),
            });
        }
        self.detector.on(now, node, standing::Event::Pong);
        if let Message::Pong { wall_ms, has_pending, missing_slices } = message {
            self.clocks.record_pong(node, request.sent, now, *wall_ms);
            peer.missing_slices = missing_slices.take();
            if *has_pending == Some(false) {
                self.events.push_back(LinkEvent::NothingPending(node));
            }
        }
    }

    /// Closes a failed link and schedules a reconnection. Its outstanding requests complete with `Lost`.
    pub(in crate::node::peer) fn drop_link(&mut self, net: &mut Net, link_id: LinkId, why: &str) {
        let now = self.rt.now();
        let was_open = self.link(link_id).is_open();
        if let Some(token) = self.link(link_id).state.token() {
            self.close_connection(net, link_id.node, token);
        }
        self.schedule_reconnect(link_id, now, why);
        let open = self.peers[link_id.node.index()].links.iter().any(Link::is_open);
        if was_open && !open {
            self.detector.on(now, link_id.node, standing::Event::Lost);
        }
    }

    /// Closes a connection, and completes its outstanding requests with `Lost`. If the peer has closed the link
    /// gracefully, a write completes as refused instead, because the peer has not executed it.
    pub(super) fn close_connection(&mut self, net: &mut Net, node: NodeId, token: Token) {
        self.by_token.remove(&token);
        net.close(token);
        self.peers[node.index()].set_full_shards(token, &[]);
        let received_goaway = self.peers[node.index()].received_goaway_on(token);
        let responses = &mut self.responses;
        let in_flight_bytes = &mut self.peers[node.index()].in_flight_bytes;
        self.requests.retain(|request| {
            let stays = request.token != token;
            *in_flight_bytes -= if stays { 0 } else { request.bytes };
            if !stays && !matches!(request.tag, RequestTag::Ping) {
                responses.push(ReceivedResponse {
                    tag: request.tag,
                    node,
                    response: match request.tag {
                        RequestTag::Coordinator(CoordinatorTag::Cas(_) | CoordinatorTag::Write(_))
                            if received_goaway =>
                        {
                            PeerResponse::Refused(RefusalReason::Closed)
                        }
                        _ => PeerResponse::Lost,
                    },
                });
            }
            stays
        });
    }

    /// Resets a link after a failure and schedules the next connection attempt, with exponential backoff. If the link
    /// was not open, the failure also counts against the peer's address and, if no other link is open, is reported to
    /// the failure detector.
    pub(super) fn schedule_reconnect(&mut self, link_id: LinkId, now: Instant, why: &str) {
        let link = self.link(link_id);
        let was_open = link.is_open();
        let failures = link.failures;
        let pause = (RECONNECT_DELAY_MIN * 2u32.saturating_pow(failures.min(10))).min(RECONNECT_DELAY_MAX);
        *link = Link { failures: failures + 1, ..Link::new(Some(now + pause)) };
        let peer = &mut self.peers[link_id.node.index()];
        if !was_open {
            self.config.addresses.mark_stale(peer.address);
        }
        if !was_open && !peer.links.iter().any(Link::is_open) {
            self.detector.on(now, link_id.node, standing::Event::Refused);
        }
        self.peers[link_id.node.index()].last_error = why.to_owned();
    }
}
