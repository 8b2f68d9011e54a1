//! A keep-alive HTTP connection to one server at a time, with one request in flight.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use super::dial::dial;
use super::hedge::Hedged;
use super::{RESPONSE_BYTES_MAX, Request, Server};
use crate::base::history::read_time::ReadTime;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::http::Method;
use crate::http::client::{Answer, ParsedResponse, ResponseParser};
use crate::http::query::decode_path;
use crate::http::{date, fields};
use crate::rt::threaded::Clock;
use crate::rt::threaded::net::Sockets;

const BUFFER_BYTES: usize = 64 << 10;

/// The first and the longest pause before a request is repeated that was beyond the rate of its token.
const RATE_PAUSE_MIN: Duration = Duration::from_millis(100);
const RATE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A blocking HTTP client connection, owned by one thread. It connects on demand, and is reused as long as possible.
pub(crate) struct Connection {
    clock: Clock,
    sockets: Sockets,
    /// The number of the only open socket.
    socket: usize,
    /// True from [`Connection::open`] until the first request.
    is_new: bool,
    /// The server to which the connection is open, if any.
    server: Option<Server>,
    parser: ResponseParser,
    input: Vec<u8>,
    buffer: Vec<u8>,
    /// In streaming mode, extracts the part of an incomplete response that can be returned already. If `None`, only
    /// complete responses are returned.
    take_chunk: Option<fn(&mut ResponseParser) -> Vec<u8>>,
    /// True if the last result was a chunk of a streamed response, so that more of that response follows.
    is_mid_response: bool,
    pub(crate) last_fields: LastFields,
    /// The number of servers that got the whole request of the last [`Connection::begin_hedged`].
    pub(super) hedged_copies: usize,
}

/// Header fields of the last complete response, whatever its status.
#[derive(Default)]
pub(crate) struct LastFields {
    /// The value of `X-KV-Version`.
    pub version: Option<Version>,
    /// The value of `X-KV-At`.
    pub read_time: Option<Version>,
    /// The value of `X-KV-Cursor`.
    pub cursor: Option<Vec<u8>>,
    /// The key in `X-KV-Next-Window`.
    pub next_window: Option<Vec<u8>>,
    /// The members in `X-KV-Skipped`, each with the reason why a scan has not read it.
    pub skipped: Vec<(String, String)>,
    /// True for `X-Content-Type-Options: nosniff`, which every node sends and proxies pass on.
    pub has_nosniff: bool,
    /// The value of `Date`, in milliseconds since 1970. It is rounded down to a second.
    pub date_ms: Option<u64>,
    /// When the response arrived, or `None` if there has been none.
    pub received_at: Option<Instant>,
}

/// A response, with the headers that clients of kvstore use.
#[derive(Debug)]
pub(crate) struct Response {
    pub status: u16,
    /// The value of `X-KV-Version`.
    pub version: Option<Version>,
    /// True if a `Server` header identifies a kvstore node.
    pub ours: bool,
    /// The key at which a scan continues, encoded for a query. `None` if the scan is complete.
    pub next: Option<String>,
    pub body: Vec<u8>,
}

/// The failure of a request that got no response.
#[derive(Debug)]
pub(crate) struct ClientError {
    /// True if any part of the request was written to the socket, so that the server may have executed it.
    pub sent: bool,
    /// The cause. `InvalidData` means that the response is not valid HTTP.
    pub error: io::Error,
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl std::error::Error for ClientError {}

impl Connection {
    pub(crate) fn new(clock: Clock) -> io::Result<Connection> {
        Ok(Connection {
            clock,
            sockets: Sockets::new()?,
            socket: 0,
            is_new: false,
            server: None,
            parser: ResponseParser::new(RESPONSE_BYTES_MAX),
            input: Vec::new(),
            buffer: vec![0; BUFFER_BYTES],
            take_chunk: None,
            is_mid_response: false,
            last_fields: LastFields::default(),
            hedged_copies: 0,
        })
    }

