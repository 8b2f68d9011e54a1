//! The transactions that wait for a popular key, on the core that owns it. A task takes them from their queue in
//! groups, makes one attempt for each group, and answers, requeues or releases its members.

use std::collections::VecDeque;
use std::time::Duration;

use super::attempts::group::Fate;
use super::group_wait::{GroupTime, GroupTimes};
use super::record_pool::RecordSlot;
use super::registers::{RETRY_PAUSE, Registers};
use super::retries::Transaction;
use crate::base::bugs::{self, Bug};
use crate::base::condition::proposal::Needed;
use crate::base::condition::transaction::{Declined, Item, TransactionResult};
use crate::base::limits::TRANSACTION_HOLD_WAIT_MAX;
use crate::base::time::Instant;
use crate::cluster::transaction::group::pack;
use crate::node::coordinator::Coordinator;
use crate::node::core::Core;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{Reply, TransactionReply, TransactionRequest};
use crate::node::shared::failure::Failure;
use crate::node::shared::task::Oneshot;

/// After a group, its queue waits for the next transactions of the clients that it has answered. They would otherwise
/// split into two halves that take turns. It waits for at most this share of the group's time, and `GATHER_WAIT_MAX`.
const GATHER_WAIT_DIVISOR: u32 = 6;
const GATHER_WAIT_MAX: Duration = Duration::from_millis(10);

/// What the transactions of one queue have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QueueId {
    /// The fingerprints of the popular keys that they write.
    keys: Vec<u64>,
    needed: Needed,
    /// A full disk accepts only the others.
    adds_data: bool,
    /// True if all their keys lie together, so that their record must lie there too.
    is_in_key_group: bool,
}

/// It exists for as long as its task runs.
#[derive(Default)]
pub(super) struct Queue {
    /// In order of arrival.
    waiting: VecDeque<Member>,
    /// The length for which the task waits, and the signal that it is reached.
    awaited: Option<(usize, Oneshot<()>)>,
    /// Why the last group has failed, if it has.
    failure: Option<Failure>,
    /// When the last group was taken.
    advanced_at: Instant,
    times: GroupTimes,
}

struct Member {
    transaction: Transaction,
    reply_to: ReplyTo,
}

/// What the task of a queue does next.
enum Next {
    /// An attempt for these members, whose keys are the items of the transaction.
    Attempt(Box<Transaction>, Vec<Member>),
    AwaitBackup,
    End,
}

impl Coordinator {
    /// Queues a transaction on the core that owns the first of its `popular` keys. The result is delivered as a reply.
    pub(crate) fn queue_transaction(
        &mut self,
        core: &mut Core,
        reply_to: ReplyTo,
        request: TransactionRequest,
        popular: Vec<u64>,
    ) {
        let transaction = Transaction::new(core, request);
        if transaction.would_hold_up_group(popular[0]) {
            return self.release_member(core, Member { transaction, reply_to }, Failure::Contended);
        }
        let id = QueueId {
            keys: popular,
            needed: transaction.needed,
            adds_data: transaction.items.iter().any(Item::adds_data),
            is_in_key_group: transaction.key_group.is_some(),
        };
        let member = Member { transaction, reply_to };
        let Some(queue) = self.transactions.queues.get_mut(&id) else {
            self.transactions.queues.entry(id.clone()).or_default().waiting.push_back(member);
            return self
                .transactions
                .registers
                .spawn(async move |registers| serve(registers, &id).await, |_, _, ()| {});
        };
        queue.waiting.push_back(member);
        if let Some((_, signal)) = queue.awaited.take_if(|(length, _)| queue.waiting.len() >= *length) {
            signal.set(());
        }
        for key in id.keys {
            self.announce_popular_key(core, key);
        }
    }

    fn queue(&mut self, id: &QueueId) -> &mut Queue {
        self.transactions.queues.get_mut(id).expect("only its task removes a queue")
    }

