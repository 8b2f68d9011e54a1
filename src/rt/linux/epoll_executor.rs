//! The single-threaded executor of the epoll backend, and of builds without glommio: a run queue, timers, and a sleep
//! in `ppoll`.
//!
//! It schedules as glommio does, so that the code above it is the same on both backends. Tasks run until all of them
//! are pending. Then the reactor runs once: it fires timers, collects the wake-ups from other threads, and sleeps if no
//! task has become ready. Tasks and their wakers come from the crate `async-task`.
//!
//! The state is thread-local and is never dropped: a task that is unfinished when the core ends is leaked, as with
//! glommio, and does not run its destructors halfway through an operation.

#![expect(unsafe_code, reason = "the polled descriptors are not borrowed, and a bench hooks libc's ppoll")]
#![expect(clippy::disallowed_types, reason = "wake-ups cross threads")]
#![expect(clippy::disallowed_methods, reason = "rt owns the clock")]

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use async_task::Runnable;

use super::alarm::Alarm;
use super::ready_if;

thread_local! {
    static STATE: RefCell<ManuallyDrop<State>> = const { RefCell::new(ManuallyDrop::new(State::new())) };
}

/// The executor of this thread. No waker is called while it is borrowed, because a waker borrows it too.
struct State {
    /// `None` on a thread that runs no executor.
    inbox: Option<Arc<Inbox>>,
    runnable: VecDeque<Runnable>,
    /// By deadline; the id keeps equal deadlines apart.
    timers: BTreeMap<(Instant, u64), Waker>,
    /// The descriptors that tasks wait for, by id. An entry is removed when its descriptor is readable.
    watches: BTreeMap<u64, (RawFd, Waker)>,
    last_id: u64,
    /// The tasks that wait for the next run of the reactor.
    yielded: Vec<Waker>,
    reactor_runs: u64,
}

