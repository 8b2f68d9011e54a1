//! Pure. Decides when a core may route requests to the nodes that join in a new epoch.

use std::time::Duration;

use crate::base::member::NodeId;
use crate::base::time::Instant;

/// The longest time for which a core keeps routing by the previous epoch.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The wait until the joining nodes accept this core's requests.
pub(super) struct JoinerWait {
    joiners: Vec<NodeId>,
    until: Instant,
}

impl JoinerWait {
    pub(super) fn new(joiners: Vec<NodeId>, now: Instant) -> JoinerWait {
        let until = now + TIMEOUT;
        JoinerWait { joiners, until }
    }

    /// Takes over the unfinished wait of the previous epoch, for the nodes that are still among the `members`. A change
    /// can end before all links of its joining nodes are open.
    pub(super) fn inherit(&mut self, earlier: JoinerWait, members: &[NodeId]) {
        if self.joiners.is_empty() {
            self.until = earlier.until;
        }
        self.joiners.extend(earlier.joiners.into_iter().filter(|node| members.contains(node)));
    }

    /// `epochs_behind` is the age of the oldest request in flight. A joining node refuses everything on a link whose
    /// watermark is more than one epoch behind.
    pub(super) fn is_over(&self, now: Instant, epochs_behind: u64, is_connected: impl Fn(NodeId) -> bool) -> bool {
        let accepts = |node: &NodeId| epochs_behind <= 1 && is_connected(*node);
        self.until <= now || self.joiners.iter().all(accepts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_epoch_goes_on_waiting_for_the_joiners_that_stay() {
        let now = Instant(0) + TIMEOUT / 2;
        let mut wait = JoinerWait::new(Vec::new(), now);
        wait.inherit(JoinerWait::new(vec![NodeId(2), NodeId(3)], Instant(0)), &[NodeId(1), NodeId(2)]);
        assert!(!wait.is_over(now, 0, |_| false));
        assert!(wait.is_over(now, 0, |node| node == NodeId(2)));
        assert!(wait.is_over(Instant(0) + TIMEOUT, 0, |_| false));
    }

    #[test]
    fn a_connected_joiner_is_used_only_after_the_requests_of_older_epochs() {
        let now = Instant(0);
        let wait = JoinerWait::new(vec![NodeId(2)], now);
        assert!(wait.is_over(now, 1, |_| true));
        assert!(!wait.is_over(now, 2, |_| true));
        assert!(!wait.is_over(now, 1, |_| false));
        assert!(wait.is_over(now + TIMEOUT, 2, |_| false));
        assert!(JoinerWait::new(Vec::new(), now).is_over(now, 2, |_| false));
    }
}
