//! The deterministic simulator. It runs a whole cluster in one thread from a seed, with nodes, clients, injected faults
//! and a final audit.
//!
//! A run has these phases:
//!
//! 1. A [`Plan`] is drawn from the seed, and the nodes start.
//! 2. Clients send HTTP requests over the simulated network, and every response is recorded. Meanwhile the nemesis
//!    injects faults, and the operator changes the membership.
//! 3. All faults are healed. After a wait, every key is read at every node, before and after a read of all replicas.
//! 4. Some seeds continue with a rolling restart under load, and some with exhausted memory and disks.
//! 5. The checker validates the recorded history.
//!
//! The nodes run the production server, `node::run` on each core. A seed replays exactly. A failure reports the seed,
//! the plan, the violation, and the last steps before it.
//!
//! The simulator does not cover real time, real sockets, or one slow core beside fast ones (only whole processes are
//! paused).

mod book;
mod client;
mod contender;
mod deleter;
mod line;
mod nemesis;
mod operator;
pub mod plan;
mod rolling;
mod shortage;
mod town;
mod watcher;
pub mod wide;

use std::rc::Rc;
use std::time::Duration;

use self::book::Book;
pub use self::book::Report;
use self::client::{Client, machine};
use self::nemesis::Nemesis;
use self::operator::Operator;
use self::plan::Plan;
use self::town::{Machine, Town};
use crate::base::level::Level;
use crate::judge::ask::{Ask, Asking, Rows};
use crate::judge::history::{self, How};
use crate::judge::register;
use crate::rt::sim::wall_ms_at;

/// A violated guarantee, described so that it can be understood without repeating the run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation(pub String);

/// The interval at which the nodes are polled.
const TICK: Duration = Duration::from_millis(10);
/// The time within which all nodes must serve, in the absence of faults.
const STARTS_WITHIN: Duration = Duration::from_secs(30);
/// The time that running nodes are given to connect to each other.
const MEET_WITHIN: Duration = Duration::from_secs(5);
/// The time within which the clients must finish.
const WORKS_WITHIN: Duration = Duration::from_secs(600);
/// The time that hinted handoff and anti-entropy are given after all faults are healed.
const HEALS_WITHIN: Duration = Duration::from_secs(30);
/// The time within which the remaining membership changes must complete after all faults are healed.
const RESTS_WITHIN: Duration = Duration::from_secs(120);
/// The time that an asynchronous read repair is given.
const REPAIRS_WITHIN: Duration = Duration::from_secs(2);
/// The time that a node is given to scrub a corrupt table and to fetch the lost rows from other replicas.
const MENDS_WITHIN: Duration = Duration::from_secs(60);

/// Runs one plan and checks the history of its clients.
pub fn run(plan: &Plan) -> Result<Report, Violation> {
    let book = Rc::new(Book::default());
    let plan = Rc::new(plan.clone());
    let mut town = Town::new(&plan, Machine::of(&plan), &book);
    let lived = live(&mut town, &plan, &book);
    let mut report = book.sums();
    report.rotten = town.rotten_reads();
    report.trace = town.world.trace();
    let judged = history::check(&book.records(), &plan.rules())
        .and_then(|()| register::check(&book.calls.borrow(), plan.leeway()));
    let (key, what) = match (lived, judged) {
        (Ok(()), Ok(())) => return Ok(report),
        (Err(violation), _) => (None, violation.0),
        (Ok(()), Err(found)) => (
            Some(found.key),
            format!("key {}: {}", found.key, found.text),
        ),
    };
    let steps = book.steps(key);
    let seed = plan.seed;
    let text = format!("SEED={seed}: {what}\n{plan:?}\n{report:?}\nlast steps:\n{steps}");
    Err(Violation(text))
}

