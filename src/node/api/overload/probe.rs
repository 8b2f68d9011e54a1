//! Pure. Finds out whether the clients of a limit have become patient.
//!
//! Under a limit, no request waits long enough to be given up. So a *probe* now and then delays one refusal beyond the
//! timeout, and sees whether its client leaves.

use std::time::Duration;

use crate::base::time::Instant;
use crate::rt::net::Token;

/// A client is patient if it has waited for this many times the timeout of the others.
pub(super) const PATIENT_FACTOR: f64 = 1.5;
/// The time from a sign that clients still give up to the next probe.
const INTERVAL: Duration = Duration::from_secs(1);
/// The clients are patient if those of this many probes in a row have stayed.
const STAYED_MIN: u8 = 2;

/// The probes of one limit.
pub(super) struct Probes {
    /// The connection whose refusal is held back.
    held: Option<Token>,
    /// When that refusal is sent or, without one, when the next probe may begin.
    due_at: Instant,
    stayed: u8,
}

impl Probes {
    pub(super) fn new(now: Instant) -> Probes {
        Probes { held: None, due_at: now + INTERVAL, stayed: 0 }
    }

    pub(super) fn held(&self) -> Option<Token> {
        self.held
    }

    /// Returns true if the refusal on this connection becomes a probe.
    pub(super) fn try_begin(&mut self, now: Instant, connection: Token, timeout: Duration) -> bool {
        let is_due = self.held.is_none() && self.due_at <= now;
        if is_due {
            self.held = Some(connection);
            self.due_at = now + timeout.mul_f64(PATIENT_FACTOR);
        }
        is_due
    }

    pub(super) fn on_client_left(&mut self, now: Instant, connection: Token) {
        if self.held == Some(connection) {
            *self = Probes::new(now);
        }
    }

    /// Ends a probe whose client has stayed long enough, and returns its connection.
    pub(super) fn take_ended(&mut self, now: Instant) -> Option<Token> {
        let ended = self.held.take_if(|_| self.due_at <= now);
        self.stayed += u8::from(ended.is_some());
        ended
    }

    pub(super) fn are_clients_patient(&self) -> bool {
        self.stayed >= STAYED_MIN
    }
}
