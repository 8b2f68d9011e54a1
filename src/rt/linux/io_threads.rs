//! The threads on which one core makes the file system calls that would block it.
//!
//! Each core has its own threads, which inherit its CPU. They form three pools, so that a write to the log never waits
//! behind reads or behind the removal of a large table. A pool grows only when a call finds all of its threads busy.
//! The pool for the log starts empty, because the io_uring backend seldom needs it; the others start with one thread.
//!
//! A finished call wakes its task, sets a flag that makes the event loop run the reactor, and triggers the alarm that
//! ends an idle wait.

#![expect(clippy::disallowed_types, reason = "calls and results cross threads")]

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use super::alarm::Alarm;
use super::panics::AbortOnPanic;
use crate::rt::threaded::threads::processor_time;

/// The most threads of the pools for the log and for other data. Further calls wait in a queue.
const THREADS_MAX: usize = 16;
/// A thread that has been idle for this long ends, unless it is the last of its pool.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A small stack suffices, because a call only makes a system call and formats an error message.
const STACK_BYTES: usize = 256 << 10;

/// The pool that runs a call.
#[derive(Clone, Copy)]
pub(super) enum Queue {
    /// Operations on names and small files. It has one thread, so they happen in order.
    Paths,
    /// Durable writes.
    Log,
    /// All other operations on files.
    Data,
}

pub(super) struct IoThreads {
    /// In the order of [`Queue`].
    pools: [Arc<Pool>; 3],
    completions: Arc<Completions>,
}

/// Tells the core's loop that a call has finished.
struct Completions {
    any: AtomicBool,
    alarm: Arc<Alarm>,
}

/// Where a thread leaves the result of a call for the task that waits for it.
struct Reply<T> {
    result: Option<T>,
    waker: Option<Waker>,
}

impl IoThreads {
    pub(super) fn start(alarm: Arc<Alarm>) -> io::Result<IoThreads> {
        let data = Pool::new("io-data", THREADS_MAX, None);
        let threads = IoThreads {
            pools: [Pool::new("io-paths", 1, None), Pool::new("io-log", THREADS_MAX, Some(Arc::clone(&data))), data],
            completions: Arc::new(Completions { any: AtomicBool::new(false), alarm }),
        };
        for pool in [Queue::Paths, Queue::Data].map(|queue| threads.pool(queue)) {
            pool.add_thread(&mut lock(&pool.state))?;
        }
        Ok(threads)
    }

    /// Runs `call` on a thread of `queue`. Once begun, the call runs to its end even if the future is dropped. After
    /// [`IoThreads::stop`] the future stays pending.
    pub(super) async fn run<T: Send + 'static>(&self, queue: Queue, call: impl FnOnce() -> T + Send + 'static) -> T {
        let reply = Arc::new(Mutex::new(Reply { result: None, waker: None }));
        let sender = Arc::clone(&reply);
        let completions = Arc::clone(&self.completions);
        let mut job: Option<Job> = Some(Box::new(move || {
            let result = call();
            let mut reply = lock(&sender);
            reply.result = Some(result);
            let waker = reply.waker.take();
            drop(reply);
            waker.into_iter().for_each(Waker::wake);
            completions.any.store(true, Ordering::SeqCst);
            completions.alarm.trigger();
        }));
        poll_fn(|cx| {
            let mut reply = lock(&reply);
            if let Some(result) = reply.result.take() {
                return Poll::Ready(result);
            }
            reply.waker = Some(cx.waker().clone());
            drop(reply);
            if let Some(job) = job.take() {
                self.pool(queue).push(job);
            }
            Poll::Pending
        })
        .await
    }

    pub(super) fn pool(&self, queue: Queue) -> &Arc<Pool> {
        &self.pools[queue as usize]
    }

    /// Returns the CPU time that all threads have used up to the end of their last calls.
    pub(super) fn cpu_time(&self) -> Duration {
        self.pools.iter().map(|pool| lock(&pool.state).cpu_time).sum()
    }

    /// True if a call has finished since [`IoThreads::clear_completions`]. Its task is polled after the next run of the
    /// reactor.
    pub(super) fn has_completions(&self) -> bool {
        self.completions.any.load(Ordering::SeqCst)
    }

    /// Clears the completion flag. Call this before running the reactor.
    pub(super) fn clear_completions(&self) {
        self.completions.any.store(false, Ordering::SeqCst);
    }

    /// Blocks until the calls that were begun have finished, so that none of them touches the data directory or wakes a
    /// task after the core has ended.
    pub(super) fn stop(&self) {
        self.pools.iter().for_each(|pool| pool.stop());
    }
}

impl Drop for IoThreads {
    fn drop(&mut self) {
        self.stop();
    }
}

type Job = Box<dyn FnOnce() + Send>;

pub(super) struct Pool {
    name: &'static str,
    threads_max: usize,
    /// The pool that takes the jobs while this pool has no thread and cannot start one.
    fallback: Option<Arc<Pool>>,
    state: Mutex<State>,
    job_added: Condvar,
    thread_ended: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    /// Threads that run a job.
    busy: usize,
    /// The CPU time of all threads, including those that have ended.
    cpu_time: Duration,
    is_stopped: bool,
}

