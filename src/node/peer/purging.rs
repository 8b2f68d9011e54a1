//! Drives `cluster::purge`: collects the anti-entropy passes of all cores and members, stores the watermarks, and tells
//! the other cores which tombstones they may purge.
//!
//! Core 0 does this work. It asks the other members for their status, which includes their [`PurgeReport`]. A higher
//! watermark is neither reported nor used before it is on the disk.
//!
//! Tombstones are purged by age alone if each key has one replica, and while a member that is up cannot take part
//! because it has no anti-entropy. None is purged before the first vote of a cluster of an earlier release.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use super::config::ClusterSettings;
use super::link::peers::Peers;
use super::link::state::PeerResponse;
use super::membership::Membership;
use super::rollback_guard::TombstoneHistory;
use super::small_file::SmallFile;
use crate::base::hash::Map;
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::member::NodeId;
use crate::base::time::{Instant, millis, nanos};
use crate::cluster::formation::Role;
use crate::cluster::purge::{Blockage, Observation, Pass, Peer, Report, Timing, Tracker, Watermarks};
use crate::cluster::vote::votes_needed;
use crate::data_dir::purge_file;
use crate::node::messages::address::RequestTag;
use crate::node::messages::mesh::{Msg, MsgKind, broadcast};
use crate::node::messages::purge::{PurgeMessage, PurgeReport, PurgeState, PurgeWarning, Reason, ReportedPass};
use crate::node::shared::repair_status::PassProblem;
use crate::rt::mesh::Port;
use crate::wire::protocol::Message;
use crate::wire::protocol::watch::WatchMessage;

/// A member is asked for its report this many times per `REPAIR_INTERVAL`.
const POLLS_PER_INTERVAL: u32 = 4;
/// The longest pause between two requests for a member's report.
const POLL_PAUSE_MAX: Duration = Duration::from_secs(60);

/// One core's part in the purging of tombstones.
#[derive(Default)]
pub(crate) struct Purging {
    state: PurgeState,
    /// The problem of this core's passes that core 0 knows.
    problem: Option<PassProblem>,
    /// Decides the state. Only core 0 has it.
    pub controller: Option<Box<PurgeController>>,
}

/// The state from which core 0 decides the node's purge limit for tombstones.
pub(crate) struct PurgeController {
    tracker: Tracker,
    file: SmallFile,
    /// The watermarks that are being written.
    unwritten: Option<Watermarks>,
    /// The latest complete pass of each core.
    passes: Vec<Option<Pass>>,
    /// The problem of each core's passes.
    problems: Vec<Option<PassProblem>>,
    /// The epoch to which `polls` belong. In another epoch, a name may belong to another data directory.
    epoch: u64,
    polls: Map<NodeId, MemberPoll>,
    /// The state that was last sent to the other cores.
    shared: Option<PurgeState>,
    /// Since when nothing has been purged because rows may be moving.
    held_since_ms: Option<u64>,
}

/// What core 0 has learned by polling one other member.
#[derive(Default)]
struct MemberPoll {
    /// When the last request was sent to the member. It is `None` if a new request is due, because the member has been
    /// down or the last request has failed.
    sent_at: Option<Instant>,
    report: Option<Report>,
    /// The member's description of the problem of its passes.
    problem: Option<String>,
    /// True if this member is up and has no anti-entropy, which makes all members purge by age alone.
    has_no_repair: bool,
}

impl ClusterSettings {
    /// The longest time for which a write or a repair is in flight. A pass says nothing about rows younger than this.
    pub(crate) fn settle_time(&self) -> Duration {
        let request = self.timeout.saturating_add(2 * CLOCK_SKEW_MAX);
        self.anti_entropy.age_min.max(request)
    }
}

