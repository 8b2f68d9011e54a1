//! Pure. The state of the disk scheduler that the cores share.

use std::time::Duration;

use super::latency::{DiskLatency, Observations, Saturation, Window};
use super::limit::{Estimator, RATE_MAX};
use super::order::{DiskOrder, Limit, Priority, Ticket, UNIT_BYTES, units};
use super::probe::{Probe, Turn};
use super::space_demand::SpaceDemand;
use super::{DiskSettings, IoClass};
use crate::base::time::Instant;

/// A core reports its observations at this interval, for as long as transfers end.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_millis(4);
/// Longer sleeps are less precise.
const SLEEP_MAX: Duration = Duration::from_millis(9);

#[derive(Debug, Default)]
pub(super) struct DiskState {
    settings: DiskSettings,
    latency: DiskLatency,
    estimator: Estimator,
    order: DiskOrder,
    probe: Probe,
    /// True if an estimated limit has held transfers back in the last window, so that a queue may begin at any time.
    has_held: bool,
    pub(super) space_demand: SpaceDemand,
}

impl DiskState {
    pub(super) fn configure(&mut self, settings: DiskSettings) {
        self.settings = settings;
    }

    pub(super) fn limit(&self) -> Option<Limit> {
        let Some(limits) = self.settings.limits else {
            return self.estimator.limit();
        };
        let units_per_second = limits.operations_per_second.min(limits.bytes_per_second / UNIT_BYTES as u64);
        (units_per_second as f64 <= RATE_MAX).then_some(Limit::Stated(limits))
    }

    pub(super) fn saturation(&self, now: Instant) -> Option<Saturation> {
        self.latency.saturation(now)
    }

    pub(super) fn is_slow(&self) -> bool {
        self.limit().is_some() || self.latency.is_remote()
    }

    /// Returns true if a transfer may have to wait, for a limit or for a probe.
    pub(super) fn may_hold(&self, now: Instant) -> bool {
        self.limit().is_some() || self.probe.is_running(now)
    }

    /// Tells a transfer that the limit has admitted what to do about the probe.
    pub(super) fn probe_turn(&mut self, now: Instant, class: IoClass) -> Turn {
        self.probe.turn(now, class)
    }

    /// Learns from a transfer that has had the disk to itself.
    pub(super) fn on_measured(&mut self, class: IoClass, bytes: usize, latency: Duration) {
        let latency = latency.div_f64(units(bytes));
        if let Some(usual) = self.probe.on_measured(latency, self.latency.is_late(class, latency)) {
            self.latency.set_usual(class, usual);
        }
    }

    /// Records the arrival of a transfer. Returns a ticket if it must ask for its turn.
    pub(super) fn arrive(&mut self, now: Instant, priority: Option<Priority>, bytes: usize) -> Option<Ticket> {
        let limit = self.limit()?;
        let Some(priority) = priority else {
            self.order.begin_log(now, limit, bytes);
            return None;
        };
        Some(self.order.enqueue(now, priority, bytes))
    }

    /// Returns how long to wait before asking again, or `None` if the transfer may begin.
    pub(super) fn poll(&mut self, now: Instant, ticket: Ticket) -> Option<Duration> {
        let pause = self.order.poll(now, self.limit()?, ticket)?;
        Some(pause.min(SLEEP_MAX))
    }

    /// Returns how long a log with several writers should wait, if its last sync began at `synced_at`.
    pub(super) fn commit_delay(&self, now: Instant, synced_at: Instant) -> Option<Duration> {
        self.limit()?;
        let delay = self.order.log_pause(now).min(synced_at + self.settings.commit_interval - now);
        Some(delay.min(SLEEP_MAX)).filter(|delay| !delay.is_zero())
    }

    /// Adds what a core has observed. Returns true if that core should measure its own delay.
    pub(super) fn report(&mut self, now: Instant, observations: &Observations) -> bool {
        if let Some(window) = self.latency.observe(now, observations) {
            if self.settings.limits.is_none() {
                self.estimate_limit(now, window);
            }
            if let Some(latency) = window.late_latency
                && self.saturation(now).is_some()
            {
                self.probe.on_late(window.length, latency, now + REPORT_INTERVAL);
            }
        }
        self.latency.needs_timers() || self.has_held
    }

    fn estimate_limit(&mut self, now: Instant, window: Window) {
        self.has_held = self.order.take_has_held();
        if let Some(queue) = self.estimator.observe(now, window, self.has_held) {
            self.order.drain(now, queue);
        }
        if self.limit().is_none() {
            self.order.release_all();
        }
    }
}
