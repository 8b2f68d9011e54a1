//! Message queues between the cores of a node. This is one of the few modules in which cores share data.
//!
//! There is one lane (a queue) for each ordered pair of cores. A core collects its messages for another core in a
//! vector, and calls `ship` between the steps of its event loop. That costs one lock, one move of pointers, and a
//! wake-up only if the receiver is parked. The lock is held for the length of a `memcpy`, and cores are pinned, so the
//! holder is not descheduled by its own process.
//!
//! A sender visits only the cores for which it has messages, and a receiver only the lanes that have some, so the cost
//! of a message does not depend on the number of cores. What different cores write lies in different cache lines.
//!
//! Two alternatives were rejected. In glommio's shared channels each message is a slot write with fences, and a parked
//! receiver costs a system call per sender. Lock-free rings have a cost per message, and gain nothing once messages are
//! batched.
//!
//! A lane cannot grow without limit, because each core limits its unanswered requests (`limits::MESH_IN_FLIGHT_MAX`)
//! and each request gets exactly one reply. Sending never waits for space, so two full channels cannot deadlock.

#![expect(clippy::disallowed_types, reason = "one of the places where cores share memory")]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// The number of senders that one word of [`Inbox::filled_lanes`] stands for.
const LANES_PER_WORD: usize = u64::BITS as usize;

/// One core's end of the mesh. Owned by that core; created for all cores at once by [`mesh`].
pub(crate) struct Port<M> {
    core: usize,
    /// The inboxes of all cores.
    inboxes: Arc<[Inbox<M>]>,
    /// The messages that have not been flushed yet, by receiving core.
    outboxes: Vec<Padded<Outbox<M>>>,
    /// The cores whose outboxes the next [`Port::ship`] flushes.
    due: Vec<usize>,
}

struct Outbox<M> {
    messages: Vec<M>,
    /// True if the receiver is listed in [`Port::due`].
    is_due: bool,
}

/// The receiving state of one core.
struct Inbox<M> {
    /// The lane from each core.
    lanes: Vec<Padded<Mutex<Vec<M>>>>,
    /// One bit for each lane. The sender sets it after it has filled an empty lane, and the receiver clears it before
    /// it empties the lane.
    filled_lanes: Vec<Padded<AtomicU64>>,
    /// Set when the receiver parks. The one sender that clears it takes the waker, so no other needs that lock.
    is_parked: Padded<AtomicBool>,
    waker: Padded<Mutex<Option<Waker>>>,
}

/// A value with cache lines of its own. Processors fetch lines of 64 bytes in pairs.
#[repr(align(128))]
#[derive(Default)]
struct Padded<T>(T);

impl<M> Inbox<M> {
    fn new(cores: usize) -> Inbox<M> {
        Inbox {
            lanes: (0..cores).map(|_| Padded::default()).collect(),
            filled_lanes: (0..cores.div_ceil(LANES_PER_WORD)).map(|_| Padded::default()).collect(),
            is_parked: Padded::default(),
            waker: Padded::default(),
        }
    }

