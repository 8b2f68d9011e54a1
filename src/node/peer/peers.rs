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
//! Every request gets exactly one entry in `Peers::arrived`: the peer's response, or `Lost` if the link closes first.
//! No request is ever sent twice.
//!
//! A link carries at most `PEER_REQUESTS_MAX` requests at a time, and all links to one member together may use only a
//! part of the memory budget for requests. Beyond these limits, `send` returns `Busy` at once. Responses are
//! interpreted by the callers, such as `node::router`, and inbound links are served by `node::replica`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use super::config::ClusterConfig;
use super::greet::Identity;
use super::known::Known;
use super::links::{Heard, Link, Peer, Phase, Spot, What};
use super::news::{self, Line};
use super::roster::Roster;
use super::standing::Standing;
use crate::base::hash::{KeyHash, Map};
use crate::base::limits::PEER_REQUESTS_MAX;
use crate::base::member::NodeId;
use crate::base::slots::Slots;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::catchup::CatchUp;
use crate::cluster::clock::Clocks;
use crate::cluster::health::{self, Detector, PING_INTERVAL};
use crate::node::journal::Logger;
use crate::node::purge_status::PurgeState;
use crate::node::sight::Pulse;
use crate::rt::Rt;
use crate::rt::net::{Net, Token};
use crate::wire::epochs::Epochs;
use crate::wire::frame;
use crate::wire::hello::SPEAKS_ORDER;
use crate::wire::message::{Message, Why};

/// The time limit for connecting and completing the handshake.
const GREETING_PATIENCE: Duration = Duration::from_secs(2);
/// The delay before the first attempt to reconnect. It doubles with each failure, up to `REDIAL_MAX`.
const REDIAL_FIRST: Duration = Duration::from_millis(50);
const REDIAL_MAX: Duration = Duration::from_secs(2);
/// How long after a start this node waits for the other members to connect to it, before it reports itself ready
/// without them.
const LINKED_WITHIN: Duration = Duration::from_secs(10);
/// An open link with outstanding requests is closed when it has received nothing for this long.
const LINK_SILENCE_MAX: Duration = Duration::from_secs(5);

/// One core's links to the other members, and what the core knows about those members.
pub(crate) struct Peers {
    pub rt: Rt,
    pub config: Rc<ClusterConfig>,
    /// The members according to the latest epoch that this core knows.
    pub roster: Roster,
    /// True if this core routes requests by a placement in which this node is a member.
    pub(super) serves: bool,
    /// True once a majority of the members, this node included, has been seen with this node's member list. It is
    /// always true after epoch 0.
    pub is_confirmed: bool,
    /// The oldest epoch to which a request of this core can belong, as announced on its links.
    pub oldest: u64,
    /// The newest epoch that a peer has reported in a handshake while it was in another epoch than this node.
    pub(super) heard_of: u64,
    /// The names of nodes that appear to be in another epoch. The membership change code drains this list and exchanges
    /// epochs with them.
    pub curious: Vec<String>,
    pub(super) identity: Rc<Identity>,
    /// The state of each peer, indexed by [`NodeId`]. This node's own entry only records whether scans avoid the local
    /// replica.
    pub(super) peers: Vec<Peer>,
    /// The data directory identities of the members that this node has met.
    pub known: Known,
    /// The names of the members whose data directories were accepted as replacements for earlier ones
    /// ([`Peers::recall`]).
    pub(super) replaced: BTreeSet<String>,
    /// The protocol versions of members that `-peers` no longer names, kept in case it names them again.
    pub(super) unlisted_speaks: BTreeMap<String, u16>,
    /// This core's view of which slices the local replica is still missing.
    pub(crate) catch_up: CatchUp,
    /// True if `MEMBERS` must be rewritten, because the bootstrap state, a peer's protocol version or the member list
    /// has changed.
    pub(super) debts_changed: bool,
    /// The names and identities of newly met members. `Membership::introduce` drains this list.
    pub(super) met: Vec<(String, u128)>,
    /// Maps each socket to the link that uses it.
    pub(super) by_token: Map<Token, Spot>,
    /// The outstanding requests of all links, indexed by frame id.
    requests: Slots<Request>,
    /// The limit on the bytes of outstanding requests to one member. It can be exceeded by one request.
    asked_bytes_max: usize,
    pub(super) detector: Detector,
    pub(super) standing: Standing,
    /// The generation counter of the data directory, as far as it is durable and this core has been notified of it, and
    /// whether a rollback was detected.
    pub pulse: Pulse,
    /// The purge limit for tombstones and its watermarks, as decided by core 0.
    pub purge: PurgeState,
    /// True if the clocks started ahead of the wall clock and no clock bound above them could be persisted. Client
    /// writes are then refused.
    pub(super) is_unbounded: bool,
    /// True once the first probe of the peers after the start has ended: each has responded or is unreachable
    /// ([`Peers::look_around`]).
    pub(super) looked_around: bool,
    /// When this core began to connect to its peers.
    pub(super) started: Instant,
    /// The estimated offsets of the peers' wall clocks.
    pub(crate) clocks: Clocks,
    /// The sockets of the links that have bytes to send.
    pub(super) dirty: Vec<Token>,
    /// Responses that have not been collected yet.
    arrived: Vec<Arrived>,
    pinged_at: Instant,
    pub(super) logger: Logger,
}

