//! Pure. The state that one core keeps for one peer and its links, and the responses on a link.
//!
//! A link is idle until its next connection attempt, then performs the handshake, and is then open. After a failure it
//! is idle again.

use super::cause::Cause;
use crate::base::changefeed::FeedResponse;
use crate::base::condition::proposal::Verdict;
use crate::base::entries::Entries;
use crate::base::hash::partitioner::PlacementHash;
use crate::base::history::DisplacedPage;
use crate::base::member::NodeId;
use crate::base::member::timeline::Timeline;
use crate::base::record::OwnedEntry;
use crate::base::scan::Page;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::latency::Measured;
use crate::cluster::read::Digest;
use crate::node::messages::address::{CoordinatorTag, ReadStep, RequestTag};
use crate::node::shared::send_buffer::SendBuffer;
use crate::rt::net::Token;
use crate::wire::anti_entropy::KeyVersion;
use crate::wire::epochs::Generation;
use crate::wire::protocol::history::HistoryMessage;
use crate::wire::protocol::moving::PullStatus;
use crate::wire::protocol::paxos::PaxosMessage;
use crate::wire::protocol::watch::WatchMessage;
use crate::wire::protocol::{Message, RefusalReason};
use crate::wire::secrets::LinkProofs;

/// How much of a peer's reason for refusing a handshake is logged. The longest advice names a member five times.
const REFUSAL_CHARS_MAX: usize = 600;

/// Identifies an outbound link by the peer and the peer's core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node::peer) struct LinkId {
    pub node: NodeId,
    pub core: u16,
}

/// What one core knows about one other node.
pub(in crate::node::peer) struct Peer {
    /// One link for each core of the peer, or a single link while the number of cores is unknown.
    pub links: Vec<Link>,
    /// The index of the peer in the address cache.
    pub address: usize,
    /// The peer's number of shards, or 0 before the first handshake.
    pub shards: u16,
    /// The peer's protocol version, or 0 before the first handshake.
    pub protocol_version: u16,
    /// True if the peer's last handshake response had a protocol version that this release no longer accepts.
    pub is_too_old: bool,
    /// The last error of a link to this peer, as text for the log. It is cleared when a link opens.
    pub last_error: String,
    /// The cause of the last handshake that has failed for a lasting reason. It is cleared when a link opens.
    pub cause: Option<Cause>,
    /// True if this node and the peer reject each other's handshakes, in either direction, because their settings
    /// differ.
    pub mismatch: bool,
    /// True if the peer has rejected the handshake because its member list differs.
    pub has_other_member_list: bool,
    /// True if a handshake has failed for a lasting reason since a link was last open.
    pub has_failed_handshake: bool,
    /// True if the peer knows this node's name with another data directory, and has not accepted the current one.
    pub rejects_our_identity: bool,
    /// The slices for which the peer is still bootstrapping, as it last reported. Reads of these slices are not sent to
    /// it.
    pub missing_slices: Option<Box<Slices>>,
    /// The peer's shards that refuse puts, each with the connection on which the peer has reported that.
    pub full_shards: Vec<(Token, u16)>,
    /// Until this time, scans prefer other replicas, because this one has corrupt data somewhere. The field is also
    /// used in this node's own entry.
    pub avoid_scans_until: Instant,
    /// The bytes of outstanding requests to the peer, on all links.
    pub in_flight_bytes: usize,
}

/// One outbound connection to a core of a peer.
pub(in crate::node::peer) struct Link {
    pub state: LinkState,
    /// The handshake and the frames that are still to be sent.
    pub out: SendBuffer,
    /// The received bytes of an incomplete frame or handshake response.
    pub input: Vec<u8>,
    /// True if the socket is watched for writability.
    pub blocked: bool,
    /// The number of outstanding requests, not counting watches.
    pub requests: usize,
    /// The number of failures since the link was last opened. It determines the backoff and which address is tried
    /// next.
    pub failures: u32,
    /// `None` unless the link is open and the cluster has a secret.
    pub proofs: Option<Box<LinkProofs>>,
}

/// The connection state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node::peer) enum LinkState {
    /// Not connected. It holds the time of the next connection attempt, or `None` if the link is not needed yet.
    Idle(Option<Instant>),
    /// Connecting, or waiting for the handshake response.
    Handshaking { token: Token, since: Instant, nonce: u64 },
    Open {
        token: Token,
        /// When the link last received data, or last went from no outstanding request to one.
        last_received: Instant,
        /// True if the peer has announced a graceful close with [`crate::wire::protocol::frame::GOAWAY`].
        received_goaway: bool,
    },
}

