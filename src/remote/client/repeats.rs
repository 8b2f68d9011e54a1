//! Sends a write with an idempotency key. The nodes apply at most one of its attempts, and give all the same answer.

use std::time::Duration;

use super::{Client, Error, Kind, RequestKind};
use crate::http::fields::UNTIL_FIELD;
use crate::remote::Request;
use crate::remote::connection::{ClientError, Response};
use crate::rt::linux::random_u64;
use crate::rt::threaded::wall_ms;

/// A node refuses an `X-KV-Until` that is over a day ahead. This leaves a minute for the differences between clocks.
const UNTIL_MAX: Duration = Duration::from_secs(24 * 3600 - 60);

/// The errors with which a write's idempotency key is refused while a member runs 0.18.0.
const NO_RECEIPT_CODES: [&str; 3] = ["no_receipts", "unknown_header", "bad_condition"];

/// The header field `Date` has whole seconds.
pub(crate) const DATE_RESOLUTION_MS: u64 = 1000;

/// Which writes leave a receipt, so that they can be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Receipts {
    /// Increments, transactions and conditional writes get a random idempotency key.
    RandomKeys,
    /// All writes get this key, which protects them for a day.
    OwnKey(String),
    Off,
}

impl Client {
    pub(crate) fn set_receipts(&mut self, receipts: Receipts) {
        self.receipts = receipts;
    }

    /// Sends a write, and repeats it if it gets an idempotency key. A plain put or deletion gets no random one.
    pub(super) fn call_write(&mut self, request: Request, is_plain: bool) -> Result<Response, Error> {
        let (key, duration, own_key) = match &self.receipts {
            Receipts::OwnKey(key) => (key.clone(), UNTIL_MAX, Some(key.clone())),
            // The first attempt may last for one timeout, and the retries for another.
            Receipts::RandomKeys if !is_plain => {
                (format!("{:016x}{:016x}", random_u64(), random_u64()), 2 * self.options.timeout, None)
            }
            Receipts::RandomKeys | Receipts::Off => return self.call(request, RequestKind::Write),
        };
        match self.call(request.clone().with("Idempotency-Key", Some(&key)), RequestKind::RepeatableWrite(duration)) {
            // A member runs a release without receipts, so the write must not be repeated.
            Err(error) if error.kind == Kind::NotDone && NO_RECEIPT_CODES.contains(&error.code()) => {
                self.call(request.with("Idempotency-Key", own_key.as_deref()), RequestKind::Write)
            }
            outcome => outcome,
        }
    }

    /// Sets the request's `X-KV-Until` to `duration` from now, by the clock of the node that has answered last.
    pub(super) fn limit_time(&mut self, request: &mut Request, duration: Duration) -> Result<(), Error> {
        if self.last_fields().received_at.is_none() {
            let nodes = self.nodes_from_current();
            self.probe(&mut nodes.clone()).map_err(|error| {
                Error::no_answer(ClientError { sent: false, error }, RequestKind::Read, &nodes.join(", "))
            })?;
        }
        let fields = self.last_fields();
        let now_ms = match fields.date_ms.zip(fields.received_at) {
            Some((date_ms, at)) => date_ms + DATE_RESOLUTION_MS + (self.clock.now() - at).as_millis() as u64,
            // A proxy has removed `Date`.
            None => wall_ms(),
        };
        request.fields.retain(|(name, _)| *name != UNTIL_FIELD);
        request.fields.push((UNTIL_FIELD, (now_ms + duration.as_millis() as u64).to_string()));
        Ok(())
    }
}
