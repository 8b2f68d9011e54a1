//! Validates the handshakes of inbound connections from other nodes, and builds the responses.

use super::membership::Membership;
use super::peers::Peers;
use super::roster::Role;
use crate::cluster::epoch::Epoch;
use crate::http::fields;
use crate::http::status::Status;
use crate::node::mesh::Guest;
use crate::node::outgoing::Outgoing;
use crate::rt::tls::Binding;
use crate::wire::epochs;
use crate::wire::hello::{self, Field, Hello};
use crate::wire::proof::Ends;

/// The HTTP status with which a node is rejected because its identity is not that of a member, usually because it has
/// another data directory than the known one. The status is used for nothing else, so the connecting node can recognise
/// the case.
pub(crate) const STRANGER: Status = Status::Conflict;

/// What this process reports about itself in a handshake.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// The identity of the data directory.
    pub node_uuid: u128,
    pub cores: u16,
    pub shards: u16,

    /// The topology from the settings, as text (`Topology::fields`).
    pub fields: String,
}

/// The reason why an inbound handshake is rejected. Each variant holds the text for the connecting node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TurnedAway {
    /// The connecting node does not belong to this cluster, or has different settings.
    NoPeer(String),
    /// The connecting node has another data directory than the known one, or is not a member in the current epoch. The
    /// text says what to do.
    Stranger(String),
    /// This node cannot accept the link now: it is not a member, may be rolled back, or does not yet know the epoch in
    /// which the connecting node is a member.
    Later(String),
}

impl Membership {
    /// Validates the header fields of another node's upgrade request. Returns the core that is to serve the connection,
    /// and the state that this core needs, which includes the handshake response.
    pub(crate) fn greet(
        &self,
        request_fields: &[u8],
        binding: Option<Binding>,
    ) -> Result<(usize, Guest), TurnedAway> {
        let pairs = fields::pairs(request_fields);
        let dialler = hello::dialler(pairs.iter().copied());
        let is_old = hello::speaks(pairs.iter().copied()) < hello::SPEAKS_ORDER;
        let (is_call, epoch) = (
            epochs::is_call(pairs.iter().copied()),
            epochs::epoch(pairs.iter().copied()),
        );
        let heard = epochs::heard(pairs.iter().copied());
        let purged_ms = epochs::purged(pairs.iter().copied());
        let theirs =
            Hello::read_request(pairs).map_err(|bad| TurnedAway::NoPeer(bad.to_string()))?;
        let (config, identity) = (&*self.config, &*self.identity);
        let core = if is_call {
            0
        } else {
            theirs.core % identity.cores
        };
        let mut mine = self.peers.hello(theirs.from, core, self.rt.entropy());
        if is_call {
            mine.topology = theirs.topology;
            hello::judge(&mine, &theirs)
                .map_err(|mismatch| self.turn_away(theirs.from, mismatch.to_string()))?;
        } else {
            self.admit(&mine, &theirs, epoch)?;
            // The connecting node is not authenticated yet, so its claim only prevents this link and does not stop the
            // node from serving.
            if self.peers.is_behind(heard) || self.peers.is_older_than(purged_ms) {
                let why = "it may run on an old copy of its data directory";
                return Err(TurnedAway::Later(why.to_owned()));
            }
        }
        let mut head = mine.answer_head(
            &theirs,
            identity.cores,
            identity.shards,
            config.secret_for(binding).as_ref(),
        );
        hello::put_speaks(&mut head);
        epochs::put_epoch(&mut head, self.peers.roster.epoch.number);
        epochs::put_heard(&mut head, self.peers.beat_of(theirs.from));
        epochs::put_purged(&mut head, self.peers.purge.stored.purged_ms);
        if self.peers.replaced.contains(theirs.from) {
            hello::put_replaced(&mut head);
        }
        let guest = Guest {
            name: theirs.from.to_owned(),
            core: dialler,
            is_old,
            is_call,
            ends: Ends::of(&theirs, &mine),
            unsent: Outgoing::new(head),
            input: Vec::new(),
        };
        Ok((usize::from(core), guest))
    }

    /// Checks whether the connecting node, which is in `epoch`, may open a link.
    fn admit(&self, mine: &Hello<'_>, theirs: &Hello<'_>, epoch: u64) -> Result<(), TurnedAway> {
        let roster = &self.peers.roster;
        let known = self.peers.judge(theirs.from, theirs.node, epoch);
        let agreed = hello::judge(mine, theirs);
        if let Err(mismatch) = &agreed
            && !matches!(mismatch.field, Field::Topology(_))
        {
            return Err(self.turn_away(theirs.from, mismatch.to_string()));
        }
        if let Some(why) = roster.exclusion() {
            return Err(TurnedAway::Later(why));
        }
        // An identity error takes precedence over a topology mismatch. A member that has lost both its disk and a
        // setting must learn about the disk, or it would serve.
        if let (Err(mismatch), Ok(())) = (agreed, &known) {
            let backed = if self.peers.is_confirmed {
                hello::BACKED
            } else {
                ""
            };
            return Err(self.turn_away(theirs.from, format!("{mismatch}{backed}")));
        }
        let is_member = roster
            .find(theirs.from)
            .is_some_and(|node| roster.others.contains(&node));
        let outsider = "it is not a member of this cluster".to_owned();
        let why = match known {
            Ok(()) if is_member => return Ok(()),
            _ if epoch > roster.epoch.number && mine.topology == theirs.topology => {
                return Err(TurnedAway::Later(format!(
                    "it has not heard of epoch {epoch} yet"
                )));
            }
            _ if !is_member && roster.epoch.number == 0 => {
                return Err(self.turn_away(theirs.from, outsider));
            }
            known => known.err().unwrap_or(outsider),
        };
        self.turn_away(theirs.from, why.clone());
        Err(TurnedAway::Stranger(why))
    }

    /// Logs the rejection of a handshake, at most once a minute, and returns it as a settings mismatch.
    fn turn_away(&self, name: &str, why: String) -> TurnedAway {
        let name: String = name.chars().take(64).collect();
        let line = format!("peer {name} was turned away: {why}");
        self.logger.warn_once_a_minute(&line, &line);
        TurnedAway::NoPeer(why)
    }
}

impl Peers {
    /// Builds this node's handshake message for core `core` of the node named `to`.
    pub(crate) fn hello<'a>(&'a self, to: &'a str, core: u16, nonce: u64) -> Hello<'a> {
        Hello {
            from: self.config.own_name(),
            to,
            node: self.node(),
            core,
            topology: self.roster.epoch.era,
            fields: &self.identity.fields,
            nonce,
            secret: self.config.secret.is_some(),
        }
    }

    /// Returns the identity of this node's data directory.
    pub(crate) fn node(&self) -> u128 {
        self.identity.node_uuid
    }

    /// Returns this node's role in `epoch`. `is_stale` says that the epoch file records a rollback; a rollback that
    /// this core has detected in another way counts too.
    pub(crate) fn role_in(&self, epoch: &Epoch, is_stale: bool) -> Role {
        Role::of(
            &self.config,
            epoch,
            self.node(),
            is_stale || self.is_old_copy(),
        )
    }
}
