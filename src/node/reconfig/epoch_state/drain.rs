//! Drains the nodes that cease to be members when a joint epoch ends: those that are removed, and those whose addition
//! is cancelled.
//!
//! They are told of the decided epoch first, but adopt it only when all of them have finished their requests. Until
//! then, the whole cluster routes by the joint epoch. This is as safe as any other delay of a message.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use super::EpochState;
use crate::base::limits::DRAIN_TIMEOUT;
use crate::cluster::epoch::{Epoch, MemberConfig};
use crate::cluster::epoch_rpc::{EpochOp, NodeReport};
use crate::cluster::formation::Role;
use crate::node::messages::epoch::{DrainStep, EpochMsg};

/// How often a draining node checks its cores, and is asked whether it has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl EpochState {
    /// True if this node must be drained before it adopts `epoch`.
    pub(super) fn must_drain_for(&self, epoch: &Epoch) -> bool {
        let current = self.epoch();
        self.role() == Role::Member && leaving_nodes(&current, epoch).any(|name| name == self.config.own_name())
    }

    /// Drains this node in the background, and then adopts `stable`.
    pub(super) fn start_drain(self: &Rc<Self>, stable: Epoch) {
        let joint = self.epoch();
        self.spawn_task("drain".to_owned(), POLL_INTERVAL, async move |state| {
            state.drain_cores(joint.number).await;
            state.await_drains(&joint, &stable).await;
            let adopted = state.update(|file| {
                if file.number() == joint.number {
                    state.apply_epoch(file, &stable);
                }
            });
            // A failure to write has been logged, and the members will report the epoch again.
            adopted.await.ok();
        });
    }

    /// Leads the cores through the steps of the drain, for as long as the node is in the epoch `number`.
    async fn drain_cores(&self, number: u64) {
        let is_current = || self.file.borrow().number() == number;
        let timeout = 2 * self.config.timeout;
        for (step, timeout) in [(DrainStep::Clients, DRAIN_TIMEOUT + timeout), (DrainStep::Proposals, timeout)] {
            if !is_current() {
                return;
            }
            self.broadcast(EpochMsg::Drain(step));
            let deadline = self.rt.now() + timeout;
            while is_current() && !self.all_cores(|status| status.finished_drain_step >= Some(step)) {
                if self.rt.now() >= deadline {
                    self.logger.warn("leaving the cluster although some requests have not finished");
                    break;
                }
                self.rt.sleep(POLL_INTERVAL).await;
            }
        }
        self.core_progress.borrow_mut().is_drained = is_current();
    }

    /// Sends `epoch` to the nodes that leave with it, until each is drained or unreachable.
    pub(in crate::node::reconfig) async fn await_drains(self: &Rc<Self>, before: &Epoch, epoch: &Epoch) {
        let mut draining: BTreeSet<&String> = leaving_nodes(before, epoch).collect();
        loop {
            let reports = self.send_rpcs(draining.clone(), epoch, EpochOp::Report).await;
            draining.retain(|name| {
                let is_draining = |report: &NodeReport| report.is_from_member(before, name) && !report.is_free;
                reports[*name].as_ref().is_ok_and(is_draining)
            });
            if draining.is_empty() || self.rt.stop().is_raised() {
                return;
            }
            self.rt.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the names of the members of `before` that are not in `epoch`, if that ends the joint epoch `before`.
fn leaving_nodes<'a>(before: &'a Epoch, epoch: &'a Epoch) -> impl Iterator<Item = &'a String> {
    let ends_change = before.next.is_some() && (before.era, before.number + 1) == (epoch.era, epoch.number);
    let stays = |member: &MemberConfig| epoch.member(&member.name).is_some_and(|kept| kept.since == member.since);
    before.members().filter(move |member| ends_change && !stays(member)).map(|member| &member.name)
}