impl Pool {
    fn new(name: &'static str, threads_max: usize, fallback: Option<Arc<Pool>>) -> Arc<Pool> {
        Arc::new(Pool {
            name,
            threads_max,
            fallback,
            state: Mutex::default(),
            job_added: Condvar::new(),
            thread_ended: Condvar::new(),
        })
    }

    /// Queues a job. A pool that has been stopped drops it instead.
    pub(super) fn push(self: &Arc<Self>, job: Job) {
        let mut state = lock(&self.state);
        if state.is_stopped {
            // Dropping a job may close a file, which queues another job.
            drop(state);
            return;
        }
        if state.busy + state.jobs.len() >= state.threads && state.threads < self.threads_max {
            // If the system grants no further thread, the job waits for one of the others.
            self.add_thread(&mut state).unwrap_or_default();
        }
        if let Some(fallback) = self.fallback.as_ref().filter(|_| state.threads == 0) {
            drop(state);
            return fallback.push(job);
        }
        state.jobs.push_back(job);
        drop(state);
        self.job_added.notify_one();
    }

    fn add_thread(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        let pool = Arc::clone(self);
        let thread = std::thread::Builder::new().name(self.name.to_owned());
        thread.stack_size(STACK_BYTES).spawn(move || pool.work())?;
        state.threads += 1;
        Ok(())
    }

    fn work(&self) {
        let _abort = AbortOnPanic;
        let mut state = lock(&self.state);
        let mut has_timed_out = false;
        let mut counted_cpu_time = Duration::ZERO;
        loop {
            if let Some(job) = state.jobs.pop_front() {
                state.busy += 1;
                drop(state);
                job();
                let cpu_time = processor_time();
                state = lock(&self.state);
                state.cpu_time += cpu_time - counted_cpu_time;
                counted_cpu_time = cpu_time;
                state.busy -= 1;
                has_timed_out = false;
            } else if state.is_stopped || has_timed_out && state.threads > 1 {
                state.threads -= 1;
                self.thread_ended.notify_all();
                return;
            } else {
                let waited = self.job_added.wait_timeout(state, IDLE_TIMEOUT);
                let (relocked, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
                state = relocked;
                has_timed_out = timeout.timed_out();
            }
        }
    }

    fn stop(&self) {
        let mut state = lock(&self.state);
        state.is_stopped = true;
        self.job_added.notify_all();
        let ended = self.thread_ended.wait_while(state, |state| state.threads > 0);
        drop(ended);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, mpsc};

    use super::*;

    fn threads() -> IoThreads {
        IoThreads::start(Arc::new(Alarm::new().unwrap())).unwrap()
    }

    #[test]
    fn a_durable_write_does_not_wait_for_a_pool_that_is_full() {
        let threads = threads();
        let (running, release) = [(); 2].map(|()| Arc::new(Barrier::new(THREADS_MAX + 1))).into();
        for _ in 0..THREADS_MAX {
            let running = Arc::clone(&running);
            let release = Arc::clone(&release);
            threads.pool(Queue::Data).push(Box::new(move || {
                running.wait();
                release.wait();
            }));
        }
        running.wait();
        let (sender, finished) = mpsc::channel();
        for (queue, name) in [(Queue::Data, "read"), (Queue::Log, "write")] {
            let sender = sender.clone();
            let job = move || sender.send(name).unwrap();
            threads.pool(queue).push(Box::new(job));
        }
        assert_eq!(finished.recv(), Ok("write"));
        assert_eq!(lock(&threads.pool(Queue::Data).state).threads, THREADS_MAX);
        release.wait();
        assert_eq!(finished.recv(), Ok("read"));
    }

    #[test]
    fn the_cpu_time_of_calls_is_counted_beyond_the_end_of_their_threads() {
        const WORK: Duration = Duration::from_millis(2);
        let threads = threads();
        for queue in [Queue::Log, Queue::Data] {
            threads.pool(queue).push(Box::new(|| while processor_time() < WORK {}));
        }
        threads.stop();
        assert!(threads.cpu_time() >= 2 * WORK);
    }

    #[test]
    fn a_pool_that_gets_no_thread_uses_its_fallback() {
        let threads = threads();
        let starved = Pool::new("starved", 0, Some(Arc::clone(threads.pool(Queue::Data))));
        let (sender, finished) = mpsc::channel();
        let name = || std::thread::current().name().map(str::to_owned);
        starved.push(Box::new(move || sender.send(name()).unwrap()));
        assert_eq!(finished.recv().unwrap().as_deref(), Some("io-data"));
    }

    #[test]
    fn operations_on_paths_keep_their_order_and_a_stop_waits_for_them() {
        let threads = threads();
        let (sender, finished) = mpsc::channel();
        for number in 0..=100 {
            if number == 100 {
                threads.stop();
            }
            let sender = sender.clone();
            let job = move || sender.send(number).unwrap();
            threads.pool(Queue::Paths).push(Box::new(job));
        }
        assert!(finished.try_iter().eq(0..100));
    }
}
