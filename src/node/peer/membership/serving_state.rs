//! Decides whether this node may serve clients from its own data.
//!
//! A node starts in an undecided state. It may serve once every other member either was met before, has reported
//! whether it has rows to send to this node, or is unreachable. If a member rejects this node's data directory, the
//! node does not serve until that member accepts it.
//!
//! A node that has lost its disk still has the name and the settings of a member, but none of the data, so it would
//! answer every read with "not found". The other members detect this (`peer::membership::identities`) and say so in the
//! handshake. If they have accepted the new directory, their first response to a ping says that they have rows to send
//! (`peer::membership::bootstrap`). The first start of a cluster looks the same, so a directory that began empty waits
//! for these reports even from members that are unreachable. So does a node whose settings give members other names,
//! until all have shown their directories (`list_edit`). Such a node announces its start like any
//! other, and its refusals name the members that it waits for.
//!
//! A node also does not serve if most of the members that it reaches have another member list: either the keys are
//! placed elsewhere, or the node was removed and has missed deletions. On a tie, the list that a majority has had
//! before wins. Nor does it serve if most of them are too old for it: they still form the cluster, and this node sees
//! none of their writes.
//!
//! Each core has its own serving state, because it is derived from the core's own links.
//!
//! After every start, clients wait until each other member has reported its wall clock or is unreachable. Before that,
//! a write could be refused for lack of replicas that are in fact up, or get its version from a clock that is an hour
//! ahead. Once enough members for W and R have responded, a request waits only if it needs more than have done so.

use super::Membership;
use crate::base::member::NodeId;
use crate::base::time::Instant;
use crate::cluster::PeerState;
use crate::cluster::bootstrap::{Bootstrap, PendingRows};
use crate::cluster::standing::{DOWN_AFTER, SUSPECT_AFTER};
use crate::node::messages::epoch::DrainStep;
use crate::node::peer::link::peers::Peers;
use crate::node::peer::log_messages;
use crate::node::shared::cluster_view::Connectivity;
use crate::rt::net::Net;

/// Whether this node may serve clients, as one core sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ServingState {
    /// A member that was never met under its name may still show that this node lacks data, or has a wrong list.
    #[default]
    Undecided,
    /// No member objects, and the node may serve.
    Serving,
    /// This member knows this node's name with another data directory.
    IdentityRejected(NodeId),
    /// This member has another member list, and the members with other lists outvote those that share this node's.
    Outvoted(NodeId),
    /// The members that are too old for this release outnumber this node and those that it has links to.
    Upgrading,
}

/// Decides for one core whether client requests may be served.
#[derive(Default)]
pub(crate) struct ServingGate {
    pub(super) state: ServingState,
    /// True if this core routes requests by a placement in which this node is a member.
    pub(super) routes_as_member: bool,
    /// True if another core has reported that it does not route as a member yet. No request may be passed to such a
    /// core.
    pub(super) has_non_member_core: bool,
    /// Set while this node finishes its requests in order to leave the cluster.
    pub drain_step: Option<DrainStep>,
    /// True once a majority of the members, this node included, has been seen with this node's member list. It is
    /// always true after epoch 0.
    pub is_list_confirmed: bool,
    /// True once all members have been met with this node's member list.
    is_list_settled: bool,
    /// True while `MEMBERS` says that the directory awaits all members. Only core 0 keeps this up to date.
    pub(super) is_stored_as_awaiting: bool,
    /// True once the first probe of the peers after the start has ended: each has responded or is unreachable.
    pub(in crate::node::peer) has_probed_peers: bool,
    /// True if the clocks started ahead of the wall clock and no clock bound above them could be persisted. Client
    /// writes are then refused.
    pub(in crate::node::peer) has_no_clock_bound: bool,
}

impl ServingGate {
    /// Updates the serving state after a change in a peer's state or a timeout. `are_moving` says that not all members
    /// have shown their directories under new names.
    fn update(&mut self, peers: &Peers, bootstrap: &Bootstrap, are_moving: bool) {
        let refusing = |node: &NodeId| peers.peers[node.index()].rejects_our_identity;
        let differing: Vec<NodeId> =
            peers.others().filter(|node| peers.peers[node.index()].has_other_member_list).collect();
        let agreeing = agreeing_members(peers);
        let has_confirmed_list = |node: &NodeId| peers.peers[node.index()].has_confirmed_list;
        let loses_ties = !self.is_list_confirmed && differing.iter().any(has_confirmed_list);
        let too_old = peers.others().filter(|node| peers.is_too_old(*node)).count();
        self.state = match peers.others().find(refusing) {
            Some(node) => ServingState::IdentityRejected(node),
            None if differing.len() + usize::from(loses_ties) > agreeing => ServingState::Outvoted(differing[0]),
            None if too_old > agreeing => ServingState::Upgrading,
            // A node that serves does not become undecided again. Only the cases above stop it.
            None if self.state == ServingState::Serving => ServingState::Serving,
            None if are_moving || bootstrap.awaits_all() => ServingState::Undecided,
            None if have_all_reported_or_failed(peers, bootstrap) => ServingState::Serving,
            None => ServingState::Undecided,
        };
    }

