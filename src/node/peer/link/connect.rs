//! Opens outbound links to other members: connects, performs the handshake, and files the link under the peer's core.
//!
//! The handshake is an HTTP upgrade, and has three possible results:
//!
//! - Status 101, with a recent version, matching settings and a valid proof of the secret: the link opens, unless
//!   `Membership` rejects the peer's identity or detects a rollback.
//! - Status 503: the failure is transient, and the link reconnects soon.
//! - Anything else: the nodes disagree. The reason is logged once, and the link reconnects after a longer delay.

use std::io;
use std::time::Duration;

use super::accept::WRONG_IDENTITY_STATUS;
use super::cause::{Cause, Reason};
use super::peers::Peers;
use super::state::{Handshake, Link, LinkEvent, LinkId, LinkState, describe_refusal};
use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::HEAD_BYTES_MAX;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::standing;
use crate::http::Method;
use crate::http::client::{ParsedResponse, ResponseParser};
use crate::http::fields;
use crate::http::server::status::Status;
use crate::node::peer::log_messages::LogLine;
use crate::node::shared::send_buffer::SendBuffer;
use crate::rt::net::Net;
use crate::rt::tls::is_tls_failure;
use crate::wire::hello::{Hello, HelloRequest, HelloResponse, PROTOCOL_VERSION, Purpose, TOPOLOGY_MISMATCH_PREFIX};
use crate::wire::key_groups;
use crate::wire::protocol::Message;
use crate::wire::protocol::frame;
use crate::wire::secrets::LinkProofs;

/// How often the address cache is checked for a peer whose name has not been resolved yet.
const UNRESOLVED_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The delay before reconnecting to a peer after a mismatch. Attempts continue because an operator may correct the
/// settings.
const MISMATCH_RETRY_DELAY: Duration = Duration::from_secs(5);

impl Peers {
    /// Builds this node's handshake message for core `core` of the node named `to`. The caller adds the purge
    /// watermark for a link, and the partitioner for an RPC.
    pub(crate) fn hello<'a>(&'a self, to: &'a str, core: u16, nonce: u64) -> Hello<'a> {
        Hello {
            from: self.config.own_name(),
            to,
            node: self.node_uuid(),
            core,
            topology: key_groups::topology_digest(self.partitioner(), self.member_table.epoch.era),
            fields: &self.identity.fields,
            nonce,
            secret: self.secrets.is_some(),
            protocol_version: PROTOCOL_VERSION,
            epoch: self.member_table.epoch.number,
            seen_generation: self.generation_of(to),
            purged_ms: 0,
            partitioner: Partitioner::UNGROUPED,
        }
    }

    pub(crate) fn partitioner(&self) -> Partitioner {
        self.identity.partitioner
    }

    /// Changes the partitioner of a node that waits to join, and thus has no links.
    pub(crate) fn set_partitioner(&mut self, partitioner: Partitioner) {
        let identity = &mut self.identity;
        identity.partitioner = partitioner;
        identity.fields = key_groups::topology_text(partitioner, self.config.topology.fields());
    }

    /// Returns the identity of this node's data directory.
    pub(crate) fn node_uuid(&self) -> u128 {
        self.identity.node_uuid
    }

    /// Connects the links to a member that are waiting for their next attempt.
    pub(in crate::node::peer) fn connect_now(&mut self, net: &mut Net, node: NodeId, purged_ms: u64) {
        // Two nodes that refuse each other must not answer each attempt with another.
        if self.is_mismatched(node) {
            return;
        }
        for core in 0..self.cores(node) as u16 {
            let link_id = LinkId { node, core };
            if let LinkState::Idle(Some(_)) = self.link(link_id).state {
                self.connect(net, link_id, self.rt.now(), purged_ms);
            }
        }
    }

    /// Starts to connect a link, and queues the handshake request.
    pub(super) fn connect(&mut self, net: &mut Net, link_id: LinkId, now: Instant, purged_ms: u64) {
        let failures = self.link(link_id).failures as usize;
        let Some(address) = self.config.addresses.nth(self.peers[link_id.node.index()].address, failures) else {
            // The resolver thread logs the missing address.
            self.link(link_id).state = LinkState::Idle(Some(now + UNRESOLVED_RETRY_DELAY));
            return;
        };
        let name = self.member_table.name(link_id.node);
        let token = match net.dial(address, name) {
            Ok(token) => token,
            Err(error) => return self.schedule_reconnect(link_id, now, &error.to_string()),
        };
        if let Err(error) = net.set_interest(token, true, true) {
            net.close(token);
            return self.schedule_reconnect(link_id, now, &error.to_string());
        }
        let nonce = self.rt.entropy();
        let core = if self.peers[link_id.node.index()].shards == 0 { self.rt.core() as u16 } else { link_id.core };
        let hello = Hello { purged_ms, ..self.hello(name, core, nonce) };
        let purpose = Purpose::Link { initiator_core: self.rt.core() as u16 };
        let head = HelloRequest { hello, purpose }.head(&address.to_string());
        let link = self.link(link_id);
        link.state = LinkState::Handshaking { token, since: now, nonce };
        link.out = SendBuffer::new(head);
        link.input = Vec::new();
        link.blocked = true;
        self.by_token.insert(token, link_id);
    }

