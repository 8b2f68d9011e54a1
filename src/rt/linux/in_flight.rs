//! Counts the disk operations of one core that need a kernel worker or an I/O thread on its CPU. While there are any,
//! the event loop yields the CPU in each iteration, and does not busy-poll.

use std::cell::Cell;

#[derive(Default)]
pub(super) struct InFlight(Cell<usize>);

/// Counts an operation for as long as it is held.
pub(super) struct Counted<'a>(&'a Cell<usize>);

impl InFlight {
    pub(super) fn on_thread(&self) -> Counted<'_> {
        self.0.update(|count| count + 1);
        Counted(&self.0)
    }

    pub(super) fn needs_other_threads(&self) -> bool {
        self.0.get() > 0
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.update(|count| count - 1);
    }
}
