//! `kvstore verify`: runs client threads against a live cluster, and collects their history.
//!
//! Nodes may fail at any time while the clients run. Afterwards every key that was written is read from each node
//! separately. [`Plan::check_history`] then checks the records: the result is `all promises kept`, or the violated
//! guarantee.
//!
//! If a node does not answer, the client switches to another one. A write that was sent to the silent node has an
//! unknown outcome.

mod convergence;
mod members;
pub(crate) mod observations;
mod past_bank;
mod plan;
pub mod summary;
mod timed_client;
mod zones;

use std::fmt::Debug;
use std::io;
use std::time::Duration;

pub use self::convergence::await_convergence;
pub(crate) use self::convergence::{Convergence, delete_keys};
pub use self::members::present;
pub(crate) use self::members::{find_cluster_mismatch, members_of, replication_factor_of};
use self::past_bank::PastBank;
pub use self::plan::Plan;
pub use self::summary::is_checkable;
pub use self::summary::summary;
use self::timed_client::TimedClient;
pub(crate) use self::zones::Zones;
use super::cas_workload::CasWorkload;
use super::client::Client;
use super::counters::call::CounterCall;
use super::counters::workload::CounterWorkload;
use super::encoding::Keys;
use super::history::Record;
use super::linearizability::Call;
use super::response::Reply;
use super::transactions::bank;
use super::transactions::call::{CallResult, Operation};
use crate::base::consistency::ConsistencyLevel;
use crate::base::limits::VERIFY_RECORDS_MAX;
use crate::base::version::Version;
pub use crate::remote::Server as Node;
use crate::rt::stop::Stop;
use crate::rt::threaded::{Clock, threads, wall_ms};

/// The pause between two requests of a client. The aim is to observe the cluster, not to load it.
const REQUEST_PAUSE: Duration = Duration::from_millis(3);
/// The pause after a request that got no response.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

/// The requests that the clients send beside the plain ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Workloads {
    pub conditions: bool,
    pub counters: bool,
    pub transactions: bool,
}

/// A message from a client thread to the thread that collects the history.
enum ClientEvent {
    Observed(Vec<Record>),
    Unanswered,
    Called(Call),
    Counted(CounterCall),
    Transacted(Operation, CallResult),
    /// The balances of the bank at an earlier time.
    Paged(Version, Vec<i64>),
    /// See [`timed_client::TimedReply::refusal`].
    Refused(String),
    InvalidResponse(String),
}

/// Runs the clients until the plan's duration has passed or `stop` is raised. With `zones`, the plain requests use
/// `local_quorum`.
pub fn run_clients(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    stop: &Stop,
    workloads: Workloads,
    zones: Option<&Zones>,
) -> observations::Observations {
    let mut observations =
        observations::Observations { bank: workloads.transactions.then(Default::default), ..Default::default() };
    // This flag is separate from the caller's, because reaching the limit must stop only these clients.
    let enough = Stop::default();
    let body = |id: usize, notify: &dyn Fn(ClientEvent)| {
        let is_over = || stop.is_raised() || enough.is_raised();
        if let Err(error) = client(plan, (nodes, zones), clock, &is_over, (id, workloads), notify) {
            notify(ClientEvent::InvalidResponse(format!("client {id}: {error}")));
            enough.raise();
        }
    };
    let ran = threads::try_run(usize::from(plan.clients), body, |event| match event {
        ClientEvent::Observed(records) => {
            observations.history.extend(records);
            let calls = observations.calls.len() + observations.counter_calls.len();
            if observations.history.len() + calls >= VERIFY_RECORDS_MAX {
                observations.is_full = true;
                enough.raise();
            }
        }
        ClientEvent::Called(call) => observations.calls.push(call),
        ClientEvent::Counted(call) => observations.counter_calls.push(call),
        ClientEvent::Transacted(operation, result) => {
            observations.bank.get_or_insert_default().add(&operation, &result);
        }
        ClientEvent::Paged(at, balances) => observations.bank.get_or_insert_default().add_past(at, &balances),
        ClientEvent::Unanswered => observations.unanswered += 1,
        ClientEvent::Refused(why) => {
            observations.refusal = Some(why);
            enough.raise();
        }
        ClientEvent::InvalidResponse(what) => observations.add_invalid_response(what),
    });
    if let Err(error) = ran {
        observations.refusal = Some(error.to_string());
    }
    observations
}

