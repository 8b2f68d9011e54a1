//! The I/O driver of the load generator, which moves bytes between the workers and their sockets. Each worker has its
//! own thread, epoll set and read buffer.

use std::borrow::Cow;
use std::io;
use std::time::Duration;

use super::plan::LoadPlan;
use super::stats::{Failure, RequestStats};
use super::worker::{SocketAction, Worker};
use crate::base::time::Instant;
use crate::remote;
use crate::rt::stop::Stop;
use crate::rt::threaded::net::{Ready, Sockets};
use crate::rt::threaded::{Clock, net, threads};

/// The most bytes one read takes.
const READ_BYTES: usize = 256 << 10;

/// A message from a worker thread to the main thread.
#[derive(Debug)]
pub(crate) enum ThreadReport {
    /// The thread's statistics for a second that has ended.
    Second { thread: usize, second: u32, stats: RequestStats },
    /// The thread has finished. `last` is when its last request ended, and `unsent` counts requests that were due but
    /// never sent.
    Done { thread: usize, second: u32, stats: RequestStats, last: Instant, unsent: u64 },
    /// The thread cannot continue, because the operating system refuses it sockets or memory.
    Failed(io::Error),
}

/// Runs the plan from `start` on, and passes the threads' reports to `on_report`. Returns when all requests have ended,
/// or soon after `stop` is raised.
pub(crate) fn run_workers(
    plan: &LoadPlan,
    clock: Clock,
    start: Instant,
    stop: &Stop,
    mut on_report: impl FnMut(ThreadReport),
) {
    let work = |thread: usize, report: &dyn Fn(ThreadReport)| {
        let driver = Driver::new(plan, thread, clock, start);
        if let Err(error) = driver.and_then(|driver| driver.run(stop, report)) {
            report(ThreadReport::Failed(error));
            stop.raise();
        }
    };
    if let Err(error) = threads::try_run(plan.threads, work, &mut on_report) {
        on_report(ThreadReport::Failed(error));
    }
}

struct Driver<'a> {
    plan: &'a LoadPlan,
    thread: usize,
    clock: Clock,
    worker: Worker<'a>,
    sockets: Sockets,
    buffer: Vec<u8>,
    /// When the thread's processor time was last read, and how much it had used by then.
    last_cpu_sample: (Instant, Duration),
    /// The time spent only on busy polling since the last CPU time sample.
    idle: Duration,
    /// The time spent waiting for events since the last CPU time sample.
    blocked: Duration,
}

