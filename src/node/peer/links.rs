//! Pure. The state that one core keeps for one peer and its links, and the kinds of requests and responses on a link.
//!
//! A link is idle until its next connection attempt, then performs the handshake, and is then open. After a failure it
//! is idle again.

use crate::base::follow::Followed;
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::rows::Rows;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::cluster::read::Digest;
use crate::node::outgoing::Outgoing;
use crate::rt::net::Token;
use crate::wire::compare::Head;
use crate::wire::epochs::Beat;
use crate::wire::message::{Message, Why};
use crate::wire::observe::Observe;
use crate::wire::order::Order;

/// Identifies an outbound link by the peer and the peer's core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Spot {
    pub node: NodeId,
    pub core: u16,
}

/// What one core knows about one other node.
pub(super) struct Peer {
    /// One link for each core of the peer, or a single link while the number of cores is unknown.
    pub links: Vec<Link>,
    /// The index of the peer in the address cache.
    pub address: usize,
    /// The peer's number of shards, or 0 before the first handshake.
    pub shards: u16,
    /// The protocol version that the peer last reported (`wire::hello::speaks`), or `None` if it is unknown.
    pub speaks: Option<u16>,
    /// The last error of a link to this peer, as text for the log. It is cleared when a link opens.
    pub trouble: String,
    /// True if this node and the peer reject each other's handshakes, in either direction, because their settings
    /// differ.
    pub mismatch: bool,
    /// True if the peer has rejected the handshake because its member list differs.
    pub differs: bool,
    /// True if the peer's rejection says that a majority of the members has had its member list.
    pub is_backed: bool,
    /// True if a handshake has failed for a lasting reason since a link was last open.
    pub has_objected: bool,
    /// True if the peer knows this node's name with another data directory, and has not accepted the current one.
    pub refuses_us: bool,
    /// The slices for which the peer is still bootstrapping, as it last reported. Reads of these slices are not sent to
    /// it.
    pub lacks: Option<Box<Slices>>,
    /// Until this time, scans prefer other replicas, because this one has corrupt data somewhere. The field is also
    /// used in this node's own entry.
    pub spared_until: Instant,
    /// The bytes of outstanding requests to the peer, on all links.
    pub asked_bytes: usize,
    /// The latest generation counter that the peer has reported (`peer::pulse`).
    pub beat: Option<Beat>,
}

/// One outbound connection to a core of a peer.
pub(super) struct Link {
    pub phase: Phase,
    /// The handshake and the frames that are still to be sent.
    pub out: Outgoing,
    /// The received bytes of an incomplete frame or handshake response.
    pub input: Vec<u8>,
    /// True if the socket is watched for writability.
    pub blocked: bool,
    /// The number of outstanding requests, not counting watches.
    pub requests: usize,
    /// The number of failures since the link was last opened. It determines the backoff and which address is tried
    /// next.
    pub failures: u32,
}

/// The connection state of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Not connected. It holds the time of the next connection attempt, or `None` if the link is not needed yet.
    Idle(Option<Instant>),
    /// Connecting, or waiting for the handshake response.
    Greeting {
        token: Token,
        since: Instant,
        nonce: u64,
    },
    Open {
        token: Token,
        /// When the link last received data, or last went from no outstanding request to one.
        heard: Instant,
        /// True if the peer has announced a graceful close with [`crate::wire::frame::FAREWELL`].
        has_stopped: bool,
    },
}

/// The kind of a request to a peer. It is returned with the response, so that the response can be dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum What {
    Ping,
    Write,
    /// A read of the full row.
    Full,
    /// A read of the row's digest.
    Digest,
    /// A write for read repair.
    Repair,
    /// A page for the scan source with this index.
    Page(usize),
    /// A batch of hints, or a page of dirty slices, from the shard with this index on this core.
    Handoff(usize),
    /// An anti-entropy comparison of this core's shards with the peer's, or the rows that it found missing.
    Comparison,
    /// A page of rows to repair a gap in a local shard.
    Refill,
    /// A check that all rows of one of the peer's shards are readable.
    Whole,
    /// The peer's status.
    Vitals,
    /// The peer's status, for the purge report that it contains. The ticket is the time at which the request was sent.
    PurgeReport,
    /// A page or changes for a watch. Such requests may wait for a long time, and count towards no limit of the link.
    Watch,
    /// A quorum query: for the peer's newest version, or for a Paxos promise.
    Canvass,
    /// A compare-and-set request that the peer is to execute as proposer.
    Decide,
    /// Rows that are streamed to the peer because it replicates them from this epoch on.
    Handover,
}

