//! The part of the event loop that gives held reads their turn.

use super::EventLoop;

impl EventLoop<'_> {
    /// Continues the connections whose reads have room now, or have timed out. It must run after replies have freed
    /// room and before other connections are served, or those would overtake the held reads.
    #[inline]
    pub(super) fn resume_held_reads(&mut self) {
        let mut items = 0;
        while let Some(read) = self.coordinator.waiting_reads.take_turn(self.now) {
            self.serve_connection(read.connection, |conn, context, _| conn.resume_held_read(context, read));
            if self.is_out_of_time(&mut items) {
                break;
            }
        }
    }
}