/// An outstanding request: it has been queued or sent, and has no response yet.
struct Request {
    /// The caller's ticket. For a ping, this is the time at which it was sent.
    ticket: u64,
    /// The socket on which the request was sent. A link id would not do, because a link can move to another position.
    token: Token,
    what: What,
    /// The bytes that this request counts towards the limit of its peer.
    bytes: usize,
}

/// A peer's response, with the ticket and the kind of its request.
pub(crate) struct Arrived {
    pub ticket: u64,
    pub node: NodeId,
    pub what: What,
    pub heard: Heard,
}

/// The reason why a request was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotSent {
    /// No link is open, or the peer's version is too old for the message.
    Down,
    /// The limit on outstanding requests or their bytes has been reached.
    Busy,
}

impl Peers {
    pub(crate) fn new(
        rt: &Rt,
        config: &Rc<ClusterConfig>,
        identity: &Rc<Identity>,
        logger: Logger,
    ) -> Peers {
        let now = rt.now();
        let members = config.topology.members().len();
        Peers {
            rt: rt.clone(),
            roster: Roster::new(config, identity.node_uuid),
            serves: false,
            is_confirmed: false,
            oldest: 0,
            heard_of: 0,
            curious: Vec::new(),
            peers: (0..members).map(|at| Peer::new(at, now)).collect(),
            known: Known::default(),
            replaced: BTreeSet::new(),
            unlisted_speaks: BTreeMap::new(),
            catch_up: CatchUp::new(members, config.me),
            debts_changed: false,
            met: Vec::new(),
            config: Rc::clone(config),
            identity: Rc::clone(identity),
            by_token: Map::default(),
            requests: Slots::new(),
            // All cores together may have half of the memory budget for requests outstanding to one member.
            asked_bytes_max: rt.room().size() as usize / 2 / usize::from(identity.cores),
            detector: Detector::new(members, config.me, now),
            standing: Standing::default(),
            pulse: Pulse::default(),
            purge: PurgeState::default(),
            is_unbounded: false,
            looked_around: false,
            started: now,
            clocks: Clocks::new(members),
            dirty: Vec::new(),
            arrived: Vec::new(),
            pinged_at: now,
            logger,
        }
    }

    /// Returns the current state of a member. A member without an open link counts as `Down` regardless of the failure
    /// detector, because no request can be sent to it.
    pub(crate) fn state(&self, node: NodeId) -> PeerState {
        if node == self.config.me {
            return PeerState::Up;
        }
        match self.peers[node.index()].links.iter().any(Link::is_open) {
            true => self.detector.state(node),
            false => PeerState::Down,
        }
    }

    /// True if the last handshake with the peer failed because the two nodes disagree about the cluster.
    pub(crate) fn is_mismatched(&self, node: NodeId) -> bool {
        self.peers[node.index()].mismatch
    }

    /// True if the member runs a version that supports neither row metadata nor Paxos promises.
    pub(crate) fn is_old(&self, node: NodeId) -> bool {
        self.peers[node.index()]
            .speaks
            .is_some_and(|speaks| speaks < SPEAKS_ORDER)
    }

    /// Returns the number of cores of a peer, or 1 before the first handshake.
    pub(super) fn cores(&self, node: NodeId) -> usize {
        self.peers[node.index()].links.len()
    }

    /// True once `LINKED_WITHIN` has passed since the start. If a member has no link to this node by then, the recent
    /// start is not the reason.
    pub(super) fn is_settled(&self) -> bool {
        self.rt.now().since(self.started) >= LINKED_WITHIN
    }

    /// Returns the number of shards of a peer, or 0 before the first handshake.
    pub(crate) fn shards(&self, node: NodeId) -> u16 {
        self.peers[node.index()].shards
    }

