//! Admits members that dial this node.

use super::config::ClusterConfig;
use super::membership::Membership;
use crate::http::fields;
use crate::http::status::Status;
use crate::node::mesh::Guest;
use crate::node::outgoing::Outgoing;
use crate::rt::tls::Binding;
use crate::wire::hello::{self, Field, Hello};
use crate::wire::proof::Ends;

/// The status for a member that dials with a data directory other than the one known. It is used for nothing else, so
/// the dialler can tell.
pub(crate) const STRANGER: Status = Status::Conflict;

/// What this process says about itself in a handshake.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub node_uuid: u128,
    pub cores: u16,
    pub shards: u16,
    pub digest: u64,
    pub fields: String,
}

/// Why a member that dials is turned away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TurnedAway {
    /// It does not belong to this cluster, or is set up in another way.
    NoPeer(String),
    /// It comes with another data directory than the one known; the text says what to do.
    Stranger(String),
}

impl Membership {
    /// Judges the Upgrade request of a member by its header fields. Returns the core that its connection is for, and
    /// what that core needs to know.
    pub(crate) fn greet(
        &self,
        request_fields: &[u8],
        binding: Option<Binding>,
    ) -> Result<(usize, Guest), TurnedAway> {
        let pairs = fields::pairs(request_fields);
        let dialler = hello::dialler(pairs.iter().copied());
        let is_old = hello::speaks(pairs.iter().copied()) < hello::SPEAKS_ORDER;
        let theirs =
            Hello::read_request(pairs).map_err(|bad| TurnedAway::NoPeer(bad.to_string()))?;
        let (config, identity) = (&*self.config, &*self.identity);
        let core = theirs.core % identity.cores;
        let mine = hello(config, identity, theirs.from, core, self.rt.entropy());
        let known = self.peers.judge(theirs.from, theirs.node);
        if let Err(mismatch) = hello::judge(&mine, &theirs) {
            // A member that has lost its disk, and a setting as well, must hear of the disk, or it would serve.
            if !matches!(mismatch.field, Field::Topology(_)) || known.is_ok() {
                return Err(self.turn_away(theirs.from, mismatch.to_string()));
            }
        }
        let found = config.topology.find(theirs.from);
        if found.is_none_or(|node| node == config.me) {
            let why = "it is not a member of this cluster".to_owned();
            return Err(self.turn_away(theirs.from, why));
        }
        if let Err(why) = known {
            self.turn_away(theirs.from, why.clone());
            return Err(TurnedAway::Stranger(why));
        }
        let mut head = mine.answer_head(
            &theirs,
            identity.cores,
            identity.shards,
            config.secret_for(binding).as_ref(),
        );
        hello::put_speaks(&mut head);
        if self.peers.replaced.contains(theirs.from) {
            hello::put_replaced(&mut head);
        }
        let guest = Guest {
            name: theirs.from.to_owned(),
            core: dialler,
            is_old,
            ends: Ends::of(&theirs, &mine),
            unsent: Outgoing::new(head),
            input: Vec::new(),
        };
        Ok((usize::from(core), guest))
    }

    fn turn_away(&self, name: &str, why: String) -> TurnedAway {
        let name: String = name.chars().take(64).collect();
        let line = format!("peer {name} was turned away: {why}");
        self.logger.warn_once_a_minute(&line, &line);
        TurnedAway::NoPeer(why)
    }
}

/// What this node says about itself to another.
pub(super) fn hello<'a>(
    config: &'a ClusterConfig,
    identity: &'a Identity,
    to: &'a str,
    core: u16,
    nonce: u64,
) -> Hello<'a> {
    Hello {
        from: config.own_name(),
        to,
        node: identity.node_uuid,
        core,
        topology: identity.digest,
        fields: &identity.fields,
        nonce,
        secret: config.secret.is_some(),
    }
}
