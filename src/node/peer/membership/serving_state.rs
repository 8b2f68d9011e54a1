//! Decides whether this node may serve clients from its own data.
//!
//! A node serves by the epoch that it has stored. It does not while its start is undecided (`cluster::formation`), or
//! while the members of a forced epoch exchange their rows. A member also stops serving:
//!
//! - if any other member rejects its data directory, until that member accepts it.
//! - if most of the members that it reaches belong to another cluster, as after a `-reform` without it.
//! - if most of them are too old for it. They still form the cluster, and this node sees none of their writes.
//!
//! Each core has its own serving state, because it is derived from the core's own links.
//!
//! After every start, clients wait until each other member has reported its wall clock or is unreachable. Before that,
//! a write could be refused for lack of replicas that are in fact up, or get its version from a clock that is an hour
//! ahead. Once enough members for W and R have responded, a request waits only if it needs more than have done so.

use super::Membership;
use crate::base::bugs::{self, Bug};
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::change::{REFORM, START_EMPTY};
use crate::cluster::formation::Role;
use crate::cluster::formation::{Refusal, RefusalKind};
use crate::cluster::standing::{DOWN_AFTER, SUSPECT_AFTER};
use crate::node::messages::epoch::DrainStep;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::log_messages;
use crate::node::shared::cluster_view::Connectivity;
use crate::rt::net::Net;

/// Whether this node may serve clients, as one core sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ServingState {
    /// The node has no epoch to serve by, has just got one and connects to its members, or is in a forced epoch.
    #[default]
    Starting,
    /// No member objects, and the node may serve.
    Serving,
    /// This member knows this node's name with another data directory.
    IdentityRejected(NodeId),
    /// This member belongs to another cluster, and such members outnumber this node and those that it has links to.
    Outvoted(NodeId),
    /// The members that are too old for this release outnumber this node and those that it has links to.
    Upgrading,
}

/// Decides for one core whether client requests may be served.
#[derive(Default)]
pub(crate) struct ServingGate {
    pub(super) state: ServingState,
    /// True from a start without an epoch to serve by until this core routes requests by one.
    pub(super) is_starting: bool,
    /// Why the start cannot go on, according to the last survey of core 0.
    pub start_refusal: Option<Refusal>,
    /// True if this core routes requests by a placement in which this node is a member.
    pub(super) routes_as_member: bool,
    /// True if another core has reported that it does not route as a member yet. No request may be passed to such a
    /// core.
    pub(super) has_non_member_core: bool,
    /// Set while this node finishes its requests in order to leave the cluster.
    pub drain_step: Option<DrainStep>,
    /// True once this core has had links to so many members that, with this node, they are half of all. Fewer could
    /// all run on old copies of their directories without noticing.
    pub has_met_half: bool,
    /// True once the first probe of the peers after the start has ended: each has responded or is unreachable.
    pub(in crate::node::peer) has_probed_peers: bool,
    /// True if the clocks started ahead of the wall clock and no clock bound above them could be persisted. Client
    /// writes are then refused.
    pub(in crate::node::peer) has_no_clock_bound: bool,
}

impl ServingGate {
    /// Updates the serving state after a change in a peer's state or a timeout.
    pub(super) fn update(&mut self, peers: &Peers) {
        let member_table = &peers.member_table;
        let refusing = peers.others().find(|node| peers.peers[node.index()].rejects_our_identity);
        let differing: Vec<NodeId> =
            peers.others().filter(|node| peers.peers[node.index()].has_other_member_list).collect();
        let agreeing = 1 + peers.others().filter(|node| peers.is_linked(*node)).count();
        let too_old = peers.others().filter(|node| peers.is_too_old(*node)).count();
        let is_forced = member_table.epoch.is_forced && !bugs::is_active(Bug::ForcedEpochServes);
        self.state = match refusing {
            _ if self.is_starting || is_forced => ServingState::Starting,
            Some(node) => ServingState::IdentityRejected(node),
            None if differing.len() > agreeing => ServingState::Outvoted(differing[0]),
            None if too_old > agreeing => ServingState::Upgrading,
            None => ServingState::Serving,
        };
        // A majority of replicas includes one other member anyway, unless each key has only one replica.
        let met = 1 + peers.others().filter(|node| peers.has_been_linked(*node)).count().max(1);
        let is_half = 2 * met >= member_table.epoch.voters().count() || bugs::is_active(Bug::MinorityServes);
        self.has_met_half |= member_table.role == Role::Member && is_half;
    }

