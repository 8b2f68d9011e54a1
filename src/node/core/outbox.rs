//! Pure. What the parts of a core have produced for its connections, its links and each other.

use std::collections::VecDeque;
use std::rc::Rc;

use crate::base::member::NodeId;
use crate::base::record::OwnedRow;
use crate::base::time::Instant;
use crate::cluster::placement::Placement;
use crate::node::messages::address::{AdminTicket, PeerRequestId, ReplyTo, RequestId};
use crate::node::messages::mesh::{CoreRequest, Reply};
use crate::node::messages::outcome::Outcome;
use crate::node::messages::request_batch::RequestBatch;
use crate::rt::memory_pool::Grant;
use crate::rt::net::Token;

/// The output of a core's parts. The event loop empties it in each iteration.
#[derive(Default)]
pub(crate) struct Outbox {
    /// Outcomes for this core's connections.
    pub outcomes: Vec<(RequestId, Outcome)>,
    /// The answers that multi-reads have found for this core's connections.
    pub answers: VecDeque<Box<RequestBatch>>,
    /// Connections that have output to send.
    pub writable: Vec<Token>,
    /// Connections whose large request has waited for memory. With a grant the body may be read; with `None` the
    /// request must be rejected.
    pub admitted: Vec<(Token, Option<Grant>)>,
    /// Replies to requests on this core's inbound links. The flag is true if the peer wants only a digest.
    pub peer_replies: Vec<(PeerRequestId, bool, Reply)>,
    /// Work for other parts of this core, which the router passes on in this order.
    pub handovers: VecDeque<Handover>,
    /// Set by every reply. The event loop clears it, and so notices when requests make no progress.
    pub has_replied: bool,
}

/// What one part of a core leaves for another.
pub(crate) enum Handover {
    /// A request that is served as if another core had sent it.
    Request(ReplyTo, CoreRequest),
    /// A backup holds the commits of transactions back until this time, or no longer. If `aborts` is true, the pending
    /// ones must be aborted before the reply.
    HoldTransactions { until: Option<Instant>, aborts: bool, ticket: AdminTicket },
    /// A replica has missed a write, for which repair must keep hints.
    Missed(Box<MissedWrite>),
    /// The core has adopted an epoch, which may have new members.
    EpochAdopted,
    /// Requests are routed by another placement from now on.
    PlacementChanged,
}

/// Rows of one shard that a replica has not stored.
pub(crate) struct MissedWrite {
    pub node: NodeId,
    pub shard: u16,
    pub rows: Vec<OwnedRow>,
    /// Until the hints are kept, the write holds the epoch watermark back, as if it were still in flight.
    pub _placement: Rc<Placement>,
}
