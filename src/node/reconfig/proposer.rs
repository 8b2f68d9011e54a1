//! The proposer of membership changes. It executes an operator's request, has the epochs decided by Paxos, announces
//! them, and ends a joint epoch when streaming has finished.
//!
//! 1. Collect reports from all members and joining nodes, and plan the change.
//! 2. Have the joint epoch decided, and announce it to all nodes.
//! 3. Poll the senders until all report that they have finished streaming.
//! 4. Have the stable epoch decided, wait until the leaving nodes are drained, and announce it.
//!
//! The remaining work always follows from what is on the disks, so any member can continue for a proposer that has
//! died. It does no harm if two members do so at once.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use serde_json::json;

use super::epoch_state::EpochState;
use super::rpc::Rpc;
use crate::base::limits::TIME_QUANTUM;
use crate::cluster::change::{
    ChangeError, ChangePlan, ChangeRequest, NodeReports, ReportFailure, no_majority, plan_balanced, plan_change,
    token_search,
};
use crate::cluster::epoch::{Epoch, MemberConfig};
use crate::cluster::epoch_rpc::{EpochOp, EpochRequest, NodeReport};
use crate::cluster::formation::Role;
use crate::cluster::placement::Placement;
use crate::cluster::vote::{Ballot, PhaseResult, votes_needed};
use crate::node::shared::task::Oneshot;
use crate::store::compaction::pace::Pace;

/// The maximum number of ballots that are tried for one epoch.
const BALLOTS_MAX: usize = 8;
/// The upper limit of the random pause between two ballots, in milliseconds.
const BALLOT_PAUSE_MS_MAX: u64 = 200;
/// The shortest interval at which the first member that is up checks whether streaming has finished.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The delay before a standby member checks whether streaming has finished, before an unfinished Paxos round is
/// completed, and between join requests.
const STANDBY_DELAY: Duration = Duration::from_secs(3);
/// The number of standby members, which also check whether streaming has finished.
const STANDBYS: usize = 2;
/// The minimum time between two RPCs to a node that appears to be in another epoch.
const EPOCH_SYNC_INTERVAL: Duration = Duration::from_millis(200);

impl EpochState {
    /// Sends a membership RPC to all these nodes concurrently, and returns their reports. If this node is among them,
    /// it handles the request locally. A later epoch in a response is adopted.
    pub(super) async fn send_rpcs(
        self: &Rc<Self>,
        names: BTreeSet<&String>,
        epoch: &Epoch,
        operation: EpochOp,
    ) -> NodeReports {
        self.send_request(names, EpochRequest::new(epoch.clone(), operation)).await
    }

    /// Like [`EpochState::send_rpcs`], with any request.
    pub(super) async fn send_request(self: &Rc<Self>, names: BTreeSet<&String>, request: EpochRequest) -> NodeReports {
        let json: Rc<[u8]> = serde_json::to_vec(&request).unwrap_or_default().into();
        let start_rpc = |name: &String| {
            let name = name.clone();
            let request = Rc::clone(&json);
            let response = Oneshot::new();
            (name != self.config.own_name()).then(|| {
                let rpc = Rpc { name, request, response: response.clone() };
                self.calls.push(move |(reconfig, parts)| reconfig.begin_rpc(parts, rpc));
                response
            })
        };
        let rpcs: Vec<_> = names.into_iter().map(|name| (name, start_rpc(name))).collect();
        let mut reports = NodeReports::new();
        for (name, rpc) in rpcs {
            let parsed = |json: Vec<u8>| serde_json::from_slice::<NodeReport>(&json).map_err(|error| error.to_string());
            let report = match rpc {
                Some(response) => response.await.and_then(|json| parsed(json).map_err(ReportFailure::Other)),
                None => self.handle_request(request.clone()).await.map_err(ReportFailure::Other),
            };
            if let Ok(NodeReport { later: Some(later), .. }) = &report {
                // A failure to write has been logged, and the next RPC returns the epoch again.
                self.learn(later).await.ok();
            }
            reports.insert(name.clone(), report);
        }
        reports
    }

    /// Exchanges epochs with the node called `name` in the background, so that both end up with the later one.
    pub(super) fn sync_epoch_with(self: &Rc<Self>, name: String) {
        self.spawn_task(format!("compare {name}"), EPOCH_SYNC_INTERVAL, async move |state| {
            state.send_rpcs(BTreeSet::from([&name]), &state.epoch(), EpochOp::Report).await;
        });
    }

