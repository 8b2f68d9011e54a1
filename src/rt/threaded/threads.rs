//! Scoped threads that send messages to the thread that started them.

#![expect(
    unsafe_code,
    reason = "the processor time of a thread is a system call"
)]

use std::sync::mpsc;
use std::time::Duration;

/// Runs `body` on `count` threads and passes their messages to `on_message` until all have ended. `body` gets the index
/// of its thread and a function to send with. A panic in a thread is passed on.
pub fn run<M: Send>(
    count: usize,
    body: impl Fn(usize, &dyn Fn(M)) + Sync,
    mut on_message: impl FnMut(M),
) {
    let (sender, receiver) = mpsc::channel();
    std::thread::scope(|scope| {
        for index in 0..count {
            let (sender, body) = (sender.clone(), &body);
            scope.spawn(move || {
                // The receiver listens until the last thread has ended.
                body(index, &|message| sender.send(message).unwrap_or_default());
            });
        }
        drop(sender);
        for message in receiver {
            on_message(message);
        }
    });
}

/// Runs `work` for each item on a thread of its own, and `meanwhile` on this one. The results keep the order.
pub fn each<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
    meanwhile: impl FnOnce(),
) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items
            .into_iter()
            .map(|item| scope.spawn(|| work(item)))
            .collect();
        meanwhile();
        let ended = threads.into_iter().map(|thread| thread.join());
        ended
            .map(|end| end.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

/// Lets other threads run on this CPU, if any are ready.
pub fn yield_cpu() {
    std::thread::yield_now();
}

/// Processor time the calling thread has used.
#[must_use]
pub fn processor_time() -> Duration {
    let mut used = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the kernel writes one timespec during the call.
    let outcome = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut used) };
    assert_eq!(outcome, 0, "every Linux has a clock per thread");
    let nanos = u32::try_from(used.tv_nsec).unwrap_or(0);
    Duration::new(u64::try_from(used.tv_sec).unwrap_or(0), nanos)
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
    fn work_takes_processor_time() {
        let before = processor_time();
        for turn in 0..1_000_000_u64 {
            std::hint::black_box(turn);
        }
        assert!(processor_time() > before);
    }
}