    /// Handles a handshake that the peer has rejected with this HTTP status, cause and body.
    fn on_handshake_rejected(
        &mut self,
        net: &mut Net,
        link_id: LinkId,
        status: u16,
        cause: Option<Cause>,
        body: &[u8],
    ) {
        let why = describe_refusal(status, body);
        self.epoch_mismatch.push(self.member_table.name(link_id.node).to_owned());
        let peer = &mut self.peers[link_id.node.index()];
        if status == Status::ServiceUnavailable.code() {
            // The peer cannot take a link at the moment, and has not validated this node. So an earlier cause stands.
            peer.cause = cause.or(peer.cause);
            return self.drop_link(net, link_id, &why);
        }
        peer.has_other_member_list = why.contains(TOPOLOGY_MISMATCH_PREFIX);
        peer.rejects_our_identity |= status == WRONG_IDENTITY_STATUS.code();
        self.on_mismatch(net, link_id, Reason { cause, text: why });
    }

    /// Processes the handshake response in `bytes`. If it is valid, reports it as an event and returns its length.
    /// Returns `None` if the response is incomplete or the link was closed.
    pub(super) fn on_handshake_response(&mut self, net: &mut Net, link_id: LinkId, bytes: &[u8]) -> Option<usize> {
        let LinkState::Handshaking { token, nonce, .. } = self.link(link_id).state else {
            return None;
        };
        let mut answers = ResponseParser::new(HEAD_BYTES_MAX);
        let (head, consumed) = match answers.next(bytes, Method::Get) {
            ParsedResponse::Answer { answer, consumed } => (answer, consumed),
            // A rejection without a content length is taken as complete with what has arrived.
            ParsedResponse::NeedMore { consumed } => (answers.closed()?, consumed),
            ParsedResponse::Interim { .. } | ParsedResponse::Bad { .. } => {
                self.on_mismatch(net, link_id, "it speaks something else");
                return None;
            }
        };
        self.peers[link_id.node.index()].is_too_old = false;
        if head.status != 101 {
            self.on_handshake_rejected(net, link_id, head.status, Cause::from_fields(head.fields()), head.body);
            return None;
        }
        let answer = match HelloResponse::read(fields::pairs(head.fields())) {
            Ok(answer) => answer,
            Err(bad) => {
                self.on_mismatch(net, link_id, format!("bad answer to the handshake: {bad}"));
                return None;
            }
        };
        let name = self.member_table.name(link_id.node).to_owned();
        let mine = self.hello(&name, answer.hello.core, nonce);
        let accepted = LinkProofs::of_response(&answer, &mine, self.secrets_for(net.binding(token)).as_ref());
        let proofs = match accepted {
            Ok(proofs) => proofs.map(Box::new),
            Err(refusal) => {
                self.on_mismatch(net, link_id, refusal);
                return None;
            }
        };
        // Nothing that an old member says is recorded, so it counts as one that is down.
        if let Err(why) = answer.hello.check_version() {
            self.peers[link_id.node.index()].is_too_old = true;
            self.on_mismatch(net, link_id, why);
            return None;
        }
        if let Err(why) = self.check_knows_receipts(&answer.hello) {
            self.on_mismatch(net, link_id, why);
            return None;
        }
        if answer.hello.epoch != self.member_table.epoch.number {
            self.newest_epoch_seen = self.newest_epoch_seen.max(answer.hello.epoch);
            self.epoch_mismatch.push(name);
        }
        self.events.push_back(LinkEvent::Handshake(Handshake {
            link_id,
            token,
            protocol_version: answer.hello.protocol_version,
            node_uuid: answer.hello.node,
            epoch: answer.hello.epoch,
            core: answer.hello.core,
            cores: answer.cores,
            shards: answer.shards,
            seen_generation: answer.hello.seen_generation,
            purged_ms: answer.hello.purged_ms,
            proofs,
        }));
        Some(consumed)
    }

