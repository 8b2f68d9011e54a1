//! The released arguments of `kvstore sim`, which lack `-keep-going`.

use std::io::Write;
use std::ops::Range;
use std::process::ExitCode;

use crate::cli::StartError;
use crate::cli::args::{SIM_USAGE, SimArgs, parse_sim_args};
use crate::cli::commands::sim::simulate;

/// The arguments of `kvstore sim`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sim {
    Seed(u64),
    Seeds { seeds: Range<u64>, jobs: Option<usize> },
}

/// Parses the arguments after `sim`.
pub fn parse_sim(argv: &[String]) -> Result<Sim, StartError> {
    match parse_sim_args(argv)? {
        SimArgs::Seed(seed) => Ok(Sim::Seed(seed)),
        SimArgs::Seeds { keeps_going: true, .. } => Err(StartError::usage("unknown flag -keep-going", SIM_USAGE)),
        SimArgs::Seeds { seeds, jobs, .. } => Ok(Sim::Seeds { seeds, jobs }),
    }
}

/// Runs the requested seeds.
pub fn run(request: Sim, out: &mut dyn Write) -> ExitCode {
    let request = match request {
        Sim::Seed(seed) => SimArgs::Seed(seed),
        Sim::Seeds { seeds, jobs } => SimArgs::Seeds { seeds, jobs, keeps_going: false },
    };
    simulate(request, out)
}