/// Something that has happened on a link, and that `Membership` must react to.
pub(in crate::node::peer) enum LinkEvent {
    /// The peer has accepted a handshake and proved the secret. The link opens only if its identity is accepted too.
    Handshake(Handshake),
    /// A handshake has failed for a lasting reason.
    Mismatch,
    /// The peer has reported that it has no dirty slices for this node.
    NothingPending(NodeId),
}

/// What an authenticated peer has reported in its handshake response.
pub(in crate::node::peer) struct Handshake {
    pub link_id: LinkId,
    pub token: Token,
    pub protocol_version: u16,
    /// The identity of the peer's data directory.
    pub node_uuid: u128,
    /// The number of the peer's epoch.
    pub epoch: u64,
    /// The peer's core that has answered.
    pub core: u16,
    pub cores: u16,
    pub shards: u16,
    /// The latest generation that the peer has seen of this node.
    pub seen_generation: Option<Generation>,
    /// The time up to which the peer has purged tombstones.
    pub purged_ms: u64,
    /// The proofs of the secret. That of this node is the first frame on the link.
    pub proofs: Option<Box<LinkProofs>>,
}

/// A peer's response, in owned form.
#[derive(Debug)]
pub(crate) enum PeerResponse {
    Written,
    Refused(RefusalReason),
    NotCovered {
        since_ms: u64,
    },
    Displaced(Box<DisplacedPage>),
    Got(Option<OwnedEntry>),
    Digest(Digest),
    GotMany(Box<Entries>),
    Page(Page),
    /// The range that anti-entropy has compared is equal on both replicas.
    Same,
    /// The compared range differs. These are the peer's key hashes and versions in it.
    KeyVersions {
        key_versions: Vec<KeyVersion>,
        resume: Option<Box<[u8]>>,
    },
    /// The timeline of one of the peer's shards.
    Timeline(Timeline),
    PullStatus(PullStatus),
    /// The response to a quorum query: a version that none of the keys exceeds, and whether the replica is incomplete.
    Bound {
        version: Version,
        is_incomplete: bool,
    },
    /// The peer has found the row of a fast write to be the newest. Another response to the same request follows.
    Confirmed,
    /// The peer has not stored the row of a fast write. If it can tell, this is a version that the key does not exceed.
    Declined(Option<Version>),
    /// The peer's status, or its busiest keys and clients, as JSON.
    NodeStatus(Box<[u8]>),
    /// Changes from the peer's change feed.
    Changes(Box<FeedResponse>),
    /// The peer has promised this higher Paxos ballot.
    Preempted(Version),
    /// The proposer's decision on a forwarded write.
    Verdict(Verdict),
    /// The link closed before the response arrived, or the response was not understood. The outcome of the request is
    /// unknown.
    Lost,
}

/// Returns what the response time of a request measures. Other requests do too variable an amount of work.
pub(super) fn measured_by(tag: RequestTag, message: &Message<'_>) -> Option<Measured> {
    match (tag, message) {
        (RequestTag::Ping, _) => Some(Measured::Ping),
        (RequestTag::Coordinator(CoordinatorTag::Read(_, ReadStep::FullRow | ReadStep::Digest)), _) => {
            Some(Measured::Read)
        }
        (RequestTag::Coordinator(CoordinatorTag::MultiRead { .. }), _) => Some(Measured::Read),
        (RequestTag::Coordinator(CoordinatorTag::Write(_)), _) => Some(Measured::Write),
        (_, Message::Paxos(PaxosMessage::VersionQuery { .. })) => Some(Measured::Query),
        _ => None,
    }
}

impl Peer {
    pub(super) fn new(address: usize, connect_at: Instant) -> Peer {
        Peer {
            links: vec![Link::new(Some(connect_at))],
            address,
            shards: 0,
            protocol_version: 0,
            is_too_old: false,
            last_error: String::new(),
            cause: None,
            mismatch: false,
            has_other_member_list: false,
            has_failed_handshake: false,
            rejects_our_identity: false,
            missing_slices: None,
            full_shards: Vec::new(),
            avoid_scans_until: Instant::default(),
            in_flight_bytes: 0,
        }
    }

    /// True if the peer has announced a graceful close on this connection.
    pub(super) fn received_goaway_on(&self, connection: Token) -> bool {
        self.links.iter().any(
            |link| matches!(link.state, LinkState::Open { token, received_goaway: true, .. } if token == connection),
        )
    }

    /// Replaces the full shards that were reported on a connection.
    pub(super) fn set_full_shards(&mut self, connection: Token, shards: &[u16]) {
        self.full_shards.retain(|(token, _)| *token != connection);
        self.full_shards.extend(shards.iter().map(|shard| (connection, *shard)));
    }

