//! Models of disks, which say when a transfer ends. Times are in seconds.

use crate::rt::disk::{DiskLimits, IoClass};

/// A volume saves up unused budget for this long.
const BURST: f64 = 0.05;
const CACHE_HIT_LATENCY: f64 = 0.0002;
const PAUSE_PERIOD: f64 = 0.017;

/// A time in which a disk has only a part of its usual rates.
#[derive(Clone, Copy)]
pub(super) struct Slowdown {
    period: f64,
    length: f64,
    speed: f64,
}

#[derive(Clone, Copy)]
pub(super) struct Model {
    pub name: &'static str,
    pub operations: f64,
    pub bytes: f64,
    /// The latencies of a read and of a write without a queue.
    pub latency: [f64; 2],
    /// The relative range in which the latency varies.
    pub jitter: f64,
    /// The mean time for which a write of the log flushes the disk's cache.
    pub flush: f64,
    pub burst: f64,
    /// The budget is given out at the start of slices of this length.
    pub slice: Option<f64>,
    /// The share of the reads that the host's cache answers.
    pub hit_share: f64,
    /// The end of each period is slow.
    pub slowdown: Option<Slowdown>,
    /// No transfer ends for up to this time at the end of each `PAUSE_PERIOD`, as when the host takes the CPU away.
    pub pause: f64,
    /// Until each of these times, all transfers have the latency that is paired with it.
    pub early_latencies: &'static [(f64, f64)],
}

pub(super) const VOLUME: Model = Model {
    name: "volume",
    operations: 3000.0,
    bytes: 125e6,
    latency: [0.0006, 0.001],
    jitter: 0.0,
    flush: 0.0,
    burst: BURST,
    slice: None,
    hit_share: 0.0,
    slowdown: None,
    pause: 0.0,
    early_latencies: &[],
};
const LOCAL: Model = Model { jitter: 0.5, burst: 0.0, ..VOLUME };
const NVME: Model = Model {
    name: "NVMe with stalls",
    operations: 200_000.0,
    bytes: 2e9,
    latency: [0.0001, 0.00005],
    slowdown: Some(Slowdown { period: 1.3, length: 0.03, speed: 0.0 }),
    ..LOCAL
};
const SATA: Model =
    Model { name: "SATA SSD", operations: 15_000.0, bytes: 400e6, latency: [0.0002, 0.0001], flush: 0.005, ..LOCAL };
const HARD_DISK: Model = Model { name: "hard disk", operations: 120.0, bytes: 30e6, latency: [0.002; 2], ..LOCAL };
pub(super) const FEW_OPERATIONS: Model = Model { name: "150 operations", operations: 150.0, ..VOLUME };
pub(super) const LARGE_OPERATIONS: Model = Model { name: "500 operations", operations: 500.0, bytes: 100e6, ..VOLUME };
pub(super) const SLICES: Model = Model { name: "time slices", slice: Some(0.05), ..VOLUME };
pub(super) const CACHED: Model =
    Model { name: "1 % of hits", operations: 1e6, bytes: 1e10, latency: [0.005; 2], hit_share: 0.01, ..VOLUME };
pub(super) const UNLIMITED: Model = Model { name: "no limit", operations: 1e6, bytes: 1e10, ..VOLUME };
const NEIGHBOUR: Model = Model {
    name: "noisy neighbour",
    operations: 15_000.0,
    bytes: 500e6,
    jitter: 0.5,
    burst: 0.0,
    slowdown: Some(Slowdown { period: 0.7, length: 0.07, speed: 0.2 }),
    ..VOLUME
};
const CHANGING: Model =
    Model { name: "changing limit", slowdown: Some(Slowdown { period: 30.0, length: 15.0, speed: 0.4 }), ..VOLUME };

pub(super) const ALL: [Model; 14] = [
    NVME,
    SATA,
    HARD_DISK,
    VOLUME,
    FEW_OPERATIONS,
    LARGE_OPERATIONS,
    SLICES,
    Model { name: "0.3 % of hits", hit_share: 0.003, ..CACHED },
    CACHED,
    Model { name: "5 % of hits", hit_share: 0.05, ..CACHED },
    Model { name: "30 % of hits", hit_share: 0.3, ..CACHED },
    Model { name: "volume with 30 % of hits", hit_share: 0.3, ..VOLUME },
    NEIGHBOUR,
    CHANGING,
];

impl Model {
    /// Returns the limits that an operator would state, if the disk is steady.
    pub(super) fn limits(&self) -> Option<DiskLimits> {
        let limits = DiskLimits { operations_per_second: self.operations as u64, bytes_per_second: self.bytes as u64 };
        self.slowdown.is_none().then_some(limits)
    }
}

/// A disk with one queue for all transfers.
pub(super) struct Disk {
    pub model: Model,
    /// The times until which the budgets of operations and of bytes are spent.
    spent_until: [f64; 2],
    rng: fastrand::Rng,
}

impl Disk {
    pub(super) fn new(model: Model, seed: u64) -> Disk {
        Disk { model, spent_until: [0.0; 2], rng: fastrand::Rng::with_seed(seed) }
    }

    /// Returns the time at which a transfer ends that begins now.
    pub(super) fn submit(&mut self, now: f64, class: IoClass, bytes: usize) -> f64 {
        let model = self.model;
        for (until, cost) in self.spent_until.iter_mut().zip([1.0 / model.operations, bytes as f64 / model.bytes]) {
            let start = until.max(now - model.burst);
            *until = match model.slowdown {
                Some(Slowdown { period, length, speed }) if start % period > period - length => {
                    start + (cost / speed).min(period - start % period + cost)
                }
                _ => start + cost,
            };
        }
        let mut admitted = self.spent_until[0].max(self.spent_until[1]);
        if let Some(slice) = model.slice {
            admitted = (admitted / slice).ceil() * slice;
        }
        let latency = match class {
            IoClass::Log => model.latency[1] + 2.0 * model.flush * self.rng.f64(),
            _ if self.rng.f64() < model.hit_share => CACHE_HIT_LATENCY,
            _ => model.latency[0],
        };
        let early = model.early_latencies.iter().find(|(until, _)| now < *until);
        let latency = early.map_or(latency, |(_, latency)| *latency);
        let ends_at = now.max(admitted) + latency * (1.0 + model.jitter * (2.0 * self.rng.f64() - 1.0));
        let period = (ends_at / PAUSE_PERIOD).ceil();
        let pause = model.pause * fastrand::Rng::with_seed(period as u64).f64().powi(2);
        if period * PAUSE_PERIOD - ends_at < pause { period * PAUSE_PERIOD } else { ends_at }
    }
}