impl Purging {
    /// Begins to track tombstones. It is called on core 0, before any core opens a link. `stored` is the content of
    /// `PURGE`. `age_ms` is the time up to which the rows of the directory reach, or `None` if it holds no rows.
    pub(crate) async fn start(
        &mut self,
        members: &mut Membership,
        peers: &mut Peers,
        stored: Option<Watermarks>,
        age_ms: Option<u64>,
        port: &mut Port<Msg>,
    ) {
        let mut file = SmallFile::new(members.dir.join(purge_file::FILE));
        let stored = stored.unwrap_or_default();
        let watermarks = stored.or_baseline(age_ms.unwrap_or_default());
        // The age is recorded at once, because the directory looks newer after it has run.
        if watermarks != stored {
            let bytes = purge_file::encode(watermarks);
            if let Err(why) = file.write_now(&members.rt, &bytes).await {
                members.logger.warn(&why);
            }
        }
        let timing = Timing {
            grace: members.config.gc_grace,
            interval: members.config.anti_entropy.every.unwrap_or_default(),
            settle: members.config.settle_time(),
        };
        let controller = PurgeController {
            tracker: Tracker::new(timing, members.rt.now(), watermarks, age_ms.is_none()),
            file,
            unwritten: None,
            passes: vec![None; port.cores()],
            problems: vec![None; port.cores()],
            epoch: peers.member_table.epoch.number,
            polls: Map::default(),
            shared: None,
            held_since_ms: None,
        };
        self.controller = Some(Box::new(controller));
        self.state = PurgeState { stored: watermarks, started_empty: age_ms.is_none(), ..PurgeState::default() };
        self.update_rollback_guard(members, peers);
        // The trusted time is not loaded yet.
        let trusted_ms = 0;
        self.advance(members, peers, trusted_ms, port);
    }

    /// Returns the purge limit and the watermarks, as core 0 has decided them.
    pub(crate) fn state(&self) -> &PurgeState {
        &self.state
    }

    /// Returns the report that this node sends to the other members.
    pub(crate) fn report(&self, members: &Membership) -> PurgeReport {
        PurgeReport {
            repairs: members.config.anti_entropy.every.is_some(),
            watermarks: Watermarks { outdated: members.rollback_guard.tombstones.is_outdated, ..self.state.stored },
            pass: self.state.pass.map(|pass| ReportedPass {
                epoch: pass.epoch,
                age_ms: millis(members.rt.now().since(pass.began)) + 1,
                sent_ms: pass.sent_ms,
            }),
        }
    }

    /// Tells core 0 that this core has completed an anti-entropy pass.
    pub(crate) fn on_pass(&mut self, pass: Pass, port: &mut Port<Msg>) {
        match &mut self.controller {
            Some(controller) => controller.passes[0] = Some(pass),
            None => port.send(0, Msg(MsgKind::Purge(Box::new(PurgeMessage::Pass(pass))))),
        }
    }

    /// Tells core 0 if the problem of this core's passes has changed.
    pub(crate) fn set_problem(&mut self, problem: Option<PassProblem>, port: &mut Port<Msg>) {
        if let Some(controller) = &mut self.controller {
            controller.problems[0] = problem;
        } else if std::mem::replace(&mut self.problem, problem) != problem {
            port.send(0, Msg(MsgKind::Purge(Box::new(PurgeMessage::Problem(problem)))));
        }
    }

    /// Handles a message from another core.
    pub(crate) fn on_message(
        &mut self,
        members: &mut Membership,
        peers: &mut Peers,
        core: usize,
        message: PurgeMessage,
    ) {
        match (message, &mut self.controller) {
            (PurgeMessage::Pass(pass), Some(controller)) => controller.passes[core] = Some(pass),
            (PurgeMessage::Problem(problem), Some(controller)) => controller.problems[core] = problem,
            (PurgeMessage::Pass(_) | PurgeMessage::Problem(_), None) => {}
            (PurgeMessage::State(state), _) => {
                self.state = state;
                self.update_rollback_guard(members, peers);
            }
        }
    }

