//! Sends a write as a client with an `Idempotency-Key` does: again through other nodes until it has an answer. Answers
//! get lost, and attempts are duplicated or arrive late.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::conditional_client::ConditionalClient;
use super::connection::Connection;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::base::bugs::{self, Bug};
use crate::base::limits::RECEIPT_MARGIN;
use crate::checker::encoding::Keys;
use crate::checker::repeats::{self, Attempt};
use crate::checker::response::Reply;
use crate::checker::transactions::call::{Action, Call, CallResult, Operation};
use crate::rt::sim::wall_ms_at;

/// The most attempts that a client makes itself.
const ATTEMPTS_MAX: usize = 5;
/// The interval at which a client looks for replies.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The source of one client's keys and faults.
pub(super) struct Repeater {
    rng: fastrand::Rng,
    /// One in this many writes is repeated after its receipt has expired, which takes a minute.
    pub very_late_one_in: u16,
}

/// One write with all its attempts. It is checked when the last of them has ended.
struct Write {
    request: Vec<u8>,
    description: String,
    until_ms: Option<u64>,
    attempts: RefCell<Vec<Attempt>>,
    /// The attempts in progress, and the client if it may start more.
    users: Cell<usize>,
}

/// True if all attempts of this request are promised one answer. A full disk may carry out deletions without a receipt.
pub(super) fn gets_receipt(plan: &Plan, operation: &Operation) -> bool {
    let only_deletes = operation.items().iter().all(|item| matches!(item.action, Action::Read | Action::Delete));
    operation.is_write() && !(only_deletes && plan.faults.full_disks)
}

impl Repeater {
    pub(super) fn new(id: u16, seed: u64) -> Repeater {
        Repeater { rng: fastrand::Rng::with_seed(seed ^ 0x6f6e_6365 ^ u64::from(id) << 32), very_late_one_in: 400 }
    }

    /// Sends a write, first through `node`. Returns the call as the application sees it, unless it was told that
    /// nothing was applied.
    pub(super) async fn execute(
        &mut self,
        client: &ConditionalClient,
        mut node: u16,
        operation: &Operation,
        keys: &Keys,
    ) -> Option<Call> {
        let rt = &client.rt;
        let invoke = rt.now();
        let write = Rc::new(self.draw_write(operation, keys, wall_ms_at(invoke)));
        let is_very_late = self.rng.u16(..self.very_late_one_in) == 0;
        // The client does not get the replies before this one.
        let mut first_heard = 0;
        let heard = |first_heard: usize| {
            let attempts = write.attempts.borrow();
            let mut heard = attempts[first_heard..].iter();
            heard.find(|attempt| attempt.is_answered() || attempt.is_too_late()).map(|attempt| attempt.reply.clone())
        };
        for number in 0..ATTEMPTS_MAX {
            start_attempt(client, &write, node, Duration::ZERO);
            let next_at = rt.now() + Duration::from_millis([0, 4, 300, 1500][self.rng.usize(..4)]);
            while rt.now() < next_at && heard(first_heard).is_none() {
                rt.sleep(POLL_INTERVAL).await;
            }
            if number == 0 && is_very_late {
                rt.sleep(RECEIPT_MARGIN + Duration::from_secs(5)).await;
                first_heard = write.attempts.borrow().len();
            } else if number + 1 < ATTEMPTS_MAX && self.rng.u8(..4) == 0 {
                first_heard = write.attempts.borrow().len();
            } else if heard(first_heard).is_some() {
                break;
            }
            // Attempts through one node can meet in a group.
            if self.rng.bool() {
                node = self.rng.u16(1..=client.plan.nodes);
            }
        }
        while write.users.get() > 1 && heard(first_heard).is_none() {
            rt.sleep(POLL_INTERVAL).await;
        }
        let reply = heard(first_heard);
        if self.rng.u8(..3) == 0 {
            let delay_ms_max = [10, 300, 4000][self.rng.usize(..3)];
            let delay = Duration::from_millis(self.rng.u64(..delay_ms_max));
            start_attempt(client, &write, self.rng.u16(1..=client.plan.nodes), delay);
        }
        write.release(&client.recorder, &client.plan);
        let result = match reply {
            Some(Reply::Answer { status: 410, .. }) if bugs::is_active(Bug::TooLateTakenForNotApplied) => return None,
            Some(Reply::Answer { status: 410, .. }) | None => CallResult::Unknown,
            Some(reply) => {
                let result = operation.result(keys, &reply);
                let report =
                    |what: &String| client.recorder.report_violation(format!("{operation}: {what}: {}", reply.show()));
                result.inspect_err(report).ok().flatten()?
            }
        };
        Some(Call { invoke, complete: rt.now(), operation: operation.clone(), result })
    }

    fn draw_write(&mut self, operation: &Operation, keys: &Keys, now_ms: u64) -> Write {
        // Without `X-KV-Until`, the false condition of a put or a deletion is not remembered.
        let needs_until = matches!(operation, Operation::Single(item)
            if item.condition.is_some() && !matches!(item.action, Action::Increment { .. }));
        let until_ms = match self.rng.u8(..32) {
            0 => Some(now_ms - 1000),
            1..3 => Some(now_ms + self.rng.u64(..100)),
            3..9 if !needs_until => None,
            _ => Some(now_ms + 3000),
        };
        let key = self.rng.u64(..).to_string();
        let mut request = operation.request(keys, "quorum");
        if !bugs::is_active(Bug::RepeatedWithoutKey) {
            let until = until_ms.map(|until_ms| until_ms.to_string());
            request = request.with("Idempotency-Key", Some(&key)).with("X-KV-Until", until.as_deref());
        }
        let description = format!("{operation}, X-KV-Until {until_ms:?}");
        Write {
            request: request.bytes("node"),
            description,
            until_ms,
            attempts: RefCell::default(),
            users: Cell::new(1),
        }
    }
}

/// Sends an attempt on a connection of its own, after `delay`.
fn start_attempt(client: &ConditionalClient, write: &Rc<Write>, node: u16, delay: Duration) {
    let rt = client.rt.clone();
    let plan = Rc::clone(&client.plan);
    let recorder = Rc::clone(&client.recorder);
    let write = Rc::clone(write);
    write.users.update(|users| users + 1);
    recorder.busy.update(|busy| busy + 1);
    client.rt.spawn(async move {
        if !delay.is_zero() {
            rt.sleep(delay).await;
        }
        let sent_ms = wall_ms_at(rt.now());
        let mut connection = Connection::new(&rt);
        let timeout = plan.timeout * 2 + Duration::from_secs(1);
        let (reply, ended) = connection.send(node, std::slice::from_ref(&write.request), timeout).await.remove(0);
        connection.close();
        write.attempts.borrow_mut().push(Attempt { node, sent_ms, ended_ms: wall_ms_at(ended), reply });
        write.release(&recorder, &plan);
        recorder.busy.update(|busy| busy - 1);
    });
}

impl Write {
    fn release(&self, recorder: &Recorder, plan: &Plan) {
        self.users.update(|users| users - 1);
        if self.users.get() > 0 {
            return;
        }
        let attempts = self.attempts.borrow();
        let skew_ms = plan.clocks().expect("receipts need clocks that roughly agree").skew_ms;
        if let Err(text) = repeats::check(&attempts, self.until_ms, skew_ms) {
            recorder.report_violation(format!("{}: {text}", self.description));
        }
        let answers = attempts.iter().filter(|attempt| attempt.is_answered()).count();
        recorder.count(|counts| counts.deduplicated += u64::from(answers > 1));
    }
}