fn live(town: &mut Town, plan: &Rc<Plan>, book: &Rc<Book>) -> Result<(), Violation> {
    until_whole(town)?;
    pass(town, MEET_WITHIN)?;
    book.stayers.replace((1..=plan.founders()).collect());
    for id in 0..plan.clients {
        let rt = town.world.boot(machine(id), 1).remove(0);
        rt.spawn(Client::new(&rt, id, plan, book).work());
    }
    book.busy.set(usize::from(plan.clients));
    contender::start(town, plan, book);
    let watcher = watcher::start(town, plan, book);
    let deleted = deleter::start(town, plan, book);
    let mut nemesis = Nemesis::new(plan);
    let mut operator = Operator::new(town, plan, book);
    until_idle(town, book, |town| {
        nemesis.act(town, book);
        operator.iter_mut().for_each(|operator| operator.act(town));
    })?;
    town.heal();
    let healed_ms = wall_ms_at(town.world.now());
    let until = town.world.now() + RESTS_WITHIN;
    while operator
        .as_mut()
        .is_some_and(|operator| !operator.conclude(town))
    {
        if town.world.now() > until {
            return Err(Violation("the members do not come to rest".to_owned()));
        }
        pass(town, TICK)?;
        book.verdict()?;
    }
    book.stayers.take();
    pass(town, HEALS_WITHIN)?;
    until_whole(town)?;
    let rt = town.world.boot(machine(plan.clients), 1).remove(0);
    book.busy.set(1);
    let auditor = Client::new(&rt, plan.clients, plan, book);
    rt.spawn(audit(auditor, Rc::clone(plan), Rc::clone(book)));
    until_idle(town, book, |_| {})?;
    if plan.contenders > 0 {
        contender::audit(town, plan, book);
        until_idle(town, book, |_| {})?;
    }
    if let Some(deleted) = deleted {
        deleter::until_purgeable(town, plan, healed_ms)?;
        deleter::audit(town, plan, book, deleted);
        until_idle(town, book, |_| {})?;
    }
    if let Some(is_healed) = watcher {
        is_healed.set(true);
        book.busy.set(1);
        until_idle(town, book, |_| {})?;
    }
    if plan.rolling {
        rolling::roll(town, plan, book)?;
    }
    if plan.has_shortage() {
        shortage::live(plan, book)?;
    }
    Ok(())
}

fn until_whole(town: &mut Town) -> Result<(), Violation> {
    let until = town.world.now() + STARTS_WITHIN;
    while !town.is_whole() {
        if town.world.now() > until {
            return Err(Violation("not all nodes start".to_owned()));
        }
        town.world.run_for(TICK);
        town.tend()?;
    }
    Ok(())
}

/// Advances the simulation by `span`.
fn pass(town: &mut Town, span: Duration) -> Result<(), Violation> {
    let until = town.world.now() + span;
    while town.world.now() < until {
        town.world.run_for(TICK);
        town.tend()?;
    }
    Ok(())
}

/// Advances the simulation until every client is done. `meanwhile` is called before each tick.
fn until_idle(
    town: &mut Town,
    book: &Book,
    mut meanwhile: impl FnMut(&mut Town),
) -> Result<(), Violation> {
    let until = town.world.now() + WORKS_WITHIN;
    while book.busy.get() > 0 {
        if town.world.now() > until {
            return Err(Violation("clients do not finish".to_owned()));
        }
        meanwhile(town);
        town.world.run_for(TICK);
        town.tend()?;
        book.verdict()?;
    }
    Ok(())
}

/// Reads every key at every node. All faults are healed, so every request must succeed.
async fn audit(mut client: Client, plan: Rc<Plan>, book: Rc<Book>) {
    let get = |key, how, level| Asking {
        ask: Ask::get(key, how),
        level,
    };
    if plan.faults.flip {
        // Reading a corrupt block makes the node detect it and repair it in the background.
        client.carry_out(1, &[scan_of_all(&plan)]).await;
        client.rest(MENDS_WITHIN).await;
    }
    let mut asked = Vec::new();
    // Single replicas can be checked before any read repair in two cases. With anti-entropy, they must be equal even in
    // keys that no client has read. Otherwise, if no hint can be lost, they must have all acknowledged writes.
    let unread = match plan.repair_every {
        Some(_) => Some(How::Last),
        None => plan.keeps_all_hints().then_some(How::Healed),
    };
    if let Some(how) = unread {
        for (key, node) in each(&plan) {
            asked.push((node, get(key, how, Level::One)));
        }
    }
    for key in 0..plan.keys {
        asked.push((1, get(key, How::Get, Level::All)));
    }
    let last = asked.len();
    for (key, node) in each(&plan) {
        asked.push((node, get(key, How::Last, Level::One)));
    }
    for node in 1..=plan.nodes {
        asked.push((node, scan_of_all(&plan)));
        let level = Level::All;
        let ask = Ask::Put {
            // This key is outside the range that the clients use.
            key: plan.keys,
            value: book.next_value(),
        };
        asked.push((node, Asking { ask, level }));
    }
    for (at, (node, asking)) in asked.into_iter().enumerate() {
        if at == last {
            client.rest(REPAIRS_WITHIN).await;
        }
        let text = format!("node {node} does not serve although all is healed: {asking:?}");
        if !client.carry_out(node, &[asking]).await {
            book.broken(text);
            break;
        }
    }
    book.busy.set(0);
}

/// Returns a scan of all keys on all replicas.
fn scan_of_all(plan: &Plan) -> Asking {
    let ask = Ask::Scan(Rows {
        from: 0,
        to: plan.keys - 1,
        rows_max: None,
    });
    let level = Level::All;
    Asking { ask, level }
}

/// Returns every pair of a key and a node.
fn each(plan: &Plan) -> impl Iterator<Item = (u16, u16)> + use<> {
    let nodes = plan.nodes;
    (0..plan.keys).flat_map(move |key| (1..=nodes).map(move |node| (key, node)))
}
