//! Pure. What this node reports about itself when it accepts a handshake, and the reasons for which it rejects one.
//! `membership::handshake` makes the decision.

use super::cause::{Cause, Reason};
use crate::base::hash::partitioner::Partitioner;
use crate::http::server::status::Status;

/// The HTTP status with which a node is rejected because its identity is not that of a member, usually because it has
/// another data directory than the known one. The status is used for nothing else, so the connecting node can recognise
/// the case.
pub(crate) const WRONG_IDENTITY_STATUS: Status = Status::Conflict;

/// What this process reports about itself in a handshake.
#[derive(Clone, Debug)]
pub(crate) struct LocalIdentity {
    /// The identity of the data directory.
    pub node_uuid: u128,
    pub cores: u16,
    pub shards: u16,
    pub partitioner: Partitioner,

    /// The topology from the settings, as text (`Topology::fields`), with the group separator.
    pub fields: String,
}

/// The reason why an inbound handshake is rejected. It is sent to the connecting node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeRejection {
    /// The connecting node does not belong to this cluster, has different settings, or is too old.
    Mismatch(Reason),
    /// The connecting node has another data directory than the known one, or is not a member in the current epoch. The
    /// text says what to do.
    WrongIdentity(Reason),
    /// This node cannot accept the link now: it is not a member, may be rolled back, or does not yet know the epoch in
    /// which the connecting node is a member.
    TryLater(Reason),
}

impl HandshakeRejection {
    pub(crate) fn cause(&self) -> Option<Cause> {
        let (Self::Mismatch(why) | Self::WrongIdentity(why) | Self::TryLater(why)) = self;
        why.cause
    }
}
