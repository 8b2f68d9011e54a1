//! The released interface of the checker for live clusters, which knows nothing of counters and zones.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use crate::checker::history::Record;
use crate::checker::linearizability::Call;
use crate::checker::live::{Node, Plan, Workloads, await_convergence, delete_keys, observations, run_clients};
use crate::rt::stop::Stop;
use crate::rt::threaded::Clock;

/// Everything that the clients have observed.
#[derive(Debug, Default)]
pub struct Observations {
    pub history: Vec<Record>,
    /// The operations on the keys with conditional writes.
    pub calls: Vec<Call>,
    /// The number of reads that failed or were not answered, and of requests that could not be sent.
    pub unanswered: u64,
    /// The first few responses that no correct server gives.
    pub wrong: Vec<String>,
    /// Set if a node rejected the token, the host name or conditional writes, so that its guarantees cannot be checked.
    pub refused: Option<String>,
    /// True if the run ended early because the limit on records was reached.
    pub full: bool,
}

impl From<observations::Observations> for Observations {
    fn from(current: observations::Observations) -> Self {
        Self {
            history: current.history,
            calls: current.calls,
            unanswered: current.unanswered,
            wrong: current.invalid_responses,
            refused: current.refusal,
            full: current.is_full,
        }
    }
}

impl From<&Observations> for observations::Observations {
    fn from(released: &Observations) -> Self {
        Self {
            history: released.history.clone(),
            calls: released.calls.clone(),
            unanswered: released.unanswered,
            invalid_responses: released.wrong.clone(),
            refusal: released.refused.clone(),
            is_full: released.full,
            ..Self::default()
        }
    }
}

/// The result of waiting for the replicas to converge.
#[derive(Debug, Default)]
pub struct Settled {
    /// The number of keys whose replicas still differ.
    pub unequal: usize,
    /// The indices of the nodes that did not answer for some key.
    pub silent: BTreeSet<usize>,
    /// True if a signal ended the wait, so that it is unknown whether the replicas converge.
    pub interrupted: bool,
    pub took: Duration,
}

impl Settled {
    /// True if every replica was read, and the wait was not interrupted.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.silent.is_empty() && !self.interrupted
    }
}

/// Runs the clients until the plan's duration has passed or `stop` is raised.
#[must_use]
pub fn work(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop) -> Observations {
    run_clients(plan, nodes, clock, stop, Workloads::default(), None).into()
}

/// Like [`work`], but the clients also write a few additional keys with conditions and TTLs. Afterwards, versions
/// before 0.5.0 can no longer open the data of the nodes.
#[must_use]
pub fn work_with_conditions(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop) -> Observations {
    let workloads = Workloads { conditions: true, ..Workloads::default() };
    run_clients(plan, nodes, clock, stop, workloads, None).into()
}

/// Reads every written key from each member, until all replicas are equal or `timeout` has passed.
pub fn settle(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    stop: &Stop,
    timeout: Duration,
    observations: &mut Observations,
) -> io::Result<Settled> {
    let mut current = (&*observations).into();
    let result = await_convergence(plan, nodes, clock, stop, timeout, &mut current);
    *observations = current.into();
    result.map(|outcome| Settled {
        unequal: outcome.unequal,
        silent: outcome.silent,
        interrupted: outcome.interrupted,
        took: outcome.took,
    })
}

/// Deletes every written key through the nodes that are not in `silent`, and returns how many keys may still exist.
pub fn clear_up(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    stop: &Stop,
    silent: &BTreeSet<usize>,
    observations: &Observations,
) -> io::Result<usize> {
    let keys = observations::Observations::from(observations).keys();
    delete_keys(plan, nodes, clock, stop, silent, keys)
}
