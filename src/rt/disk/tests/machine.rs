//! Runs the pure part of the scheduler between modelled work and a modelled disk. Times are virtual, and in seconds.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use super::disks::{Disk, Model};
use crate::base::time::Instant;
use crate::rt::disk::latency::Observations;
use crate::rt::disk::order::{Priority, Ticket};
use crate::rt::disk::probe::Turn;
use crate::rt::disk::state::{DiskState, REPORT_INTERVAL};
use crate::rt::disk::{DiskSettings, IoClass};

const SMALL: usize = 4 << 10;
const LARGE: usize = 256 << 10;
/// The work is preceded by this time with a few requests, which is not measured.
const QUIET: f64 = 3.0;
/// The time between an answer and the next request of a connection.
const ROUND_TRIP: f64 = 0.0002;
/// A compaction reads two tables and writes one.
const COMPACTION_STREAMS: usize = 3;
const WARMING_STREAMS: usize = 4;
/// The cores divide this many places in the device's queue. The log has places of its own.
const DEVICE_PLACES: usize = 80;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Work {
    /// The number of connections that read without a pause.
    pub readers: usize,
    /// True if these connections read large values.
    pub has_large_values: bool,
    /// The reads and writes per second that arrive at random times.
    pub reads: f64,
    pub writes: f64,
    /// True if every core compacts.
    pub compacts: bool,
    /// True if the first core and every second one after it are near a stall.
    pub is_urgent: bool,
    /// True if every core warms a cache that will hold most of the data.
    pub warms: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Setup {
    pub disk: Model,
    pub cores: usize,
    /// The mean time by which a core is late for an event, once the work has begun.
    pub cpu_delay: f64,
    pub work: Work,
    pub seconds: f64,
    pub seed: u64,
}

/// The rate and the latency of one kind of request. All are 0 if there was none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Figures {
    pub rate: f64,
    pub mean: f64,
    pub p99: f64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Outcome {
    pub reads: Figures,
    pub writes: Figures,
    /// The transfers of compactions per second.
    pub compaction_rate: f64,
    pub is_saturated: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Log,
    SingleRead,
    Reader,
    Compaction,
    Warming,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Transfer {
    source: Source,
    arrived_at: Instant,
    began_at: Instant,
    is_measured: bool,
}

impl Source {
    fn class_and_bytes(self, work: Work) -> (IoClass, usize) {
        match self {
            Source::Log => (IoClass::Log, SMALL),
            Source::Reader if work.has_large_values => (IoClass::Read, LARGE),
            Source::SingleRead | Source::Reader => (IoClass::Read, SMALL),
            Source::Compaction => (IoClass::Background, LARGE),
            Source::Warming => (IoClass::Warming, LARGE),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// A request that does not wait for an earlier one arrives.
    Random(Source),
    Commit,
    Arrive(Source),
    /// The first waiting transfer of the priority with this index asks for its turn.
    Poll(usize),
    /// A transfer that waits for a probe asks again.
    Begin(Transfer),
    End(Transfer),
}

#[derive(Default)]
struct Core {
    is_limited: bool,
    waiting: [VecDeque<(Transfer, Ticket)>; Priority::ALL.len()],
    /// The transfers that have begun, except those of the log, and those of them that wait for a place in the device.
    begun: usize,
    before_device: VecDeque<Transfer>,
    unreported: Observations,
    reported_at: Instant,
    /// The times of arrival of the writes that wait for the next sync, and of those in the running one.
    queued: Vec<Instant>,
    syncing: Vec<Instant>,
    is_log_busy: bool,
}

struct Machine {
    setup: Setup,
    /// `None` if the scheduler is off.
    state: Option<DiskState>,
    disk: Disk,
    cores: Vec<Core>,
    now: Instant,
    events: BinaryHeap<Reverse<(Instant, usize, Event)>>,
    rng: fastrand::Rng,
    /// The arrivals have their own random numbers, so that they are the same with and without the scheduler.
    arrivals: fastrand::Rng,
    read_latencies: Vec<Duration>,
    write_latencies: Vec<Duration>,
    compacted: u32,
}

/// Runs the work with these settings, or without the scheduler.
pub(super) fn run(setup: Setup, settings: Option<DiskSettings>) -> Outcome {
    let state = settings.map(|settings| {
        let mut state = DiskState::default();
        state.configure(settings);
        state
    });
    let mut machine = Machine {
        setup,
        state,
        disk: Disk::new(setup.disk, setup.seed),
        cores: (0..setup.cores).map(|_| Core::default()).collect(),
        now: Instant(0),
        events: BinaryHeap::new(),
        rng: fastrand::Rng::with_seed(setup.seed + 1),
        arrivals: fastrand::Rng::with_seed(setup.seed + 2),
        read_latencies: Vec::new(),
        write_latencies: Vec::new(),
        compacted: 0,
    };
    machine.plan_work();
    while let Some(Reverse((at, core, event))) = machine.events.pop()
        && at < instant(QUIET + setup.seconds)
    {
        machine.now = at;
        machine.handle(core, event);
    }
    Outcome {
        reads: figures(machine.read_latencies, setup.seconds),
        writes: figures(machine.write_latencies, setup.seconds),
        compaction_rate: f64::from(machine.compacted) / setup.seconds,
        is_saturated: machine.state.is_some_and(|state| state.saturation(machine.now).is_some()),
    }
}

impl Machine {
    fn plan_work(&mut self) {
        let Setup { work, cores, .. } = self.setup;
        self.plan_next(Source::Log);
        self.plan_next(Source::SingleRead);
        let compaction_streams = if work.compacts { COMPACTION_STREAMS * cores } else { 0 };
        let warming_streams = if work.warms { WARMING_STREAMS * cores } else { 0 };
        for (source, count) in [
            (Source::Reader, work.readers),
            (Source::Compaction, compaction_streams),
            (Source::Warming, warming_streams),
        ] {
            for number in 0..count {
                self.events.push(Reverse((instant(QUIET), number % cores, Event::Arrive(source))));
            }
        }
    }

    /// Plans the next write or single read.
    fn plan_next(&mut self, source: Source) {
        let Setup { work, disk, cores, .. } = self.setup;
        let rate = if source == Source::Log { work.writes } else { work.reads };
        let is_used = rate > 0.0 || (source == Source::SingleRead && work.readers > 0);
        let rate = if is_used && self.now < instant(QUIET) { (disk.operations / 10.0).min(100.0) } else { rate };
        if rate > 0.0 {
            let at = self.now + draw_exponential(&mut self.arrivals, 1.0 / rate);
            self.events.push(Reverse((at, self.arrivals.usize(..cores), Event::Random(source))));
        }
    }

    fn arrive_at_random(&mut self, core: usize, source: Source) {
        self.plan_next(source);
        if source != Source::Log {
            return self.arrive(core, source);
        }
        self.cores[core].queued.push(self.now);
        if !self.cores[core].is_log_busy {
            self.commit(core);
        }
    }

    fn draw_cpu_delay(&mut self) -> Duration {
        draw_exponential(&mut self.rng, if self.now < instant(QUIET) { 0.0 } else { self.setup.cpu_delay })
    }

    fn schedule(&mut self, at: Instant, core: usize, event: Event) {
        let noticed_at = at + self.draw_cpu_delay();
        self.events.push(Reverse((noticed_at, core, event)));
    }

    fn handle(&mut self, core: usize, event: Event) {
        match event {
            Event::Random(source) => self.arrive_at_random(core, source),
            Event::Commit => self.commit(core),
            Event::Arrive(source) => self.arrive(core, source),
            Event::Poll(priority) => self.poll(core, priority),
            Event::Begin(transfer) => self.begin(core, Transfer { began_at: self.now, ..transfer }),
            Event::End(transfer) => {
                self.leave_device(core, transfer);
                self.observe(core, transfer);
                self.end(core, transfer);
            }
        }
    }

    fn commit(&mut self, core: usize) {
        let log = &mut self.cores[core];
        log.syncing = std::mem::take(&mut log.queued);
        log.is_log_busy = !log.syncing.is_empty();
        if log.is_log_busy {
            self.arrive(core, Source::Log);
        }
    }

    fn arrive(&mut self, core: usize, source: Source) {
        let (class, bytes) = source.class_and_bytes(self.setup.work);
        let transfer = Transfer { source, arrived_at: self.now, began_at: self.now, is_measured: false };
        let priority = Priority::of(class, self.setup.work.is_urgent && core.is_multiple_of(2), true);
        let state = self.state.as_mut().filter(|_| self.cores[core].is_limited);
        let ticket = state.and_then(|state| state.arrive(self.now, priority, bytes));
        let Some((priority, ticket)) = priority.zip(ticket) else {
            return self.begin(core, transfer);
        };
        let waiting = &mut self.cores[core].waiting[priority as usize];
        waiting.push_back((transfer, ticket));
        if waiting.len() == 1 {
            self.poll(core, priority as usize);
        }
    }

    fn poll(&mut self, core: usize, priority: usize) {
        while let Some(&(transfer, ticket)) = self.cores[core].waiting[priority].front() {
            if let Some(pause) = self.state.as_mut().unwrap().poll(self.now, ticket) {
                return self.schedule(self.now + pause, core, Event::Poll(priority));
            }
            self.cores[core].waiting[priority].pop_front();
            self.begin(core, Transfer { began_at: self.now, ..transfer });
        }
    }

    fn begin(&mut self, core: usize, mut transfer: Transfer) {
        let (class, _) = transfer.source.class_and_bytes(self.setup.work);
        if let Some(state) = self.state.as_mut().filter(|_| self.cores[core].is_limited) {
            match state.probe_turn(self.now, class) {
                Turn::Begin => {}
                Turn::Measure => transfer.is_measured = true,
                Turn::Wait(pause) => return self.schedule(self.now + pause, core, Event::Begin(transfer)),
            }
        }
        if transfer.source != Source::Log {
            let core = &mut self.cores[core];
            core.begun += 1;
            if core.begun > DEVICE_PLACES / self.setup.cores {
                return core.before_device.push_back(transfer);
            }
        }
        self.submit(core, transfer);
    }

    fn leave_device(&mut self, core: usize, transfer: Transfer) {
        if transfer.source == Source::Log {
            return;
        }
        self.cores[core].begun -= 1;
        if let Some(next) = self.cores[core].before_device.pop_front() {
            self.submit(core, next);
        }
    }

    fn submit(&mut self, core: usize, transfer: Transfer) {
        let (class, bytes) = transfer.source.class_and_bytes(self.setup.work);
        let ends_at = self.disk.submit((self.now - Instant(0)).as_secs_f64(), class, bytes);
        self.schedule(instant(ends_at), core, Event::End(transfer));
    }

    fn observe(&mut self, core: usize, transfer: Transfer) {
        let timer_delay = self.draw_cpu_delay();
        let Some(state) = &mut self.state else { return };
        let core = &mut self.cores[core];
        let (class, bytes) = transfer.source.class_and_bytes(self.setup.work);
        if transfer.is_measured {
            state.on_measured(class, bytes, self.now - transfer.began_at);
        }
        let waited = transfer.began_at - transfer.arrived_at;
        core.unreported.add_transfer(class, bytes, waited, self.now - transfer.began_at);
        if self.now - core.reported_at >= REPORT_INTERVAL {
            core.reported_at = self.now;
            if state.report(self.now, &std::mem::take(&mut core.unreported)) {
                core.unreported.add_timer(timer_delay);
            }
            core.is_limited = state.may_hold(self.now);
        }
    }

    fn end(&mut self, core: usize, transfer: Transfer) {
        let now = self.now;
        let is_measured = transfer.arrived_at >= instant(QUIET);
        match transfer.source {
            Source::Log => {
                let writes = self.cores[core].syncing.iter().filter(|_| is_measured);
                self.write_latencies.extend(writes.map(|arrived_at| now - *arrived_at));
                match self.state.as_ref().and_then(|state| state.commit_delay(now, transfer.began_at)) {
                    Some(delay) => self.schedule(now + delay, core, Event::Commit),
                    None => self.commit(core),
                }
            }
            Source::SingleRead => self.read_latencies.extend(is_measured.then(|| now - transfer.arrived_at)),
            Source::Reader => {
                self.read_latencies.push(now - transfer.arrived_at);
                let next_core = self.rng.usize(..self.setup.cores);
                self.schedule(now + Duration::from_secs_f64(ROUND_TRIP), next_core, Event::Arrive(Source::Reader));
            }
            Source::Compaction => {
                self.compacted += 1;
                self.arrive(core, Source::Compaction);
            }
            Source::Warming => self.arrive(core, Source::Warming),
        }
    }
}

fn draw_exponential(rng: &mut fastrand::Rng, mean: f64) -> Duration {
    Duration::from_secs_f64(mean * (1.0 - rng.f64()).ln().abs())
}

fn instant(seconds: f64) -> Instant {
    Instant((seconds * 1e9) as u64)
}

fn figures(mut latencies: Vec<Duration>, seconds: f64) -> Figures {
    let count = latencies.len();
    if count == 0 {
        return Figures { rate: 0.0, mean: 0.0, p99: 0.0 };
    }
    let mean = latencies.iter().sum::<Duration>().as_secs_f64() / count as f64;
    let (_, p99, _) = latencies.select_nth_unstable(count * 99 / 100);
    Figures { rate: count as f64 / seconds, mean, p99: p99.as_secs_f64() }
}
