//! One HTTP/1.1 connection. It has no task of its own, so nothing is sent once its owner has dropped it.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Fuse};
use http_body_util::{BodyExt, Full};
use hyper::Response;
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use socket2::{SockRef, Socket};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::{self, Handle};
use tokio::time::{Instant, timeout};

use crate::endpoint::Endpoint;
use crate::tls::Tls;

pub(crate) struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// Does the reading and writing while it is polled.
    driver: Fuse<BoxFuture<'static, hyper::Result<()>>>,
    /// A second handle of the socket, because `driver` owns the first.
    socket: Socket,
    has_open_request: bool,
    /// The runtime with which the socket is registered.
    pub(crate) runtime: runtime::Id,
}

impl Connection {
    pub(crate) async fn open(tcp: TcpStream, endpoint: &Endpoint, tls: Option<&Tls>) -> io::Result<Connection> {
        tcp.set_nodelay(true)?;
        let socket = SockRef::from(&tcp).try_clone()?;
        socket.set_nonblocking(true)?;
        match tls {
            Some(tls) => Connection::over(tls.connect(endpoint.host.clone(), tcp).await?, socket).await,
            None => Connection::over(tcp, socket).await,
        }
    }

    async fn over<S>(stream: S, socket: Socket) -> io::Result<Connection>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        Ok(Connection {
            sender,
            driver: driver.boxed().fuse(),
            socket,
            has_open_request: false,
            runtime: Handle::current().id(),
        })
    }

    /// Sends a request, and waits for the head of its response.
    pub(crate) async fn send(&mut self, request: hyper::Request<Full<Bytes>>) -> io::Result<Response<Incoming>> {
        self.has_open_request = true;
        let response = self.sender.try_send_request(request);
        self.drive(response).await.map_err(|mut error| {
            // hyper gives a request back if it has sent none of it.
            if error.take_message().is_some() {
                self.has_open_request = false;
            }
            io::Error::other(error.into_error())
        })
    }

    /// Returns true if a request may have been sent, and its response has not been read to the end.
    pub(crate) fn has_open_request(&self) -> bool {
        self.has_open_request
    }

    /// Appends the next part of a body to `buffer`. Returns false at the end of the body.
    pub(crate) async fn read(&mut self, body: &mut Incoming, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let Some(frame) = self.drive(body.frame()).await else {
            self.has_open_request = false;
            return Ok(false);
        };
        if let Some(data) = frame.map_err(io::Error::other)?.data_ref() {
            buffer.extend_from_slice(data);
        }
        Ok(true)
    }

    pub(crate) fn is_reusable(&mut self) -> bool {
        let has_ended = self.driver.poll_unpin(&mut Context::from_waker(Waker::noop())).is_ready();
        if has_ended || !self.sender.is_ready() {
            return false;
        }
        // An idle connection is readable if the node has closed it. The kernel knows that before tokio does.
        let peeked = self.socket.peek(&mut [MaybeUninit::uninit()]);
        peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Reads and writes until `step` is done.
    async fn drive<T>(&mut self, step: impl Future<Output = T>) -> T {
        let mut step = pin!(step);
        poll_fn(|context| {
            // If the connection fails, hyper passes the error to the request or body that `step` waits for.
            drop(self.driver.poll_unpin(context));
            step.as_mut().poll(context)
        })
        .await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.has_open_request {
            // A reset discards unsent bytes, which the kernel would deliver when a partition ends. Asking for one can
            // fail only if the connection is gone already.
            self.socket.set_linger(Some(Duration::ZERO)).ok();
        }
    }
}

/// Limits the time of an operation. A late timer means that the runtime was blocked, or that the caller did not poll.
/// Neither is the node's fault, so the wait is then extended once.
pub(crate) async fn within<T>(limit: Duration, operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let started_at = Instant::now();
    let mut operation = pin!(operation);
    if let Ok(result) = timeout(limit, &mut operation).await {
        return result;
    }
    let late_by = started_at.elapsed().saturating_sub(limit);
    timeout(late_by.min(limit), operation).await?
}
