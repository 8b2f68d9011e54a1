//! Pure. Learns how long a wait is too long, from the clients that give up.

use std::collections::VecDeque;
use std::time::Duration;

/// This many requests must have been given up before their wait counts as a timeout.
pub(super) const GIVEN_UP_MIN: u32 = 8;
/// Their wait is no timeout if, for this many that were given up, one client has waited longer for its answer.
const GIVEN_UP_PER_PATIENT: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timeout {
    pub wait: Duration,
    /// True if the node gives up, after `NETWORK_TIMEOUT`, and not its clients.
    pub is_own: bool,
}

/// The recent requests that were given up, and those that have outlasted them.
#[derive(Default)]
pub(super) struct Patience {
    /// The last `GIVEN_UP_MIN` requests that were given up, the oldest first.
    recent: VecDeque<Timeout>,
    /// Their median. The mean of a short and a long timeout would suit neither of their clients.
    median: Option<Timeout>,
    given_up: u32,
    patient: u32,
    timeout: Option<Timeout>,
}

impl Patience {
    pub(super) fn on_given_up(&mut self, timeout: Timeout) {
        self.given_up += 1;
        if self.recent.len() == GIVEN_UP_MIN as usize {
            self.recent.pop_front();
        }
        self.recent.push_back(timeout);
        let mut sorted = [timeout; GIVEN_UP_MIN as usize];
        let sorted = &mut sorted[..self.recent.len()];
        sorted.copy_from_slice(self.recent.make_contiguous());
        sorted.sort_by_key(|timeout| timeout.wait);
        self.median = Some(sorted[sorted.len() / 2]);
    }

    pub(super) fn on_answered(&mut self, waited: Duration) {
        // A queue that clients leave settles at their timeout, so many answers just cross a departure.
        self.patient += u32::from(self.median.is_some_and(|median| waited > median.wait + median.wait / 8));
    }

    /// Returns the timeout that nearly all clients have, if there is one. Each time that there are enough requests to
    /// decide, the older ones lose weight.
    pub(super) fn timeout(&mut self) -> Option<Timeout> {
        if self.given_up >= GIVEN_UP_MIN {
            self.timeout = self.median.filter(|_| self.patient * GIVEN_UP_PER_PATIENT < self.given_up);
            self.patient = self.patient * (GIVEN_UP_MIN / 2) / self.given_up;
            self.given_up = GIVEN_UP_MIN / 2;
        }
        self.timeout
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_is_one_that_some_clients_have() {
        let mut patience = Patience::default();
        for wait_ms in [2000, 150, 2000, 150, 150, 2000, 150, 150] {
            patience.on_given_up(Timeout { wait: Duration::from_millis(wait_ms), is_own: false });
        }
        assert_eq!(patience.timeout().map(|timeout| timeout.wait), Some(Duration::from_millis(150)));
    }
}
