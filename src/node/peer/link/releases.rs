//! Keeps receipts away from members of 0.18.0, which would place them wrongly and show them to clients.

use serde::{Deserialize, Serialize};

use super::peers::Peers;
use crate::wire::hello::{Hello, PROTOCOL_VERSION_RECEIPTS};

/// What a node knows about the releases in its cluster. It outlasts a restart, after which a member may be down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Releases {
    /// True if the last handshake of every other member has shown that it knows receipts.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub are_upgraded: bool,
    /// True if this node has written receipts, or holds any. It never becomes false again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_receipts: bool,
}

impl Peers {
    /// True if this node may write receipts.
    pub(crate) fn all_know_receipts(&self) -> bool {
        let knows_receipts = |version| match version {
            // There has been no handshake since this node started.
            0 => self.releases.are_upgraded,
            version => version >= PROTOCOL_VERSION_RECEIPTS,
        };
        self.releases.has_receipts
            || self.others().all(|node| knows_receipts(self.peers[node.index()].protocol_version))
    }

    /// Refuses a node that does not know receipts, if this one has any.
    pub(crate) fn check_knows_receipts(&self, hello: &Hello<'_>) -> Result<(), String> {
        if self.releases.has_receipts && hello.protocol_version < PROTOCOL_VERSION_RECEIPTS {
            let Hello { from, to, .. } = hello;
            return Err(format!(
                "{to} has stored the answers to requests with an Idempotency-Key, which the older release of {from} \
                 cannot handle: upgrade {from}"
            ));
        }
        Ok(())
    }
}
