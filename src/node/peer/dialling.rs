//! Opens outbound links to other members: connects, performs the handshake, and files the link under the peer's core.
//!
//! The handshake is an HTTP upgrade, and has three possible results:
//!
//! - Status 101, with matching settings and a valid proof of the secret: the link is open.
//! - Status 503: the failure is transient, and the link reconnects soon.
//! - Anything else: the nodes disagree. The reason is logged once, and the link reconnects after a longer delay.

use std::io;
use std::time::Duration;

use super::greet::STRANGER;
use super::links::{Link, Phase, Spot, said_no};
use super::news::Line;
use super::peers::Peers;
use crate::base::limits::HEAD_BYTES_MAX;
use crate::base::time::Instant;
use crate::cluster::health;
use crate::http::client::{Answers, Got};
use crate::http::fields;
use crate::http::request::Method;
use crate::http::status::Status;
use crate::node::outgoing::Outgoing;
use crate::rt::net::{Net, Token};
use crate::rt::tls::is_tls_failure;
use crate::wire::epochs::{epoch, heard, purged, put_epoch, put_heard, put_purged};
use crate::wire::frame;
use crate::wire::hello::{Answer, BACKED, DIFFERS, is_replaced, put_dialler, put_speaks, speaks};
use crate::wire::message::Message;

/// How often the address cache is checked for a peer whose name has not been resolved yet.
const REDIAL_UNKNOWN: Duration = Duration::from_millis(200);
/// The delay before reconnecting to a peer after a mismatch. Attempts continue because an operator may correct the
/// settings.
const REDIAL_REFUSED: Duration = Duration::from_secs(5);

impl Peers {
    /// Starts to connect a link, and queues the handshake request.
    pub(super) fn dial(&mut self, net: &mut Net, spot: Spot, now: Instant) {
        let failures = self.link(spot).failures as usize;
        let Some(address) = self
            .config
            .addresses
            .nth(self.peers[spot.node.index()].address, failures)
        else {
            // The resolver thread logs the missing address.
            self.link(spot).phase = Phase::Idle(Some(now + REDIAL_UNKNOWN));
            return;
        };
        let name = self.roster.name(spot.node);
        let token = match net.dial(address, name) {
            Ok(token) => token,
            Err(error) => return self.failed(spot, now, &error.to_string()),
        };
        if let Err(error) = net.set_interest(token, true, true) {
            net.close(token);
            return self.failed(spot, now, &error.to_string());
        }
        let nonce = self.rt.entropy();
        let core = if self.peers[spot.node.index()].shards == 0 {
            self.rt.core() as u16
        } else {
            spot.core
        };
        let hello = self.hello(name, core, nonce);
        let mut head = hello.request_head(&address.to_string());
        put_dialler(&mut head, self.rt.core() as u16);
        put_speaks(&mut head);
        put_epoch(&mut head, self.roster.epoch.number);
        put_heard(&mut head, self.beat_of(name));
        put_purged(&mut head, self.purge.stored.purged_ms);
        let link = self.link(spot);
        link.phase = Phase::Greeting {
            token,
            since: now,
            nonce,
        };
        link.out = Outgoing::new(head);
        link.input = Vec::new();
        link.blocked = true;
        self.by_token.insert(token, spot);
    }

    /// Handles a handshake that the peer has rejected with this HTTP status and body.
    fn refused(&mut self, net: &mut Net, spot: Spot, status: u16, body: &[u8]) {
        let why = said_no(status, body);
        if self.roster.epoch.number > 0 || status != Status::Forbidden.code() {
            self.curious.push(self.roster.name(spot.node).to_owned());
        }
        if status == Status::ServiceUnavailable.code() {
            // The peer has too many connections at the moment, and has not validated this node.
            return self.lose(net, spot, &why);
        }
        let peer = &mut self.peers[spot.node.index()];
        peer.differs = why.contains(DIFFERS);
        peer.is_backed = body.trim_ascii_end().ends_with(BACKED.as_bytes());
        peer.refuses_us |= status == STRANGER.code();
        self.disagree(net, spot, &why);
    }

