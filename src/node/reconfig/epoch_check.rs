//! Finds out whether any node has left the current epoch, for reads that depend on that (`cluster::read::median`).
//!
//! A node stores an epoch before it routes requests by it. So if all nodes report this epoch, no request of a later one
//! began before they were asked. The reads that arrive during one round of reports share the next.

use std::rc::Rc;
use std::time::Duration;

use super::epoch_state::EpochState;
use crate::cluster::epoch_rpc::EpochOp;
use crate::node::shared::task::Oneshot;

/// The pause between two rounds, each of which opens a connection to every node.
const ROUND_PAUSE: Duration = Duration::from_millis(50);

/// The reads that wait for the next round. It is `None` unless the task that runs the rounds exists.
pub(super) type EpochChecks = Option<Vec<Oneshot<Option<u64>>>>;

impl EpochState {
    /// Returns the number of the epoch that all nodes report after this call, or `None` if any fails to or has another.
    pub(super) fn common_epoch(self: &Rc<Self>) -> Oneshot<Option<u64>> {
        let result = Oneshot::new();
        let is_running = self.epoch_checks.borrow().is_some();
        self.epoch_checks.borrow_mut().get_or_insert_default().push(result.clone());
        if !is_running {
            self.rt.spawn(Rc::clone(self).run_epoch_checks());
        }
        result
    }

    async fn run_epoch_checks(self: Rc<Self>) {
        loop {
            let waiting = self.epoch_checks.take().unwrap_or_default();
            if waiting.is_empty() {
                return;
            }
            self.epoch_checks.replace(Some(Vec::new()));
            let number = self.ask_for_epochs().await;
            for result in waiting {
                result.set(number);
            }
            self.rt.sleep(ROUND_PAUSE).await;
        }
    }

    async fn ask_for_epochs(self: &Rc<Self>) -> Option<u64> {
        let epoch = self.epoch();
        let old = epoch.list.seats.iter().filter(|member| !epoch.lost.contains(&member.name));
        let new = epoch.next.iter().flat_map(|next| &next.seats);
        let reports =
            self.send_rpcs(old.chain(new).map(|member| &member.name).collect(), &epoch, EpochOp::Report).await;
        let mut reports = reports.values().map(|report| report.as_ref().ok());
        let all_agree = reports.all(|report| report.is_some_and(|it| (it.era, it.number) == (epoch.era, epoch.number)));
        all_agree.then_some(epoch.number)
    }
}