impl State {
    const fn new() -> State {
        State {
            inbox: None,
            runnable: VecDeque::new(),
            timers: BTreeMap::new(),
            watches: BTreeMap::new(),
            last_id: 0,
            yielded: Vec::new(),
            reactor_runs: 0,
        }
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

fn with_state<T>(work: impl FnOnce(&mut State) -> T) -> T {
    STATE.with_borrow_mut(|state| work(state))
}

/// The tasks that other threads have woken.
struct Inbox {
    woken: Mutex<Vec<Runnable>>,
    alarm: Alarm,
}

impl Inbox {
    /// Queues a task that has been woken. Any thread may call this.
    fn schedule(self: &Arc<Self>, task: Runnable) {
        let foreign = with_state(|state| match &state.inbox {
            Some(own) if Arc::ptr_eq(own, self) => {
                state.runnable.push_back(task);
                None
            }
            _ => Some(task),
        });
        if let Some(task) = foreign {
            let mut woken = self.woken.lock().unwrap_or_else(PoisonError::into_inner);
            woken.push(task);
            drop(woken);
            self.alarm.trigger();
        }
    }
}

pub(super) struct Executor {
    inbox: Arc<Inbox>,
    /// Buffers that are reused by each run of the reactor.
    due: Vec<Waker>,
    polled: Vec<libc::pollfd>,
}

impl Executor {
    pub(super) fn new() -> io::Result<Executor> {
        Ok(Executor {
            inbox: Arc::new(Inbox { woken: Mutex::default(), alarm: Alarm::new()? }),
            due: Vec::new(),
            polled: Vec::new(),
        })
    }

    pub(super) fn run(mut self, main: impl Future<Output = ()> + 'static) {
        with_state(|state| state.inbox = Some(Arc::clone(&self.inbox)));
        let is_done = Rc::new(Cell::new(false));
        let set_done = Rc::clone(&is_done);
        spawn(async move {
            main.await;
            set_done.set(true);
        });
        while !is_done.get() {
            match with_state(|state| state.runnable.pop_front()) {
                Some(task) => {
                    task.run();
                }
                None => self.run_reactor(),
            }
        }
        with_state(|state| state.inbox = None);
    }

    /// Runs the reactor once. Tasks that have yielded run last, so that they see the events of this run.
    fn run_reactor(&mut self) {
        self.take_foreign_wakes();
        let now = Instant::now();
        let (timeout, has_watches) = with_state(|state| {
            while let Some(timer) = state.timers.first_entry().filter(|entry| entry.key().0 <= now) {
                self.due.push(timer.remove());
            }
            self.due.append(&mut state.yielded);
            state.reactor_runs += 1;
            let timeout = if self.due.is_empty() && state.runnable.is_empty() {
                state.timers.keys().next().map(|(first, _)| *first - now)
            } else {
                Some(Duration::ZERO)
            };
            (timeout, !state.watches.is_empty())
        });
        if has_watches || timeout != Some(Duration::ZERO) {
            self.poll_watches(timeout);
        }
        self.due.drain(..).for_each(Waker::wake);
    }

    fn take_foreign_wakes(&self) {
        let Inbox { woken, alarm } = &*self.inbox;
        if alarm.is_triggered() {
            alarm.reset();
            let mut woken = woken.lock().unwrap_or_else(PoisonError::into_inner);
            with_state(|state| state.runnable.extend(woken.drain(..)));
        }
    }

    /// Sleeps until a watched descriptor is readable, another thread wakes a task, or `timeout` has passed.
    fn poll_watches(&mut self, timeout: Option<Duration>) {
        let alarm = &self.inbox.alarm;
        let polled = &mut self.polled;
        polled.clear();
        polled.push(poll_entry(alarm.fd.as_raw_fd()));
        with_state(|state| polled.extend(state.watches.values().map(|(fd, _)| poll_entry(*fd))));
        if alarm.sleep_unless_triggered(|| ppoll(polled, timeout)).is_none() {
            // The descriptors must be checked even if other threads never let this one sleep.
            ppoll(polled, Some(Duration::ZERO));
        }
        let mut is_readable = polled.iter().map(|entry| entry.revents != 0);
        if is_readable.next() == Some(true) {
            alarm.drain();
        }
        with_state(|state| {
            state.watches.retain(|_, (_, waker)| {
                let has_fired = is_readable.next() == Some(true);
                self.due.extend(has_fired.then(|| waker.clone()));
                !has_fired
            });
        });
    }
}

/// The entry with which [`ppoll`] waits until `fd` is readable.
pub(super) fn poll_entry(fd: RawFd) -> libc::pollfd {
    libc::pollfd { fd, events: libc::POLLIN, revents: 0 }
}

/// Polls the descriptors. After a signal or a memory shortage no descriptor is marked, and the caller retries.
pub(super) fn ppoll(entries: &mut [libc::pollfd], timeout: Option<Duration>) {
    let timeout = timeout.map(crate::rt::epoll::timespec);
    let timeout = timeout.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
    let count = entries.len() as libc::nfds_t;
    let no_mask = std::ptr::null();
    // SAFETY: the entries and the timeout live across the call, and `count` is the number of entries.
    unsafe { libc::ppoll(entries.as_mut_ptr(), count, timeout, no_mask) };
}

/// Polls the task once at once, as glommio and the simulator do.
pub(super) fn spawn(task: impl Future<Output = ()> + 'static) {
    let inbox = with_state(|state| state.inbox.clone()).expect("only tasks spawn tasks");
    let (runnable, handle) = async_task::spawn_local(task, move |task| inbox.schedule(task));
    handle.detach();
    runnable.run();
}

/// Returns after the next run of the reactor. A wake-up from another task does not end the wait.
pub(super) async fn yield_to_reactor() {
    let began = with_state(|state| state.reactor_runs);
    poll_fn(|cx| {
        with_state(|state| {
            if state.reactor_runs == began {
                state.yielded.push(cx.waker().clone());
            }
            ready_if(state.reactor_runs != began)
        })
    })
    .await;
}

pub(super) async fn sleep(pause: Duration) {
    let mut timer = Timer::new(pause);
    poll_fn(|cx| timer.poll(cx)).await;
}

/// See `Backend::wait_readable`.
pub(super) async fn wait_readable(
    fd: BorrowedFd<'_>,
    timeout: Option<Duration>,
    ready: &mut dyn FnMut(&mut Context<'_>) -> bool,
) -> bool {
    let began = with_state(|state| state.reactor_runs);
    let mut timer = timeout.map(Timer::new);
    let mut watch = Watch::new(fd);
    poll_fn(|cx| {
        ready_if(
            ready(cx) || timer.as_mut().is_some_and(|timer| timer.poll(cx).is_ready()) || watch.poll(cx).is_ready(),
        )
    })
    .await;
    with_state(|state| state.reactor_runs != began)
}

/// Ready once the reactor has fired it, and so never at the first poll.
struct Timer((Instant, u64));

impl Timer {
    fn new(pause: Duration) -> Timer {
        /// Longer pauses would overflow the clock.
        const PAUSE_MAX: Duration = Duration::from_secs(u32::MAX as u64);
        with_state(|state| {
            let key = (Instant::now() + pause.min(PAUSE_MAX), state.new_id());
            state.timers.insert(key, Waker::noop().clone());
            Timer(key)
        })
    }

    fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        pending_while(cx, |state| state.timers.get_mut(&self.0))
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        drop(with_state(|state| state.timers.remove(&self.0)));
    }
}

/// Ready once the reactor has found a descriptor readable.
struct Watch(u64);

impl Watch {
    fn new(fd: BorrowedFd<'_>) -> Watch {
        with_state(|state| {
            let id = state.new_id();
            let waker = Waker::noop().clone();
            state.watches.insert(id, (fd.as_raw_fd(), waker));
            Watch(id)
        })
    }

    fn poll(&mut self, cx: &Context<'_>) -> Poll<()> {
        pending_while(cx, |state| Some(&mut state.watches.get_mut(&self.0)?.1))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(with_state(|state| state.watches.remove(&self.0)));
    }
}

/// Pending for as long as `entry` finds a waker, which is then replaced by the waker of the calling task.
fn pending_while(cx: &Context<'_>, entry: impl FnOnce(&mut State) -> Option<&mut Waker>) -> Poll<()> {
    // Dropping the last waker of a task schedules that task, so the old waker is dropped after the borrow.
    let replaced = with_state(|state| Some(std::mem::replace(entry(state)?, cx.waker().clone())));
    ready_if(replaced.is_none())
}
