//! Simulated clients that send at a fixed rate whether or not the nodes keep up, and that give up after a while.

use std::cell::{Cell, RefCell};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use super::connection::Connection;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::rt::Rt;

/// How long a client that has closed its sending side still waits for its responses.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(120);

/// The clients of one host. A request takes an idle connection to its node, or else opens one.
pub(super) struct Rush {
    rt: Rt,
    nodes: RangeInclusive<u16>,
    /// By node, counted from the first.
    idle: RefCell<Vec<Vec<Connection>>>,
    sent: Cell<u64>,
    /// The number of tasks that still send or wait.
    running: Cell<usize>,
    /// False if every request opens a connection, as curl does.
    pub reuses_connections: Cell<bool>,
    #[cfg(test)]
    is_stopped: Cell<bool>,
    pub exchanges: RefCell<Vec<Exchange>>,
}

/// What a client does when it has waited for this long.
#[derive(Clone, Copy, Debug)]
pub(super) enum Patience {
    Closes(Duration),
    /// It closes only its sending side, and so learns what the node does for a client that has left.
    HalfCloses(Duration),
}

/// Requests that were pipelined on one connection, and what became of them.
#[derive(Debug)]
pub(super) struct Exchange {
    pub number: u64,
    pub sent_at: Instant,
    pub patience: Patience,
    /// One for each request, with the time of its arrival.
    pub replies: Vec<(Reply, Instant)>,
}

impl Rush {
    pub(super) fn new(rt: &Rt, nodes: RangeInclusive<u16>) -> Rc<Rush> {
        Rc::new(Rush {
            rt: rt.clone(),
            idle: RefCell::new(nodes.clone().map(|_| Vec::new()).collect()),
            nodes,
            sent: Cell::new(0),
            running: Cell::new(0),
            reuses_connections: Cell::new(true),
            #[cfg(test)]
            is_stopped: Cell::new(false),
            exchanges: RefCell::default(),
        })
    }

    pub(super) fn is_done(&self) -> bool {
        self.running.get() == 0
    }

    /// Begins `per_second` exchanges a second for `span`. `next` gets the number of each.
    pub(super) fn offer(
        self: &Rc<Self>,
        per_second: u32,
        span: Duration,
        mut next: impl FnMut(u64) -> (Vec<Vec<u8>>, Patience) + 'static,
    ) {
        let began = self.rt.now();
        self.spawn(async move |rush| {
            for count in 0..(span.as_secs_f64() * f64::from(per_second)) as u32 {
                let due = began + Duration::from_secs(1) * count / per_second;
                if due > rush.rt.now() {
                    rush.rt.sleep(due - rush.rt.now()).await;
                }
                let number = rush.next_number();
                let (requests, patience) = next(number);
                rush.spawn(async move |rush| rush.exchange(number, &requests, patience).await);
            }
        });
    }

    /// Has this many patient clients send one request after the other for `span`.
    #[cfg(test)]
    pub(super) fn repeat(
        self: &Rc<Self>,
        clients: usize,
        span: Duration,
        request: impl Fn(u64) -> String + Copy + 'static,
    ) {
        let until = self.rt.now() + span;
        for _ in 0..clients {
            self.spawn(async move |rush| {
                while rush.rt.now() < until {
                    let number = rush.next_number();
                    let patience = Patience::Closes(HALF_CLOSED_TIMEOUT);
                    rush.exchange(number, &[request(number).into_bytes()], patience).await;
                    if rush.exchanges.borrow().last().is_some_and(|last| is_overloaded(&last.replies[0].0)) {
                        rush.rt.sleep(Duration::from_millis(100)).await;
                    }
                }
            });
        }
    }

    /// Sends `burst` requests at once after each `pause`, until [`Rush::stop`] is called.
    #[cfg(test)]
    pub(super) fn offer_until_stopped(
        self: &Rc<Self>,
        burst: u32,
        mut pause: impl FnMut() -> Duration + 'static,
        timeout: Duration,
        request: impl Fn(u64) -> String + 'static,
    ) {
        let rush = Rc::clone(self);
        self.rt.spawn(async move {
            while !rush.is_stopped.get() {
                for _ in 0..burst {
                    let number = rush.next_number();
                    let requests = [request(number).into_bytes()];
                    rush.spawn(async move |rush| rush.exchange(number, &requests, Patience::Closes(timeout)).await);
                }
                // A random pause can round down to zero, and the runtime allows no such sleep.
                rush.rt.sleep(pause().max(Duration::from_nanos(1))).await;
            }
        });
    }

    #[cfg(test)]
    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// Sets the number of the next exchange.
    #[cfg(test)]
    pub(super) fn number_from(&self, number: u64) {
        self.sent.set(number);
    }

    fn next_number(&self) -> u64 {
        self.sent.replace(self.sent.get() + 1)
    }

    fn spawn(self: &Rc<Self>, work: impl AsyncFnOnce(&Rc<Rush>) + 'static) {
        let rush = Rc::clone(self);
        rush.running.update(|running| running + 1);
        self.rt.spawn(async move {
            work(&rush).await;
            rush.running.update(|running| running - 1);
        });
    }

    async fn exchange(&self, number: u64, requests: &[Vec<u8>], patience: Patience) {
        let index = number as usize % self.nodes.len();
        let node = self.nodes.start() + index as u16;
        let idle = self.idle.borrow_mut()[index].pop();
        let mut connection = idle.unwrap_or_else(|| Connection::new(&self.rt));
        let sent_at = self.rt.now();
        let replies = match patience {
            Patience::Closes(after) => connection.send(node, requests, after).await,
            Patience::HalfCloses(after) => {
                connection.send_and_half_close(node, requests, Some(after), HALF_CLOSED_TIMEOUT).await
            }
        };
        if !self.reuses_connections.get() {
            connection.close();
        } else if connection.is_open() {
            self.idle.borrow_mut()[index].push(connection);
        }
        self.exchanges.borrow_mut().push(Exchange { number, sent_at, patience, replies });
    }
}

/// True for a refusal for overload, as text or as JSON.
pub(super) fn is_overloaded(reply: &Reply) -> bool {
    matches!(reply, Reply::Answer { status: 503, body, .. } if String::from_utf8_lossy(body).contains("overloaded"))
}
