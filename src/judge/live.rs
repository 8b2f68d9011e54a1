//! `kvstore verify`: runs client threads against a live cluster, and collects their history.
//!
//! Nodes may fail at any time while the clients run. Afterwards every key that was written is read from each node
//! separately. [`Plan::judge`] then checks the records: the result is `all promises kept`, or the violated guarantee.
//!
//! If a node does not answer, the client switches to another one. A write that was sent to the silent node has an
//! unknown outcome.

mod caller;
mod copies;
mod members;
mod plan;
mod summary;

use std::fmt::Debug;
use std::io;
use std::time::Duration;

use self::caller::Caller;
pub use self::copies::{Settled, clear_up, settle};
pub use self::members::{copies_of, members_of, present, strangers};
pub use self::plan::Plan;
pub use self::summary::{is_telling, summary};
use super::answer::Reply;
use super::client::Client;
use super::contender::Contender;
use super::history::Record;
use super::register::Call;
use crate::base::limits::VERIFY_RECORDS_MAX;
pub use crate::remote::Server as Node;
use crate::rt::plain::{Clock, threads};
use crate::rt::stop::Stop;

/// The pause between two requests of a client. The aim is to observe the cluster, not to load it.
const PACE: Duration = Duration::from_millis(3);
/// The pause after a request that got no response.
const REST: Duration = Duration::from_millis(50);
/// The maximum number of invalid responses that are kept.
const WRONG_MAX: usize = 5;

/// Everything that the clients have observed.
#[derive(Debug, Default)]
pub struct Watched {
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

impl Watched {
    /// Records a response that no correct server gives, unless the limit has been reached.
    fn lie(&mut self, what: String) {
        if self.wrong.len() < WRONG_MAX {
            self.wrong.push(what);
        }
    }
}

/// A message from a client thread to the thread that collects the history.
enum Told {
    Observed(Vec<Record>),
    Unanswered,
    Called(Call),
    /// See [`Heard::refusal`](caller::Heard::refusal).
    Refused(String),
    Wrong(String),
}

/// Runs the clients until the plan's duration has passed or `stop` is raised.
#[must_use]
pub fn work(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop) -> Watched {
    watch(plan, nodes, clock, stop, false)
}

/// Like [`work`], but the clients also write a few additional keys with conditions and TTLs. Afterwards, versions
/// before 0.5.0 can no longer open the data of the nodes.
#[must_use]
pub fn work_with_conditions(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop) -> Watched {
    watch(plan, nodes, clock, stop, true)
}

fn watch(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop, contends: bool) -> Watched {
    let mut watched = Watched::default();
    // This flag is separate from the caller's, because reaching the limit must stop only these clients.
    let enough = Stop::default();
    let body = |id: usize, tell: &dyn Fn(Told)| {
        let over = || stop.is_raised() || enough.is_raised();
        if let Err(error) = client(plan, nodes, clock, &over, (id, contends), tell) {
            tell(Told::Wrong(format!("client {id}: {error}")));
            enough.raise();
        }
    };
    threads::run(usize::from(plan.clients), body, |told| match told {
        Told::Observed(records) => {
            watched.history.extend(records);
            if watched.history.len() + watched.calls.len() >= VERIFY_RECORDS_MAX {
                watched.full = true;
                enough.raise();
            }
        }
        Told::Called(call) => watched.calls.push(call),

        Told::Unanswered => watched.unanswered += 1,
        Told::Refused(why) => {
            watched.refused = Some(why);
            enough.raise();
        }
        Told::Wrong(what) => watched.lie(what),
    });
    watched
}

fn client(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    over: &dyn Fn() -> bool,
    (id, contends): (usize, bool),
    tell: &dyn Fn(Told),
) -> io::Result<()> {
    let mut caller = Caller::new(plan, clock)?;
    let number = u16::try_from(id).unwrap_or(u16::MAX);
    let mut client = Client::new(number, plan.seed, plan.terms());
    // Each client has its own sequence of value numbers.
    let mut values = (1..).map(|nth| nth * u64::from(plan.clients) + u64::from(number));
    let mut new_value = || values.next().expect("numbers do not end");
    let mut contender = contends.then(|| Contender::new(number, plan.seed, plan.terms().wording));
    let mut node = id % nodes.len();
    let start = clock.now();
    loop {
        let passed = clock.now() - start;
        if over() || passed >= plan.duration {
            return Ok(());
        }
        // The node changes now and then, so that every client uses all nodes.
        if client.rng.u8(..20) == 0 {
            node = client.rng.usize(..nodes.len());
        }
        let keys = plan.keys_at(passed, &mut client.rng);
        let asking = plan.asking(client.next(&plan::ODDS, keys, &mut new_value).ask);
        let heard = caller.ask(&nodes[node], &asking);
        if let Some(needed) = heard.refusal() {
            let (host, shown) = (&nodes[node].host, heard.reply.show());
            tell(Told::Refused(format!("{needed}: {host}: {shown}")));
            return Ok(());
        }
        tell(
            match client.note(&asking, heard.invoke, heard.complete, &heard.reply) {
                Ok(records) if records.is_empty() => Told::Unanswered,
                Ok(records) => Told::Observed(records),
                Err(what) => Told::Wrong(wrong(&nodes[node], &asking, &what, &heard.reply)),
            },
        );
        if matches!(heard.reply, Reply::Lost | Reply::Unasked) {
            node = client.rng.usize(..nodes.len());
            caller.rest(REST)?;
        } else if let Some(mind) = contender.as_mut().filter(|_| client.rng.bool()) {
            let told = contend(
                mind,
                &mut caller,
                &nodes[node],
                (plan.contended_at(passed), new_value()),
            );

            tell(told);
        }
        caller.rest(PACE)?;
    }
}

/// Sends one request of the compare-and-set workload, for the key that all clients compete for.
fn contend(
    mind: &mut Contender,
    caller: &mut Caller<'_>,
    node: &Node,
    (key, value): (u16, u64),
) -> Told {
    let bid = mind.next(key, value);
    let heard = caller.send(node, mind.request(&bid));
    if let Some(needed) = heard.refusal() {
        return Told::Refused(format!("{needed}: {}: {}", node.host, heard.reply.show()));
    }
    match mind.note(&bid, (heard.invoke, heard.complete), &heard.reply) {
        Ok(call) => call.map_or(Told::Unanswered, Told::Called),
        Err(what) => Told::Wrong(wrong(node, &bid, &what, &heard.reply)),
    }
}

/// Describes a response that no correct server gives.
fn wrong(node: &Node, asking: &impl Debug, what: &str, reply: &Reply) -> String {
    format!("{}, {asking:?}: {what}: {}", node.host, reply.show())
}