    /// True if the start is refused for a reason that does not end by itself.
    pub(super) fn is_start_refused(&self) -> bool {
        self.state == ServingState::Starting
            && self.start_refusal.as_ref().is_some_and(|refusal| refusal.kind != RefusalKind::Waiting)
    }

    /// Evaluates the first probe of the peers after a start, and returns which client requests may be served.
    ///
    /// Unreachable members may be starting too, so they have until `DOWN_AFTER` to appear. Until then, only requests
    /// that can do without them are served.
    fn probe(&mut self, peers: &mut Peers, (w, r): (u16, u16), now: Instant) -> Connectivity {
        let has_responded = |node: &NodeId| peers.clocks.has_sample(*node) && peers.is_reachable(*node);
        let missing: Vec<NodeId> = peers.others().filter(|node| !has_responded(node)).collect();
        let is_unreachable = |node: &NodeId| {
            let has_failed_handshake = peers.peers[node.index()].has_failed_handshake;
            has_failed_handshake || peers.detector.state(*node) == PeerState::Down
        };
        let is_behind = peers.newest_epoch_seen > peers.oldest_epoch;
        let may_start_soon = self.state == ServingState::Starting && !self.is_start_refused();
        // A frozen member refuses no connection. If a majority agrees with this node's clock, it is awaited only until
        // it is suspect.
        let may_skip_silent = peers.clocks.is_confirmed() && now.since(peers.started) >= SUSPECT_AFTER;
        let awaits_member = !may_skip_silent && !missing.iter().all(is_unreachable);
        if (is_behind || may_start_soon) && peers.has_just_started() || awaits_member {
            return Connectivity::Pending;
        }
        let epoch = &peers.member_table.epoch;
        let left = epoch.list.replication_factor().saturating_sub(missing.len() as u16);
        let connectivity = if missing.is_empty() || now.since(peers.started) >= DOWN_AFTER || self.is_start_refused() {
            Connectivity::All
        } else if left >= w.max(r) {
            Connectivity::Replicas(left)
        } else {
            return Connectivity::Pending;
        };
        if !self.has_probed_peers {
            peers.check_clock_skew();
            self.has_probed_peers = true;
        }
        connectivity
    }
}

/// Returns the error text for a client whose write is refused because of clock skew.
fn clock_skew_message(offset_ms: i64) -> String {
    format!(
        "this node's clock is {} most members'; nothing was done; set it right (NTP, chrony), or write through another \
         node",
        log_messages::format_offset(-offset_ms)
    )
}

/// The reason why this node refuses requests for data, or only writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NotServing {
    /// The error code, for programs.
    pub code: &'static str,
    /// The message for people, which says what is wrong and what to do.
    pub why: String,
}

impl NotServing {
    /// Returns the refusal of a new request by a node that is being drained.
    pub(crate) fn leaving() -> NotServing {
        let why = "this node is leaving the cluster; nothing was done; use another member".to_owned();
        NotServing { code: "not_member", why }
    }

    /// Returns the refusal of a request for a majority by a node that has not met half of the members.
    #[cold]
    pub(crate) fn in_minority() -> NotServing {
        let why = format!(
            "this node has reached fewer than half of the members since its start, so it cannot tell whether its data \
             is current; nothing was done; start the other members or, if they are lost, {REFORM}"
        );
        NotServing { code: "joining", why }
    }

    /// Returns the refusal of a node whose survey has not ended. That takes seconds if a peer does not answer.
    fn while_starting(peers: &Peers) -> NotServing {
        let unreached = peers.others().filter(|node| !peers.is_linked(*node));
        let names: Vec<&str> = unreached.map(|node| peers.member_table.name(node)).collect();
        let awaited = if names.is_empty() { String::new() } else { format!(", and waits for {}", names.join(", ")) };
        NotServing { code: "joining", why: format!("this node is starting{awaited}; nothing was done; try again") }
    }