    /// On core 0, advances the state. It runs with each heartbeat.
    pub(crate) fn advance(
        &mut self,
        members: &mut Membership,
        peers: &mut Peers,
        trusted_ms: u64,
        port: &mut Port<Msg>,
    ) {
        if let Some(controller) = &mut self.controller {
            // A handshake may have found the directory outdated, which must be stored and sent to the other cores.
            self.state.stored.outdated |= members.rollback_guard.tombstones.is_outdated;
            controller.tracker.note_purged(members.rollback_guard.peers_purged_ms);
            controller.advance(&mut self.state, members, peers, trusted_ms, port);
            self.update_rollback_guard(members, peers);
        }
    }

    /// Passes on what handshakes must know of the watermarks.
    fn update_rollback_guard(&self, members: &mut Membership, peers: &mut Peers) {
        let PurgeState { stored, started_empty, .. } = self.state;
        members.rollback_guard.tombstones = TombstoneHistory {
            age_ms: stored.age_ms(),
            purged_ms: stored.purged_ms,
            started_empty,
            is_outdated: stored.outdated,
        };
        members.stop_serving_if_rolled_back(peers);
    }
}

impl PurgeController {
    /// Records the majority's time as the age of a new directory, if the local clock is behind. Call it before the
    /// first write of `CLOCK`, which then holds no real time. Without `PURGE`, the next start would take the age from
    /// there, and the directory would count as outdated.
    pub(crate) async fn record_age_if_clock_is_behind(&mut self, members: &Membership, peers: &Peers) {
        let rt = &members.rt;
        let clocks = &peers.clocks;
        if let Some(wall_ms) = clocks.majority_wall_ms_if_behind(rt.now())
            && self.tracker.set_first_baseline(wall_ms)
        {
            let bytes = purge_file::encode(self.tracker.watermarks());
            if let Err(why) = self.file.write_now(rt, &bytes).await {
                members.logger.warn(&why);
            }
        }
    }

    /// Polls the members, advances and stores the watermarks, and notifies the other cores of any change.
    fn advance(
        &mut self,
        state: &mut PurgeState,
        members: &mut Membership,
        peers: &mut Peers,
        trusted_ms: u64,
        port: &mut Port<Msg>,
    ) {
        // With a replication factor of 1 there is no other replica to wait for, except in a joint epoch.
        let is_unreplicated = members.replication_factor() == 1 && peers.member_table.epoch.next.is_none();
        if peers.member_table.role != Role::Member {
            state.warning = None;
        } else if is_unreplicated {
            state.limit_ms = u64::MAX;
            state.warning = None;
        } else {
            self.poll_members(peers);
            self.decide_limit(state, members, peers, trusted_ms);
        }
        // A former replica may still have a value that a tombstone must replace, however old that tombstone is.
        if peers.member_table.role == Role::Member && members.has_former_replicas(peers) {
            self.hold(state, members, peers);
        } else {
            self.held_since_ms = None;
        }
        self.store_watermarks(&mut state.stored, peers);
        if self.shared.as_ref() != Some(state) {
            let message = || MsgKind::Purge(Box::new(PurgeMessage::State(state.clone())));
            broadcast(&members.rt, port, message);
            self.shared = Some(state.clone());
        }
    }

    /// Stops all purging. If that waits for members that are down, it names them, unless the tracker already does.
    fn hold(&mut self, state: &mut PurgeState, members: &Membership, peers: &Peers) {
        state.limit_ms = 0;
        let wall_ms = members.rt.wall_ms();
        let since_ms = *self.held_since_ms.get_or_insert(wall_ms);
        let down: Vec<NodeId> = peers.others().filter(|node| !peers.is_reachable(*node)).collect();
        let is_explained = state.warning.as_ref().is_some_and(|warning| !warning.is_by_age());
        let is_serving = members.serving.has_probed_peers && peers.member_table.role == Role::Member;
        if is_serving && !down.is_empty() && !is_explained {
            let blockage = Blockage { members: down, are_down: true, since_ms };
            state.warning = Some(blockage_warning(members, peers, &blockage, wall_ms));
        }
    }