    /// Connects to one of the addresses of the server `name`, for the next request.
    pub(crate) fn open(&mut self, name: &str, addresses: &[SocketAddr], timeout: Duration) -> io::Result<Server> {
        self.close();
        self.socket = dial(&mut self.sockets, name, addresses, timeout)?;
        self.is_new = true;
        Ok(self.server.insert(Server { host: name.to_owned(), address: addresses[self.socket] }).clone())
    }

    /// Closes the connection, and discards any partial response.
    pub(crate) fn close(&mut self) {
        self.sockets.close(self.socket);
        self.server = None;
        self.input.clear();
        self.parser = ResponseParser::new(RESPONSE_BYTES_MAX);
    }

    /// Switches to streaming mode, in which [`Connection::send`] returns as soon as the first lines of an NDJSON
    /// response have arrived. Call [`Connection::close`] before the next request.
    pub(crate) fn stream(&mut self) {
        self.take_chunk = Some(ResponseParser::take_lines);
    }

    /// Like [`Connection::stream`], for a response of arbitrary bytes.
    pub(crate) fn stream_download(&mut self) {
        self.take_chunk = Some(ResponseParser::take_download);
    }

    /// True if more chunks of the streamed response follow.
    pub(crate) fn is_mid_response(&self) -> bool {
        self.is_mid_response
    }

    /// True if the next request to `server` would reuse the open connection. Otherwise closes the connection, for
    /// example because the server has closed its end.
    pub(crate) fn is_open_to(&mut self, server: &Server) -> bool {
        let is_open = self.server.as_ref() == Some(server)
            && self.input.is_empty()
            && (self.sockets.read(self.socket, &mut self.buffer))
                .is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        if !is_open {
            self.close();
        }
        is_open
    }

    /// Waits for the next chunk of a streamed response.
    pub(crate) fn more_lines(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        if self.server.is_none() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(self.exchange(Method::Get, &[], &mut 0, timeout)?.0.body)
    }

    /// Waits for `pause`, or less if the server closes the connection meanwhile.
    pub(crate) fn wait_idle(&mut self, pause: Duration) -> io::Result<()> {
        self.sockets.wait(pause, &mut Vec::new())
    }

