//! Scoped threads that send messages to the thread that started them.

use std::cell::RefCell;
use std::io;
use std::sync::{OnceLock, mpsc};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Runs `body` on `count` threads and passes their messages to `on_message` until all have ended. `body` gets the index
/// of its thread and a function to send with. A panic in a thread is passed on.
///
/// If the system does not grant all threads, the bodies run on the calling thread, one after the other.
pub(crate) fn run<M: Send>(count: usize, body: impl Fn(usize, &dyn Fn(M)) + Sync, mut on_message: impl FnMut(M)) {
    if try_run(count, &body, &mut on_message).is_err() {
        let on_message = RefCell::new(on_message);
        (0..count).for_each(|index| body(index, &|message| (*on_message.borrow_mut())(message)));
    }
}

/// Like [`run`], for bodies that must run at the same time. If the system does not grant all threads, none runs.
pub(crate) fn try_run<M: Send>(
    count: usize,
    body: impl Fn(usize, &dyn Fn(M)) + Sync,
    on_message: impl FnMut(M),
) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel();
    let body = &body;
    let have_all_started = &OnceLock::<bool>::new();
    std::thread::scope(|scope| {
        let started = (0..count).try_for_each(|index| {
            let sender = sender.clone();
            let main = move || {
                if *have_all_started.wait() {
                    // The receiver listens until the last thread has ended.
                    body(index, &|message| sender.send(message).unwrap_or_default());
                }
            };
            Builder::new().spawn_scoped(scope, main).map(drop)
        });
        have_all_started.get_or_init(|| started.is_ok());
        drop(sender);
        receiver.into_iter().for_each(on_message);
        started.map_err(|error| no_thread(&error))
    })
}

/// Explains the error with which the system has refused a thread.
pub(super) fn no_thread(error: &io::Error) -> io::Error {
    let why = format!("no thread can be started (ulimit -u, TasksMax=): {error}");
    io::Error::new(error.kind(), why)
}

/// Runs `work` for each item on a thread of its own, and `meanwhile` on this one. The results keep the order. An item
/// for which the system grants no thread is handled on this one, after `meanwhile`.
pub(crate) fn each<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
    meanwhile: impl FnOnce(),
) -> Vec<R> {
    let work = &work;
    std::thread::scope(|scope| {
        let start = |item: T| {
            // A thread that fails to start drops what it has captured, so the item is sent afterwards.
            let (sender, receiver) = mpsc::channel();
            let main = move || work(receiver.recv().expect("the item follows"));
            let Ok(thread) = Builder::new().spawn_scoped(scope, main) else {
                return Err(item);
            };
            sender.send(item).expect("the thread waits for its item");
            Ok(thread)
        };
        let started: Vec<_> = items.into_iter().map(start).collect();
        meanwhile();
        let results = started.into_iter().map(|started| match started {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(item) => work(item),
        });
        results.collect()
    })
}

/// Runs `work`, and meanwhile calls `tick` after every `interval` for each item, on a thread of its own. An item for
/// which the system grants no thread gets no call.
pub(crate) fn tick_during<T: Send, R>(
    items: impl IntoIterator<Item = T>,
    interval: Duration,
    tick: impl Fn(&T) + Sync,
    work: impl FnOnce() -> R,
) -> R {
    let with_channel = |item| {
        let (sender, receiver) = mpsc::channel();
        (sender, (item, receiver))
    };
    let (senders, items): (Vec<_>, Vec<_>) = items.into_iter().map(with_channel).unzip();
    let repeat = |(item, end): (T, mpsc::Receiver<()>)| {
        while end.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout) {
            tick(&item);
        }
    };
    let mut result = None;
    each(items, repeat, || {
        result = Some(work());
        drop(senders);
    });
    result.expect("each has run the work")
}

/// Work that runs on a thread of its own or, if the system grants none, has already run on the calling one.
pub(crate) enum Background<R> {
    Running(JoinHandle<R>),
    Done(R),
}

impl<R: Send + 'static> Background<R> {
    pub(crate) fn start<F: FnOnce() -> R + Send + 'static>(work: F) -> Background<R> {
        // A thread that fails to start drops what it has captured, so the work is sent afterwards.
        let (sender, receiver) = mpsc::channel::<F>();
        let Ok(thread) = Builder::new().spawn(move || receiver.recv().expect("the work follows")()) else {
            return Background::Done(work());
        };
        sender.send(work).expect("the thread waits for its work");
        Background::Running(thread)
    }

    pub(crate) fn join(self) -> R {
        match self {
            Background::Running(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Background::Done(result) => result,
        }
    }
}

/// Lets other threads run on this CPU, if any are ready.
pub(crate) fn yield_cpu() {
    std::thread::yield_now();
}

/// Processor time the calling thread has used.
#[must_use]
pub(crate) fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("processor time is not negative")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_messages_are_received_before_run_returns() {
        let mut heard = Vec::new();
        let body = |index: usize, sender: &dyn Fn(usize)| {
            sender(index);
            sender(index + 10);
        };
        run(3, body, |message| heard.push(message));
        heard.sort_unstable();
        assert_eq!(heard, [0, 1, 2, 10, 11, 12]);
    }

    #[test]
    fn ticks_repeat_until_the_work_is_done() {
        let (sender, ticks) = mpsc::channel();
        let tick = |item: &u8| sender.send(*item).unwrap();
        let work = || ticks.iter().take(3).collect::<Vec<_>>();
        assert_eq!(tick_during([7], Duration::from_millis(1), tick, work), [7; 3]);
    }

    #[test]
    fn work_takes_processor_time() {
        let before = processor_time();
        for turn in 0..1_000_000_u64 {
            std::hint::black_box(turn);
        }
        assert!(processor_time() > before);
    }
}
