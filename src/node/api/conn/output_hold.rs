//! Pure. Holds a connection's finished responses back while other cores answer its later reads, so that one send
//! carries them all.
//!
//! The responses wait in the pipeline, where they count towards the limit on output. They wait only for batches, which
//! return without waiting for a disk or a peer, and for at most `OUTPUT_HOLD_MAX`.

use crate::base::time::Instant;
use crate::rt::net::Token;

#[derive(Default)]
pub(crate) struct OutputHold {
    /// The number of awaited batches that have not returned.
    batches: u16,
    /// Tells the present hold from earlier ones, whose timers may still be queued.
    number: u8,
    is_active: bool,
}

/// The time at which a hold ends although a batch is missing.
#[derive(Clone, Copy)]
pub(crate) struct HoldTimer {
    pub at: Instant,
    pub connection: Token,
    pub number: u8,
}

impl OutputHold {
    /// Counts a further batch. If that begins a hold, returns the number for its timer.
    pub(super) fn add_batch(&mut self) -> Option<u8> {
        self.batches += 1;
        if self.batches > 1 {
            return None;
        }
        self.is_active = true;
        self.number = self.number.wrapping_add(1);
        Some(self.number)
    }

    pub(crate) fn on_batch_returned(&mut self) {
        self.batches -= 1;
        if self.batches == 0 {
            self.end();
        }
    }

    /// Lets the responses leave. No further hold begins until all batches have returned.
    pub(crate) fn end(&mut self) {
        self.is_active = false;
    }

    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Returns true if the hold with this number has not ended.
    pub(crate) fn lasts(&self, number: u8) -> bool {
        self.is_active && self.number == number
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_core_delays_a_connection_only_once() {
        let mut hold = OutputHold::default();
        let first = hold.add_batch().unwrap();
        hold.end();
        assert_eq!(hold.add_batch(), None);
        assert!(!hold.is_active());
        hold.on_batch_returned();
        hold.on_batch_returned();
        let second = hold.add_batch().unwrap();
        assert!(hold.lasts(second) && !hold.lasts(first));
    }
}
