//! Checks what the clients of one seed have seen, and counts the excuses.

use std::time::Duration;

use super::plan::{Cause, Kind, Silence, ms};
use super::testbed::Testbed;
use crate::checker::response::Reply;
use crate::sim::rush::Exchange;

/// The time from the beginning of a silence after which every request must succeed.
const NOTICE_TIME: Duration = Duration::from_millis(300);
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// The longest time of a read or plain write that waits for one hedge.
const HEDGED_TIME: Duration = Duration::from_millis(300);
/// How long a transaction of the silent member may hold up the requests for its key.
const LOCKED_TIME: Duration = Duration::from_secs(3);

/// The requests of some seeds. All but those that are `required` have an excuse, and have failed or been late.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub required: usize,
    pub longest_required: Duration,
    /// They were in progress in the first 0.3 s of a silence.
    pub excused_early: usize,
    /// Their key was locked by a transaction of the silent member.
    pub excused_locked: usize,
    /// The longest time from the beginning of a silence until such a key was served again.
    pub longest_lock: Duration,
    /// Increments that were `unknown` among unequal distances, which make nodes change their proposers.
    pub excused_distance: usize,
    /// They have waited for the popular key while five members, or distant ones, took turns with their transactions.
    pub excused_turns: usize,
}

/// One request. Its times are counted from the first request.
#[derive(Debug)]
struct Call {
    kind: Kind,
    member: u16,
    sent: Duration,
    ended: Duration,
    /// The status and the body.
    response: String,
}

impl Call {
    fn of(testbed: &Testbed, exchange: &Exchange) -> Call {
        let (reply, at) = &exchange.replies[0];
        Call {
            kind: testbed.plan.kind_of(exchange.number),
            member: (exchange.number % u64::from(testbed.plan.members())) as u16,
            sent: exchange.sent_at.since(testbed.began),
            ended: at.since(testbed.began),
            response: match reply {
                Reply::Answer { status, body, .. } => format!("{status} {}", String::from_utf8_lossy(body).trim()),
                other => format!("{other:?}"),
            },
        }
    }

    fn has_succeeded(&self) -> bool {
        self.response.starts_with("200")
    }

    fn is_unknown(&self) -> bool {
        let is_refusal = self.response.contains("not_applied") || self.response.contains("nothing was done");
        let is_read = matches!(self.kind, Kind::Get | Kind::Scan | Kind::GetCounter | Kind::GetOrders);
        !self.has_succeeded() && !is_refusal && !is_read
    }

    fn is_plain(&self) -> bool {
        matches!(self.kind, Kind::Get | Kind::Put)
    }

    fn is_in_time(&self) -> bool {
        self.ended - self.sent <= if self.is_plain() { HEDGED_TIME } else { ANSWER_TIME }
    }

    fn overlaps(&self, from: Duration, until: Duration) -> bool {
        self.sent < until && from < self.ended
    }
}

/// Returns the times from which a transaction of the silent member may have left the popular key locked. A lock that is
/// sent just after a cut arrives at its end.
fn possible_locks(silence: &Silence, calls: &[Call]) -> Vec<(u16, Duration)> {
    let mut orders = calls.iter().filter(|call| call.kind == Kind::Order && call.member == silence.member);
    let (member, from) = (silence.member, silence.from);
    match silence.cause {
        Cause::Frozen if orders.any(|call| call.overlaps(from, from)) => vec![(member, from)],
        Cause::CutOff if orders.any(|call| call.overlaps(from, from + NOTICE_TIME)) => {
            vec![(member, from), (member, silence.until)]
        }
        _ => Vec::new(),
    }
}

/// Adds the requests of a run to the totals, and returns its violations.
pub(super) fn judge(testbed: &Testbed, exchanges: &[Exchange], totals: &mut Totals) -> Result<(), String> {
    let calls: Vec<Call> = exchanges.iter().map(|exchange| Call::of(testbed, exchange)).collect();
    check_total(testbed, &calls, Kind::Increment, "counter")?;
    check_total(testbed, &calls, Kind::Order, "orders")?;
    let silences = &testbed.plan.silences;
    let locks: Vec<_> = silences.iter().flat_map(|silence| possible_locks(silence, &calls)).collect();
    let mut violations = Vec::new();
    for call in &calls {
        let mut own = silences.iter().filter(|silence| silence.member == call.member);
        if own.any(|silence| call.overlaps(silence.from, silence.healthy_at())) {
            continue;
        }
        let is_early = silences.iter().any(|silence| call.overlaps(silence.from, silence.from + NOTICE_TIME));
        let needs_orders = matches!(call.kind, Kind::Order | Kind::GetOrders);
        let lock = locks.iter().find(|(_, from)| needs_orders && call.overlaps(*from, *from + LOCKED_TIME));
        if call.has_succeeded() && call.is_in_time() {
            totals.required += 1;
            if !is_early && lock.is_none() {
                totals.longest_required = totals.longest_required.max(call.ended - call.sent);
            }
        } else if is_early && !call.is_plain() {
            totals.excused_early += 1;
        } else if lock.is_some() && !call.is_unknown() {
            totals.excused_locked += 1;
        } else if call.kind == Kind::Increment && call.is_unknown() && !testbed.plan.has_equal_distances() {
            totals.excused_distance += 1;
        } else if needs_orders && testbed.plan.has_long_turns() && !call.is_unknown() {
            totals.excused_turns += 1;
        } else {
            violations.push(format!("{call:?}"));
        }
    }
    let longest_lock = locks.iter().filter_map(|lock| lock_time(*lock, &calls)).max().unwrap_or_default();
    totals.longest_lock = totals.longest_lock.max(longest_lock);
    if longest_lock > LOCKED_TIME && testbed.plan.has_long_turns() {
        totals.excused_turns += 1;
    } else if longest_lock > LOCKED_TIME {
        violations.push(format!("the popular key has stayed locked for {longest_lock:?}"));
    }
    if violations.is_empty() {
        return Ok(());
    }
    Err(format!("{} violations, first\n  {}", violations.len(), violations[..violations.len().min(4)].join("\n  ")))
}

/// Returns the time from `from` to the first success of a later request for the popular key, if any was sent to
/// another member in the first second.
fn lock_time((member, from): (u16, Duration), calls: &[Call]) -> Option<Duration> {
    let later = calls.iter().filter(|call| matches!(call.kind, Kind::Order | Kind::GetOrders) && call.sent > from);
    let served = later.filter(|call| call.member != member && call.sent < from + ms(1000) && call.has_succeeded());
    served.map(|call| call.ended - from).min()
}

/// Checks that a popular key has counted each success once, and no write that was reported as not applied.
fn check_total(testbed: &Testbed, calls: &[Call], kind: Kind, name: &str) -> Result<(), String> {
    let writes = calls.iter().filter(|call| call.kind == kind);
    let least = writes.clone().filter(|call| call.has_succeeded()).count();
    let most = least + writes.filter(|call| call.is_unknown()).count();
    let total = testbed.total(name)?;
    if (least..=most).contains(&total) { Ok(()) } else { Err(format!("{name} is {total}, not {least} to {most}")) }
}