    /// Sends one request, and waits at most `timeout` for the response.
    pub(crate) fn send(
        &mut self,
        server: &Server,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, ClientError> {
        let mut written = 0;
        let method = request.method;
        let bytes = request.bytes(&server.host);
        let outcome = self.connect(server).and_then(|()| {
            // The kernel must not deliver a request that was given up, as it would when a partition ends.
            self.sockets.set_reset_on_close(self.socket, true)?;
            let response = self.exchange(method, &bytes, &mut written, timeout)?;
            self.sockets.set_reset_on_close(self.socket, false)?;
            Ok(response)
        });
        match outcome {
            Ok((response, keep_alive)) => {
                if !keep_alive {
                    self.close();
                }
                Ok(response)
            }
            Err(error) => {
                self.close();
                let sent = written > 0;
                Err(ClientError { sent, error })
            }
        }
    }

    /// Sends a request to several servers, and stays with the first that begins to answer. [`Connection::finish`]
    /// returns its response.
    pub(super) fn begin_hedged(&mut self, hedged: &Hedged<'_>) -> io::Result<Server> {
        let first = self.server.clone().filter(|server| server.host == hedged.names[0]);
        let open = first.filter(|server| self.is_open_to(server)).map(|server| (self.socket, server));
        if open.is_none() {
            self.close();
        }
        self.server = None;
        self.is_new = false;
        self.hedged_copies = 0;
        let winner = hedged.run(&mut self.sockets, open, &mut self.hedged_copies)?;
        self.socket = winner.socket;
        self.input = winner.input;
        Ok(self.server.insert(winner.server).clone())
    }

    /// Waits for the rest of the response to [`Connection::begin_hedged`].
    pub(super) fn finish(&mut self, timeout: Duration) -> io::Result<Response> {
        let outcome = self.exchange(Method::Get, &[], &mut 0, timeout);
        if !matches!(outcome, Ok((_, true))) {
            self.close();
        }
        Ok(outcome?.0)
    }

    /// Like [`Connection::finish`], but waits for the complete response even in streaming mode.
    pub(super) fn finish_unstreamed(&mut self, timeout: Duration) -> io::Result<Response> {
        let take_chunk = self.take_chunk.take();
        let outcome = self.finish(timeout);
        self.take_chunk = take_chunk;
        outcome
    }

    /// Like [`Connection::send`], but repeats the request for up to `wait_max` while it is beyond the rate of its
    /// token. A node has executed no part of such a request.
    pub(crate) fn send_within_rate(
        &mut self,
        server: &Server,
        request: &Request,
        timeout: Duration,
        wait_max: Duration,
    ) -> Result<Response, ClientError> {
        let deadline = self.clock.now() + wait_max;
        let mut pause = RATE_PAUSE_MIN;
        loop {
            let response = self.send(server, request, timeout)?;
            if !response.is_rate_limited() || self.clock.now() + pause >= deadline || self.wait_idle(pause).is_err() {
                return Ok(response);
            }
            pause = RATE_PAUSE_MAX.min(2 * pause);
        }
    }

    /// Reuses the open connection, or opens a new one. Replacing a connection that the server has closed is safe,
    /// because no request was in flight on it.
    fn connect(&mut self, server: &Server) -> io::Result<()> {
        let is_new = std::mem::take(&mut self.is_new) && self.server.as_ref() == Some(server);
        if is_new || self.is_open_to(server) {
            return Ok(());
        }
        super::open(&mut self.sockets, self.socket, &server.host, server.address)?;
        self.server = Some(server.clone());
        Ok(())
    }

    /// Writes `request` from offset `written` on, and waits for a response. Also returns whether the connection can be
    /// kept open.
    fn exchange(
        &mut self,
        method: Method,
        request: &[u8],
        written: &mut usize,
        timeout: Duration,
    ) -> io::Result<(Response, bool)> {
        let deadline = self.clock.now() + timeout;
        loop {
            while *written < request.len() {
                match self.sockets.write(self.socket, &request[*written..]) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    wrote => *written += wrote?,
                }
            }
            if let Some(response) = self.receive(method)? {
                return Ok(response);
            }
            let left = deadline - self.clock.now();
            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            self.sockets.wait(left, &mut Vec::new())?;
            if let Some(error) = self.sockets.error(self.socket) {
                return Err(error);
            }
        }
    }

    /// Reads until the socket would block, or until a response or a streamed chunk is available.
    fn receive(&mut self, method: Method) -> io::Result<Option<(Response, bool)>> {
        self.is_mid_response = false;
        let mut has_ended = false;
        loop {
            loop {
                let (response, more, consumed) = match self.parser.next(&self.input, method) {
                    ParsedResponse::Answer { answer, consumed } => {
                        let response = Response::of(&answer).map_err(invalid)?;
                        self.last_fields = LastFields::of(&answer, self.clock.now());
                        (Some((response, answer.keep_alive)), false, consumed)
                    }
                    ParsedResponse::Interim { consumed } => (None, true, consumed),
                    ParsedResponse::NeedMore { consumed } => (None, false, consumed),
                    ParsedResponse::Bad { text } => return Err(invalid(text)),
                };
                drop(self.input.drain(..consumed));
                if response.is_some() {
                    return Ok(response);
                }
                if !more {
                    break;
                }
            }
            if let Some(take_chunk) = self.take_chunk {
                let chunk =
                    Response { status: 200, version: None, ours: true, next: None, body: take_chunk(&mut self.parser) };
                if !chunk.body.is_empty() {
                    self.is_mid_response = true;
                    return Ok(Some((chunk, true)));
                }
            }
            if has_ended {
                let last = self.parser.closed();
                let last = last.ok_or(ErrorKind::UnexpectedEof)?;
                self.last_fields = LastFields::of(&last, self.clock.now());
                return Ok(Some((Response::of(&last).map_err(invalid)?, false)));
            }
            let read = match self.sockets.read(self.socket, &mut self.buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                read => read?,
            };
            self.input.extend_from_slice(&self.buffer[..read]);
            has_ended = read == 0;
        }
    }
}

impl Response {
    /// True for the 429 of a node. A proxy may have replaced its `Server` header.
    pub(super) fn is_rate_limited(&self) -> bool {
        self.status == 429 && memchr::memmem::find(&self.body, b"not_applied").is_some()
    }

