//! The idle connections to one node.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::connection::Connection;
use crate::node::lock;

/// Proxies often close a connection that has been idle for 60 s. A write sent at that moment has an unknown outcome.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(50);
/// Without this limit, a program that starts a runtime for each call would leave a connection behind each time.
const IDLE_CONNECTIONS_PER_NODE: usize = 64;

pub(crate) struct Pool {
    idle_timeout: Duration,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Each connection with the time at which it expires, the oldest first.
    idle: VecDeque<(Connection, Instant)>,
    /// Present while the thread that closes expired connections runs. Dropping it ends that thread.
    closer: Option<Sender<()>>,
    is_retired: bool,
}

impl Pool {
    pub(crate) fn new(idle_timeout: Duration) -> Pool {
        Pool { idle_timeout, state: Arc::default() }
    }

    /// Returns the newest connection that the current runtime has opened. Only that runtime notices the answers on a
    /// connection, and another one may be idle or gone.
    pub(crate) fn take(&self) -> Option<Connection> {
        let runtime = Handle::current().id();
        loop {
            let mut state = lock(&self.state);
            let newest = state.idle.iter().rposition(|(connection, _)| connection.runtime == runtime)?;
            let (mut connection, expires_at) = state.idle.remove(newest)?;
            drop(state);
            if Instant::now() < expires_at && connection.is_reusable() {
                return Some(connection);
            }
        }
    }

    pub(crate) fn put(&self, connection: Connection) {
        let mut state = lock(&self.state);
        if state.is_retired {
            return;
        }
        if state.idle.len() == IDLE_CONNECTIONS_PER_NODE {
            state.idle.pop_front();
        }
        state.idle.push_back((connection, Instant::now() + self.idle_timeout));
        if state.closer.is_none() {
            let (sender, receiver) = mpsc::channel();
            let shared = Arc::downgrade(&self.state);
            // A task would not run while its runtime is idle. If no thread can be started, the next call tries again.
            let started = thread::Builder::new().name("kvstore-idle".into()).spawn(|| run_closer(shared, receiver));
            state.closer = started.is_ok().then_some(sender);
        }
    }

    pub(crate) fn clear(&self) {
        lock(&self.state).idle.clear();
    }

    /// Closes the idle connections, and each of the others when its request has ended. A watch may keep a node that
    /// was removed for any length of time.
    pub(crate) fn retire(&self) {
        lock(&self.state).is_retired = true;
        self.clear();
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.state).idle.len()
    }

    /// Closes up to `count` connections, and returns their number.
    pub(crate) fn close_oldest(&self, count: usize) -> usize {
        let mut state = lock(&self.state);
        let count = count.min(state.idle.len());
        state.idle.drain(..count);
        count
    }
}

impl State {
    /// Closes the expired connections, and returns the time until the next expires. With none left, the thread ends.
    fn close_expired(&mut self) -> Option<Duration> {
        let now = Instant::now();
        self.idle.retain(|(_, expires_at)| now < *expires_at);
        if self.idle.is_empty() {
            self.closer = None;
        }
        self.idle.front().map(|(_, expires_at)| *expires_at - now)
    }
}

/// Closes connections as they expire, until the pool is empty or dropped.
fn run_closer(state: Weak<Mutex<State>>, pool_alive: Receiver<()>) {
    // A busy pool is often empty for a moment. Without a first pause, it would start a thread for each request.
    let mut pause = Duration::from_secs(1);
    while pool_alive.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        match state.upgrade().and_then(|state| lock(&state).close_expired()) {
            Some(until_next) => pause = until_next,
            None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read};
    use std::net::TcpListener;

    use tokio::net::TcpStream;

    use super::*;
    use crate::endpoint::Endpoint;

    #[test]
    fn idle_connections_end_while_their_runtime_is_idle() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let endpoint = Endpoint::parse(&address.to_string()).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let pool = Pool::new(Duration::from_millis(10));
        // The second connection needs a new thread.
        for _ in 0..2 {
            let opening = async { Connection::open(TcpStream::connect(address).await?, &endpoint, None).await };
            pool.put(runtime.block_on(opening)?);
            let (mut socket, _) = listener.accept()?;
            socket.set_read_timeout(Some(Duration::from_secs(60)))?;
            assert_eq!(socket.read(&mut [0])?, 0);
        }
        Ok(())
    }
}
