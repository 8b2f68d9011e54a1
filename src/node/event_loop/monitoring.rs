//! The part of the event loop that runs the timers of the logs, samples the times of its core, and asks all cores what
//! their requests wait for.

use super::EventLoop;
use crate::node::messages::mesh::{Msg, MsgKind};
use crate::node::shared::counters::Metric;
use crate::node::shared::counters::cpu_usage::CPU_SAMPLE_INTERVAL;

impl EventLoop<'_> {
    /// Called before the results of an iteration are handled, while the requests that they end are still pending.
    #[inline]
    pub(super) fn poll_monitor(&mut self) {
        let monitor = &mut self.clients.monitor;
        monitor.wall_ms = self.router.core.shards.wall_ms;
        // The counters of all cores are summed, so only core 0 reports the node's count.
        if let Some(dropped) = monitor.dropped_lines()
            && self.rt.core() == 0
        {
            self.counters.set(Metric::RequestLogDropped, dropped);
        }
        if monitor.wake_at.is_some_and(|at| at <= self.now) && monitor.on_timer(self.now) {
            self.sample_waits();
        }
        if self.cpu_sample_at <= self.now {
            self.sample_cpu();
        }
    }

    #[cold]
    fn sample_cpu(&mut self) {
        self.counters.cpu_samples.update(|samples| samples.with(self.now, self.rt.core_time()));
        self.cpu_sample_at = self.now + CPU_SAMPLE_INTERVAL;
    }

    fn sample_waits(&mut self) {
        self.clients.monitor.on_waits(self.now, &self.router.coordinator.waits(&self.router.core));
        let port = &mut self.router.core.shards.port;
        for core in (0..port.cores()).filter(|core| *core != self.rt.core()) {
            if self.clients.cores_asked_for_waits.insert(core) {
                port.send(core, Msg(MsgKind::WaitsRequest));
            }
        }
    }

    pub(super) fn on_waits_message(&mut self, from: usize, kind: MsgKind) {
        if let MsgKind::Waits(waits) = kind {
            self.clients.cores_asked_for_waits.remove(&from);
            return self.clients.monitor.on_waits(self.now, &waits);
        }
        let waits = Box::new(self.router.coordinator.waits(&self.router.core));
        self.router.core.shards.port.send(from, Msg(MsgKind::Waits(waits)));
    }
}