fn client(
    plan: &Plan,
    (nodes, zones): (&[Node], Option<&Zones>),
    clock: Clock,
    is_over: &dyn Fn() -> bool,
    (id, workloads): (usize, Workloads),
    notify: &dyn Fn(ClientEvent),
) -> io::Result<()> {
    let mut http = TimedClient::new(plan, clock)?;
    let number = u16::try_from(id).unwrap_or(u16::MAX);
    let mut client = Client::new(number, plan.seed, plan.client_config());
    // Each client has its own sequence of value numbers.
    let mut values = (1..).map(|nth| nth * u64::from(plan.clients) + u64::from(number));
    let mut new_value = || values.next().expect("numbers do not end");
    let encoding = plan.client_config().encoding;
    let mut counter_workload = CounterWorkload::new(number, plan.seed, encoding.keys.clone());
    let mut cas_workload = CasWorkload::new(number, plan.seed, encoding.clone());
    let nodes = zones.map_or(nodes, |zones| zones.nodes_of(number));
    let mut node = id % nodes.len();
    let mut past_bank = PastBank::default();
    let start = clock.now();
    loop {
        let elapsed = clock.now() - start;
        if past_bank.is_due(clock.now()) || elapsed >= plan.duration {
            past_bank.read(&mut http, &nodes[node], &encoding.keys).into_iter().for_each(notify);
        }
        if is_over() || elapsed >= plan.duration {
            return Ok(());
        }
        // The node changes now and then, so that every client uses all nodes.
        if client.rng.u8(..20) == 0 {
            node = client.rng.usize(..nodes.len());
        }
        let keys = plan.keys_at(elapsed, &mut client.rng);
        let mut op = plan.with_quorum(client.draw(&plan::OP_MIX, keys, &mut new_value).ask);
        if zones.is_some() {
            op.level = ConsistencyLevel::LocalQuorum;
        }
        let timed = http.execute(&nodes[node], &op);
        if let Some(needed) = timed.refusal() {
            let host = &nodes[node].host;
            let shown = timed.reply.show();
            notify(ClientEvent::Refused(format!("{needed}: {host}: {shown}")));
            return Ok(());
        }
        let recorded = client.record(&op, timed.invoke, timed.complete, &timed.reply);
        notify(match recorded {
            Ok(records) if records.is_empty() => ClientEvent::Unanswered,
            Ok(records) => ClientEvent::Observed(records),
            Err(what) => invalid_response(&nodes[node], &op, &what, &timed.reply),
        });
        if matches!(timed.reply, Reply::Lost | Reply::Unasked) {
            node = client.rng.usize(..nodes.len());
            http.sleep(FAILURE_PAUSE)?;
        } else if workloads.transactions && client.rng.u8(..3) == 0 {
            let event = run_bank_op(bank::draw(&mut client.rng), &mut http, &nodes[node], &encoding.keys);
            past_bank.observe(&event, clock.now());
            notify(event);
        } else if workloads.conditions && client.rng.bool() {
            let key = (plan.contended_at(elapsed), new_value());
            notify(run_cas_op(&mut cas_workload, &mut http, &nodes[node], key));
        } else if workloads.counters {
            let key = (plan.counter_at(elapsed), new_value());
            notify(run_counter_op(&mut counter_workload, &mut http, &nodes[node], key));
        }
        http.sleep(REQUEST_PAUSE)?;
    }
}

/// Sends one request of the compare-and-set workload, for the key that all clients compete for.
fn run_cas_op(
    workload: &mut CasWorkload,
    http: &mut TimedClient<'_>,
    node: &Node,
    (key, value): (u16, u64),
) -> ClientEvent {
    let cas_op = workload.next(key, value);
    let timed = http.send(node, workload.request(&cas_op));
    if let Some(needed) = timed.refusal() {
        return ClientEvent::Refused(format!("{needed}: {}: {}", node.host, timed.reply.show()));
    }
    match workload.record_reply(&cas_op, (timed.invoke, timed.complete), &timed.reply) {
        Ok(call) => call.map_or(ClientEvent::Unanswered, ClientEvent::Called),
        Err(what) => invalid_response(node, &cas_op, &what, &timed.reply),
    }
}

/// Sends one request of the counter workload, for the key that all clients increment.
fn run_counter_op(
    workload: &mut CounterWorkload,
    http: &mut TimedClient<'_>,
    node: &Node,
    (key, unique): (u16, u64),
) -> ClientEvent {
    let request = workload.next(key, unique, wall_ms());
    let timed = http.send(node, workload.request(&request));
    if let Some(needed) = timed.refusal() {
        return ClientEvent::Refused(format!("{needed}: {}: {}", node.host, timed.reply.show()));
    }
    match workload.record_reply(&request, (timed.invoke, timed.complete), &timed.reply) {
        Ok(call) => call.map_or(ClientEvent::Unanswered, ClientEvent::Counted),
        Err(what) => invalid_response(node, &request, &what, &timed.reply),
    }
}

/// Sends one transfer or snapshot of the bank.
fn run_bank_op(op: Operation, http: &mut TimedClient<'_>, node: &Node, keys: &Keys) -> ClientEvent {
    let timed = http.send(node, op.request(keys, "quorum"));
    if let Some(needed) = timed.refusal() {
        return ClientEvent::Refused(format!("{needed}: {}: {}", node.host, timed.reply.show()));
    }
    match op.result(keys, &timed.reply) {
        Ok(Some(result)) => ClientEvent::Transacted(op, result),
        Ok(None) => ClientEvent::Unanswered,
        Err(what) => invalid_response(node, &op, &what, &timed.reply),
    }
}

fn invalid_response(node: &Node, op: &impl Debug, what: &str, reply: &Reply) -> ClientEvent {
    ClientEvent::InvalidResponse(describe_invalid(node, op, what, reply))
}

/// Describes a response that no correct server gives.
fn describe_invalid(node: &Node, op: &impl Debug, what: &str, reply: &Reply) -> String {
    format!("{}, {op:?}: {what}: {}", node.host, reply.show())
}
