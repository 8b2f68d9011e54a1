//! The sizes of heavy tests: small in `cargo test`, and full in `cargo long`, which sets `TEST_SIZE=full`.

use std::cell::Cell;
use std::ops::Range;

/// `cargo test` runs one in this many seeds.
const SEED_DIVISOR: u64 = 30;

/// Returns `full` in the long run, and `small` otherwise.
pub(crate) fn sized<T>(small: T, full: T) -> T {
    if std::env::var_os("TEST_SIZE").is_some_and(|size| size == "full") {
        return full;
    }
    report_small_size();
    small
}

/// Prints, once for each test, the line by which `.ci/run` finds the tests that the long run must repeat.
#[allow(clippy::print_stdout, reason = "the test harness captures it")]
fn report_small_size() {
    thread_local! {
        static IS_REPORTED: Cell<bool> = const { Cell::new(false) };
    }
    if !IS_REPORTED.replace(true) {
        println!("size: small");
    }
}

/// Returns `0..full` in the long run, and a few of those seeds otherwise. The few begin at 1, because many tests derive
/// their simplest case, such as a single core, from seed 0.
pub(crate) fn seeds(full: u64) -> Range<u64> {
    sized(1..1 + full.div_ceil(SEED_DIVISOR), 0..full)
}
