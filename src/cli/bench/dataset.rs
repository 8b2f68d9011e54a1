//! The keys of a run: `-load` writes them before the run, and `-clean` deletes them afterwards.

use std::io;
use std::time::Duration;

use super::options::BenchOptions;
use super::{EXIT_INTERRUPTED, run};
use crate::cli::{StartError, print_to};
use crate::load::keys::{Distribution, Keys};
use crate::load::outcome::Run;
use crate::load::plan::{KeySpace, LoadPlan, Workload, WorkloadOp};
use crate::load::stats::Op;
use crate::rt::stop::Stop;

const CONNECTIONS_MAX: usize = 16;
/// The number of deletions in flight on one connection. The server syncs them in one group commit.
const REMOVALS_IN_FLIGHT: usize = 16;

/// Returns a plan that applies `op` to each of the first `keys` keys, without a rate limit.
fn for_each_key(plan: &LoadPlan, op: WorkloadOp, keys: u64, requests: u64) -> LoadPlan {
    let connections = plan.connections.min(CONNECTIONS_MAX);
    LoadPlan {
        work: Workload::Mix {
            ops: vec![(op, 1)],
            space: KeySpace { keys: Keys::new(Distribution::Sequential, keys), ..plan.work.space().clone() },
        },
        requests: Some(requests),
        duration: None,
        connections,
        threads: plan.threads.min(connections),
        pipeline: 1,
        rate: None,
        warmup: Duration::ZERO,
        keep_alive: true,
        ..plan.clone()
    }
}

/// Writes every key once, in batches.
pub(super) fn load(options: &BenchOptions, stop: &Stop) -> Result<(), StartError> {
    let space = options.plan.work.space();
    let keys = space.keys.count();
    let batches = keys.div_ceil(space.batch_items as u64);
    let plan = for_each_key(&options.plan, WorkloadOp::Batch, keys, batches);
    let progress = run::progress(options.quiet, "load ");
    let result = run::run(&plan, &Run::default(), stop, progress)?;
    if stop.is_raised() {
        let error = format!("interrupted when {} of {batches} batches were loaded", result.total.ended());
        let hint = if options.clean {
            "nothing was measured"
        } else {
            "nothing was measured; the keys that were written stay"
        };
        return Err(StartError { exit: EXIT_INTERRUPTED, ..StartError::new(error, hint) });
    }
    if let Some((failure, count)) = result.total.reasons().next() {
        let error = format!("the load phase failed: {count} of {batches} batches: {failure}");
        let hint = "-load is for servers with POST /batch; see what the server's log says";
        return Err(StartError::new(error, hint));
    }
    let seconds = result.elapsed.as_secs_f64();
    let stay = if options.clean { "" } else { "; they stay after the run, unless -clean is given" };
    print_status(options, &format!("loaded {keys} keys in {seconds:.1} s{stay}"));
    Ok(())
}

/// Deletes the keys of the workload, and the keys that the run has inserted, which have numbers below `keys_end`. This
/// also happens after an interrupted run; a second signal ends the program.
pub(super) fn clean(options: &BenchOptions, keys_end: u64) -> Result<(), StartError> {
    let all = options.plan.work.space().keys.count().max(keys_end);
    let mut removed = 0;
    // One key is tried first, so that a server that refuses deletions does not get a request for every key.
    for keys in [1, all] {
        let plan =
            LoadPlan { pipeline: REMOVALS_IN_FLIGHT, ..for_each_key(&options.plan, WorkloadOp::Delete, keys, keys) };
        let progress = run::progress(options.quiet, "clean ");
        let result = run::run(&plan, &Run::default(), &Stop::default(), progress)?;
        if let Some((failure, count)) = result.total.reasons().next() {
            let error = format!("-clean failed for {count} of {keys} keys: {failure}");
            let hint = "the same command with -n 1 and without -load tries again";
            return Err(StartError::new(error, hint));
        }
        let of = result.total.op(Op::Delete);
        removed += of.map_or(0, |of| of.ended - of.missing);
    }
    // A standalone node reports success for every deletion, so the first key was counted twice.
    let removed = removed.min(all);
    print_status(options, &format!("removed {removed} keys"));
    Ok(())
}

fn print_status(options: &BenchOptions, line: &str) {
    if !options.quiet {
        print_to(&mut io::stderr(), &format!("{line}\n"));
    }
}