    /// Converts a parsed HTTP response. Fails if it has an invalid `X-KV-Version`, which no node sends.
    pub(crate) fn of(answer: &Answer<'_>) -> Result<Response, &'static str> {
        let version = match answer.field("x-kv-version") {
            None => None,
            Some(text) => Some(Version::parse(text).ok_or("X-KV-Version is not a valid version")?),
        };
        Ok(Response {
            status: answer.status,
            version,
            ours: fields::values(answer.fields(), "server").any(|name| name == b"kvstore"),
            next: answer.field("x-kv-next").map(|next| String::from_utf8_lossy(next).into_owned()),
            body: answer.body.to_vec(),
        })
    }
}

impl LastFields {
    fn of(answer: &Answer<'_>, now: Instant) -> LastFields {
        let read_time = match answer.field("x-kv-at").and_then(ReadTime::parse) {
            Some(ReadTime::Fixed(at)) => Some(at),
            _ => None,
        };
        let version = answer.field("x-kv-version").and_then(Version::parse);
        let decode = |text: &[u8]| decode_path(text).map_or_else(|_| text.to_vec(), Vec::from);
        let mut skipped = Vec::new();
        let list = String::from_utf8_lossy(answer.field("x-kv-skipped").unwrap_or_default());
        for (name, reason) in list.split(',').filter_map(|member| member.trim().split_once('=')) {
            skipped.push((String::from_utf8_lossy(&decode(name.as_bytes())).into_owned(), reason.to_owned()));
        }
        let next_window = answer.field("x-kv-next-window").map(decode);
        let cursor = answer.field("x-kv-cursor").map(Vec::from);
        let has_nosniff = answer.field("x-content-type-options") == Some(b"nosniff");
        let date_ms = answer.field("date").and_then(date::parse_ms);
        LastFields { version, read_time, cursor, next_window, skipped, has_nosniff, date_ms, received_at: Some(now) }
    }
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Answers each request with the number of its connection. Closes each connection after two responses, and then
    /// signals `closed`.
    fn serve(listener: &TcpListener, closed: &Sender<()>) {
        for number in 0..2 {
            let (mut stream, _) = listener.accept().unwrap();
            for _ in 0..2 {
                let mut received = Vec::new();
                while !received.ends_with(b"\r\n\r\n") {
                    let mut byte = [0];
                    stream.read_exact(&mut byte).unwrap();
                    received.extend(byte);
                }
                let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n{number}");
                stream.write_all(answer.as_bytes()).unwrap();
            }
            drop(stream);
            closed.send(()).unwrap();
        }
    }

    #[test]
    fn a_connection_is_reset_when_its_request_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = Connection::new(Clock::start()).unwrap();
        let server = client.open("h", &[listener.local_addr().unwrap()], TIMEOUT).unwrap();
        let (mut stream, _) = listener.accept().unwrap();
        assert!(client.send(&server, &Request::new(Method::Put, "/"), Duration::ZERO).unwrap_err().sent);
        assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap_err().kind(), ErrorKind::ConnectionReset);
    }

    #[test]
    fn a_connection_is_kept_until_the_server_closes_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server { host: "h".to_owned(), address: listener.local_addr().unwrap() };
        let get = Request::new(Method::Get, "/");
        let mut client = Connection::new(Clock::start()).unwrap();
        let (closed, is_closed) = channel();
        std::thread::scope(|scope| {
            scope.spawn(|| serve(&listener, &closed));
            for connection in [b"0", b"1"] {
                for _ in 0..2 {
                    let response = client.send(&server, &get, TIMEOUT).unwrap();
                    assert_eq!(response.body, connection);
                }
                is_closed.recv().unwrap();
            }
        });
        drop(listener);
        let failure = client.send(&server, &get, TIMEOUT).unwrap_err();
        assert!(!failure.sent, "the request cannot have been executed: {failure:?}");
    }
}
