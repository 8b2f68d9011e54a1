//! The keys of a run: `-load` writes them before the run, and `-clean` deletes them afterwards.

use std::io;
use std::time::Duration;

use super::wanted::Wanted;
use super::{EXIT_INTERRUPTED, run};
use crate::cli::{StartError, say};
use crate::load::keys::{Distribution, Keys};
use crate::load::outcome::Run;
use crate::load::plan::{Act, Plan, Space, Work};
use crate::load::tally::Op;
use crate::rt::stop::Stop;

const CONNECTIONS_MAX: usize = 16;
/// The number of deletions in flight on one connection. The server syncs them in one group commit.
const REMOVALS_IN_FLIGHT: usize = 16;

/// Returns a plan that applies `act` to each of the first `keys` keys, without a rate limit.
fn for_each_key(plan: &Plan, act: Act, keys: u64, requests: u64) -> Plan {
    let connections = plan.connections.min(CONNECTIONS_MAX);
    Plan {
        work: Work::Mix {
            acts: vec![(act, 1)],
            space: Space {
                keys: Keys::new(Distribution::Sequential, keys),
                ..plan.work.space().clone()
            },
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
pub(super) fn load(wanted: &Wanted, stop: &Stop) -> Result<(), StartError> {
    let space = wanted.plan.work.space();
    let keys = space.keys.count();
    let batches = keys.div_ceil(space.batch_items as u64);
    let plan = for_each_key(&wanted.plan, Act::Batch, keys, batches);
    let progress = run::progress(wanted.quiet, "load ");
    let ran = run::run(&plan, &Run::default(), stop, progress)?;
    if stop.is_raised() {
        let error = format!(
            "interrupted when {} of {batches} batches were loaded",
            ran.total.ended()
        );
        let hint = match wanted.clean {
            true => "nothing was measured",
            false => "nothing was measured; the keys that were written stay",
        };
        return Err(StartError {
            exit: EXIT_INTERRUPTED,
            ..StartError::new(error, hint)
        });
    }
    if let Some((failure, count)) = ran.total.reasons().next() {
        let error = format!("the load phase failed: {count} of {batches} batches: {failure}");
        let remedy = "-load is for servers with POST /batch; see what the server's log says";
        return Err(StartError::new(error, remedy));
    }
    let seconds = ran.elapsed.as_secs_f64();
    let stay = match wanted.clean {
        true => "",
        false => "; they stay after the run, unless -clean is given",
    };
    tell(
        wanted,
        &format!("loaded {keys} keys in {seconds:.1} s{stay}"),
    );
    Ok(())
}

/// Deletes the keys of the workload, and the keys that the run has inserted, which have numbers below `keys_end`. This
/// also happens after an interrupted run; a second signal ends the program.
pub(super) fn clean(wanted: &Wanted, keys_end: u64) -> Result<(), StartError> {
    let all = wanted.plan.work.space().keys.count().max(keys_end);
    let mut removed = 0;
    // One key is tried first, so that a server that refuses deletions does not get a request for every key.
    for keys in [1, all] {
        let plan = Plan {
            pipeline: REMOVALS_IN_FLIGHT,
            ..for_each_key(&wanted.plan, Act::Delete, keys, keys)
        };
        let progress = run::progress(wanted.quiet, "clean ");
        let ran = run::run(&plan, &Run::default(), &Stop::default(), progress)?;
        if let Some((failure, count)) = ran.total.reasons().next() {
            let error = format!("-clean failed for {count} of {keys} keys: {failure}");
            let remedy = "the same command with -n 1 and without -load tries again";
            return Err(StartError::new(error, remedy));
        }
        let of = ran.total.op(Op::Delete);
        removed += of.map_or(0, |of| of.ended - of.missing);
    }
    // A standalone node reports success for every deletion, so the first key was counted twice.
    let removed = removed.min(all);
    tell(wanted, &format!("removed {removed} keys"));
    Ok(())
}

fn tell(wanted: &Wanted, line: &str) {
    if !wanted.quiet {
        say(&mut io::stderr(), &format!("{line}\n"));
    }
}