    /// Chooses the link for a key, and returns its index. This is the link to the core that owns the key or, if that
    /// link is not open, any open link. An owner's link that was not needed before is scheduled to connect.
    pub(super) fn core_for(&mut self, hash: Option<PlacementHash>) -> Option<usize> {
        self.core_for_shard(hash.map(|hash| hash.shard(self.shards)))
    }

    /// Returns the core that owns the key, if the link to it is open.
    #[inline]
    pub(super) fn reachable_owner_of(&self, hash: PlacementHash) -> Option<usize> {
        let owner = (self.shards > 0).then(|| self.owner_of(hash.shard(self.shards)))?;
        self.links[owner].is_open().then_some(owner)
    }

    fn owner_of(&self, shard: u16) -> usize {
        usize::from(shard) * self.links.len() / usize::from(self.shards)
    }

    /// Like [`Peer::core_for`], for one of the peer's shards.
    #[inline]
    pub(super) fn core_for_shard(&mut self, shard: Option<u16>) -> Option<usize> {
        if let Some(shard) = shard.filter(|shard| *shard < self.shards) {
            let core = self.owner_of(shard);
            let link = &mut self.links[core];
            if link.is_open() {
                return Some(core);
            }
            if link.state == LinkState::Idle(None) {
                link.state = LinkState::Idle(Some(Instant(0)));
            }
        }
        self.links.iter().position(Link::is_open)
    }
}

impl Link {
    pub(super) fn new(connect_at: Option<Instant>) -> Link {
        Link {
            state: LinkState::Idle(connect_at),
            out: SendBuffer::default(),
            input: Vec::new(),
            blocked: false,
            requests: 0,
            failures: 0,
            proofs: None,
        }
    }

    pub(in crate::node::peer) fn is_open(&self) -> bool {
        matches!(self.state, LinkState::Open { .. })
    }
}

impl LinkState {
    pub(super) fn token(self) -> Option<Token> {
        match self {
            LinkState::Idle(_) => None,
            LinkState::Handshaking { token, .. } | LinkState::Open { token, .. } => Some(token),
        }
    }
}

impl PeerResponse {
    /// Converts a reply, and takes the buffers that it owns.
    #[inline]
    pub(super) fn take_from(message: &mut Message<'_>) -> PeerResponse {
        match *message {
            Message::Written => PeerResponse::Written,
            Message::Refused { why } => PeerResponse::Refused(why),
            Message::Got { entry } => PeerResponse::Got(entry.map(|entry| entry.to_owned())),
            Message::Digest { version, sum } => PeerResponse::Digest(Digest { version, sum }),
            Message::Page { ref mut rows, resume, omits_dead_rows } => PeerResponse::Page(Page {
                rows: std::mem::take(rows).into_owned(),
                resume: resume.map(Box::from),
                omits_dead_rows,
            }),
            Message::History(HistoryMessage::NotCovered { since_ms }) => PeerResponse::NotCovered { since_ms },
            Message::History(HistoryMessage::Page(ref page)) => PeerResponse::Displaced(page.clone()),
            Message::Same => PeerResponse::Same,
            Message::PullStatus(ref status) => PeerResponse::PullStatus(status.clone()),
            Message::Timeline(ref mut timeline) => PeerResponse::Timeline(std::mem::take(timeline)),
            Message::Watch(WatchMessage::FeedResponse(ref mut response)) => {
                PeerResponse::Changes(Box::new(std::mem::take(response.to_mut())))
            }
            Message::Watch(WatchMessage::Status { json } | WatchMessage::Top { json }) => {
                PeerResponse::NodeStatus(json.into())
            }
            Message::KeyVersions { ref mut key_versions, resume } => {
                PeerResponse::KeyVersions { key_versions: std::mem::take(key_versions), resume: resume.map(Box::from) }
            }
            Message::Paxos(PaxosMessage::VersionBound { version, is_incomplete }) => {
                PeerResponse::Bound { version, is_incomplete }
            }
            Message::Paxos(PaxosMessage::GotMany(ref mut entries)) => PeerResponse::GotMany(std::mem::take(entries)),
            Message::Paxos(PaxosMessage::Preempted { by }) => PeerResponse::Preempted(by),
            Message::Paxos(PaxosMessage::Declined { bound }) => PeerResponse::Declined(bound),
            Message::Paxos(PaxosMessage::CasResult(verdict)) => PeerResponse::Verdict(verdict),
            _ => PeerResponse::Lost,
        }
    }
}

/// Describes a handshake response whose status is not 101, in one line for the log.
pub(crate) fn describe_refusal(status: u16, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let line = text.lines().next().unwrap_or_default();
    let line: String = line.chars().filter(|c| !c.is_control()).take(REFUSAL_CHARS_MAX).collect();
    format!("it refuses us with {status}: {line}")
}