    /// Returns the current epoch if this node is a member, and so may propose changes.
    fn epoch_for_proposal(&self) -> Result<Epoch, ChangeError> {
        match (self.role(), &self.peer_summary.borrow().not_serving_reason) {
            (Role::Member, _) => Ok(self.epoch()),
            (Role::Waiting | Role::NotMember, _) | (_, None) => {
                Err(ChangeError::Refused(format!("{} is no member: ask one that is", self.config.own_name())))
            }
            (_, Some(why)) => Err(ChangeError::Refused(format!("ask another member: {why}"))),
        }
    }

    /// Plans a membership change and, unless it is a dry run, has its joint epoch decided. Returns whether the change
    /// was started, and the plan as JSON.
    pub(super) async fn execute_change(self: &Rc<Self>, change: ChangeRequest) -> Result<(bool, String), ChangeError> {
        let change = change.normalized()?;
        if self.config.lists_only_itself() && !change.add.is_empty() {
            return Err(ChangeError::Refused(format!(
                "with its settings, {} would serve as a new store after losing its disk: restart it with -join and no \
                 -peers, and keep those settings",
                self.config.own_name()
            )));
        }
        let (current, planned) = loop {
            let current = self.epoch_for_proposal()?;
            let names = current
                .members()
                .map(|member| &member.name)
                .chain(change.joining_nodes())
                .filter(|_| current.next.is_none());
            // `force` admits a directory with rows, and only a survey tells how old they are.
            let request =
                EpochRequest { is_survey: change.force, ..EpochRequest::new(current.clone(), EpochOp::Report) };
            let reports = self.send_request(names.collect(), request).await;
            let planned = self.plan_change(&current, &change, &reports).await;
            // A report may have brought a later epoch, for which the plan is void.
            if self.epoch().number == current.number {
                break (current, planned);
            }
        };
        let ChangePlan { epoch, transfers, prelude, full_members } = planned?;
        if let Some(prelude) = prelude.filter(|_| !change.dry_run) {
            self.run_paxos(&current, Some(&prelude)).await?;
            return Err(ChangeError::NotYet(
                "the members must first clean up rows left over from earlier member lists".to_owned(),
            ));
        }
        if !change.dry_run {
            let decided = self.run_paxos(&current, Some(&epoch)).await?;
            if (&decided.next, &decided.lost) != (&epoch.next, &epoch.lost) && decided.what != epoch.what {
                return Err(superseded_error(&epoch.what, &decided));
            }
        }
        let replication_factor = epoch.next.as_ref().map(|next| next.replication_factor());
        let body = json!({
            "epoch": epoch.number,
            "what": epoch.what,
            "n": replication_factor,
            "transfers": transfers,
            "full_members": full_members,
        });
        Ok((!change.dry_run, format!("{body}\n")))
    }

    /// Plans a change. The core serves requests between the steps of the search for token names.
    async fn plan_change(
        &self,
        current: &Epoch,
        change: &ChangeRequest,
        reports: &NodeReports,
    ) -> Result<ChangePlan, ChangeError> {
        let Some(mut search) = token_search(current, change, reports) else {
            return plan_change(current, change, reports);
        };
        let pace = Pace::new(&self.rt, TIME_QUANTUM);
        let steps = async {
            while search.step() {
                pace.yield_if_due(|| false).await;
            }
        };
        pace.drive(steps).await;
        plan_balanced(current, change, reports, &search)
    }

    /// Cancels the change in progress by proposing a stable epoch with the old configuration. Returns true and the
    /// result as JSON.
    pub(super) async fn cancel(self: &Rc<Self>) -> Result<(bool, String), ChangeError> {
        let current = self.epoch_for_proposal()?;
        if current.next.is_none() {
            return Err(ChangeError::Refused(format!("epoch {}: nothing moves", current.number)));
        }
        if current.is_forced {
            return Err(ChangeError::Refused(format!("epoch {}: a -reform cannot be cancelled", current.number)));
        }
        let proposal = current.next_stable(false);
        match self.run_paxos(&current, Some(&proposal)).await? {
            decided if (decided.number, &decided.what) != (proposal.number, &proposal.what) => {
                Err(superseded_error(&proposal.what, &decided))
            }
            _ => Ok((true, format!("{}\n", json!({"epoch": proposal.number, "what": proposal.what})))),
        }
    }

