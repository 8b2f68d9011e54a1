//! Decides which handshakes lead to a link. It validates the requests of inbound connections and builds their
//! responses, and it checks the responses that arrive on outbound links.

use super::Membership;
use super::member_table::Role;
use crate::base::hash::partitioner::Partitioner;
use crate::http::fields;
use crate::node::messages::mesh::InboundPeer;
use crate::node::peer::link::accept::HandshakeRejection;
use crate::node::peer::link::cause::Reason;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::link::state::Handshake;
use crate::node::shared::send_buffer::SendBuffer;
use crate::rt::net::Net;
use crate::rt::tls::Binding;
use crate::wire::hello::{Field, Hello, HelloRequest, HelloResponse, Purpose};
use crate::wire::proof::HandshakeContext;
use crate::wire::secrets::LinkProofs;
use crate::wire::{hello, proof};

impl Membership {
    /// Validates the header fields of another node's upgrade request. Returns the core that is to serve the connection,
    /// and the state that this core needs, which includes the handshake response.
    pub(crate) fn accept_handshake(
        &self,
        peers: &Peers,
        request_fields: &[u8],
        binding: Option<Binding>,
    ) -> Result<(usize, InboundPeer), HandshakeRejection> {
        let request = HelloRequest::read(fields::pairs(request_fields));
        let HelloRequest { hello: theirs, purpose } =
            request.map_err(|bad| HandshakeRejection::Mismatch(bad.to_string().into()))?;
        // This check comes first, because a refusal of its identity or its topology could stop an old node serving.
        theirs.check_version().map_err(|why| self.reject_handshake(theirs.from, why))?;
        let identity = &peers.identity;
        let core = if purpose == Purpose::Rpc { 0 } else { theirs.core % identity.cores };
        let mut mine = peers.hello(theirs.from, core, self.rt.entropy());
        mine.purged_ms = self.rollback_guard.tombstones.purged_ms;
        if purpose == Purpose::Rpc {
            mine.topology = theirs.topology;
            mine.partitioner = self.partitioner_for(peers, theirs.partitioner);
            hello::check_compatible(&mine, &theirs).map_err(|mismatch| self.reject_handshake(theirs.from, mismatch))?;
        } else {
            self.check_link_allowed(peers, &mine, &theirs)?;
            // The connecting node is not authenticated yet, so its claim only prevents this link and does not stop the
            // node from serving.
            let guard = &self.rollback_guard;
            if guard.is_behind(peers, theirs.seen_generation)
                || guard.may_lack_purged_tombstones(peers, theirs.purged_ms)
            {
                let why = "it may run on an old copy of its data directory";
                return Err(HandshakeRejection::TryLater(why.into()));
            }
        }
        let context = HandshakeContext::of(&theirs, &mine);
        let secrets = peers.secrets_for(binding);
        let proofs = secrets.map(|secrets| Box::new(LinkProofs::new(proof::Role::Answerer, context, &secrets)));
        let response = HelloResponse {
            hello: mine,
            cores: identity.cores,
            shards: identity.shards,
            proof: proofs.as_ref().map(|proofs| proofs.sent),
            is_replacement: self.known_members.replaced.contains(theirs.from),
        };
        let inbound = InboundPeer {
            name: theirs.from.to_owned(),
            purpose,
            partitioner: theirs.partitioner,
            proofs,
            unsent: SendBuffer::new(response.head()),
            input: Vec::new(),
        };
        Ok((usize::from(core), inbound))
    }

    /// Returns the partitioner to report to the sender of an RPC. A node that waits to join without a group separator
    /// reports the sender's, because it adopts that once the sender is authenticated.
    fn partitioner_for(&self, peers: &Peers, theirs: Partitioner) -> Partitioner {
        let own = peers.partitioner();
        if peers.member_table.role == Role::Waiting && !own.has_groups() { theirs } else { own }
    }

    /// Checks whether the connecting node may open a link.
    fn check_link_allowed(
        &self,
        peers: &Peers,
        mine: &Hello<'_>,
        theirs: &Hello<'_>,
    ) -> Result<(), HandshakeRejection> {
        let epoch = theirs.epoch;
        let member_table = &peers.member_table;
        let identity_check = self.known_members.validate(peers, theirs.from, theirs.node, epoch);
        let settings_check = hello::check_compatible(mine, theirs);
        if let Err(mismatch) = &settings_check
            && !matches!(mismatch.field, Field::Topology(_))
        {
            return Err(self.reject_handshake(theirs.from, mismatch.clone()));
        }
        if let Some(text) = member_table.exclusion_reason() {
            return Err(HandshakeRejection::TryLater(Reason { cause: member_table.exclusion_cause(), text }));
        }
        // An identity error takes precedence over a topology mismatch. A member that has lost both its disk and a
        // setting must learn about the disk, or it would serve.
        if let (Err(mismatch), Ok(())) = (settings_check, &identity_check) {
            let mut why = Reason::from(mismatch);
            if self.serving.is_list_confirmed {
                why.text.push_str(hello::MAJORITY_LIST_SUFFIX);
            }
            return Err(self.reject_handshake(theirs.from, why));
        }
        let is_member = member_table.find(theirs.from).is_some_and(|node| member_table.others.contains(&node));
        let not_a_member = Reason::from("it is not a member of this cluster");
        let why = match identity_check {
            Ok(()) if is_member => return Ok(()),
            _ if epoch > member_table.epoch.number && mine.topology == theirs.topology => {
                return Err(HandshakeRejection::TryLater(format!("it has not heard of epoch {epoch} yet").into()));
            }
            _ if !is_member && member_table.epoch.number == 0 => {
                return Err(self.reject_handshake(theirs.from, not_a_member));
            }
            identity_check => identity_check.err().unwrap_or(not_a_member),
        };
        self.reject_handshake(theirs.from, why.clone());
        Err(HandshakeRejection::WrongIdentity(why))
    }

    /// Logs the rejection of a handshake, at most once a minute, and returns it as a settings mismatch.
    fn reject_handshake(&self, name: &str, why: impl Into<Reason>) -> HandshakeRejection {
        let why = why.into();
        let name: String = name.chars().take(64).collect();
        let line = format!("peer {name} was turned away: {}", why.text);
        self.logger.warn_once_a_minute(&line, &line);
        HandshakeRejection::Mismatch(why)
    }

    /// Opens an outbound link after its handshake, unless the peer has the wrong identity or shows that this node's
    /// data directory was rolled back.
    pub(super) fn on_handshake(&mut self, peers: &mut Peers, net: &mut Net, handshake: &Handshake) {
        let link_id = handshake.link_id;
        let node = handshake.link_id.node;
        let name = peers.member_table.name(node).to_owned();
        let node_uuid = handshake.node_uuid;
        let epoch = handshake.epoch;
        if let Err(why) = self.known_members.validate(peers, &name, node_uuid, epoch) {
            return peers.on_mismatch(net, link_id, why);
        }
        self.known_members.meet(&name, node_uuid);
        if self.rollback_guard.check_handshake(peers, &name, handshake) {
            self.stop_serving_if_rolled_back(peers);
            let why = "this node may run on an old copy of its directory";
            return peers.drop_link(net, link_id, why);
        }
        if handshake.is_replacement {
            self.on_accepted_as_replacement(peers, node);
        }
        peers.open(net, handshake);
        self.update_serving_state(peers);
    }
}
