//! A simulated client, which sends random requests to random nodes and records the responses.
//!
//! The client draws a burst of requests, pipelines it to one node, records one entry for each key, and pauses.
//!
//! Each value is unique and its bytes are derived from its number, so the first digits identify a value and every byte
//! can be checked. A response that no server may ever give is reported at once. The rest is left to the checker.

use std::rc::Rc;
use std::time::Duration;

use super::book::Book;
use super::line::Line;
use super::plan::Plan;
use super::rolling::is_ready;
use crate::base::time::Instant;
use crate::judge::answer::Reply;
use crate::judge::ask::Asking;
use crate::judge::client;
use crate::judge::history::{Act, How, Outcome, Record};
use crate::judge::wording::Wording;
use crate::rt::Rt;

/// Returns the host number of a client, which is far above those of the nodes.
pub(super) fn machine(client: u16) -> u16 {
    100 + client
}

pub(super) struct Client {
    rt: Rt,
    id: u16,
    /// Draws the operations, and remembers versions.
    mind: client::Client,
    wording: Wording,
    plan: Rc<Plan>,
    book: Rc<Book>,
    line: Line,
    node: u16,
}

impl Client {
    pub(super) fn new(rt: &Rt, id: u16, plan: &Rc<Plan>, book: &Rc<Book>) -> Client {
        let terms = plan.terms();
        Client {
            rt: rt.clone(),
            id,
            wording: terms.wording.clone(),
            mind: client::Client::new(id, plan.seed, terms),
            plan: Rc::clone(plan),
            book: Rc::clone(book),
            line: Line::new(rt),
            node: plan.asked(1),
        }
    }

    /// Sends all bursts of the plan.
    pub(super) async fn work(mut self) {
        for _ in 0..self.plan.bursts {
            if self.mind.rng.u8(..4) == 0 {
                self.node = self.mind.rng.u16(1..=self.plan.nodes);
            }
            self.node = self.book.asked(&self.plan, self.node);
            let count = self.mind.rng.usize(1..=self.plan.burst_max);
            let burst: Vec<Asking> = (0..count).map(|_| self.draw()).collect();
            if !self.carry_out(self.node, &burst).await {
                // After a failure, the client backs off as a real one would.
                let pause_ms = self.mind.rng.u64(1..500);
                self.rest(Duration::from_millis(pause_ms)).await;
            }
            let think_us = self.mind.rng.u64(1..=self.plan.think_ms_max * 1_000);
            self.rest(Duration::from_micros(think_us)).await;
        }
        self.line.hang_up();
        self.book.busy.set(self.book.busy.get() - 1);
    }

    /// Sends requests only to nodes that report themselves ready, until the rolling restart is over.
    pub(super) async fn follow_ready(mut self) {
        while self.book.rolling.get() {
            self.node = self.mind.rng.u16(1..=self.plan.nodes);
            if is_ready(&mut self.line, self.node).await {
                let asking = self.draw();
                self.carry_out(self.node, &[asking]).await;
            }
            let think_us = self.mind.rng.u64(1..=self.plan.think_ms_max * 1_000);
            self.rest(Duration::from_micros(think_us)).await;
        }
        self.line.hang_up();
        self.book.busy.set(self.book.busy.get() - 1);
    }

    pub(super) async fn rest(&self, pause: Duration) {
        self.rt.sleep(pause).await;
    }

    fn draw(&mut self) -> Asking {
        let (plan, book) = (&self.plan, &self.book);
        let new_value = || book.next_value();
        self.mind.next(&plan.odds, 0..plan.keys, new_value)
    }

    /// Sends a burst and records the results. Returns true if every request succeeded.
    pub(super) async fn carry_out(&mut self, node: u16, burst: &[Asking]) -> bool {
        let requests: Vec<Vec<u8>> = burst
            .iter()
            .map(|asking| asking.request(&self.wording).bytes("node"))
            .collect();
        let invoke = self.rt.now();
        // The timeout is longer than the node's own, so that its response is not missed.
        let patience = self.plan.timeout * 2 + Duration::from_secs(1);
        let replies = self.line.ask(node, &requests, patience).await;
        let mut well = true;
        for (asking, (reply, complete)) in burst.iter().zip(replies) {
            match self.note(asking, invoke, complete, &reply) {
                Ok(done) => well &= done,
                Err(what) => {
                    let reply = reply.show();
                    let text = format!("node {node}, {asking:?}: {what}: {reply}");
                    self.book.broken(text);
                }
            }
        }
        well
    }

    /// Records a reply. Returns true if the request succeeded.
    fn note(
        &mut self,
        asking: &Asking,
        invoke: Instant,
        complete: Instant,
        reply: &Reply,
    ) -> Result<bool, String> {
        let records = self.mind.note(asking, invoke, complete, reply)?;
        self.count(asking, reply, &records);
        let done = matches!(
            reply,
            Reply::Answer {
                status: 200 | 404,
                ..
            }
        );
        if !done {
            let text = format!("client {} {asking:?}: {}", self.id, reply.show());
            self.book.step(complete, &text);
        }
        if !done && self.plan.faults.are_none() {
            return Err("refused although nothing is wrong".to_owned());
        }
        for record in records {
            self.book.record(record);
        }
        Ok(done)
    }

    fn count(&self, asking: &Asking, reply: &Reply, records: &[Record]) {
        let changes = records.len() as u64;
        self.book.count(|sums| {
            if let Reply::Answer { status: 507, .. } = reply {
                sums.full += 1;
            }
            // The last item of a batch is never overwritten by another, so its outcome is that of the whole batch.
            match records.last().map(|record| &record.act) {
                None if asking.ask.is_write() => {}
                None => sums.unread += 1,
                Some(Act::Write { outcome, .. }) => match outcome {
                    Outcome::Acked(_) => sums.acked += changes,
                    Outcome::NotApplied => sums.not_applied += changes,
                    Outcome::Unknown => sums.unknown += changes,
                },
                Some(Act::Read { how, .. }) => match how {
                    How::Healed => sums.healed += 1,
                    How::Scan => sums.scans += 1,
                    How::Get | How::Last => sums.gets += 1,
                },
            }
        });
    }
}
