//! Tests that run complete nodes in the simulator: a standalone node in `single`, and several nodes in `cluster`.

pub(super) mod boot;
pub(crate) mod client;
pub(crate) mod cluster;
mod serialized;
mod single;
mod stored_rows;

use std::ops::Range;

use crate::base::test_size::sized;

/// Returns the seeds of a simulation: the one in `SEED`, those in `SIM_SEEDS`, or else `default_count` in the long run.
pub(crate) fn sim_seeds(default_count: u64) -> Range<u64> {
    let number = |text: &str| text.parse::<u64>().expect("a number");
    if let Ok(seed) = std::env::var("SEED") {
        return number(&seed)..number(&seed) + 1;
    }
    match std::env::var("SIM_SEEDS") {
        Ok(text) => text.split_once("..").map_or_else(|| 0..number(&text), |(from, to)| number(from)..number(to)),
        Err(_) => 0..sized(default_count.div_ceil(20), default_count),
    }
}
