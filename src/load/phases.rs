//! Pure. Splits request latency into phases, as in the "Details" block of the `hey` load generator.
//!
//! ```text
//! sent ── Connect ── begun ── Write ── written ── Wait ── first byte ── Read ── last byte
//!         only if the request had to wait for a new connection
//! ```

use std::time::Duration;

use crate::base::time::Instant;

/// A part of a request's time. The order is that of the reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Opening the connection.
    Connect,
    Write,
    /// From the last byte of the request to the first of the response.
    Wait,
    Read,
}

impl Phase {
    pub(crate) const ALL: [Phase; 4] = [Phase::Connect, Phase::Write, Phase::Wait, Phase::Read];
}

/// The times at which the phases of one request ended. A phase without a timestamp counts as zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PhaseTimes {
    /// The request was given to an open connection.
    pub begun: Option<Instant>,
    pub written: Option<Instant>,
    /// When the first byte of the response arrived.
    pub heard: Option<Instant>,
}

impl PhaseTimes {
    fn took(self, sent: Instant, ended: Instant) -> [Duration; Phase::ALL.len()] {
        let begun = self.begun.unwrap_or(sent);
        let written = self.written.unwrap_or(begun);
        let heard = self.heard.unwrap_or(ended);
        [begun - sent, written - begun, heard - written, ended - heard]
    }
}

/// How long a phase took, over all requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub average: Duration,
    pub least: Duration,
    pub most: Duration,
}

/// The phase durations of all answered requests of an interval. These are sums instead of histograms, because they are
/// updated for every request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Phases {
    requests: u64,
    sums: [Duration; Phase::ALL.len()],
    least: [Duration; Phase::ALL.len()],
    most: [Duration; Phase::ALL.len()],
}

impl Phases {
    /// Counts a request that was sent and answered at these times.
    pub(crate) fn add(&mut self, sent: Instant, marks: PhaseTimes, ended: Instant) {
        let took = marks.took(sent, ended);
        self.merge(&Phases { requests: 1, sums: took, least: took, most: took });
    }

    pub(crate) fn merge(&mut self, other: &Phases) {
        if self.requests == 0 {
            *self = *other;
        } else if other.requests > 0 {
            self.requests += other.requests;
            for at in 0..Phase::ALL.len() {
                self.sums[at] += other.sums[at];
                self.least[at] = self.least[at].min(other.least[at]);
                self.most[at] = self.most[at].max(other.most[at]);
            }
        }
    }

    /// Returns the durations of a phase, or `None` if no request was answered.
    #[must_use]
    pub(crate) fn span(&self, phase: Phase) -> Option<Span> {
        let at = phase as usize;
        (self.requests > 0).then(|| Span {
            average: self.sums[at].div_f64(self.requests as f64),
            least: self.least[at],
            most: self.most[at],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phases_add_up_to_the_request_latency() {
        let marks = PhaseTimes { begun: Some(Instant(300)), written: Some(Instant(310)), heard: Some(Instant(900)) };
        let mut phases = Phases::default();
        assert_eq!(phases.span(Phase::Wait), None);
        phases.add(Instant(100), marks, Instant(1_000));
        // On a connection that was open, and written at once.
        phases.add(Instant(0), PhaseTimes::default(), Instant(50));
        let mut all = Phases::default();
        all.merge(&phases);
        all.merge(&Phases::default());
        let spans = Phase::ALL.map(|phase| {
            let span = all.span(phase).expect("answered");
            [span.average, span.least, span.most].map(|of| of.as_nanos())
        });
        assert_eq!(spans, [[100, 0, 200], [5, 0, 10], [320, 50, 590], [50, 0, 100]]);
    }
}