    /// Takes the first transactions that fit into a group. Removes the queue if it is empty.
    fn take_group(&mut self, core: &mut Core, id: &QueueId) -> Next {
        let is_held = self.transactions.is_held() && !core.shards.rt.stop().is_raised();
        self.fail_overdue(core, id, is_held);
        let waiting = &mut self.queue(id).waiting;
        if waiting.is_empty() {
            self.transactions.queues.remove(id);
            return Next::End;
        }
        if is_held {
            return Next::AwaitBackup;
        }
        let (count, items) = pack(waiting.iter().map(|member| &member.transaction.items[..]));
        let mut members: Vec<Member> = waiting.drain(..count).collect();
        let now = core.now();
        let advanced_at = std::mem::replace(&mut self.queue(id).advanced_at, now);
        let transactions = members.iter_mut().map(|member| &mut member.transaction);
        let merged = Transaction::merge(core, &mut self.transactions.records, items, transactions, advanced_at);
        Next::Attempt(Box::new(merged), members)
    }

    /// Ends the waiting transactions whose client has left, or whose time is up. The wait for a backup has a limit of
    /// its own.
    fn fail_overdue(&mut self, core: &mut Core, id: &QueueId, is_held: bool) {
        let now = core.now();
        let queue = self.queue(id);
        let why = queue.failure.unwrap_or(Failure::Contended);
        let mut waiting = std::mem::take(&mut queue.waiting);
        waiting.retain_mut(|Member { transaction, reply_to }| {
            if is_held {
                transaction.began = now;
            }
            let is_held_too_long = is_held && now.since(transaction.arrived) >= TRANSACTION_HOLD_WAIT_MAX;
            let failure = if transaction.is_cancelled() || is_held_too_long {
                Failure::Busy
            } else if !self.transactions.registers.may_retry(Failure::Contended, now.since(transaction.began)) {
                why
            } else {
                return true;
            };
            self.reply_from_queue(core, *reply_to, Err(failure), None);
            false
        });
        self.queue(id).waiting = waiting;
    }

    /// Acts on the fates of a group's members. Returns a signal if it is worth waiting for further transactions.
    fn end_group(
        &mut self,
        core: &mut Core,
        id: &QueueId,
        members: Vec<Member>,
        fates: Vec<Fate>,
    ) -> Option<Oneshot<()>> {
        let mut again = Vec::new();
        let mut answered = 0;
        let failure = shared_failure(&fates);
        let group_wait = self.transactions.queues[id].times.group_wait(core.replicas().base_round_trips());
        for (mut member, fate) in members.into_iter().zip(fates) {
            match fate {
                Fate::Answered(result) => {
                    answered += 1;
                    self.answer_member(core, member, result, group_wait);
                }
                Fate::Again(why) => {
                    member.transaction.count_failure(why);
                    if member.transaction.may_join_group(&self.transactions.registers) {
                        again.push(member);
                    } else {
                        self.release_member(core, member, why);
                    }
                }
                Fate::Alone(why) => self.release_member(core, member, why),
            }
        }
        let queue = self.queue(id);
        queue.failure = failure;
        again.into_iter().rev().for_each(|member| queue.waiting.push_front(member));
        let length = queue.waiting.len() + answered;
        let (fitting, _) = pack(queue.waiting.iter().map(|member| &member.transaction.items[..]));
        let is_worth_waiting = answered > 0 && length > 1 && fitting == queue.waiting.len();
        queue.awaited = is_worth_waiting.then(|| (length, Oneshot::new()));
        queue.awaited.as_ref().map(|(_, signal)| signal.clone())
    }

    fn answer_member(
        &mut self,
        core: &mut Core,
        member: Member,
        mut result: Result<TransactionResult, Failure>,
        group_wait: Option<Duration>,
    ) {
        if let Ok(Err(Declined::Rejected { all, .. })) = &mut result
            && !member.transaction.lists_rejections
        {
            all.clear();
        }
        self.reply_from_queue(core, member.reply_to, result, group_wait);
    }

