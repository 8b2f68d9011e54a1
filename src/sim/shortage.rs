//! A cluster with little memory and small disks, which its own clients use up: there is always a way out.
//!
//! ```text
//! a crowd puts large values until each is refused ─▶ all nodes are killed, and start on their full disks
//!     ─▶ what was acknowledged is read ─▶ all is deleted ─▶ puts work again, at every node and by themselves
//! ```
//!
//! All the while no node may give up, and requests may hold no more memory than they are given.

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

/// So long that a request has to take room for it.
const VALUE_BYTES: usize = HELD_BYTES_FREE + 4096;
/// Room for two such requests at a time.
const REQUEST_BYTES: u64 = 4 << 20;
const DISK_BYTES_PER_SHARD: u64 = 10 << 20;
const CLIENTS: u16 = 8;
/// A client stops filling the disks when it has been refused so often.
const REFUSALS: u32 = 3;
/// How long a request may be put off, and deleted values may keep their space.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Lives through a shortage in a new cluster of the plan's shape.
pub(super) fn live(plan: &Plan, book: &Rc<Book>) -> Result<(), Violation> {
    let mut plan = plan.clone();
    plan.shards = plan.shards.min(2);
    // A comparison every moment would read the whole disk as often.
    (plan.repair_every, plan.changes) = (None, None);
    // The disk makes them smaller, as it does with the defaults.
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

/// Lets all clients do their `work`.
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
            // One for each node; the rest crowds the last.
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
            // Where only some replicas are full, the outcome is unknown.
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

    /// Asks all replicas, again and again while it is put off, until the answer has a status that is `wanted`.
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

/// Bytes that cannot be compressed.
fn value_of(key: &str) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(crc32fast::hash(key.as_bytes()).into()).fill(&mut value);
    value
}
