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
//! Nor does a node serve whose list of members most of those that it hears do not share: the keys are elsewhere, or it
//! was taken out and has missed deletions. On a tie, a list counts that a majority has once been met with.
//!
//! Each core has its own, like the links it is judged by.
//!
//! After every start clients wait until the other members have been heard, with their time, or are out of reach: before
//! that a write could be refused for want of replicas that are there, or stamped by a clock that is an hour ahead. If
//! enough for W and R are there, only requests that ask for more replicas go on waiting.

use super::links::Link;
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
    /// This member has another list, and is not alone with it.
    Outvoted(NodeId),
}

impl Peers {
    /// Updates the standing after news of a peer or a long silence.
    pub(super) fn judge_standing(&mut self) {
        let refusing = |node: &NodeId| self.peers[node.index()].refuses_us;
        let differing: Vec<NodeId> = self
            .others()
            .filter(|node| self.peers[node.index()].differs)
            .collect();
        let agreeing = 1 + self
            .others()
            .filter(|node| self.peers[node.index()].links.iter().any(Link::is_open))
            .count();
        if !self.is_confirmed && 2 * agreeing > self.roster.others.len() + 1 {
            (self.is_confirmed, self.debts_changed) = (true, true);
            self.known.retire(&self.config.topology);
        }
        let is_backed = |node: &NodeId| self.peers[node.index()].is_backed;
        let loses_ties = !self.is_confirmed && differing.iter().any(is_backed);
        self.standing = match self.others().find(refusing) {
            Some(node) => Standing::Refused(node),
            None if differing.len() + usize::from(loses_ties) > agreeing => {
                Standing::Outvoted(differing[0])
            }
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
        let is_behind = self.heard_of > self.oldest && self.is_new();
        if self.standing == Standing::Unsure || is_behind || !away.iter().all(is_lost) {
            return Reach::Nobody;
        }
        let copies = self.roster.epoch.list.copies();
        let (left, (w, r)) = (
            usize::from(copies).saturating_sub(away.len()),
            self.config.quorums(copies),
        );
        let reach = if away.is_empty() || now.since(self.started) >= DOWN_AFTER {
            Reach::Everybody
        } else if !self.catch_up.is_fresh() && left >= usize::from(w.max(r)) {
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
        let old = self.peers.others().filter(|node| self.peers.is_old(*node));
        let old: Vec<&str> = old.map(|node| self.peers.roster.name(node)).collect();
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
        let roster = &self.peers.roster;
        let (code, why) = match self.peers.standing {
            _ if !self.peers.serves || self.is_partly_outside => {
                let soon = || "this node is being taken in; try again".to_owned();
                ("not_member", roster.exclusion().unwrap_or_else(soon))
            }
            Standing::Outvoted(node) => (
                "other_members",
                format!(
                    "{} has another list of members, so data may be missing or old here; nothing was done; the log \
                     says what differs",
                    roster.name(node)
                ),
            ),
            Standing::Good if write && self.peers.is_unbounded => (
                "clock_skew",
                "this node's clock was set back, and its disk refuses the file CLOCK, without which versions could \
                 repeat; nothing was done; write through another node"
                    .to_owned(),
            ),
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
                    roster.name(node),
                    self.config.own_name()
                ),
            ),
        };
        Err(NotServing { code, why })
    }
}
