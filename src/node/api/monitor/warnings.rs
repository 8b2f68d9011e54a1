//! Log lines that clients can cause at any rate. Each kind gets one line a second, with a count of the others.

use crate::base::time::Instant;
use crate::node::shared::logging::Logger;
use crate::rt::log::throttle::{THROTTLE_INTERVAL, Throttle};

/// One core's end of one kind of warning.
pub(super) struct Warnings {
    /// The name of the kind, in the plural.
    kind: &'static str,
    throttle: Throttle,
    log: fn(&Logger, &str),
    /// When the omitted warnings get a line of their own, because no further warning has reported them.
    pub summary_at: Option<Instant>,
}

impl Warnings {
    pub(super) fn new(kind: &'static str, throttle: Throttle) -> Warnings {
        Warnings { kind, throttle, log: Logger::warn, summary_at: None }
    }

    pub(super) fn at_info_level(self) -> Warnings {
        Warnings { log: Logger::info, ..self }
    }

    pub(super) fn warn(&mut self, logger: &Logger, now: Instant, line: impl FnOnce() -> String) {
        match self.throttle.admit(now) {
            Some(0) => (self.log)(logger, &line()),
            Some(omitted) => (self.log)(logger, &format!("{}; {omitted} more since the last such line", line())),
            // The margin covers another core that has logged with a slightly later time.
            None => self.summary_at = Some(now + THROTTLE_INTERVAL + THROTTLE_INTERVAL / 4),
        }
    }

    pub(super) fn on_timer(&mut self, logger: &Logger, now: Instant) {
        if self.summary_at.take_if(|at| *at <= now).is_some()
            && let Some(omitted) = self.throttle.take_omitted(now)
        {
            (self.log)(logger, &format!("{}: {omitted} more since the last such line", self.kind));
        }
    }
}
