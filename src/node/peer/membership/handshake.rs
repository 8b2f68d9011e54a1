//! Decides which handshakes lead to a link. It validates the requests of inbound connections and builds their
//! responses, and it checks the responses that arrive on outbound links.

use super::Membership;
use crate::base::hash::partitioner::Partitioner;
use crate::cluster::change::START_EMPTY;
use crate::cluster::epoch::{Epoch, format_node_id};
use crate::cluster::formation::Role;
use crate::cluster::formation::{Refusal, RefusalKind};
use crate::http::fields;
use crate::node::messages::mesh::InboundPeer;
use crate::node::peer::link::accept::HandshakeRejection;
use crate::node::peer::link::cause::{Cause, Reason};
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
        peers.check_knows_receipts(&theirs).map_err(|why| self.reject_handshake(theirs.from, why))?;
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
        let identity_check = check_directory(&member_table.epoch, theirs.from, theirs.node, epoch);
        let settings_check = hello::check_compatible(mine, theirs);
        if let Err(mismatch) = &settings_check
            && !matches!(mismatch.field, Field::Topology(_))
        {
            return Err(self.reject_handshake(theirs.from, mismatch.clone()));
        }
        if let Some(text) = member_table.exclusion_reason() {
            return Err(HandshakeRejection::TryLater(Reason { cause: member_table.exclusion_cause(), text }));
        }
        let is_forming = member_table.role == Role::Forming;
        if is_forming && settings_check.is_err() && (epoch > 0 || mine.fields == theirs.fields) {
            return Err(self.rejection_of_member());
        }
        // An identity error takes precedence over a topology mismatch. A member that has lost both its disk and a
        // setting must learn about the disk.
        if let (Err(mismatch), Ok(())) = (settings_check, &identity_check) {
            let number = member_table.epoch.number;
            if epoch == 0 && number > 0 && member_table.epoch.member(theirs.from).is_some() {
                return Err(HandshakeRejection::TryLater(
                    format!("{} has not heard of epoch {number} yet", theirs.from).into(),
                ));
            }
            return Err(self.reject_handshake(theirs.from, mismatch));
        }
        let is_member = member_table.find(theirs.from).is_some_and(|node| member_table.others.contains(&node));
        let not_a_member = Reason::from("it is not a member of this cluster");
        let why = match identity_check {
            Ok(()) if is_member => return Ok(()),
            _ if epoch > member_table.epoch.number && mine.topology == theirs.topology => {
                return Err(HandshakeRejection::TryLater(format!("it has not heard of epoch {epoch} yet").into()));
            }
            identity_check => identity_check.err().unwrap_or(not_a_member),
        };
        self.reject_handshake(theirs.from, why.clone());
        Err(HandshakeRejection::WrongIdentity(why))
    }

    /// Returns the answer of a node without an epoch to a member of a cluster.
    fn rejection_of_member(&self) -> HandshakeRejection {
        match &self.serving.start_refusal {
            Some(Refusal { kind: RefusalKind::OtherDirectory, remedy, .. }) => {
                let why = format!("{} has a new or another data directory; {remedy}", self.config.own_name());
                HandshakeRejection::Mismatch(Cause::OtherDirectory.with_text(why))
            }
            _ => HandshakeRejection::TryLater("it has not become a member yet".into()),
        }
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
        if let Err(why) = check_directory(&peers.member_table.epoch, &name, node_uuid, epoch) {
            return peers.on_mismatch(net, link_id, why);
        }
        if self.rollback_guard.check_handshake(peers, &name, handshake) {
            self.stop_serving_if_rolled_back(peers);
            let why = "this node may run on an old copy of its directory";
            return peers.drop_link(net, link_id, why);
        }
        peers.open(net, handshake);
        self.serving.update(peers);
    }
}

/// Checks whether the member called `name` may have the directory `node`, and be in the epoch `number`.
///
/// A node with another directory has a member's name but not its data, and would answer reads as if it had every write.
/// An epoch that is older than one that the member is known to have stored reveals a rolled-back directory.
fn check_directory(epoch: &Epoch, name: &str, node: u128, number: u64) -> Result<(), Reason> {
    match epoch.member(name) {
        Some(member) if !member.matches_directory(&format_node_id(node)) => Err(Cause::OtherDirectory.with_text(format!(
            "{name} has a new or another data directory, {node:032x}; it is a member with {}; its log says what to do",
            member.node
        ))),
        Some(member) if number < member.had => Err(Cause::OldDirectory.with_text(format!(
            "{name} is in epoch {number} and has been in {}: it runs on an old copy of its data directory; \
             {START_EMPTY}, then kvstore cluster replace {name}",
            member.had
        ))),
        _ => Ok(()),
    }
}