impl<'a> Driver<'a> {
    fn new(plan: &'a LoadPlan, thread: usize, clock: Clock, start: Instant) -> io::Result<Driver<'a>> {
        Ok(Driver {
            plan,
            thread,
            clock,
            worker: Worker::for_thread(Cow::Borrowed(plan), thread, start),
            sockets: Sockets::new()?,
            buffer: vec![0; READ_BYTES],
            last_cpu_sample: (clock.now(), threads::processor_time()),
            idle: Duration::ZERO,
            blocked: Duration::ZERO,
        })
    }

    fn run(mut self, stop: &Stop, report: &dyn Fn(ThreadReport)) -> io::Result<()> {
        let thread = self.thread;
        let mut ready = Vec::new();
        let mut now = self.clock.now();
        loop {
            if stop.is_raised() {
                self.worker.stop(now);
            }
            self.worker.tick(now);
            self.perform_actions()?;
            self.sample_cpu_time(now);
            for (second, stats) in self.worker.complete() {
                report(ThreadReport::Second { thread, second, stats });
            }
            if self.worker.is_done(now) {
                break;
            }
            ready.clear();
            let waiting_since = self.clock.now();
            now = self.wait(now, &mut ready)?;
            self.blocked += now - waiting_since;
            for event in &ready {
                if event.writable {
                    self.writable(event.socket, now);
                }
                if event.readable {
                    self.readable(event.socket, event.ended, now);
                    // One clock reading per readable event times both the response and the next request.
                    now = self.clock.now();
                }
                self.perform_actions()?;
            }
        }
        let (second, stats, last, unsent) = self.worker.finish(now);
        report(ThreadReport::Done { thread, second, stats, last, unsent });
        Ok(())
    }

    /// Waits until a socket is ready or the worker's next deadline has come. Returns the current time.
    fn wait(&mut self, began: Instant, ready: &mut Vec<Ready>) -> io::Result<Instant> {
        let due = self.worker.due(began);
        if !self.plan.awake {
            self.sockets.wait(due - began, ready)?;
            let now = self.clock.now();
            self.worker.woken(now - due);
            return Ok(now);
        }
        // If the first poll finds an event, no time counts as idle.
        let mut idle_since = None;
        loop {
            self.sockets.wait(Duration::ZERO, ready)?;
            let now = self.clock.now();
            let since = *idle_since.get_or_insert(now);
            if !ready.is_empty() || now >= due {
                self.idle += now - since;
                self.worker.woken(now - due);
                return Ok(now);
            }
            // Otherwise a server on the same CPU would make no progress.
            threads::yield_cpu();
        }
    }

    /// Performs the worker's queued socket actions, including those that a write adds.
    fn perform_actions(&mut self) -> io::Result<()> {
        while let Some(todo) = self.worker.todo.pop_front() {
            match todo {
                SocketAction::Open(at, target) => {
                    let target = &self.plan.targets[target];
                    match remote::open(&mut self.sockets, at, &target.host, target.address) {
                        Ok(()) => {}
                        // That this machine cannot open so many connections says nothing about the server.
                        Err(error) if net::is_exhaustion(&error) => return Err(error),
                        Err(error) => {
                            let failure = match error.kind() {
                                io::ErrorKind::AddrNotAvailable => Failure::NoPort,
                                _ => Failure::Connect,
                            };
                            self.worker.broken(at, self.clock.now(), failure);
                        }
                    }
                }
                SocketAction::Close(at) => self.sockets.close(at),
                SocketAction::Write(at) => self.write(at),
            }
        }
        Ok(())
    }

    fn writable(&mut self, at: usize, now: Instant) {
        if self.worker.is_opening(at) {
            match self.sockets.error(at) {
                Some(_) => return self.worker.broken(at, now, Failure::Connect),
                None => self.worker.opened(at, now),
            }
        }
        self.write(at);
    }

    fn write(&mut self, at: usize) {
        if self.worker.output(at).is_empty() {
            return;
        }
        while !self.worker.output(at).is_empty() {
            match self.sockets.write(at, self.worker.output(at)) {
                Ok(written) => self.worker.wrote(at, written),
                // A writable event follows when the send buffer has space again.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => return self.worker.broken(at, self.clock.now(), Failure::Closed),
            }
        }
        // Reading the clock costs about 30 ns per request, against microseconds for the write.
        self.worker.written(at, self.clock.now());
    }

    fn readable(&mut self, at: usize, ended: bool, now: Instant) {
        loop {
            match self.sockets.read(at, &mut self.buffer) {
                Ok(0) => return self.worker.ended(at, now),
                Ok(read) => {
                    self.worker.received(at, now, &self.buffer[..read]);
                    // The worker may have given up this connection by now; then the remaining bytes do not matter.
                    if !self.worker.is_open(at) || read < self.buffer.len() && !ended {
                        return;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => return self.worker.broken(at, now, Failure::Closed),
            }
        }
    }

    /// Reports the thread's processor time to the worker, every 100 ms or so.
    fn sample_cpu_time(&mut self, now: Instant) {
        const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
        let (then, before) = self.last_cpu_sample;
        if now - then >= SAMPLE_INTERVAL {
            let used = threads::processor_time();
            let idle = std::mem::take(&mut self.idle);
            let busy = used.saturating_sub(before).saturating_sub(idle);
            self.worker.busy(busy, now - then);
            self.worker.blocked(std::mem::take(&mut self.blocked));
            self.last_cpu_sample = (now, used);
        }
    }
}