    /// Evaluates the first probe of the peers after a start, and returns which client requests may be served.
    ///
    /// Unreachable members may be starting too, so they have until `DOWN_AFTER` to appear. Until then, only requests
    /// that can do without them are served. With a new data directory, as in a new cluster, all requests wait.
    fn probe(&mut self, peers: &mut Peers, bootstrap: &Bootstrap, (w, r): (u16, u16), now: Instant) -> Connectivity {
        let has_responded = |node: &NodeId| peers.clocks.has_sample(*node) && peers.is_reachable(*node);
        let missing: Vec<NodeId> = peers.others().filter(|node| !has_responded(node)).collect();
        let is_unreachable = |node: &NodeId| {
            let has_failed_handshake = peers.peers[node.index()].has_failed_handshake;
            has_failed_handshake || peers.detector.state(*node) == PeerState::Down
        };
        let is_behind = peers.newest_epoch_seen > peers.oldest_epoch && peers.has_just_started();
        // A frozen member refuses no connection. If a majority agrees with this node's clock, it is awaited only until
        // it is suspect.
        let may_skip_silent = peers.clocks.is_confirmed() && now.since(peers.started) >= SUSPECT_AFTER;
        let awaits_member = !may_skip_silent && !missing.iter().all(is_unreachable);
        let awaits_report = self.state == ServingState::Undecided && !have_all_reported_or_failed(peers, bootstrap);
        if awaits_report || is_behind || awaits_member {
            return Connectivity::Pending;
        }
        let replication_factor = peers.member_table.epoch.list.replication_factor();
        let left = replication_factor.saturating_sub(missing.len() as u16);
        let connectivity = if missing.is_empty() || now.since(peers.started) >= DOWN_AFTER {
            Connectivity::All
        } else if !bootstrap.is_fresh() && left >= w.max(r) {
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

/// Returns the number of members that are known to have this node's list, including this node.
fn agreeing_members(peers: &Peers) -> usize {
    1 + peers.others().filter(|node| peers.is_linked(*node)).count()
}

/// True if no first report is to be expected soon: each member is known or down, or its handshake has failed for a
/// lasting reason.
fn have_all_reported_or_failed(peers: &Peers, bootstrap: &Bootstrap) -> bool {
    peers.others().all(|node| {
        bootstrap.pending_rows(node) != PendingRows::Unheard
            || peers.peers[node.index()].has_failed_handshake
            || peers.detector.state(node) == PeerState::Down
    })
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
}

impl Membership {
    /// Updates the serving state, and what is known about the member list in the settings.
    pub(super) fn update_serving_state(&mut self, peers: &Peers) {
        self.known_members.are_moving &= peers.member_table.epoch.number == 0;
        self.confirm_list(peers);
        self.settle_list(peers);
        self.serving.update(peers, &self.bootstrap, self.known_members.are_moving);
    }

    /// Confirms the member list once a majority has links with it. A list with other names needs all members.
    fn confirm_list(&mut self, peers: &Peers) {
        if self.serving.is_list_confirmed {
            return;
        }
        self.serving.is_list_confirmed = if self.known_members.are_moving {
            self.unmet_members(peers).next().is_none()
        } else {
            2 * agreeing_members(peers) > peers.member_table.others.len() + 1
        };
        self.members_file_changed |= self.serving.is_list_confirmed;
    }

    /// Returns the members that have never reported to this node or, during a move, not since its start.
    fn unmet_members(&self, peers: &Peers) -> impl Iterator<Item = NodeId> {
        peers.others().filter(|node| {
            self.bootstrap.pending_rows(*node) == PendingRows::Unheard
                || self.known_members.are_moving && !peers.has_been_linked(*node)
        })
    }

    /// Connects to a member at once if this node cannot serve without it, because that member has just connected.
    pub(crate) fn on_inbound_link(&mut self, peers: &mut Peers, net: &mut Net, name: &str) {
        if self.serving.state != ServingState::Undecided {
            return;
        }
        let awaited = self.unmet_members(peers).find(|node| peers.member_table.name(*node) == name);
        if let Some(node) = awaited {
            peers.connect_now(net, node, self.rollback_guard.tombstones.purged_ms);
        }
    }

    /// Settles the member list in the settings once all members have been met with it.
    fn settle_list(&mut self, peers: &Peers) {
        if self.serving.is_list_settled || !self.serving.is_list_confirmed || peers.member_table.epoch.number > 0 {
            return;
        }
        let identities = &mut self.known_members.identities;
        let is_known = |node: NodeId| {
            let name = peers.member_table.name(node);
            // The identity of a member is stored only once it has reported.
            self.bootstrap.pending_rows(node) != PendingRows::Unheard && !identities.is_retired(name)
        };
        if !peers.others().all(is_known) {
            return;
        }
        // Until now, a member that the list leaves out might merely have been mistyped.
        self.members_file_changed |= identities.retire(&self.config.topology);
        // A member that is known from an earlier list may have been started with a mistyped one.
        if peers.others().all(|node| peers.has_been_linked(node)) {
            self.serving.is_list_settled = true;
            self.members_file_changed |= self.hand_over.settle();
            self.members_file_changed |= std::mem::take(&mut self.known_members.are_moving);
        }
    }

    /// Evaluates the first probe of the peers after a start, and returns which client requests may be served.
    pub(crate) fn probe_peers(&mut self, peers: &mut Peers, now: Instant) -> Connectivity {
        let quorums = self.default_quorums(peers.member_table.epoch.list.replication_factor());
        self.serving.probe(peers, &self.bootstrap, quorums, now)
    }

    /// True if this node may act as a Paxos proposer, which assigns versions, for requests that do not come from its
    /// own clients.
    pub(crate) fn may_propose(&self, peers: &Peers) -> bool {
        self.serving.has_probed_peers
            && self.serving.drain_step < Some(DrainStep::Proposals)
            && self.may_serve(peers, true).is_ok()
    }

    /// Returns the error text for a client of a node that has not heard from all the members that it needs.
    fn waiting_message(&self, peers: &Peers) -> String {
        let names: Vec<&str> = self.unmet_members(peers).map(|node| peers.member_table.name(node)).collect();
        let why = if self.known_members.are_moving {
            "-peers has other names than before, and each must first show a member's data directory"
        } else {
            "it cannot tell what data exists before it has met all members"
        };
        format!(
            "this node waits for {}, because {why}; nothing was done; start them, or correct -peers and restart",
            names.join(", ")
        )
    }

    /// Checks whether a request for data may be executed. `write` says whether the request would change data.
    pub(crate) fn may_serve(&self, peers: &Peers, write: bool) -> Result<(), NotServing> {
        let member_table = &peers.member_table;
        let (code, why) = match self.serving.state {
            _ if !self.serving.routes_as_member || self.serving.has_non_member_core => {
                let soon = || "this node is being added to the cluster; try again".to_owned();
                ("not_member", member_table.exclusion_reason().unwrap_or_else(soon))
            }
            ServingState::Outvoted(node) => (
                "other_members",
                format!(
                    "{} has another list of members, so data may be missing or old here; nothing was done; the log \
                     says what differs",
                    member_table.name(node)
                ),
            ),
            ServingState::Upgrading => {
                let warning = peers.upgrade_warning().unwrap_or_default();
                ("upgrading", format!("nothing was done, because {warning}"))
            }
            ServingState::Serving if write && self.serving.has_no_clock_bound => (
                "clock_skew",
                "this node's clock was set back, and its disk refuses the file CLOCK, without which versions could \
                 repeat; nothing was done; write through another node"
                    .to_owned(),
            ),
            ServingState::Serving => match peers.clocks.excessive_skew_ms().filter(|_| write) {
                Some(offset_ms) => ("clock_skew", clock_skew_message(offset_ms)),
                None => return Ok(()),
            },
            ServingState::Undecided => ("joining", self.waiting_message(peers)),
            ServingState::IdentityRejected(node) => (
                "not_accepted",
                format!(
                    "{} knows this node with another data directory, so data may be missing here; nothing was done; \
                     correct its -dir or, if the old directory is lost, run kvstore cluster replace {me}; to keep \
                     restored data, or if most members have lost theirs, start each member that refuses it once with \
                     -accept-member {me}; after any change by kvstore cluster, restored data needs replace -force",
                    member_table.name(node),
                    me = self.config.own_name()
                ),
            ),
        };
        Err(NotServing { code, why })
    }
}
