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
