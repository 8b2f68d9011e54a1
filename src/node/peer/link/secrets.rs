//! Applies changed cluster secrets to the outbound links.

use super::peers::Peers;
use super::state::LinkId;
use crate::rt::net::Net;
use crate::rt::tls::Binding;
use crate::wire::protocol::{Message, frame};
use crate::wire::secrets::Secrets;

impl Peers {
    /// Returns the secrets for a connection, bound to its TLS session if there is a `binding`.
    pub(crate) fn secrets_for(&self, binding: Option<Binding>) -> Option<Secrets> {
        Some(self.secrets.as_ref()?.bound_to(binding))
    }

    /// Closes the links whose peer has proven none of the new secrets, and proves the first on the others.
    pub(crate) fn set_secrets(&mut self, net: &mut Net, secrets: Secrets) {
        for node in self.member_table.nodes() {
            for core in 0..self.peers[node.index()].links.len() as u16 {
                self.check_proofs(net, LinkId { node, core }, &secrets);
            }
        }
        self.secrets = Some(secrets);
    }

    fn check_proofs(&mut self, net: &mut Net, link_id: LinkId, secrets: &Secrets) {
        let link = self.link(link_id);
        let (Some(token), Some(proofs)) = (link.state.token(), &mut link.proofs) else { return };
        let secrets = secrets.bound_to(net.binding(token));
        if !proofs.verify(&secrets) {
            self.drop_link(net, link_id, "its cluster secret has been removed here");
        } else if let Some(mac) = proofs.renew(&secrets) {
            frame::put(link.out.tail(), 0, &Message::Proof { mac });
            self.to_flush.push(token);
        }
    }
}
