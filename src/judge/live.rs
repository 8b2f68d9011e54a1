//! `kvstore verify`: threads of clients against a live cluster, and what they have seen.
//!
//! ```text
//! clients ask, nodes die as they please ──▶ records ──▶ Plan::judge ──▶ all promises kept, or which was not
//! then every key is read from each node by itself ──▶ records
//! ```
//!
//! A client leaves a node that does not answer for another one; a write that was sent there has an unknown outcome.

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

/// Pause between two requests of a client: the cluster is to be watched, not loaded.
const PACE: Duration = Duration::from_millis(3);
/// Pause after a request without an answer.
const REST: Duration = Duration::from_millis(50);
/// How many wrong answers are kept.
const WRONG_MAX: usize = 5;

/// What the clients have seen.
#[derive(Debug, Default)]
pub struct Watched {
    pub history: Vec<Record>,
    /// What was done to the keys with conditional writes.
    pub calls: Vec<Call>,
    /// Reads that were not answered or that failed, and requests that could not be sent.
    pub unanswered: u64,
    /// The first answers that no correct server gives.
    pub wrong: Vec<String>,
    /// A node refused the token or its own name, so nothing can be said about its promises.
    pub refused: Option<String>,
    /// The run ended early because no more observations can be kept.
    pub full: bool,
}

impl Watched {
    /// Keeps an answer that no correct server gives, if it is one of the first.
    fn lie(&mut self, what: String) {
        if self.wrong.len() < WRONG_MAX {
            self.wrong.push(what);
        }
    }
}

enum Told {
    Observed(Vec<Record>),
    Unanswered,
    Called(Call),
    /// See [`Heard::refusal`](caller::Heard::refusal).
    Refused(String),
    Wrong(String),
}

/// Lets the clients work until the time is over or `stop` is raised.
#[must_use]
pub fn work(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop) -> Watched {
    watch(plan, nodes, clock, stop, false)
}

/// The same, and they also write a few further keys under conditions and with ends. Afterwards programs before 0.5.0 no
/// longer open the data of the nodes.
#[must_use]
pub fn work_with_conditions(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop) -> Watched {
    watch(plan, nodes, clock, stop, true)
}

fn watch(plan: &Plan, nodes: &[Node], clock: Clock, stop: &Stop, contends: bool) -> Watched {
    let mut watched = Watched::default();
    // Not the caller's flag: reaching the limit must end this work and nothing else.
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
    // Each client has numbers of its own.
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
        // Changes the node now and then, so that every client meets all nodes.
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

/// Sends one request for a key that all clients write under conditions.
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

/// An answer that no correct server gives, for people.
fn wrong(node: &Node, asking: &impl Debug, what: &str, reply: &Reply) -> String {
    format!("{}, {asking:?}: {what}: {}", node.host, reply.show())
}
