//! Looks up the addresses of a node, and opens a TCP connection to the first that answers.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::connection::within;
use crate::endpoint::Endpoint;
use crate::node::lock;

/// An address that has not answered within this time may drop packets, so the next is tried beside it (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// A lookup that has begun this long ago is not used, because the name may have another address by now.
const LOOKUP_AGE_MAX: Duration = Duration::from_secs(30);

type Lookup = BoxFuture<'static, Result<Vec<SocketAddr>, Arc<io::Error>>>;

/// Keeps a lookup until an attempt has taken its result. One that is slower than the timeout thus serves a retry.
#[derive(Default)]
pub(crate) struct Resolver {
    /// The lookup, and when it has begun.
    pending: Mutex<Option<(Shared<Lookup>, Instant)>>,
}

impl Resolver {
    pub(crate) async fn resolve(&self, endpoint: &Endpoint) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = (endpoint.host.to_str().into_owned(), endpoint.port);
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        self.join_or_begin(in_thread(move || Ok((host, port).to_socket_addrs()?.collect()))).await
    }

    async fn join_or_begin(&self, lookup: Lookup) -> io::Result<Vec<SocketAddr>> {
        lock(&self.pending).take_if(|(_, begun_at)| begun_at.elapsed() > LOOKUP_AGE_MAX);
        let (pending, _) = lock(&self.pending).get_or_insert_with(|| (lookup.shared(), Instant::now())).clone();
        let result = pending.await;
        *lock(&self.pending) = None;
        result.map_err(io::Error::other)
    }
}

/// Gives a lookup a thread of its own. Among tokio's blocking threads, it would wait behind the program's work, and one
/// that hangs would keep the runtime from ending.
fn in_thread(look_up: impl FnOnce() -> io::Result<Vec<SocketAddr>> + Send + 'static) -> Lookup {
    Box::pin(async move {
        let (sender, addresses) = oneshot::channel();
        thread::Builder::new().name("kvstore-lookup".into()).spawn(move || sender.send(look_up()))?;
        Ok(addresses.await.map_err(io::Error::other)??)
    })
}

/// Returns the first connection that succeeds. Each address has `limit` to answer.
pub(crate) async fn connect_to_any(addresses: Vec<SocketAddr>, limit: Duration) -> io::Result<TcpStream> {
    let mut failure = io::Error::other("the name has no address");
    let mut attempts = FuturesUnordered::new();
    let mut untried = addresses.into_iter();
    loop {
        if let Some(address) = untried.next() {
            attempts.push(within(limit, TcpStream::connect(address)));
        }
        match timeout(NEXT_ADDRESS_DELAY, attempts.next()).await {
            Ok(Some(Ok(tcp))) => return Ok(tcp),
            Ok(Some(Err(cause))) => failure = cause,
            Ok(None) => return Err(failure),
            Err(_still_waiting) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::Client;

    async fn answer_once(listener: &TcpListener) -> io::Result<TcpStream> {
        let (mut socket, _) = listener.accept().await?;
        socket.read_u8().await?;
        socket.write_all(b"HTTP/1.1 200 OK\r\nX-KV-Version: 1\r\nContent-Length: 0\r\n\r\n").await?;
        Ok(socket)
    }

    /// Makes calls with a first node whose lookup hangs.
    async fn call_beside(hanging: Lookup) -> Result<(), Box<dyn std::error::Error>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let kv = Client::builder(["localhost:1"]).timeout(Duration::MAX).retry_for(Duration::ZERO).build()?;
        let first = kv.cluster.best_node();
        assert!(first.resolver.join_or_begin(hanging).now_or_never().is_none());
        kv.set_nodes([first.name(), &format!("localhost:{}", listener.local_addr()?.port())])?;
        let (row, _socket) = tokio::join!(kv.get("a"), answer_once(&listener));
        assert!(row?.is_some());

        kv.set_nodes([first.name()])?;
        assert!(kv.with_timeout(Duration::from_millis(1)).get("a").await.unwrap_err().is_unavailable());
        Ok(())
    }

    #[test]
    fn a_lookup_that_hangs_holds_up_neither_calls_nor_their_runtime() -> Result<(), Box<dyn std::error::Error>> {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build()?;
        let (end_lookup, lookup_ends) = std::sync::mpsc::channel();
        let hanging = in_thread(move || lookup_ends.recv_timeout(Duration::from_secs(60)).map_err(io::Error::other));
        runtime.block_on(call_beside(hanging))?;
        drop(runtime);
        // This fails if anything has waited for the lookup to give up.
        Ok(end_lookup.send(Vec::new())?)
    }

    #[tokio::test]
    async fn addresses_that_drop_packets_or_refuse_are_passed_over() -> io::Result<()> {
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let [full, refusing] = [TcpSocket::new_v4()?, TcpSocket::new_v4()?];
        full.bind(loopback)?;
        refusing.bind(loopback)?;
        // Linux drops the packets for a listener whose backlog is full, and one connection fills this one.
        let full = full.listen(0)?;
        let _queued = TcpStream::connect(full.local_addr()?).await?;
        let open = TcpListener::bind(loopback).await?;

        let addresses = vec![full.local_addr()?, refusing.local_addr()?, open.local_addr()?];
        let tcp = timeout(Duration::from_secs(60), connect_to_any(addresses, Duration::MAX)).await??;
        assert_eq!(tcp.peer_addr()?, open.local_addr()?);
        let failure = connect_to_any(vec![refusing.local_addr()?], Duration::MAX).await.unwrap_err();
        assert_eq!(failure.kind(), io::ErrorKind::ConnectionRefused);
        Ok(())
    }

    #[test]
    fn a_lookup_that_was_given_up_serves_one_later_attempt() {
        let resolver = Resolver::default();
        let (answer, slow_lookup) = oneshot::channel();
        assert!(resolver.join_or_begin(slow_lookup.map(Result::unwrap).boxed()).now_or_never().is_none());
        answer.send(Ok(Vec::new())).unwrap();
        assert!(resolver.join_or_begin(pending().boxed()).now_or_never().is_some());
        assert!(resolver.join_or_begin(pending().boxed()).now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_lookup_is_not_used() {
        let resolver = Resolver::default();
        let (answer, slow_lookup) = oneshot::channel();
        assert!(resolver.join_or_begin(slow_lookup.map(Result::unwrap).boxed()).now_or_never().is_none());
        answer.send(Ok(Vec::new())).unwrap();
        tokio::time::advance(Duration::from_secs(31)).await;
        assert!(resolver.join_or_begin(pending().boxed()).now_or_never().is_none());
    }
}