    fn reply_from_queue(
        &mut self,
        core: &mut Core,
        to: ReplyTo,
        result: Result<TransactionResult, Failure>,
        group_wait: Option<Duration>,
    ) {
        self.reply(core, to, Reply::Transaction(Box::new(TransactionReply { result, group_wait })));
    }

    /// Lets a transaction go on alone, or fail with `why` if its time is up.
    fn release_member(&mut self, core: &mut Core, member: Member, why: Failure) {
        if !self.transactions.registers.may_retry(Failure::Contended, core.now().since(member.transaction.began)) {
            return self.reply_from_queue(core, member.reply_to, Err(why), None);
        }
        let Member { transaction, reply_to } = member;
        self.run_alone(core, transaction, move |coordinator, core, result| {
            coordinator.reply_from_queue(core, reply_to, result, None)
        });
    }
}

/// Makes attempts for the groups of a queue, until it is empty.
async fn serve(registers: &Registers, id: &QueueId) {
    loop {
        let queue = id.clone();
        match registers.call(move |coordinator, core| coordinator.take_group(core, &queue)).await {
            Next::Attempt(merged, members) => run_group(registers, id, *merged, members).await,
            Next::AwaitBackup => registers.rt.sleep(RETRY_PAUSE).await,
            Next::End => return,
        }
    }
}

/// Makes the attempt for one group, and then waits until it is time for the next.
async fn run_group(registers: &Registers, id: &QueueId, mut merged: Transaction, mut members: Vec<Member>) {
    let rt = &registers.rt;
    let began = rt.now();
    let (fates, round, record) = attempt(registers, id, &mut merged, &mut members).await;
    let failure = shared_failure(&fates);
    let queue = id.clone();
    let time = round.map(|round| GroupTime { attempt: rt.now().since(began), round });
    let end = move |coordinator: &mut Coordinator, core: &mut Core| {
        if let Some(time) = time {
            coordinator.queue(&queue).times.add(time);
        }
        coordinator.transactions.records.put_back(record);
        coordinator.end_group(core, &queue, members, fates)
    };
    let signal = registers.call(end).await;
    if let Some(why) = failure {
        merged.back_off(registers, why).await;
    } else if let Some(signal) = signal {
        let wait = GATHER_WAIT_MAX.min(rt.now().since(began) / GATHER_WAIT_DIVISOR);
        signal.until(rt, rt.now() + wait).await;
    }
}

/// Returns the fates of the members, the time of a Paxos round, and the record key if it may be reused.
async fn attempt(
    registers: &Registers,
    id: &QueueId,
    merged: &mut Transaction,
    members: &mut Vec<Member>,
) -> (Vec<Fate>, Option<Duration>, Option<RecordSlot>) {
    let locks = (0..merged.items.len()).filter(|at| merged.items[*at].write.is_some()).collect();
    let mut attempt = merged.new_attempt(registers, locks).await;
    let validated = attempt.prepare_group(&items_of(members)).await;
    if bugs::is_active(Bug::GroupAdmitsLatecomers) {
        let queue = id.clone();
        members.extend(registers.call(move |coordinator, _| coordinator.queue(&queue).waiting.split_off(0)).await);
    }
    let fates = attempt.decide_group(validated, &items_of(members)).await;
    let round_time = attempt.round_time;
    // A client's next write must not race with the removal of the intents, which could undo it.
    let record = attempt.clean_up().await;
    for member in members {
        member.transaction.adopt_doubts(merged);
    }
    (fates, round_time, record)
}

fn items_of(members: &[Member]) -> Vec<&[Item]> {
    members.iter().map(|member| &member.transaction.items[..]).collect()
}

/// Returns why members must try again, if none has been answered.
fn shared_failure(fates: &[Fate]) -> Option<Failure> {
    let mut failure = None;
    for fate in fates {
        match fate {
            Fate::Answered(_) => return None,
            Fate::Again(why) => failure = Some(*why),
            Fate::Alone(_) => {}
        }
    }
    failure
}