    /// Queues a request for a peer. `request` holds the ticket and the kind that are returned with the response. `hash`
    /// is the hash of the request's key, if it has one, and selects the peer's core.
    pub(crate) fn send(
        &mut self,
        node: NodeId,
        hash: Option<KeyHash>,
        request: (u64, What),
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        if self.is_old(node) && message.has_fields() {
            return Err(NotSent::Down);
        }
        let core = self.peers[node.index()].core_for(hash);
        let core = core.ok_or(NotSent::Down)? as u16;
        self.send_on(Spot { node, core }, request, message)
    }

    /// Queues a request on the given link. See [`Peers::send`].
    fn send_on(
        &mut self,
        spot: Spot,
        (ticket, what): (u64, What),
        message: &Message<'_>,
    ) -> Result<(), NotSent> {
        let peer = &mut self.peers[spot.node.index()];
        let link = &mut peer.links[usize::from(spot.core)];
        let token = link.phase.token().ok_or(NotSent::Down)?;
        if link.requests >= PEER_REQUESTS_MAX || peer.asked_bytes >= self.asked_bytes_max {
            return Err(NotSent::Busy);
        }
        if link.requests == 0
            && let Phase::Open { heard, .. } = &mut link.phase
        {
            // An idle link has nothing to receive, so its silence is counted from this request.
            *heard = self.rt.now();
        }
        let id = self.requests.insert(Request {
            ticket,
            token,
            what,
            bytes: 0,
        });
        link.requests += usize::from(what != What::Watch);
        if link.out.is_empty() {
            self.dirty.push(token);
        }
        let before = link.out.len();
        frame::put(link.out.end(), id, message);
        let bytes = (link.out.len() - before) * usize::from(what != What::Watch);
        peer.asked_bytes += bytes;
        if let Some(request) = self.requests.get_mut(id) {
            request.bytes = bytes;
        }
        Ok(())
    }

    /// Returns the total bytes of the outstanding requests to all peers.
    pub(crate) fn asked_bytes(&self) -> usize {
        self.peers.iter().map(|peer| peer.asked_bytes).sum()
    }

    /// Removes and returns one of the responses that have arrived.
    pub(crate) fn next_arrived(&mut self) -> Option<Arrived> {
        self.arrived.pop()
    }