    /// Moves `messages` to the lane from core `from`, and wakes the receiver if it is parked.
    fn deliver(&self, from: usize, messages: &mut Vec<M>) {
        let mut lane = locked(&self.lanes[from].0);
        if !lane.is_empty() {
            // The receiver has been told of the earlier messages, and takes these with them.
            return lane.append(messages);
        }
        std::mem::swap(&mut *lane, messages);
        drop(lane);
        // SeqCst on both sides: either the receiver's check after parking sees this bit, or this core sees its flag.
        self.filled_lanes[from / LANES_PER_WORD].0.fetch_or(1 << (from % LANES_PER_WORD), Ordering::SeqCst);
        if self.is_parked.0.load(Ordering::SeqCst) && self.is_parked.0.swap(false, Ordering::SeqCst) {
            let waker = locked(&self.waker.0).take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    fn has_messages(&self) -> bool {
        self.filled_lanes.iter().any(|word| word.0.load(Ordering::SeqCst) != 0)
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The ports of `cores` cores, in order.
#[must_use]
pub(crate) fn mesh<M: Send>(cores: usize) -> Vec<Port<M>> {
    let inboxes: Arc<[Inbox<M>]> = (0..cores).map(|_| Inbox::new(cores)).collect();
    let port = |core| Port {
        core,
        inboxes: Arc::clone(&inboxes),
        outboxes: (0..cores).map(|_| Padded(Outbox { messages: Vec::new(), is_due: false })).collect(),
        due: Vec::new(),
    };
    (0..cores).map(port).collect()
}

impl<M: Send> Port<M> {
    /// Cores in the mesh, this one included.
    #[must_use]
    pub(crate) fn cores(&self) -> usize {
        self.outboxes.len()
    }

    /// Queues a message for core `to`. The next [`Port::ship`] delivers it.
    pub(crate) fn send(&mut self, to: usize, message: M) {
        let outbox = &mut self.outboxes[to].0;
        outbox.messages.push(message);
        if !outbox.is_due {
            outbox.is_due = true;
            self.due.push(to);
        }
    }

    /// Queues a message that is not worth waking core `to` for. It is delivered with the next one from [`Port::send`].
    pub(crate) fn send_with_next(&mut self, to: usize, message: M) {
        self.outboxes[to].0.messages.push(message);
    }

    /// Returns the last message for core `to`, unless it has been shipped. What is added to it keeps its place in the
    /// order of the lane.
    #[inline]
    pub(crate) fn last_queued(&mut self, to: usize) -> Option<&mut M> {
        self.outboxes[to].0.messages.last_mut()
    }

    /// Flushes all queued messages to their lanes, and wakes the receivers that are parked.
    pub(crate) fn ship(&mut self) {
        for &to in &self.due {
            let outbox = &mut self.outboxes[to].0;
            outbox.is_due = false;
            self.inboxes[to].deliver(self.core, &mut outbox.messages);
        }
        self.due.clear();
    }

    /// Appends every message that has arrived, lane by lane, each lane in the order it was sent.
    pub(crate) fn receive(&mut self, into: &mut impl Extend<(usize, M)>) {
        let inbox = &self.inboxes[self.core];
        for (index, word) in inbox.filled_lanes.iter().enumerate() {
            // A load leaves the cache line shared, which a swap would not.
            if word.0.load(Ordering::SeqCst) == 0 {
                continue;
            }
            let mut filled = word.0.swap(0, Ordering::SeqCst);
            while filled != 0 {
                let from = index * LANES_PER_WORD + filled.trailing_zeros() as usize;
                filled &= filled - 1;
                into.extend(locked(&inbox.lanes[from].0).drain(..).map(|message| (from, message)));
            }
        }
    }

    /// Returns true if [`Port::receive`] would find a message.
    pub(crate) fn has_arrived(&self) -> bool {
        self.inboxes[self.core].has_messages()
    }

    /// Ready when something has arrived; otherwise the task is woken by the next `ship` to this core.
    pub(crate) fn poll_arrived(&self, cx: &mut Context<'_>) -> Poll<()> {
        let inbox = &self.inboxes[self.core];
        if inbox.has_messages() {
            return Poll::Ready(());
        }
        let mut waker = locked(&inbox.waker.0);
        if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *waker = Some(cx.waker().clone());
        }
        drop(waker);
        if !inbox.is_parked.0.load(Ordering::SeqCst) {
            inbox.is_parked.0.store(true, Ordering::SeqCst);
        }
        if inbox.has_messages() { Poll::Ready(()) } else { Poll::Pending }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicU64);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn the_first_of_many_senders_wakes_the_receiver_each_time_it_parks() {
        let mut ports = mesh::<usize>(2 * LANES_PER_WORD + 2);
        let senders = [1, LANES_PER_WORD - 1, LANES_PER_WORD, 2 * LANES_PER_WORD + 1];
        let wakes = Arc::new(WakeCount::default());
        let waker = Waker::from(Arc::clone(&wakes));
        for round in 1..4 {
            assert!(ports[0].poll_arrived(&mut Context::from_waker(&waker)).is_pending());
            for from in senders.into_iter().rev() {
                ports[from].send(0, from);
                ports[from].ship();
                assert_eq!(wakes.0.load(Ordering::SeqCst), round);
            }
            let mut got = Vec::new();
            ports[0].receive(&mut got);
            assert_eq!(got, senders.map(|from| (from, from)));
        }
    }

    #[test]
    fn a_message_that_waits_for_the_next_keeps_its_place() {
        let mut ports = mesh::<u32>(2);
        let mut got = Vec::new();
        ports[0].send_with_next(1, 1);
        ports[0].ship();
        ports[1].receive(&mut got);
        assert_eq!(got, []);
        ports[0].send(1, 2);
        ports[0].ship();
        ports[1].receive(&mut got);
        assert_eq!(got, [(0, 1), (0, 2)]);
        assert_eq!(ports[0].last_queued(1), None);
    }

    /// Each thread sleeps until the other has sent, so a lost wake-up makes the test hang.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the mesh is what threads share")]
    fn no_wake_up_is_lost_between_threads() {
        struct Unpark(std::thread::Thread);
        impl Wake for Unpark {
            fn wake(self: Arc<Self>) {
                self.0.unpark();
            }
        }
        let exchange = |mut port: Port<u32>| {
            let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
            let mut got = Vec::new();
            for n in 0..2000 {
                port.send(1 - port.core, n);
                port.ship();
                while got.len() <= n as usize {
                    if port.poll_arrived(&mut Context::from_waker(&waker)).is_pending() {
                        std::thread::park();
                    }
                    port.receive(&mut got);
                }
            }
        };
        let threads: Vec<_> = mesh(2).into_iter().map(|port| std::thread::spawn(move || exchange(port))).collect();
        for thread in threads {
            thread.join().expect("no thread panics");
        }
    }

    #[test]
    fn lanes_keep_order_and_wake_only_a_parked_receiver() {
        let mut ports = mesh::<u32>(2);
        let mut cx = Context::from_waker(Waker::noop());
        assert!(ports[1].poll_arrived(&mut cx).is_pending());
        for n in 0..5 {
            ports[0].send(1, n);
        }
        let mut got = Vec::new();
        ports[1].receive(&mut got);
        assert!(got.is_empty(), "nothing arrives before ship");
        ports[0].ship();
        assert!(ports[1].poll_arrived(&mut cx).is_ready());
        ports[0].send(1, 5);
        ports[0].ship();
        ports[1].receive(&mut got);
        assert_eq!(got, (0..6).map(|n| (0, n)).collect::<Vec<_>>());
        assert!(ports[1].poll_arrived(&mut cx).is_pending());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the mesh is what threads share")]
    fn nothing_is_lost_between_threads() {
        const COUNT: u64 = 200_000;
        let mut ports = mesh::<u64>(2);
        let mut receiver = ports.pop().expect("two ports");
        let mut sender = ports.pop().expect("two ports");
        let thread = std::thread::spawn(move || {
            for n in 0..COUNT {
                sender.send(1, n);
                if n % 7 == 0 {
                    sender.ship();
                }
            }
            sender.ship();
        });
        let mut got = Vec::new();
        let mut next = 0;
        while next < COUNT {
            receiver.receive(&mut got);
            for (_, n) in got.drain(..) {
                assert_eq!(n, next);
                next += 1;
            }
        }
        thread.join().expect("the sender does not panic");
    }
}