    /// Asks the members that are up for their reports, unless this node purges by age anyway.
    fn poll_members(&mut self, peers: &mut Peers) {
        let now = peers.rt.now();
        let epoch = peers.member_table.epoch.number;
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.polls.clear();
        }
        let Some(interval) = peers.config.anti_entropy.every else {
            return;
        };
        let pause = POLL_PAUSE_MAX.min(interval / POLLS_PER_INTERVAL);
        for node in peers.others() {
            let poll = self.polls.entry(node).or_default();
            if !peers.is_reachable(node) {
                poll.sent_at = None;
                poll.has_no_repair = false;
            } else if poll.sent_at.is_none_or(|sent_at| now.since(sent_at) >= pause) {
                let request = RequestTag::PurgeReport(now);
                let message = Message::Watch(WatchMessage::StatusRequest);
                poll.sent_at = peers.send(node, None, request, &message).ok().map(|()| now);
            }
        }
    }

    /// Handles a member's response to the poll that was sent at the time `sent_at`.
    pub(crate) fn on_report(&mut self, node: NodeId, sent_at: Instant, response: &PeerResponse) {
        let Some(poll) = self.polls.get_mut(&node) else {
            return;
        };
        let status = match response {
            PeerResponse::NodeStatus(json) => serde_json::from_slice::<Value>(json).ok(),
            _ => None,
        };
        let Some(mut status @ Value::Object(_)) = status else {
            poll.sent_at = None;
            return;
        };
        let Ok(report) = serde_json::from_value::<PurgeReport>(status["purge"].take()) else {
            return;
        };
        poll.has_no_repair = !report.repairs;
        poll.problem = status["repair"]["routine_problem"].as_str().map(str::to_owned);
        // The age is counted back from when the request was sent, so the pass appears to have begun slightly earlier
        // than it did. That errs on the safe side.
        let pass = report.pass.map(|pass| Pass {
            epoch: pass.epoch,
            began: Instant(sent_at.0.saturating_sub(nanos(Duration::from_millis(pass.age_ms)))),
            sent_ms: pass.sent_ms,
        });
        let watermarks = report.watermarks;
        poll.report = Some(Report { pass, watermarks });
    }

    /// Advances the tracker, and sets this node's purge limit and its warning for the operator.
    fn decide_limit(&mut self, state: &mut PurgeState, members: &Membership, peers: &Peers, trusted_ms: u64) {
        let has_probed_peers = members.serving.has_probed_peers;
        let other = |node| Peer {
            node,
            is_down: has_probed_peers && !peers.is_reachable(node),
            report: self.polls.get(&node).and_then(|poll| poll.report),
        };
        let others: Vec<Peer> = peers.others().map(other).collect();
        let epoch = &peers.member_table.epoch;
        let stored = state.stored;
        let seen = Observation {
            now: peers.rt.now(),
            wall_ms: peers.rt.wall_ms(),
            trusted_ms,
            is_clock_confirmed: has_probed_peers && peers.clocks.is_confirmed(),
            stable_epoch: epoch.next.is_none().then_some(epoch.number),
            me: peers.config.me,
            own_pass: Pass::of_all(&self.passes),
            peers: &others,
            has_lost_members: !epoch.lost.is_empty(),
        };
        // A node that has waited to join knew no other clock at its start.
        if let Some(wall_ms) = peers.clocks.majority_wall_ms_if_behind(seen.now) {
            self.tracker.set_first_baseline(wall_ms);
        }
        self.tracker.advance(&seen, &stored);
        let by_age = self.age_rule_warning(peers);
        let blockage = self.tracker.blockage(&seen);
        let mut blocked = blockage.map(|blockage| blockage_warning(members, peers, &blockage, seen.wall_ms));
        if let Some(warning) = &mut blocked
            && warning.reason == Reason::RepairIncomplete
        {
            warning.add_causes(&self.members_by_problem(peers));
        }
        let reason = |warning: &Option<PurgeWarning>| warning.as_ref().map(|warning| warning.reason);
        if let Some(warning) = &by_age
            && reason(&by_age) != reason(&state.warning)
        {
            peers.logger.warn_once_a_minute("purge", &warning.message);
        }
        state.limit_ms = match by_age {
            Some(_) => u64::MAX,
            None => self.tracker.limit_ms(&stored),
        };
        state.pass = seen.own_pass;
        state.warning = by_age.or(blocked);
    }

    /// Returns each problem of anti-entropy with the members that have it. Any of them can make the others late.
    fn members_by_problem(&self, peers: &Peers) -> BTreeMap<&str, Vec<String>> {
        let own = self.problems.iter().flatten().next().map(|problem| (peers.config.me, problem.describe()));
        let others = peers.others().filter_map(|node| Some((node, self.polls.get(&node)?.problem.as_deref()?)));
        let mut members: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (node, problem) in own.into_iter().chain(others) {
            members.entry(problem).or_default().push(peers.member_table.name(node).to_owned());
        }
        members
    }

    /// Returns the warning that tombstones are purged by age alone, or `None` if they are not.
    fn age_rule_warning(&self, peers: &Peers) -> Option<PurgeWarning> {
        let me = peers.config.anti_entropy.every.is_none().then_some(peers.config.me);
        let others = peers.others().filter(|node| self.polls.get(node).is_some_and(|poll| poll.has_no_repair));
        let names = names_of(peers, me.into_iter().chain(others));
        (!names.is_empty()).then(|| PurgeWarning::new(Reason::RepairDisabled, names, None))
    }

    /// Writes the watermarks if they have changed, and puts them into effect once they are durable.
    fn store_watermarks(&mut self, stored: &mut Watermarks, peers: &Peers) {
        if stored.outdated && !self.tracker.watermarks().outdated {
            self.tracker.mark_outdated();
            self.file.schedule_write(peers.rt.now());
        }
        let latest = self.tracker.watermarks();
        if let Some(written) = self.unwritten.take_if(|_| self.file.is_idle()) {
            *stored = Watermarks { outdated: latest.outdated, ..written };
        }
        if latest != *stored && self.unwritten.is_none() && self.file.is_unscheduled() {
            self.file.schedule_write(peers.rt.now());
        }
        let written = self.file.write_if_due(&peers.rt, || {
            self.unwritten = Some(latest);
            purge_file::encode(latest)
        });
        if let Err(why) = written {
            self.unwritten = None;
            peers.logger.warn_once_a_minute(purge_file::FILE, &why);
        }
    }
}