    fn of_start(refusal: &Refusal) -> NotServing {
        let code = match refusal.kind {
            RefusalKind::Waiting => "joining",
            RefusalKind::OtherDirectory => "not_accepted",
            RefusalKind::OtherMembers => "other_members",
        };
        NotServing { code, why: format!("{}; nothing was done; {}", refusal.why, refusal.remedy) }
    }
}

impl Membership {
    /// Connects to a member at once if this node cannot serve without it, because that member has just connected.
    pub(crate) fn on_inbound_link(&mut self, peers: &mut Peers, net: &mut Net, name: &str) {
        let awaited =
            peers.others().find(|node| peers.member_table.name(*node) == name && !peers.has_been_linked(*node));
        if let Some(node) = awaited {
            peers.connect_now(net, node, self.rollback_guard.tombstones.purged_ms);
        }
    }

    /// Evaluates the first probe of the peers after a start, and returns which client requests may be served.
    pub(crate) fn probe_peers(&mut self, peers: &mut Peers, now: Instant) -> Connectivity {
        let quorums = self.default_quorums(peers.member_table.epoch.list.replication_factor());
        self.serving.probe(peers, quorums, now)
    }

    /// True if this node may act as a Paxos proposer, which assigns versions, for requests that do not come from its
    /// own clients.
    pub(crate) fn may_propose(&self, peers: &Peers) -> bool {
        self.serving.has_probed_peers
            && self.serving.has_met_half
            && self.serving.drain_step < Some(DrainStep::Proposals)
            && self.may_serve(peers, true).is_ok()
    }

    /// Checks whether a request for data may be executed. `write` says whether the request would change data.
    #[inline]
    pub(crate) fn may_serve(&self, peers: &Peers, write: bool) -> Result<(), NotServing> {
        let serving = &self.serving;
        let is_serving = serving.state == ServingState::Serving && serving.routes_as_member;
        let has_wrong_clock = write && (serving.has_no_clock_bound || peers.clocks.excessive_skew_ms().is_some());
        if is_serving && !serving.has_non_member_core && !has_wrong_clock { Ok(()) } else { Err(self.refusal(peers)) }
    }

    /// Says why [`Membership::may_serve`] refuses a request.
    #[cold]
    fn refusal(&self, peers: &Peers) -> NotServing {
        let member_table = &peers.member_table;
        let me = self.config.own_name();
        let is_excluded = !member_table.role.is_starting() && member_table.role != Role::Member;
        let (code, why) = match (self.serving.state, &self.serving.start_refusal) {
            _ if is_excluded => ("not_member", member_table.exclusion_reason().unwrap_or_default()),
            (ServingState::Starting, Some(refusal)) => return NotServing::of_start(refusal),
            (ServingState::Starting, None) if member_table.epoch.is_forced => {
                ("joining", "the members exchange all their rows; nothing was done; kvstore cluster shows how far they are".to_owned())
            }
            (ServingState::Starting, None) => return NotServing::while_starting(peers),
            _ if !self.serving.routes_as_member || self.serving.has_non_member_core => {
                ("not_member", "this node is being added to the cluster; try again".to_owned())
            }
            (ServingState::IdentityRejected(node), _) => (
                "not_accepted",
                format!(
                    "{} does not accept this node's data directory, so data may be missing here; nothing was done; the \
                     log says why",
                    member_table.name(node)
                ),
            ),
            (ServingState::Outvoted(node), _) => (
                "other_members",
                format!(
                    "{} has another list of members, so data may be missing or old here; nothing was done; if the \
                     others were restored or reformed without {me}, {START_EMPTY}",
                    member_table.name(node)
                ),
            ),
            (ServingState::Upgrading, _) => {
                let warning = peers.upgrade_warning().unwrap_or_default();
                ("upgrading", format!("nothing was done, because {warning}"))
            }
            (ServingState::Serving, _) => match peers.clocks.excessive_skew_ms() {
                Some(offset_ms) if !self.serving.has_no_clock_bound => ("clock_skew", clock_skew_message(offset_ms)),
                _ => (
                    "clock_skew",
                    "this node's clock was set back, and its disk refuses the file CLOCK, without which versions could \
                     repeat; nothing was done; write through another node"
                        .to_owned(),
                ),
            },
        };
        NotServing { code, why }
    }
}
