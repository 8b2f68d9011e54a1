//! The content of the `CLOCK` file: the upper bound of the clocks, and the counter that reveals a rolled-back
//! directory.

pub(in crate::node) mod clock_bound;
pub(super) mod rollback_guard;