    /// Runs Paxos for the epoch after `current`, and returns the decided epoch, or a later one if this node learns of
    /// it meanwhile. `proposal` is the value to propose if no acceptor has accepted another. If it is `None`, only a
    /// value that has already been accepted is completed.
    pub(super) async fn run_paxos(
        self: &Rc<Self>,
        current: &Epoch,
        proposal: Option<&Epoch>,
    ) -> Result<Epoch, ChangeError> {
        let all = current.list.seats.len();
        let needed = votes_needed(
            all,
            current.has_in_place_replacement() || proposal.is_some_and(Epoch::has_in_place_replacement),
        );
        let mut highest = self.file.borrow().vote.1.promised;
        let mut failure = no_majority(0, all, needed);
        for _ in 0..BALLOTS_MAX {
            let ballot = Ballot { round: highest.round + 1, chance: self.rt.entropy() };
            let (mut result, mut responses) = self.run_phase(current, ballot, None).await;
            // A value that an acceptor reports may already be chosen, so it takes the place of the proposal.
            let value = result.accepted.take().map(|(_, value)| value).or(proposal.cloned());
            if let Some(value) = value.filter(|_| result.agreed >= needed) {
                // Even one acceptance lets a later round choose the value, so no failure is definite from here on.
                failure = ChangeError::Unknown;
                (result, responses) = self.run_phase(current, ballot, Some(&value)).await;
                if result.agreed >= needed {
                    self.announce(current, &value).await;
                    return Ok(value);
                }
            }
            if self.epoch().number > current.number {
                return Ok(self.epoch());
            }
            // Without a competing ballot, too few voters have answered, and another round would not help.
            if result.highest == ballot {
                return Err(if failure == ChangeError::Unknown {
                    failure
                } else {
                    no_majority(responses, all, needed)
                });
            }
            highest = result.highest;
            // The pause is random, so that two proposers do not preempt each other for ever.
            self.rt.sleep(Duration::from_millis(1 + self.rt.entropy() % BALLOT_PAUSE_MS_MAX)).await;
        }
        Err(if failure == ChangeError::Unknown {
            failure
        } else {
            ChangeError::NotYet("others are changing the cluster".to_owned())
        })
    }

    /// Runs one Paxos phase: prepare if `value` is `None`, and accept otherwise. Returns the result, and the number of
    /// voters that have responded.
    async fn run_phase(
        self: &Rc<Self>,
        current: &Epoch,
        ballot: Ballot,
        value: Option<&Epoch>,
    ) -> (PhaseResult<Epoch>, usize) {
        let operation = EpochOp::Vote(ballot, value.cloned().map(Box::new));
        let voters: BTreeMap<String, &MemberConfig> =
            current.voters().map(|member| (self.address_of(member), member)).collect();
        let reports = self.send_rpcs(voters.keys().collect(), current, operation).await;
        let votes = reports.into_iter().filter_map(|(name, report)| {
            let report = report.ok().filter(|report| (report.era, report.number) == (current.era, current.number))?;
            report.vote.filter(|_| voters[&name].matches_directory(&report.node))
        });
        let mut result = PhaseResult::new(ballot);
        let mut responses = 0;
        for vote in votes {
            result.add(vote);
            responses += 1;
        }
        (result, responses)
    }

    /// Returns the name under which a member answers, which differs from that in the epoch while it moves.
    fn address_of(&self, member: &MemberConfig) -> String {
        self.new_addresses.borrow().get(&member.node).unwrap_or(&member.name).clone()
    }

    /// Announces a decided epoch. Leaving nodes are told first so that they can finish their requests, and joining
    /// nodes because the others will connect to them. A node that is not reached learns of it through a handshake.
    async fn announce(self: &Rc<Self>, before: &Epoch, epoch: &Epoch) {
        self.await_drains(before, epoch).await;
        self.send_rpcs(epoch.joining_members().map(|member| &member.name).collect(), epoch, EpochOp::Report).await;
        let all: Vec<String> = before.members().chain(epoch.voters()).map(|member| self.address_of(member)).collect();
        // A failure to write has been logged, and the other members will report the epoch again.
        self.learn(epoch).await.ok();
        self.send_rpcs(all.iter().collect(), epoch, EpochOp::Report).await;
    }

