//! Drives `cluster::formation`. A node whose start is not decided asks the nodes in its settings for their reports, and
//! does what follows from them, until it has an epoch to serve by.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::epoch_state::EpochState;
use crate::cluster::change::{ChangeRequest, NodeReports};
use crate::cluster::epoch::Epoch;
use crate::cluster::epoch_rpc::{EpochOp, EpochRequest};
use crate::cluster::formation::Role;
use crate::cluster::formation::{self, Refusal, RefusalKind, Start};
use crate::data_dir::old_members;
use crate::node::messages::epoch::EpochMsg;

/// The pause between two surveys of a node that does not serve.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two surveys of a member that serves, and waits for the others to be upgraded.
const SERVING_SURVEY_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between two attempts to remove `MEMBERS`.
const REMOVAL_INTERVAL: Duration = Duration::from_secs(60);

impl EpochState {
    /// Starts a survey if the start of this node is not decided, and removes `MEMBERS` once nothing depends on it.
    pub(super) fn advance_start(self: &Rc<Self>) {
        let role = self.role();
        let (is_forced, is_old_list, members) = match &self.file.borrow().epoch {
            Some(epoch) => (epoch.is_forced, epoch.is_old_list(), epoch.members().count()),
            None => (false, false, 0),
        };
        let may_found_alone =
            role == Role::Waiting && !self.config.reconfig.has_peers && self.refusal.borrow().is_none();
        let may_grow = members == 1 && self.has_met_newcomer.get();
        if role.is_starting() || is_forced || may_found_alone {
            self.spawn_task("start".to_owned(), SURVEY_INTERVAL, EpochState::survey);
        } else if is_old_list || may_grow {
            self.spawn_task("start".to_owned(), SERVING_SURVEY_INTERVAL, EpochState::survey);
        }
        let is_complete = self.peer_summary.borrow().are_upgraded && !self.peer_summary.borrow().has_rows_under_way;
        if self.has_old_members.get() && members > 0 && !is_old_list && is_complete {
            self.spawn_task("remove MEMBERS".to_owned(), REMOVAL_INTERVAL, async |state| {
                let removed = state.rt.remove(&state.dir.join(old_members::FILE)).await;
                state.has_old_members.set(removed.is_err());
            });
        }
    }

    /// Collects the reports, and does what `formation::decide` makes of them.
    async fn survey(self: &Rc<Self>) {
        self.has_met_newcomer.set(false);
        let Some((current, reports)) = self.collect_reports().await else {
            return;
        };
        match formation::decide(self.config.own_name(), &reports) {
            Start::Resume => self.set_refusal(None),
            Start::Refuse(refusal) => self.set_refusal(Some(refusal)),
            Start::Add(add) => self.spawn_change(ChangeRequest { add, ..ChangeRequest::default() }),
            Start::Found(epoch) => {
                self.send_rpcs(epoch.members().map(|member| &member.name).collect(), &epoch, EpochOp::Report).await;
            }
            Start::Propose(epoch) => {
                let addresses = epoch.members().map(|member| (member.node.clone(), member.name.clone()));
                self.new_addresses.replace(addresses.collect());
                // If the vote fails, the next survey tries again.
                self.run_paxos(&current, Some(&epoch)).await.ok();
            }
        }
    }

    /// Returns this node's epoch, and reports that were all made while it had that epoch. Returns `None` if it has
    /// adopted one meanwhile that needs no survey, or cannot store it.
    async fn collect_reports(self: &Rc<Self>) -> Option<(Epoch, NodeReports)> {
        loop {
            let current = self.epoch();
            let mut names: BTreeSet<&String> =
                self.config.topology.members().iter().map(|member| &member.name).collect();
            if self.role() == Role::Member {
                names.extend(current.members().map(|member| &member.name));
            }
            let reports = self.send_request(names, EpochRequest::survey(current.clone())).await;
            let started = reports.values().filter_map(|report| report.as_ref().ok()?.start.as_ref());
            for epoch in started.filter_map(|start| start.epoch.as_ref()) {
                self.learn(epoch).await.ok()?;
            }
            reports[self.config.own_name()].as_ref().ok()?;
            if self.epoch() == current {
                return Some((current, reports));
            }
            if !self.role().is_starting() {
                return None;
            }
        }
    }

    /// Tells the cores why clients are refused, if that has changed. The links log the nodes that are merely missing.
    fn set_refusal(&self, refusal: Option<Refusal>) {
        if self.refusal.replace(refusal.clone()) == refusal {
            return;
        }
        let role = self.role();
        let is_news =
            |refusal: &&Refusal| role != Role::Waiting && (refusal.kind != RefusalKind::Waiting || !role.has_links());
        if let Some(Refusal { why, remedy, .. }) = refusal.as_ref().filter(is_news) {
            let line = format!("{why}; {remedy}");
            self.logger.warn_once_a_minute(&line, &line);
        }
        self.broadcast(EpochMsg::StartRefused(refusal));
    }
}
