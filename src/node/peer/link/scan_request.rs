//! Sends the page requests of a client's scan. Members before protocol version 5 do not understand their options.

use super::peers::{NotSent, Peers};
use super::state::{LinkId, RequestKind};
use crate::base::member::NodeId;
use crate::base::scan::ScanOptions;
use crate::wire::extension::Extension;
use crate::wire::hello::PROTOCOL_VERSION_SCAN_OPTIONS;
use crate::wire::message::Message;

impl Peers {
    /// True if the protocol version that the member last reported supports scans with options.
    pub(crate) fn supports_scan_options(&self, node: NodeId) -> bool {
        self.peers[node.index()].protocol_version >= Some(PROTOCOL_VERSION_SCAN_OPTIONS)
    }

    /// Like [`Peers::send`], for a `Scan`. `options` must be `None` unless the member supports them.
    pub(crate) fn send_scan(
        &mut self,
        node: NodeId,
        request: (u64, RequestKind),
        scan: &Message<'_>,
        options: Option<ScanOptions>,
    ) -> Result<(), NotSent> {
        let core = self.peers[node.index()].core_for(None);
        let core = core.ok_or(NotSent::Down)? as u16;
        let extension = options.map_or(Extension::None, Extension::ScanOptions);
        self.send_on(LinkId { node, core }, request, scan, extension)
    }
}