    /// Starts the background tasks that the current state calls for: ending a joint epoch, completing an open vote,
    /// and asking to join.
    pub(super) fn start_due_tasks(self: &Rc<Self>) {
        let options = &self.config.reconfig;
        let (is_joint, has_open_vote) = {
            let file = self.file.borrow();
            (file.epoch.as_ref().is_some_and(|epoch| epoch.next.is_some()), file.vote.1.accepted.is_some())
        };
        if is_joint {
            self.spawn_task("end".to_owned(), POLL_INTERVAL_MIN, EpochState::finish_joint_epoch);
        }
        if has_open_vote {
            self.spawn_task("vote".to_owned(), POLL_INTERVAL_MIN, EpochState::complete_vote);
        }
        if !options.asks.is_empty() && self.role() == Role::Waiting {
            self.spawn_task("join".to_owned(), STANDBY_DELAY, async |state| {
                let contacts = &state.config.reconfig.asks;
                let contact = &contacts[state.rt.entropy() as usize % contacts.len()];
                state
                    .send_rpcs(
                        BTreeSet::from([contact]),
                        &state.epoch(),
                        EpochOp::Join(state.config.own_name().to_owned()),
                    )
                    .await;
            });
        }
    }

    /// Polls the senders of a joint epoch, and proposes the stable epoch once all have finished streaming. The first
    /// member that is up polls most often, the next `STANDBYS` members poll less often, and the others do not poll.
    async fn finish_joint_epoch(self: &Rc<Self>) {
        let Ok(current) = self.epoch_for_proposal() else {
            return self.rt.sleep(STANDBY_DELAY).await;
        };
        let Ok((placement, names)) = Placement::of(&current) else {
            return;
        };
        let senders: BTreeSet<String> =
            placement.transfers().iter().map(|transfer| names[transfer.from.index()].to_owned()).collect();
        let mut waited = Duration::ZERO;
        while self.file.borrow().number() == current.number && current.next.is_some() && !self.rt.stop().is_raised() {
            let before_me = current.members().take_while(|member| member.name != self.config.own_name());
            let rank = before_me.filter(|member| self.peer_summary.borrow().up.contains(&member.name)).count();
            // The interval grows with the time waited, because a short delay matters less in a long transfer.
            let pause = if rank == 0 { (waited / 10).clamp(POLL_INTERVAL_MIN, STANDBY_DELAY) } else { STANDBY_DELAY };
            self.rt.sleep(pause).await;
            waited += pause;
            if rank > STANDBYS || self.file.borrow().number() != current.number {
                continue;
            }
            let reports = self.send_rpcs(senders.iter().collect(), &current, EpochOp::Report).await;
            let is_done = |name: &String| {
                reports[name]
                    .as_ref()
                    .is_ok_and(|report| report.is_from_member(&current, name) && report.has_handed_over)
            };
            if senders.iter().all(is_done) {
                let mut stable = current.next_stable(true);
                stable.history_from_ms = stable.history_from_ms.min(self.rt.wall_ms());
                senders.iter().for_each(|name| stable.record_persisted_epoch(name));
                // If the vote fails, the next iteration tries again.
                self.run_paxos(&current, Some(&stable)).await.ok();
            }
        }
    }

    /// Completes a Paxos round in which this node has accepted a value, if no epoch is decided within a few seconds.
    /// The value may have been chosen without any node knowing it.
    async fn complete_vote(self: &Rc<Self>) {
        let number = self.file.borrow().number();
        self.rt.sleep(STANDBY_DELAY + Duration::from_millis(self.rt.entropy() % 1000)).await;
        if let Ok(current) = self.epoch_for_proposal()
            && current.number == number
        {
            self.run_paxos(&current, None).await.ok();
        }
    }

    /// Starts a membership change that adds a node which has asked to join.
    pub(super) fn add_joiner(self: &Rc<Self>, name: String) {
        self.spawn_change(ChangeRequest { add: vec![name], ..ChangeRequest::default() });
    }

    /// Executes a membership change in the background. No client waits for the result, so a refusal is only logged.
    pub(super) fn spawn_change(self: &Rc<Self>, change: ChangeRequest) {
        let what = change.description();
        self.spawn_task(what.clone(), STANDBY_DELAY, async move |state| {
            if let Err(ChangeError::Bad(why) | ChangeError::Refused(why) | ChangeError::NotApplied(why)) =
                state.execute_change(change).await
            {
                state.logger.warn_once_a_minute(&what, &format!("{what}: {why}"));
            }
        });
    }
}

/// Returns the error for a proposal that has lost against the epoch `decided`.
fn superseded_error(what: &str, decided: &Epoch) -> ChangeError {
    ChangeError::Refused(format!(
        "\"{what}\" is not done: \"{}\" was decided first (epoch {})",
        decided.what, decided.number
    ))
}
