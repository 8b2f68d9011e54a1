//! The part of the event loop that notices that its core has not run, as when the process was frozen.
//!
//! A client that has timed out meanwhile may have repeated its write elsewhere, and changed the key again. The first
//! attempt would now get the highest version and undo that change (docs/decisions/0060-abandoned-writes.md).

use super::EventLoop;
use crate::base::limits::STALL_DELAY_MAX;
use crate::base::time::Instant;

impl EventLoop<'_> {
    /// Records that the core runs at `now`. If that ends a stall, marks the connections whose requests have waited.
    #[inline]
    pub(super) fn check_for_stall(&mut self, now: Instant) {
        self.loads.of(self.rt.core()).on_iteration(now);
        if self.due_at.replace(now).is_some_and(|due_at| now > due_at + STALL_DELAY_MAX) {
            self.on_stall();
        }
    }

    #[cold]
    fn on_stall(&mut self) {
        for conn in self.clients.conns.values_mut() {
            conn.on_core_stall(&mut self.net);
        }
        self.accepting.has_waited_in_stall = true;
    }
}