/// A peer's response, in owned form.
#[derive(Debug)]
pub(crate) enum Heard {
    Written,
    Refused(Why),
    Got(Option<OwnedEntry>),
    Digest(Digest),
    Page {
        rows: Rows,
        resume: Option<Box<[u8]>>,
    },
    /// The range that anti-entropy has compared is equal on both replicas.
    Same,
    /// The compared range differs. These are the peer's key hashes and versions in it.
    Heads {
        heads: Vec<Head>,
        resume: Option<Box<[u8]>>,
    },
    /// The response to a quorum query: a version that none of the keys exceeds, and whether the replica is incomplete.
    Bound {
        version: Version,
        partial: bool,
    },
    /// The peer's status, as JSON.
    Vitals(Box<[u8]>),
    /// Changes from the peer's change feed.
    Followed(Box<Followed>),
    /// The peer has promised this higher Paxos ballot.
    Outbid(Version),
    /// The result of a compare-and-set request.
    Verdict {
        done: bool,
        version: Version,
    },
    /// The link closed before the response arrived, or the response was not understood. The outcome of the request is
    /// unknown.
    Lost,
}

impl Peer {
    pub(super) fn new(address: usize, dial_at: Instant) -> Peer {
        Peer {
            links: vec![Link::new(Some(dial_at))],
            address,
            shards: 0,
            speaks: None,
            trouble: String::new(),
            mismatch: false,
            differs: false,
            is_backed: false,
            has_objected: false,
            refuses_us: false,
            lacks: None,
            spared_until: Instant::default(),
            asked_bytes: 0,
            beat: None,
        }
    }

    /// True if the peer has announced a graceful close on this connection.
    pub(super) fn has_stopped_on(&self, connection: Token) -> bool {
        self.links.iter().any(
            |link| matches!(link.phase, Phase::Open { token, has_stopped: true, .. } if token == connection),
        )
    }

    /// Chooses the link for a key, and returns its index. This is the link to the core that owns the key or, if that
    /// link is not open, any open link. An owner's link that was not needed before is scheduled to connect.
    pub(super) fn core_for(&mut self, hash: Option<KeyHash>) -> Option<usize> {
        let cores = self.links.len();
        if let Some(hash) = hash.filter(|_| self.shards > 0) {
            let shard = usize::from(hash.shard(self.shards));
            let core = shard * cores / usize::from(self.shards);
            let link = &mut self.links[core];
            if link.is_open() {
                return Some(core);
            }
            if link.phase == Phase::Idle(None) {
                link.phase = Phase::Idle(Some(Instant(0)));
            }
        }
        self.links.iter().position(Link::is_open)
    }
}

impl Link {
    pub(super) fn new(dial_at: Option<Instant>) -> Link {
        Link {
            phase: Phase::Idle(dial_at),
            out: Outgoing::default(),
            input: Vec::new(),
            blocked: false,
            requests: 0,
            failures: 0,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open { .. })
    }
}

impl Phase {
    pub(super) fn token(self) -> Option<Token> {
        match self {
            Phase::Idle(_) => None,
            Phase::Greeting { token, .. } | Phase::Open { token, .. } => Some(token),
        }
    }
}

impl Heard {
    pub(super) fn of(message: Message<'_>) -> Heard {
        match message {
            Message::Written => Heard::Written,
            Message::Refused { why } => Heard::Refused(why),
            Message::Got { entry } => Heard::Got(entry.map(|entry| entry.to_owned())),
            Message::Digest { version, sum } => Heard::Digest(Digest { version, sum }),
            Message::Page { rows, resume } => Heard::Page {
                rows: rows.into_iter().collect(),
                resume: resume.map(Box::from),
            },
            Message::Same => Heard::Same,
            Message::Observe(Observe::Followed(it)) => Heard::Followed(Box::new(it.into_owned())),
            Message::Observe(Observe::Told { vitals }) => Heard::Vitals(vitals.into()),
            Message::Heads { heads, resume } => Heard::Heads {
                heads,
                resume: resume.map(Box::from),
            },
            Message::Order(Order::Bound { version, partial }) => Heard::Bound { version, partial },
            Message::Order(Order::Outbid { by }) => Heard::Outbid(by),
            Message::Order(Order::Verdict { done, version }) => Heard::Verdict { done, version },
            _ => Heard::Lost,
        }
    }
}

/// Describes a handshake response whose status is not 101, in one line for the log.
pub(crate) fn said_no(status: u16, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let line = text.lines().next().unwrap_or_default();
    let line: String = line.chars().filter(|c| !c.is_control()).take(300).collect();
    format!("it refuses us with {status}: {line}")
}
