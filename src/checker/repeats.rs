//! Pure. Checks that all attempts of a write with one `Idempotency-Key` get one answer.
//!
//! The write enters its history as one call with that answer, so the history shows whether it has had only one effect.

use super::response::Reply;
use crate::base::limits::RECEIPT_MARGIN;
use crate::base::time::millis;

/// One attempt. Its times are true wall times.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub node: u16,
    pub sent_ms: u64,
    pub ended_ms: u64,
    pub reply: Reply,
}

impl Attempt {
    /// True if the reply tells what has become of the write.
    pub(crate) fn is_answered(&self) -> bool {
        matches!(self.reply, Reply::Answer { status: 200 | 404 | 409 | 412, .. })
    }

    pub(crate) fn is_too_late(&self) -> bool {
        matches!(self.reply, Reply::Answer { status: 410, .. })
    }

    fn show(&self) -> String {
        format!("[{}..{} ms at node {}: {}]", self.sent_ms, self.ended_ms, self.node, self.reply.show())
    }
}

/// Checks the attempts of one write, given its `X-KV-Until` and the most by which a clock is wrong.
pub(crate) fn check(attempts: &[Attempt], until_ms: Option<u64>, skew_ms: u64) -> Result<(), String> {
    let until_ms = until_ms.unwrap_or(u64::MAX - millis(RECEIPT_MARGIN));
    let is_late_everywhere = |attempt: &Attempt| attempt.sent_ms.saturating_sub(skew_ms) > until_ms;
    let answered = attempts.iter().find(|attempt| attempt.is_answered());
    for attempt in attempts {
        match &attempt.reply {
            Reply::Answer { status: 500.., .. } | Reply::Lost | Reply::Unasked => {}
            _ if attempt.is_too_late() && attempt.ended_ms + skew_ms > until_ms => {}
            _ if attempt.is_answered() => {}
            // A node on a new disk may not have met every member yet.
            reply if reply.error_code().as_deref() == Some("no_receipts") => {}
            _ => return Err(format!("an attempt got an impossible reply: {}", attempt.show())),
        }
        let Some(answered) = answered else {
            continue;
        };
        let finds_receipt =
            is_late_everywhere(attempt) && attempt.ended_ms + skew_ms < until_ms + millis(RECEIPT_MARGIN);
        if attempt.is_answered() && attempt.reply != answered.reply || attempt.is_too_late() && finds_receipt {
            return Err(format!("two attempts got different answers: {} and {}", answered.show(), attempt.show()));
        }
    }
    match answered {
        Some(answered) if attempts.iter().all(is_late_everywhere) => {
            Err(format!("an attempt after {until_ms} ms was evaluated: {}", answered.show()))
        }
        _ => Ok(()),
    }
}
