//! Continues a majority read whose write-back full disks have refused, with the state machine [`MedianRead`].

use super::read_machine::ReadMachine;
use super::{Coordinator, Pending};
use crate::base::bugs::{self, Bug};
use crate::cluster::REPLICAS_MAX;
use crate::cluster::read::median::MedianRead;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, ReplyTo, Timer};
use crate::node::messages::mesh::{CoreRequest, Reply};

impl Coordinator {
    /// Takes the next step of a read that would fail after a replica has refused a repair for lack of space. Returns
    /// false if there is none.
    #[cold]
    pub(super) fn continue_without_space(&mut self, core: &mut Core, ticket: u64) -> bool {
        let Some(Pending::Read(pending)) = self.pending.get_mut(ticket) else {
            return false;
        };
        match &mut pending.state_machine {
            ReadMachine::Newest(_) => !bugs::is_active(Bug::ReadNeedsSpace) && self.start_median_read(core, ticket),
            ReadMachine::Median(read) => {
                let has_begun = read.begin_epoch_check();
                let number = pending.placement.number;
                if has_begun {
                    Coordinator::check_epoch(core, CoordinatorTicket::Read(ticket).into(), number);
                }
                has_begun
            }
        }
    }

    fn start_median_read(&mut self, core: &mut Core, ticket: u64) -> bool {
        let mut steps = self.read_steps.take();
        let mut has_started = false;
        if let Some(Pending::Read(pending)) = self.pending.get_mut(ticket)
            && let ReadMachine::Newest(failed) = &pending.state_machine
            && let Some(median) = MedianRead::start(failed, &mut steps.actions)
        {
            has_started = true;
            pending.state_machine = ReadMachine::Median(Box::new(median));
            // The new ticket keeps late replies to the failed read away.
            let pending = self.pending.remove(ticket).expect("the read is pending");
            let ticket = self.pending.insert(pending);
            core.set_deadline(Timer::Read(ticket), core.now());
            self.run_read_actions(core, ticket, &mut steps, None);
        }
        self.read_steps.put_back(steps);
        has_started
    }

    /// Has core 0 check that all nodes are still in the epoch with this number. The result is delivered as a reply.
    pub(crate) fn check_epoch(core: &mut Core, reply_to: ReplyTo, number: u64) {
        let Some(common) = core.cluster.as_ref().and_then(|cluster| cluster.reconfig.common_epoch()) else {
            return core.shards.send_request(0, reply_to, CoreRequest::CheckEpoch(number));
        };
        core.shards.reply_later(reply_to, async move {
            let is_current = common.await == Some(number) || bugs::is_active(Bug::EpochUnchecked);
            Reply::EpochChecked { is_current }
        });
    }

    /// Handles the result of [`Coordinator::check_epoch`] for a read.
    pub(super) fn on_epoch_checked(&mut self, core: &mut Core, ticket: u64, is_current: bool) {
        let Some(Pending::Read(pending)) = self.pending.get_mut(ticket) else {
            return;
        };
        // The change has probably just ended, and this node is about to hear of that.
        if !is_current && pending.repeats < REPLICAS_MAX {
            if let Some(Pending::Read(pending)) = self.pending.remove(ticket) {
                self.retry_later(core, move |coordinator, core| {
                    coordinator.restart_read(core, &pending, pending.repeats + 1)
                });
            }
        } else if let ReadMachine::Median(read) = &mut pending.state_machine {
            let mut steps = self.read_steps.take();
            read.end_epoch_check(is_current, &mut steps.actions);
            self.run_read_actions(core, ticket, &mut steps, None);
            self.read_steps.put_back(steps);
        }
    }
}
