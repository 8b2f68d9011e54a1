//! Pure. Learns how long a wait is too long, from the clients that give up.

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
    given_up: u32,
    /// Those that the node has given up itself.
    timed_out: u32,
    /// The sum of the waits of those that were given up.
    waited: Duration,
    patient: u32,
    timeout: Option<Timeout>,
}

impl Patience {
    pub(super) fn on_given_up(&mut self, timeout: Timeout) {
        self.given_up += 1;
        self.timed_out += u32::from(timeout.is_own);
        self.waited += timeout.wait;
    }

    pub(super) fn on_answered(&mut self, waited: Duration) {
        // A queue that clients leave settles at their timeout, so many answers just cross a departure.
        self.patient += u32::from(waited * self.given_up > self.waited + self.waited / 8);
    }

    /// Returns the timeout that nearly all clients have, if there is one. Each time that there are enough requests to
    /// decide, the older ones lose weight.
    pub(super) fn timeout(&mut self) -> Option<Timeout> {
        if self.given_up >= GIVEN_UP_MIN {
            let wait = self.waited / self.given_up;
            let is_own = self.timed_out > self.given_up / 2;
            self.timeout = (self.patient * GIVEN_UP_PER_PATIENT < self.given_up).then_some(Timeout { wait, is_own });
            let kept = |count: u32| count * (GIVEN_UP_MIN / 2) / self.given_up;
            (self.given_up, self.timed_out, self.patient) =
                (kept(self.given_up), kept(self.timed_out), kept(self.patient));
            self.waited = wait * self.given_up;
        }
        self.timeout
    }
}
