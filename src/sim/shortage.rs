//! Scenario: clients exhaust the memory and the small disks of a cluster, which must always be able to recover.
//!
//! 1. Many clients put large values until each is refused.
//! 2. All nodes are killed, and restart on their full disks.
//! 3. The acknowledged values are read, and all keys are deleted.
//! 4. Puts must work again at every node, without intervention.
//!
//! Throughout, no node may exit, and requests may hold no more memory than their budget.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::book::Book;
use super::client::machine;
use super::line::{Line, plain_request};
use super::plan::Plan;
use super::town::{Machine, Town};
use super::{MEET_WITHIN, Violation, pass, until_idle, until_whole};
use crate::base::limits::HELD_BYTES_FREE;
use crate::http::request::Method;
use crate::judge::answer::Reply;
use crate::rt::Rt;

/// The value size, which is large enough that a request must reserve memory from the budget.
const VALUE_BYTES: usize = HELD_BYTES_FREE + 4096;
/// The memory budget, which is enough for two such requests at a time.
const REQUEST_BYTES: u64 = 4 << 20;
const DISK_BYTES_PER_SHARD: u64 = 10 << 20;
const CLIENTS: u16 = 8;
/// A client stops filling the disks after this many refusals.
const REFUSALS: u32 = 3;
/// How long a request is retried, and so how long deleted values may keep their disk space.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Runs the scenario in a new cluster with the plan's configuration.
pub(super) fn live(plan: &Plan, book: &Rc<Book>) -> Result<(), Violation> {
    let mut plan = plan.clone();
    plan.shards = plan.shards.min(2);
    // Frequent anti-entropy passes would read the whole disk each time.
    (plan.repair_every, plan.changes) = (None, None);
    // The node reduces these sizes to fit the small disk, as it does with the defaults.
    plan.options.memtable_bytes = 1 << 20;
    plan.options.wal_segment_bytes = 256 << 10;
    let small = Machine {
        request_bytes: Some(REQUEST_BYTES),
        disk_bytes: Some(DISK_BYTES_PER_SHARD * u64::from(plan.shards)),
        ..Machine::of(&plan)
    };
    let mut town = Town::new(&Rc::new(plan), small, book);
    town.world.widen_sockets();
    town.step("a new cluster, with little memory and small disks");
    let keys = Rc::default();
    together(&mut town, book, &keys, Customer::fill)?;
    for node in town.names() {
        town.end(node, node % 2 == 0);
    }
    together(&mut town, book, &keys, Customer::empty)?;
    together(&mut town, book, &keys, Customer::go_on)
}

/// The keys that were put, each with whether that was acknowledged.
type Keys = Rc<RefCell<Vec<(String, bool)>>>;

/// Waits until all nodes serve, then runs `work` on all clients concurrently.
fn together<F: Future<Output = Result<(), String>> + 'static>(
    town: &mut Town,
    book: &Rc<Book>,
    keys: &Keys,
    work: impl Fn(Customer) -> F,
) -> Result<(), Violation> {
    until_whole(town)?;
    pass(town, MEET_WITHIN)?;
    book.busy.set(usize::from(CLIENTS));
    for id in 0..CLIENTS {
        let rt = town.world.boot(machine(id), 1).remove(0);
        let work = work(Customer {
            line: Line::new(&rt),
            rt: rt.clone(),
            id,
            // Each node gets one client, and the last node gets all remaining ones.
            node: (id + 1).min(*town.names().end()),
            keys: Rc::clone(keys),
            book: Rc::clone(book),
        });
        let book = Rc::clone(book);
        rt.spawn(async move {
            work.await.unwrap_or_else(|what| book.broken(what));
            book.busy.update(|busy| busy - 1);
        });
    }
    until_idle(town, book, |town| {
        let held = town.request_bytes_max();
        if held > REQUEST_BYTES / 4 * 5 {
            book.broken(format!("requests hold {held} bytes of {REQUEST_BYTES}"));
        }
    })
}

struct Customer {
    rt: Rt,
    line: Line,
    id: u16,
    node: u16,
    keys: Keys,
    book: Rc<Book>,
}

impl Customer {
    async fn fill(mut self) -> Result<(), String> {
        let mut refusals = 0;
        for n in 0.. {
            let key = format!("{n}-{}", self.id);
            // If only some replicas are full, the outcome is unknown.
            let (status, _) = self.ask(Method::Put, &key, &[200, 503, 507]).await?;
            self.keys.borrow_mut().push((key, status == 200));
            self.book
                .count(|sums| sums.full += u64::from(status == 507));
            if status != 200 {
                refusals += 1;
                if refusals == REFUSALS {
                    break;
                }
                self.rt.sleep(RETRY_PAUSE).await;
            }
        }
        Ok(())
    }

    async fn empty(mut self) -> Result<(), String> {
        let keys = Rc::clone(&self.keys);
        for (key, is_stored) in std::iter::from_fn(|| keys.borrow_mut().pop()) {
            if is_stored && self.ask(Method::Get, &key, &[200]).await?.1 != value_of(&key) {
                return Err(format!("{key} has another value than was put"));
            }
            self.ask(Method::Delete, &key, &[200]).await?;
            self.ask(Method::Get, &key, &[404]).await?;
        }
        Ok(())
    }

    async fn go_on(mut self) -> Result<(), String> {
        let key = format!("again-{}", self.id);
        self.ask(Method::Put, &key, &[200]).await.map(drop)
    }

    /// Sends a request with consistency `all`, and retries transient failures until the response has a status in
    /// `wanted`.
    async fn ask(
        &mut self,
        method: Method,
        key: &str,
        wanted: &[u16],
    ) -> Result<(u16, Vec<u8>), String> {
        let request = plain_request(method, &format!("{key}?consistency=all"), || value_of(key));
        let (requests, node) = ([request], self.node);
        let until = self.rt.now() + PATIENCE;
        loop {
            let (reply, now) = self.line.ask(node, &requests, PATIENCE).await.remove(0);
            let is_put_off = match reply {
                Reply::Answer { status, body, .. } if wanted.contains(&status) => {
                    return Ok((status, body));
                }
                Reply::Answer { status: 507, .. } => method == Method::Put,
                Reply::Answer { status, .. } => matches!(status, 503 | 504),
                _ => false,
            };
            let text = format!("node {node}, {method:?} {key}: {:.300}", reply.show());
            if !is_put_off || now > until {
                return Err(text);
            }
            self.book.step(now, &text);
            self.rt.sleep(RETRY_PAUSE).await;
        }
    }
}

/// Returns the value of a key, which is random and therefore incompressible.
fn value_of(key: &str) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(crc32fast::hash(key.as_bytes()).into()).fill(&mut value);
    value
}
