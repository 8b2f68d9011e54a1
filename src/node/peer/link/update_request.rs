//! Forwards conditional writes to their proposer. Members before protocol version 6 do not understand updates.

use super::peers::{NotSent, Peers};
use super::state::{LinkId, RequestKind};
use crate::base::condition::update::Update;
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::wire::extension::Extension;
use crate::wire::hello::PROTOCOL_VERSION_UPDATES;
use crate::wire::message::Message;

impl Peers {
    /// True if the member is known to run a version that cannot decide updates.
    pub(crate) fn predates_updates(&self, node: NodeId) -> bool {
        self.peers[node.index()]
            .protocol_version
            .is_some_and(|version| version < PROTOCOL_VERSION_UPDATES)
    }

    /// Like [`Peers::send`], for a `Decide`.
    pub(crate) fn send_decide(
        &mut self,
        (node, hash): (NodeId, KeyHash),
        request: (u64, RequestKind),
        decide: &Message<'_>,
        update: Update,
    ) -> Result<(), NotSent> {
        let extension = match update.is_plain() {
            true => Extension::None,
            false if self.predates_updates(node) => return Err(NotSent::Down),
            false => Extension::Update(update),
        };
        let core = self.peers[node.index()].core_for(Some(hash));
        let core = core.ok_or(NotSent::Down)? as u16;
        self.send_on(LinkId { node, core }, request, decide, extension)
    }
}