    /// Sends what this iteration of the event loop has queued, with one write per link.
    pub(crate) fn flush(&mut self, net: &mut Net) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for token in dirty.drain(..) {
            if let Some(&spot) = self.by_token.get(&token) {
                self.push_out(net, spot);
            }
        }
        self.dirty = dirty;
    }

    /// Handles readiness of a link's socket. `buffer` is the core's read buffer.
    pub(crate) fn on_ready(
        &mut self,
        net: &mut Net,
        token: Token,
        buffer: &mut [u8],
        (readable, writable): (bool, bool),
    ) {
        let Some(&spot) = self.by_token.get(&token) else {
            return;
        };
        if writable {
            self.push_out(net, spot);
        }
        if readable && self.by_token.contains_key(&token) {
            match net.read(token, buffer) {
                Ok(0) => self.lose(net, spot, "it has closed the connection"),
                Ok(count) => self.take_in(net, spot, &buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => self.unreadable(net, spot, &error),
            }
        }
    }

    /// Returns the time at which [`Peers::tick`] is next due.
    pub(crate) fn wake_at(&self) -> Instant {
        let dials = self
            .others()
            .flat_map(|node| &self.peers[node.index()].links);
        dials
            .filter_map(|link| match link.phase {
                Phase::Idle(dial_at) => dial_at,
                Phase::Greeting { since, .. } => Some(since + GREETING_PATIENCE),
                Phase::Open { .. } => None,
            })
            .fold(
                self.detector.wake_at().min(self.pinged_at + PING_INTERVAL),
                Instant::min,
            )
    }

    /// Does the periodic work: connects links that are due, closes those that have timed out, sends pings, and logs
    /// changes in the state of peers and clocks.
    pub(crate) fn tick(&mut self, net: &mut Net) {
        let now = self.rt.now();
        let nodes: Vec<NodeId> = self.others().collect();
        for node in nodes {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                self.look_at(net, Spot { node, core }, now);
            }
        }
        if now >= self.pinged_at + PING_INTERVAL {
            self.pinged_at = now;
            self.ping_all();
        }
        let mut lines = Vec::new();
        for change in self.detector.tick(now) {
            let name = self.roster.name(change.node);
            let peer = &self.peers[change.node.index()];
            // The mismatch itself has been logged already.
            if !peer.mismatch && self.roster.others.contains(&change.node) {
                lines.extend(news::of_peer(change, name, &peer.trouble));
            }
        }
        self.tell(&lines);
        self.judge_clocks(now, self.rt.wall_ms());
        self.judge_standing();
        self.flush(net);
    }

    /// Checks the clock skew again if the wall clock has been stepped. It must run before any version is assigned in an
    /// iteration of the event loop, because versions from a clock that has jumped ahead would win over later writes of
    /// other members.
    pub(crate) fn watch_clock(&mut self, now: Instant, wall_ms: u64) {
        if self.clocks.was_set(now, wall_ms) {
            self.judge_clocks(now, wall_ms);
        }
    }

    /// Compares this node's wall clock with those of its peers, and logs any change in the result.
    pub(super) fn judge_clocks(&mut self, now: Instant, wall_ms: u64) {
        let name = |node: NodeId| self.roster.name(node);
        let news = self.clocks.judge(now, wall_ms).iter();
        let lines: Vec<Line> = news.map(|news| news::of_clocks(*news, name)).collect();
        self.tell(&lines);
    }

    /// Logs these lines, but only on core 0, because every core observes the same events.
    pub(super) fn tell(&self, lines: &[Line]) {
        if self.rt.core() == 0 {
            for line in lines {
                match line {
                    Line::Warn(text) => self.logger.warn(text),
                    Line::Info(text) => self.logger.info(text),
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
    pub(super) fn others(&self) -> impl Iterator<Item = NodeId> + use<> {
        let others = Rc::clone(&self.roster.others);
        (0..others.len()).map(move |at| others[at])
    }

    /// Connects a link that is due, or closes it if its handshake or its requests have timed out.
    fn look_at(&mut self, net: &mut Net, spot: Spot, now: Instant) {
        let link = &self.peers[spot.node.index()].links[usize::from(spot.core)];
        match link.phase {
            Phase::Idle(Some(at)) if at <= now => self.dial(net, spot, now),
            Phase::Greeting { since, .. } if now.since(since) >= GREETING_PATIENCE => {
                self.lose(net, spot, "it does not answer the handshake");
            }
            Phase::Open { heard, .. }
                if now.since(heard) >= LINK_SILENCE_MAX && link.requests > 0 =>
            {
                self.lose(net, spot, "it is silent");
            }
            Phase::Idle(_) | Phase::Greeting { .. } | Phase::Open { .. } => {}
        }
    }

    /// Sends a ping on every open link. The peer would otherwise close an unused link as silent, possibly just as the
    /// first request is sent on it.
    fn ping_all(&mut self) {
        let nodes: Vec<NodeId> = self.others().collect();
        for node in nodes {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                let spot = Spot { node, core };
                if self.link(spot).is_open() {
                    self.ping(spot);
                }
            }
        }
    }

    pub(super) fn ping(&mut self, spot: Spot) {
        let request = (self.rt.now().0, What::Ping);
        // A busy link needs no ping: its outstanding requests show whether the peer responds.
        self.send_on(spot, request, &Message::Ping).ok();
    }

    pub(super) fn link(&mut self, spot: Spot) -> &mut Link {
        &mut self.peers[spot.node.index()].links[usize::from(spot.core)]
    }

    /// Writes as much of a link's output as the socket accepts, and waits for writability if some is left.
    fn push_out(&mut self, net: &mut Net, spot: Spot) {
        let link = self.link(spot);
        let Some(token) = link.phase.token() else {
            return;
        };
        if let Err(error) = link.out.send(net, token) {
            return self.lose(net, spot, &error.to_string());
        }
        let blocked = !link.out.is_empty();
        if blocked != link.blocked {
            link.blocked = blocked;
            if let Err(error) = net.set_interest(token, true, blocked) {
                self.lose(net, spot, &error.to_string());
            }
        }
    }

    /// Processes bytes received on a link: first the handshake response, then frames.
    fn take_in(&mut self, net: &mut Net, mut spot: Spot, bytes: &[u8]) {
        let mut input = std::mem::take(&mut self.link(spot).input);
        let taken = frame::offer::<frame::Broken>(&mut input, bytes, |bytes| {
            let mut used = 0;
            if matches!(self.link(spot).phase, Phase::Greeting { .. }) {
                match self.greeted(net, spot, bytes) {
                    Some((head, moved_to)) => (used, spot) = (head, moved_to),
                    None => return Ok(0),
                }
            }
            Ok(used + self.take_frames(spot, &bytes[used..])?)
        });
        match taken {
            // If the link has just been closed, the next connection attempt clears this input.
            Ok(()) => self.link(spot).input = input,
            Err(broken) => self.lose(net, spot, &format!("it sent an invalid frame: {broken:?}")),
        }
    }

    /// Processes the complete frames in `bytes`, and returns the number of bytes consumed.
    fn take_frames(&mut self, spot: Spot, bytes: &[u8]) -> Result<usize, frame::Broken> {
        let now = self.rt.now();
        let token = self.link(spot).phase.token();
        let mut used = 0;
        while let Some((frame, count)) = frame::next(&bytes[used..])? {
            used += count;
            if frame == frame::FAREWELL
                && let Phase::Open { has_stopped, .. } = &mut self.link(spot).phase
            {
                *has_stopped = true;
            }
            if let Message::Epochs(Epochs::Beat(beat)) = frame.message {
                self.hear_beat(spot.node, beat);
            }
            // A response is accepted only on the connection on which its request was sent.
            let asked = self.requests.get_mut(frame.id);
            if asked.is_none_or(|request| Some(request.token) != token) {
                continue;
            }
            let Some(request) = self.requests.remove(frame.id) else {
                continue;
            };
            self.link(spot).requests -= usize::from(request.what != What::Watch);
            self.peers[spot.node.index()].asked_bytes -= request.bytes;
            let event = match request.what {
                What::Ping => health::Event::Pong,
                _ => health::Event::Heard,
            };
            self.detector.on(now, spot.node, event);
            if request.what != What::Ping {
                self.arrived.push(Arrived {
                    ticket: request.ticket,
                    node: spot.node,
                    what: request.what,
                    heard: Heard::of(frame.message),
                });
            } else if let Message::Pong {
                wall_ms,
                owes,
                lacks,
            } = frame.message
            {
                let sent = Instant(request.ticket);
                self.clocks.heard(spot.node, sent, now, wall_ms);
                self.peers[spot.node.index()].lacks = lacks;
                self.told(spot.node, owes);
            }
        }
        if let Phase::Open { heard, .. } = &mut self.link(spot).phase {
            *heard = now;
        }
        Ok(used)
    }

    /// Closes a failed link and schedules a reconnection. Its outstanding requests complete with `Lost`.
    pub(super) fn lose(&mut self, net: &mut Net, spot: Spot, why: &str) {
        let now = self.rt.now();
        let was_open = self.link(spot).is_open();
        if let Some(token) = self.link(spot).phase.token() {
            self.hang_up(net, spot.node, token);
        }
        self.failed(spot, now, why);
        let open = self.peers[spot.node.index()]
            .links
            .iter()
            .any(Link::is_open);
        if was_open && !open {
            self.detector.on(now, spot.node, health::Event::Lost);
        }
    }

    /// Closes a connection, and completes its outstanding requests with `Lost`. If the peer has closed the link
    /// gracefully, a compare-and-set request completes as refused instead, because the peer has not executed it.
    pub(super) fn hang_up(&mut self, net: &mut Net, node: NodeId, token: Token) {
        self.by_token.remove(&token);
        net.close(token);
        let has_stopped = self.peers[node.index()].has_stopped_on(token);
        let arrived = &mut self.arrived;
        let asked_bytes = &mut self.peers[node.index()].asked_bytes;
        self.requests.retain(|request| {
            let stays = request.token != token;
            *asked_bytes -= if stays { 0 } else { request.bytes };
            if !stays && request.what != What::Ping {
                arrived.push(Arrived {
                    ticket: request.ticket,
                    node,
                    what: request.what,
                    heard: match request.what {
                        What::Decide if has_stopped => Heard::Refused(Why::Closed),
                        _ => Heard::Lost,
                    },
                });
            }
            stays
        });
    }

    /// Resets a link after a failure and schedules the next connection attempt, with exponential backoff. If the link
    /// was not open, the failure also counts against the peer's address and, if no other link is open, is reported to
    /// the failure detector.
    pub(super) fn failed(&mut self, spot: Spot, now: Instant, why: &str) {
        let link = self.link(spot);
        let was_open = link.is_open();
        let failures = link.failures;
        let pause = (REDIAL_FIRST * 2u32.saturating_pow(failures.min(10))).min(REDIAL_MAX);
        *link = Link {
            failures: failures + 1,
            ..Link::new(Some(now + pause))
        };
        let peer = &mut self.peers[spot.node.index()];
        if !was_open {
            self.config.addresses.doubt(peer.address);
        }
        if !was_open && !peer.links.iter().any(Link::is_open) {
            self.detector.on(now, spot.node, health::Event::Refused);
        }
        self.peers[spot.node.index()].trouble = why.to_owned();
    }
}
