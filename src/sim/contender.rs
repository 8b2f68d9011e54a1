//! A simulated client that runs the compare-and-set workload (`judge::contender`), beside the other clients and on
//! separate keys.

use std::rc::Rc;
use std::time::Duration;

use super::book::Book;
use super::client::machine;
use super::line::Line;
use super::plan::Plan;
use super::town::Town;
use crate::judge::answer::Reply;
use crate::judge::contender::{self, Bid, FIRST_KEY};
use crate::judge::wording::{Keys, Wording};
use crate::rt::Rt;

/// The id of the first such client, which is above those of the ordinary clients.
const FIRST_ID: u16 = 300;
/// The number of requests in each burst. This client sends as many bursts as the ordinary clients.
const BIDS_PER_BURST: usize = 2;
const KEYS: std::ops::Range<u16> = FIRST_KEY..FIRST_KEY + 2;

struct Contender {
    rt: Rt,
    mind: contender::Contender,
    plan: Rc<Plan>,
    book: Rc<Book>,
    line: Line,
}

/// Starts all compare-and-set clients of the plan.
pub(super) fn start(town: &Town, plan: &Rc<Plan>, book: &Rc<Book>) {
    for id in 0..plan.contenders {
        let it = Contender::new(town, id, plan, book);
        it.rt.clone().spawn(it.work());
    }
}

/// Starts a client that reads the workload's keys through every node. All faults are healed, so every read must
/// succeed.
pub(super) fn audit(town: &Town, plan: &Rc<Plan>, book: &Rc<Book>) {
    let mut it = Contender::new(town, plan.contenders, plan, book);
    it.rt.clone().spawn(async move {
        for node in 1..=it.plan.nodes {
            for key in KEYS {
                it.carry_out(node, &Bid::get(key), true).await;
            }
        }
        it.leave();
    });
}

impl Contender {
    fn new(town: &Town, id: u16, plan: &Rc<Plan>, book: &Rc<Book>) -> Contender {
        let rt = town.world.boot(machine(FIRST_ID + id), 1).remove(0);
        let wording = Wording {
            keys: Keys::Prefixed("c".to_owned()),
            value_bytes_max: plan.value_bytes_max,
        };
        book.busy.update(|busy| busy + 1);
        Contender {
            mind: contender::Contender::new(id, plan.seed, wording),
            plan: Rc::clone(plan),
            book: Rc::clone(book),
            line: Line::new(&rt),
            rt,
        }
    }

    async fn work(mut self) {
        for _ in 0..self.plan.bursts {
            let node = self
                .book
                .asked(&self.plan, self.mind.rng.u16(1..=self.plan.nodes));
            // The first key is preferred, so that the clients often conflict.
            let key = self.mind.rng.u16(KEYS).min(self.mind.rng.u16(KEYS));
            for _ in 0..BIDS_PER_BURST {
                let bid = self.mind.next(key, self.book.next_value());
                if !self
                    .carry_out(node, &bid, self.plan.faults.are_none())
                    .await
                {
                    self.rt
                        .sleep(Duration::from_millis(self.mind.rng.u64(1..200)))
                        .await;
                }
            }
            // All clients begin their bursts at the same instants.
            let period_ns = self.plan.think_ms_max * 500_000;
            self.rt
                .sleep(Duration::from_nanos(
                    period_ns - self.rt.now().0 % period_ns,
                ))
                .await;
        }
        self.leave();
    }

    fn leave(mut self) {
        self.line.hang_up();
        self.book.busy.update(|busy| busy - 1);
    }

    /// Sends and records one request, and returns true if it was carried out. If `is_calm` is true, a failure is a
    /// violation.
    async fn carry_out(&mut self, node: u16, bid: &Bid, is_calm: bool) -> bool {
        let (request, invoke) = (self.mind.request(bid).bytes("node"), self.rt.now());
        let patience = self.plan.timeout * 2 + Duration::from_secs(1);
        let (reply, complete) = self.line.ask(node, &[request], patience).await.remove(0);
        let done = matches!(
            reply,
            Reply::Answer {
                status: 200 | 404 | 412,
                ..
            }
        );
        // When its replicas change, a key gets another proposer, and for a moment it has two.
        let is_excused =
            invoke < self.book.changing_until.get() && reply.show().contains("interrupted consensus");
        let noted = match self.mind.note(bid, (invoke, complete), &reply) {
            _ if is_calm && !done && !is_excused => {
                Err("refused although nothing is wrong".to_owned())
            }
            noted => noted,
        };
        match noted {
            Ok(call) => call.into_iter().for_each(|call| self.book.call(call)),
            Err(what) => self
                .book
                .broken(format!("node {node}, {bid:?}: {what}: {}", reply.show())),
        }
        done
    }
}
