//! Whether this node may answer clients from what it holds.
//!
//! ```text
//!  Unsure ── every member was met before, has said what it owes, or is out of reach ──▶ Good
//!     └───── some member refuses our data directory ─▶ Refused ── it takes us in ──▶ Good
//! ```
//!
//! A node that has lost its disk still has the name and the settings of a member, but none of its data: from its empty
//! store it would answer "not found" to everything. The other members know this (`known`) and say so in the handshake;
//! or they have accepted the new directory, and say in the first answer to a ping that they owe it data
//! (`catching_up`). The node waits until it has heard them. It does not wait for members that its directory has met
//! before, because they know it; nor for longer than the detector takes to declare the others down, because the first
//! start of a cluster looks the same, and one node of it must be able to serve alone. So a lost disk goes unnoticed
//! while no other member can be reached.
//!
//! Each core has its own, like the links it is judged by.
//!
//! After every start clients wait until the other members have been heard, with their time, or are out of reach: before
//! that a write could be refused for want of replicas that are there, or stamped by a clock that is an hour ahead. If
//! enough for W and R are there, only requests that ask for more replicas go on waiting.

use super::membership::Membership;
use super::news;
use super::peers::Peers;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::catchup::Debt;
use crate::cluster::health::DOWN_AFTER;
use crate::node::sight::Reach;

/// Whether clients are answered, as one core sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A member that this directory has never met may still say that it knows this node with another one.
    #[default]
    Unsure,
    /// Nobody objects.
    Good,
    /// This member knows our name with another data directory.
    Refused(NodeId),
}

impl Peers {
    /// Updates the standing after news of a peer or a long silence.
    pub(super) fn judge_standing(&mut self) {
        let refusing = |node: &NodeId| self.peers[node.index()].refuses_us;
        self.standing = match self.others().find(refusing) {
            Some(node) => Standing::Refused(node),
            // Once good, it stays so until some member refuses this node.
            None if self.standing == Standing::Good => Standing::Good,
            None if self.others().all(|node| self.is_looked_for(node)) => Standing::Good,
            None => Standing::Unsure,
        };
    }

    /// This core begins to dial: only now do the others have their time to appear.
    pub(crate) fn begin(&mut self) {
        self.started = self.rt.now();
    }

    /// Which clients may be served after a start. Members that cannot be reached may be starting too, so they get until
    /// `DOWN_AFTER` to appear. Only who can do without them need not wait for them, and nobody can in a new cluster.
    pub(crate) fn look_around(&mut self, now: Instant) -> Reach {
        let is_there =
            |node: &NodeId| self.clocks.knows(*node) && self.state(*node) != PeerState::Down;
        let away: Vec<NodeId> = self.others().filter(|node| !is_there(node)).collect();
        let is_lost = |node: &NodeId| {
            let objects = self.peers[node.index()].has_objected;
            objects || self.detector.state(*node) == PeerState::Down
        };
        if self.standing == Standing::Unsure || !away.iter().all(is_lost) {
            return Reach::Nobody;
        }
        let left = self.config.topology.copies().saturating_sub(away.len());
        let reach = if away.is_empty() || now.since(self.started) >= DOWN_AFTER {
            Reach::Everybody
        } else if !self.catch_up.is_fresh() && left >= usize::from(self.config.replicas_needed()) {
            Reach::Quorums
        } else {
            return Reach::Nobody;
        };
        if !self.looked_around {
            self.judge_clocks(now, self.rt.wall_ms());
            self.looked_around = true;
        }
        reach
    }

    /// Whether members may not have heard this node yet, and cannot tell for that reason whether their copies are whole.
    pub(crate) fn is_new(&self) -> bool {
        self.rt.now().since(self.started) < DOWN_AFTER
    }

    /// Whether there is no need to wait for what this member has to say.
    fn is_looked_for(&self, node: NodeId) -> bool {
        self.catch_up.debt(node) != Debt::Unheard
            || self.peers[node.index()].has_objected
            || self.detector.state(node) == PeerState::Down
    }
}

/// What the client is told when a write is refused because of the clock.
fn told_of_skew(offset_ms: i64) -> String {
    format!(
        "this node's clock is {} most members'; nothing was done; set it right (NTP, chrony), or write through another \
         node",
        news::apart(-offset_ms)
    )
}

/// Why this node carries out no requests for data, or no writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NotServing {
    /// For programs.
    pub code: &'static str,
    /// For people: what is wrong and what to do.
    pub why: String,
}

impl Membership {
    /// Whether rows with fields may be written: no member is known to run a program that would misread them.
    pub(crate) fn may_use_fields(&self) -> Result<(), NotServing> {
        let members = self.config.topology.members();
        let old = self.peers.others().filter(|node| self.peers.is_old(*node));
        let old: Vec<&str> = old.map(|node| &members[node.index()].name[..]).collect();
        if old.is_empty() {
            return Ok(());
        }
        let (code, why) = (
            "upgrading",
            format!(
                "conditions and ttl need kvstore 0.5.0 or later on every member; nothing was done; upgrade and start {}",
                old.join(", ")
            ),
        );
        Err(NotServing { code, why })
    }

    /// Whether this node may stamp versions although no client of its own has asked.
    pub(crate) fn may_lead(&self) -> bool {
        self.peers.looked_around && self.may_serve(true).is_ok()
    }

    /// Whether a request for data may be carried out. `write`: it would change data.
    pub(crate) fn may_serve(&self, write: bool) -> Result<(), NotServing> {
        let members = self.config.topology.members();
        let (code, why) = match self.peers.standing {
            Standing::Good => match self.peers.clocks.fenced().filter(|_| write) {
                Some(offset_ms) => ("clock_skew", told_of_skew(offset_ms)),
                None => return Ok(()),
            },
            Standing::Unsure => (
                "joining",
                "this node has a new data directory and has not heard all other members yet; nothing was done, try \
                 again"
                    .to_owned(),
            ),
            Standing::Refused(node) => (
                "not_accepted",
                format!(
                    "{} knows this node with another data directory, so data may be missing here; nothing was done; \
                     correct its -dir or, to keep this directory, start each member that refuses it once with \
                     -accept-member {}",
                    members[node.index()].name,
                    self.config.own_name()
                ),
            ),
        };
        Err(NotServing { code, why })
    }
}
