//! Continues a majority read whose write-back full disks have refused, with the state machine [`MedianRead`].

use super::read_machine::ReadMachine;
use super::{Coordinator, Pending};
use crate::base::bugs::{self, Bug};
use crate::cluster::REPLICAS_MAX;
use crate::cluster::read::median::MedianRead;
use crate::node::core::Core;
use crate::node::messages::address::{CoordinatorTicket, Timer};
use crate::node::messages::mesh::CoreRequest;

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
                    core.request(0, CoordinatorTicket::Read(ticket).into(), CoreRequest::CheckEpoch(number));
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

    /// Handles the result of [`CoreRequest::CheckEpoch`] for a read.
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