    /// Processes the handshake response in `bytes`. If the handshake has succeeded, returns the length of the response
    /// and the link's new id. Returns `None` if the response is incomplete or the link was closed.
    pub(super) fn greeted(
        &mut self,
        net: &mut Net,
        spot: Spot,
        bytes: &[u8],
    ) -> Option<(usize, Spot)> {
        let Phase::Greeting { token, nonce, .. } = self.link(spot).phase else {
            return None;
        };
        let mut answers = Answers::new(HEAD_BYTES_MAX);
        let (head, consumed) = match answers.next(bytes, Method::Get) {
            Got::Answer { answer, consumed } => (answer, consumed),
            // A rejection without a content length is taken as complete with what has arrived.
            Got::NeedMore { consumed } => (answers.closed()?, consumed),
            Got::Interim { .. } | Got::Bad { .. } => {
                self.disagree(net, spot, "it speaks something else");
                return None;
            }
        };
        if head.status != 101 {
            self.refused(net, spot, head.status, head.body);
            return None;
        }
        let answer = match Answer::read(fields::pairs(head.fields())) {
            Ok(answer) => answer,
            Err(bad) => {
                self.disagree(net, spot, &format!("bad answer to the handshake: {bad}"));
                return None;
            }
        };
        let name = self.roster.name(spot.node).to_owned();
        let mine = self.hello(&name, answer.hello.core, nonce);
        let accepted = answer.accept(&mine, self.config.secret_for(net.binding(token)).as_ref());
        let theirs = epoch(fields::pairs(head.fields()));
        if accepted.is_ok() && theirs != self.roster.epoch.number {
            self.heard_of = self.heard_of.max(theirs);
            self.curious.push(name.clone());
        }
        let accepted = accepted.map_err(|refusal| refusal.to_string());
        let node = answer.hello.node;
        match accepted.and_then(|proof| self.meet(&name, node, theirs).map(|()| proof)) {
            Ok(_) if self.reveals_old_copy(&name, head.fields()) => {
                self.lose(
                    net,
                    spot,
                    "this node may run on an old copy of its directory",
                );
                None
            }
            Ok(proof) => {
                self.take_in_remarks(spot, head.fields());
                let (cores, shards) = (answer.cores, answer.shards);
                let spot = self.open(net, spot, token, (cores, answer.hello.core, shards));
                if let Some(mac) = proof {
                    frame::put(self.link(spot).out.end(), 0, &Message::Proof { mac });
                    self.dirty.push(token);
                }
                self.mark_link(spot);
                // Ping at once: the response tells whether the peer has rows to send to this node, and gives its wall
                // clock. Clients may be waiting for that.
                self.ping(spot);
                Some((consumed, spot))
            }
            Err(why) => {
                self.disagree(net, spot, &why);
                None
            }
        }
    }

    /// Returns true if the handshake response of an authenticated peer shows that this node's data directory was rolled
    /// back. In that case the node stops serving.
    fn reveals_old_copy(&mut self, name: &str, fields: &[u8]) -> bool {
        let purged_ms = purged(fields::pairs(fields));
        let is_rolled_back = self.is_behind(heard(fields::pairs(fields)));
        let is_outdated = self.is_older_than(purged_ms);
        if is_rolled_back {
            self.fall_behind(name);
        }
        if is_outdated {
            self.become_outdated(name, purged_ms);
        }
        is_rolled_back || is_outdated
    }

    /// Processes the handshake fields that only newer versions send: whether the peer has accepted this data directory
    /// as a replacement, and its protocol version.
    fn take_in_remarks(&mut self, spot: Spot, fields: &[u8]) {
        if is_replaced(fields::pairs(fields)) {
            self.told_replaced(spot.node);
        }
        let speaks = speaks(fields::pairs(fields));
        self.debts_changed |= self.peers[spot.node.index()].speaks.replace(speaks) != Some(speaks);
    }

    /// Marks a link as open after its handshake, and moves it to the position of the peer's core that has answered.
    /// Returns the link's new id.
    fn open(
        &mut self,
        net: &mut Net,
        spot: Spot,
        token: Token,
        (cores, core, shards): (u16, u16, u16),
    ) -> Spot {
        let now = self.rt.now();
        let peer = &mut self.peers[spot.node.index()];
        peer.shards = shards;
        peer.mismatch = false;
        peer.differs = false;
        peer.refuses_us = false;
        peer.has_objected = false;
        peer.trouble.clear();
        let (from, to) = (usize::from(spot.core), usize::from(core.min(cores - 1)));
        let mut gone = Vec::new();
        if peer.links.len() != usize::from(cores) {
            // The peer is new, or its number of cores has changed. In the latter case the other links lead to a process
            // that no longer exists, so only this link is kept.
            let spare = (0..cores).map(|_| Link::new(None)).collect();
            let mut before = std::mem::replace(&mut peer.links, spare);
            peer.links[to] = before.swap_remove(from);
            gone.extend(before.iter().filter_map(|link| link.phase.token()));
        } else {
            peer.links.swap(from, to);
        }
        let link = &mut peer.links[to];
        link.phase = Phase::Open {
            token,
            heard: now,
            has_stopped: false,
        };
        link.failures = 0;
        for (core, link) in peer.links.iter().enumerate() {
            if let Some(token) = link.phase.token() {
                let core = core as u16;
                self.by_token.insert(token, Spot { core, ..spot });
            }
        }
        for token in gone {
            self.hang_up(net, spot.node, token);
        }
        self.detector.on(now, spot.node, health::Event::Heard);
        self.judge_standing();
        Spot {
            core: to as u16,
            ..spot
        }
    }

    /// Closes a link after a read error. A TLS failure during the handshake, such as a bad certificate or missing TLS,
    /// is treated as a mismatch because it does not go away by itself.
    pub(super) fn unreadable(&mut self, net: &mut Net, spot: Spot, error: &io::Error) {
        match is_tls_failure(error) && !self.link(spot).is_open() {
            true => self.disagree(net, spot, &error.to_string()),
            false => self.lose(net, spot, &error.to_string()),
        }
    }

    /// Closes a link whose handshake has failed for a lasting reason, logs the reason unless it is a repetition, and
    /// schedules a later attempt.
    fn disagree(&mut self, net: &mut Net, spot: Spot, why: &str) {
        let name = self.roster.name(spot.node);
        let peer = &mut self.peers[spot.node.index()];
        let told = std::mem::replace(&mut peer.mismatch, true) && peer.trouble == why;
        peer.has_objected = true;
        if !told {
            let line = Line::Warn(format!("peer {name}: {why}"));
            self.tell(&[line]);
        }
        self.judge_standing();
        self.lose(net, spot, why);
        let at = self.rt.now() + REDIAL_REFUSED;
        self.link(spot).phase = Phase::Idle(Some(at));
    }
}
