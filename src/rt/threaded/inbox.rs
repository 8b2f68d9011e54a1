//! A queue of messages from background threads, with deadlines on a clock that also counts while the host is suspended.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::threads::no_thread;
use crate::base::time::Instant;

/// The timeout of a channel does not count suspension, so a wait compares its deadline with the clock this often.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the time since the host has booted, including suspension. All processes of a host read the same time.
pub(crate) fn boot_time() -> Instant {
    let time = clock_gettime(ClockId::Boottime);
    Instant(time.tv_sec.unsigned_abs() * 1_000_000_000 + time.tv_nsec.unsigned_abs())
}

/// The receiving end of the queue, which also starts the threads that send.
pub(crate) struct Inbox<M> {
    sender: Sender<M>,
    receiver: Receiver<M>,
}

impl<M: Send + 'static> Inbox<M> {
    pub(crate) fn new() -> Inbox<M> {
        let (sender, receiver) = channel();
        Inbox { sender, receiver }
    }

    /// Runs `body` on a thread that nobody waits for. `body` gets a function to send with.
    pub(crate) fn spawn(&self, body: impl FnOnce(&dyn Fn(M)) + Send + 'static) -> io::Result<()> {
        let sender = self.sender.clone();
        // A message is of no use once the inbox is gone.
        let main = move || body(&|message| sender.send(message).unwrap_or_default());
        let spawned = std::thread::Builder::new().spawn(main);
        spawned.map(drop).map_err(|error| no_thread(&error))
    }

    /// Returns the next message, or `None` if there is none when [`boot_time`] reaches `deadline`.
    pub(crate) fn receive(&self, deadline: Option<Instant>) -> Option<M> {
        let Some(deadline) = deadline else {
            return self.receiver.recv().ok();
        };
        loop {
            let left = deadline - boot_time();
            let received = self.receiver.recv_timeout(left.min(CLOCK_CHECK_INTERVAL));
            if received.is_ok() || left.is_zero() {
                return received.ok();
            }
        }
    }
}
