//! Validates the handshakes of inbound connections from other nodes, and builds the responses.

use super::peers::Peers;
use crate::cluster::epoch::Epoch;
use crate::http::fields;
use crate::http::status::Status;
use crate::node::peer::membership::Membership;
use crate::node::peer::membership::member_table::Role;
use crate::node::shared::mesh::InboundPeer;
use crate::node::shared::send_buffer::SendBuffer;
use crate::rt::tls::Binding;
use crate::wire::hello::{Field, Hello};
use crate::wire::proof::HandshakeContext;
use crate::wire::{epochs, hello};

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

    /// The topology from the settings, as text (`Topology::fields`).
    pub fields: String,
}

/// The reason why an inbound handshake is rejected. Each variant holds the text for the connecting node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeRejection {
    /// The connecting node does not belong to this cluster, or has different settings.
    Mismatch(String),
    /// The connecting node has another data directory than the known one, or is not a member in the current epoch. The
    /// text says what to do.
    WrongIdentity(String),
    /// This node cannot accept the link now: it is not a member, may be rolled back, or does not yet know the epoch in
    /// which the connecting node is a member.
    TryLater(String),
}

impl Membership {
    /// Validates the header fields of another node's upgrade request. Returns the core that is to serve the connection,
    /// and the state that this core needs, which includes the handshake response.
    pub(crate) fn accept_handshake(
        &self,
        request_fields: &[u8],
        binding: Option<Binding>,
    ) -> Result<(usize, InboundPeer), HandshakeRejection> {
        let pairs = fields::pairs(request_fields);
        let remote_core = hello::initiator_core(pairs.iter().copied());
        let predates_paxos =
            hello::protocol_version(pairs.iter().copied()) < hello::PROTOCOL_VERSION_PAXOS;
        let (is_rpc, epoch) = (
            epochs::is_rpc(pairs.iter().copied()),
            epochs::epoch(pairs.iter().copied()),
        );
        let seen_generation = epochs::seen_generation(pairs.iter().copied());
        let purged_ms = epochs::purged(pairs.iter().copied());
        let theirs = Hello::read_request(pairs)
            .map_err(|bad| HandshakeRejection::Mismatch(bad.to_string()))?;
        let (config, identity) = (&*self.config, &*self.identity);
        let core = if is_rpc {
            0
        } else {
            theirs.core % identity.cores
        };
        let mut mine = self.peers.hello(theirs.from, core, self.rt.entropy());
        if is_rpc {
            mine.topology = theirs.topology;
            hello::check_compatible(&mine, &theirs)
                .map_err(|mismatch| self.reject_handshake(theirs.from, mismatch.to_string()))?;
        } else {
            self.check_link_allowed(&mine, &theirs, epoch)?;
            // The connecting node is not authenticated yet, so its claim only prevents this link and does not stop the
            // node from serving.
            if self.peers.is_behind_generation(seen_generation)
                || self.peers.may_lack_purged_tombstones(purged_ms)
            {
                let why = "it may run on an old copy of its data directory";
                return Err(HandshakeRejection::TryLater(why.to_owned()));
            }
        }
        let mut head = mine.answer_head(
            &theirs,
            identity.cores,
            identity.shards,
            config.secret_for(binding).as_ref(),
        );
        hello::put_protocol_version(&mut head);
        epochs::put_epoch(&mut head, self.peers.member_table.epoch.number);
        epochs::put_seen_generation(&mut head, self.peers.generation_of(theirs.from));
        epochs::put_purged(&mut head, self.peers.purge.stored.purged_ms);
        if self.peers.replaced.contains(theirs.from) {
            hello::put_replaced(&mut head);
        }
        let inbound = InboundPeer {
            name: theirs.from.to_owned(),
            core: remote_core,
            is_legacy: predates_paxos,
            is_rpc,
            handshake: HandshakeContext::of(&theirs, &mine),
            unsent: SendBuffer::new(head),
            input: Vec::new(),
        };
        Ok((usize::from(core), inbound))
    }

    /// Checks whether the connecting node, which is in `epoch`, may open a link.
    fn check_link_allowed(
        &self,
        mine: &Hello<'_>,
        theirs: &Hello<'_>,
        epoch: u64,
    ) -> Result<(), HandshakeRejection> {
        let member_table = &self.peers.member_table;
        let identity_check = self
            .peers
            .validate_identity(theirs.from, theirs.node, epoch);
        let settings_check = hello::check_compatible(mine, theirs);
        if let Err(mismatch) = &settings_check
            && !matches!(mismatch.field, Field::Topology(_))
        {
            return Err(self.reject_handshake(theirs.from, mismatch.to_string()));
        }
        if let Some(why) = member_table.exclusion_reason() {
            return Err(HandshakeRejection::TryLater(why));
        }
        // An identity error takes precedence over a topology mismatch. A member that has lost both its disk and a
        // setting must learn about the disk, or it would serve.
        if let (Err(mismatch), Ok(())) = (settings_check, &identity_check) {
            let majority_note = if self.peers.is_list_confirmed {
                hello::MAJORITY_LIST_SUFFIX
            } else {
                ""
            };
            return Err(self.reject_handshake(theirs.from, format!("{mismatch}{majority_note}")));
        }
        let is_member = member_table
            .find(theirs.from)
            .is_some_and(|node| member_table.others.contains(&node));
        let not_a_member = "it is not a member of this cluster".to_owned();
        let why = match identity_check {
            Ok(()) if is_member => return Ok(()),
            _ if epoch > member_table.epoch.number && mine.topology == theirs.topology => {
                return Err(HandshakeRejection::TryLater(format!(
                    "it has not heard of epoch {epoch} yet"
                )));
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
    fn reject_handshake(&self, name: &str, why: String) -> HandshakeRejection {
        let name: String = name.chars().take(64).collect();
        let line = format!("peer {name} was turned away: {why}");
        self.logger.warn_once_a_minute(&line, &line);
        HandshakeRejection::Mismatch(why)
    }
}

impl Peers {
    /// Builds this node's handshake message for core `core` of the node named `to`.
    pub(crate) fn hello<'a>(&'a self, to: &'a str, core: u16, nonce: u64) -> Hello<'a> {
        Hello {
            from: self.config.own_name(),
            to,
            node: self.node_uuid(),
            core,
            topology: self.member_table.epoch.era,
            fields: &self.identity.fields,
            nonce,
            secret: self.config.secret.is_some(),
        }
    }

    /// Returns the identity of this node's data directory.
    pub(crate) fn node_uuid(&self) -> u128 {
        self.identity.node_uuid
    }

    /// Returns this node's role in `epoch`. `is_rolled_back` says that the epoch file records a rollback; a rollback that
    /// this core has detected in another way counts too.
    pub(crate) fn role_in(&self, epoch: &Epoch, is_rolled_back: bool) -> Role {
        Role::of(
            &self.config,
            epoch,
            self.node_uuid(),
            is_rolled_back || self.is_rolled_back(),
        )
    }
}