    /// Opens a link whose handshake `Membership` has accepted, and processes the frames that have already arrived.
    pub(in crate::node::peer) fn open(&mut self, net: &mut Net, handshake: &Handshake) {
        let is_first = self.shards(handshake.link_id.node) == 0;
        let link_id = self.mark_open(net, handshake);
        self.link(link_id).proofs.clone_from(&handshake.proofs);
        if let Some(proofs) = &handshake.proofs {
            frame::put(self.link(link_id).out.tail(), 0, &Message::Proof { mac: proofs.sent });
            self.to_flush.push(handshake.token);
        }
        self.send_watermark(link_id);
        self.end_backoffs_if_cut_off();
        // Ping at once: clients may be waiting for the wall clock in the response.
        self.ping(link_id);
        // A healthy peer refuses links until it has stored the epoch in which one of the two joins. It must not stay
        // down for another ping interval because of that.
        if is_first && !self.is_reachable(link_id.node) {
            (1..standing::PONGS_TO_RETURN).for_each(|_| self.ping(link_id));
        }
        self.on_input(net, link_id, &[]);
    }

    /// Lets a node that was cut off reach all members at about the same time. If it reached only some, it would propose
    /// beside one that has stood in for it.
    fn end_backoffs_if_cut_off(&mut self) {
        let now = self.rt.now();
        if self.detector.own_absence(now) == Some(now) {
            for link in self.peers.iter_mut().flat_map(|peer| &mut peer.links) {
                if let LinkState::Idle(Some(connect_at)) = &mut link.state {
                    *connect_at = now;
                }
            }
        }
    }

    /// Marks a link as open after its handshake, and moves it to the position of the peer's core that has answered.
    /// Returns the link's new id.
    fn mark_open(&mut self, net: &mut Net, handshake: &Handshake) -> LinkId {
        let &Handshake { link_id, token, core, cores, shards, .. } = handshake;
        let now = self.rt.now();
        let peer = &mut self.peers[link_id.node.index()];
        peer.shards = shards;
        peer.protocol_version = handshake.protocol_version;
        peer.mismatch = false;
        peer.has_other_member_list = false;
        peer.rejects_our_identity = false;
        peer.has_failed_handshake = false;
        peer.last_error.clear();
        peer.cause = None;
        let (from, to) = (usize::from(link_id.core), usize::from(core.min(cores - 1)));
        let mut obsolete = Vec::new();
        if peer.links.len() != usize::from(cores) {
            // The peer is new, or its number of cores has changed. In the latter case the other links lead to a process
            // that no longer exists, so only this link is kept.
            let spare = (0..cores).map(|_| Link::new(None)).collect();
            let mut before = std::mem::replace(&mut peer.links, spare);
            peer.links[to] = before.swap_remove(from);
            obsolete.extend(before.iter().filter_map(|link| link.state.token()));
        } else {
            peer.links.swap(from, to);
        }
        let link = &mut peer.links[to];
        link.state = LinkState::Open { token, last_received: now, received_goaway: false };
        link.failures = 0;
        for (core, link) in peer.links.iter().enumerate() {
            if let Some(token) = link.state.token() {
                let core = core as u16;
                self.by_token.insert(token, LinkId { core, ..link_id });
            }
        }
        for token in obsolete {
            self.close_connection(net, link_id.node, token);
        }
        self.detector.on(now, link_id.node, standing::Event::Heard);
        self.releases.are_upgraded = self.all_know_receipts();
        LinkId { core: to as u16, ..link_id }
    }

    /// Closes a link after a socket error. A TLS failure during the handshake, such as a bad certificate or missing
    /// TLS, is treated as a mismatch because it does not go away by itself.
    pub(super) fn on_socket_error(&mut self, net: &mut Net, link_id: LinkId, error: &io::Error) {
        if is_tls_failure(error) && !self.link(link_id).is_open() {
            let cause = if error.kind() == io::ErrorKind::Unsupported { Cause::TlsMode } else { Cause::Certificate };
            self.on_mismatch(net, link_id, cause.with_text(error.to_string()))
        } else {
            self.drop_link(net, link_id, &error.to_string())
        }
    }

    /// Closes a link whose handshake has failed for a lasting reason, logs the reason unless it is a repetition, and
    /// schedules a later attempt.
    pub(in crate::node::peer) fn on_mismatch(&mut self, net: &mut Net, link_id: LinkId, why: impl Into<Reason>) {
        let Reason { cause, text: why } = why.into();
        let name = self.member_table.name(link_id.node);
        let peer = &mut self.peers[link_id.node.index()];
        let is_logged = std::mem::replace(&mut peer.mismatch, true) && peer.last_error == why;
        peer.has_failed_handshake = true;
        peer.cause = cause;
        if !is_logged {
            let line = LogLine::Warn(format!("peer {name}: {why}"));
            self.log_lines(&[line]);
        }
        self.events.push_back(LinkEvent::Mismatch);
        self.drop_link(net, link_id, &why);
        let at = self.rt.now() + MISMATCH_RETRY_DELAY;
        self.link(link_id).state = LinkState::Idle(Some(at));
    }
}