/// Returns the warning that purging is held up.
fn blockage_warning(members: &Membership, peers: &Peers, blockage: &Blockage, wall_ms: u64) -> PurgeWarning {
    let reason = if !blockage.are_down {
        Reason::RepairIncomplete
    } else if blockage.members.iter().all(|node| peers.is_too_old(*node)) {
        Reason::OlderVersion
    } else {
        Reason::MemberDown
    };
    let names = names_of(peers, blockage.members.iter().copied());
    let mut warning = PurgeWarning::new(reason, names, Some(blockage.since_ms));
    warning.needs_attention = wall_ms.saturating_sub(blockage.since_ms) > millis(members.config.gc_grace);
    // Several members that are down together are more likely cut off than lost.
    if blockage.members.len() == 1
        && reason == Reason::MemberDown
        && warning.needs_attention
        && could_remove(members, peers)
    {
        warning.suggest_removal();
    }
    warning
}

/// True if the others would agree to remove one member without further arguments, as far as this node knows.
fn could_remove(members: &Membership, peers: &Peers) -> bool {
    let epoch = &peers.member_table.epoch;
    let remaining = peers.others().count();
    epoch.next.is_none()
        && !epoch.has_zone_replicas()
        && remaining >= votes_needed(remaining + 1, false)
        && remaining >= usize::from(members.replicas_needed())
}

fn names_of(peers: &Peers, nodes: impl Iterator<Item = NodeId>) -> Vec<String> {
    let name = |node| peers.member_table.name(node).to_owned();
    nodes.map(name).collect()
}
