//! A simulated client's HTTP connection, to one node at a time. Requests are pipelined, and responses arrive in order.
//!
//! A request that was written to the socket but not answered, because the connection broke or timed out, may have been
//! applied: [`Reply::Lost`]. A request of which no byte was sent is [`Reply::Unasked`].

use std::io::ErrorKind;
use std::time::Duration;

use super::cluster;
use super::recorder::Recorder;
use crate::base::history::read_time::ReadTime;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::http::client::{self, ParsedResponse, ResponseParser};
use crate::rt::Rt;
use crate::rt::net::{Net, Token};

const ANSWER_BYTES_MAX: usize = 8 << 20;

/// A client's connection, which is opened on demand.
pub(super) struct Connection {
    rt: Rt,
    net: Net,
    socket: Option<Socket>,
    pub(super) last_fields: Fields,
}

/// The header fields of a response that clients use.
#[derive(Default)]
pub(super) struct Fields {
    pub cursor: Option<String>,
    pub read_time: Option<ReadTime>,
    pub has_skipped_replicas: bool,
}

/// An open socket to a node, with the state of its response parser.
struct Socket {
    node: u16,
    opened_at: Instant,
    token: Token,
    parser: ResponseParser,
    input: Vec<u8>,
}

/// The replies so far, each with its arrival time.
type Replies = Vec<(Reply, Instant)>;

impl Connection {
    pub(super) fn new(rt: &Rt) -> Connection {
        Connection {
            rt: rt.clone(),
            net: rt.net(&[]).expect("a simulated client gets its sockets"),
            socket: None,
            last_fields: Fields::default(),
        }
    }

    /// Sends the requests to `node`, and waits at most `timeout` for the responses. Returns one reply for each
    /// request.
    pub(super) async fn send(&mut self, node: u16, requests: &[Vec<u8>], timeout: Duration) -> Replies {
        self.send_and_half_close(node, requests, None, timeout).await
    }

    /// Like [`Connection::send`], but closes the sending side if the requests are not answered `after` some time.
    pub(super) async fn send_and_half_close(
        &mut self,
        node: u16,
        requests: &[Vec<u8>],
        after: Option<Duration>,
        timeout: Duration,
    ) -> Replies {
        let mut half_close_at = after.map(|after| self.rt.now() + after);
        if self.socket.as_ref().is_some_and(|socket| socket.node != node) {
            self.close();
        }
        let mut replies = Vec::new();
        let mut sent = 0;
        let deadline = self.rt.now() + timeout;
        let bytes = requests.concat();
        let is_complete = loop {
            match self.poll_io(node, &bytes, &mut sent, requests.len(), &mut replies) {
                PollResult::Done => break true,
                PollResult::Broken => break false,
                PollResult::Wait(_) if self.rt.now() >= deadline => break false,
                PollResult::Wait(token) => {
                    let is_sent = sent == bytes.len();
                    if half_close_at.take_if(|at| is_sent && *at <= self.rt.now()).is_some() {
                        self.net.shutdown_write(token);
                    }
                    let wake_at = half_close_at.filter(|_| is_sent).unwrap_or(deadline);
                    let wants = self.net.set_interest(token, true, !is_sent);
                    let parked = self.net.park(Some(wake_at), &mut |_| false).await;
                    if wants.is_err() || parked.is_err() {
                        break false;
                    }
                }
            }
        };
        let is_half_closed = after.is_some() && half_close_at.is_none();
        if !is_complete || is_half_closed {
            self.close();
        }
        let mut starts = requests.iter().scan(0, |at, request| {
            *at += request.len();
            Some(*at - request.len())
        });
        let unanswered = starts.by_ref().skip(replies.len());
        let missing: Vec<Reply> =
            unanswered.map(|start| if start < sent { Reply::Lost } else { Reply::Unasked }).collect();
        replies.extend(missing.into_iter().map(|reply| (reply, self.rt.now())));
        replies
    }

    /// Returns the lines that an endless response delivers within `span`. The request is sent only if no connection is
    /// open.
    pub(super) async fn listen(&mut self, node: u16, request: &[u8], span: Duration) -> Vec<u8> {
        let deadline = self.rt.now() + span;
        let mut lines = Vec::new();
        let mut sent = if self.is_open() { request.len() } else { 0 };
        while let PollResult::Wait(token) = self.poll_io(node, request, &mut sent, 1, &mut Vec::new()) {
            lines.extend(self.socket.iter_mut().flat_map(|socket| socket.parser.take_lines()));
            let is_sent = sent == request.len();
            if self.rt.now() >= deadline {
                if is_sent {
                    return lines;
                }
                break;
            }
            let wants = self.net.set_interest(token, true, !is_sent);
            if wants.and(self.net.park(Some(deadline), &mut |_| false).await).is_err() {
                break;
            }
        }
        self.close();
        if self.rt.now() < deadline {
            self.rt.sleep(deadline - self.rt.now()).await;
        }
        lines
    }

    /// Closes a connection that was idle while its node was removed, emptied and added again. The connection has ended
    /// with the node's old process, so a request on it would fail although nothing is wrong.
    pub(super) fn close_if_stale(&mut self, recorder: &Recorder) {
        let emptied_at = recorder.emptied_at.borrow();
        let is_stale = |socket: &Socket| emptied_at.get(&socket.node) >= Some(&socket.opened_at);
        if self.socket.as_ref().is_some_and(is_stale) {
            self.close();
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.socket.is_some()
    }

    /// Writes as much as the socket accepts, and reads whatever has arrived.
    fn poll_io(
        &mut self,
        node: u16,
        bytes: &[u8],
        sent: &mut usize,
        expected: usize,
        replies: &mut Replies,
    ) -> PollResult {
        if self.socket.is_none() {
            let Ok(token) = self.net.connect(cluster::address(node)) else {
                return PollResult::Broken;
            };
            self.socket = Some(Socket {
                node,
                opened_at: self.rt.now(),
                token,
                parser: ResponseParser::new(ANSWER_BYTES_MAX),
                input: Vec::new(),
            });
        }
        let Some(socket) = &mut self.socket else {
            return PollResult::Broken;
        };
        let mut broken = false;
        while *sent < bytes.len() {
            match self.net.write(socket.token, &bytes[*sent..]) {
                Ok(taken) => *sent += taken,
                Err(error) => {
                    broken = error.kind() != ErrorKind::WouldBlock;
                    break;
                }
            }
        }
        let mut buf = [0; 16 << 10];
        loop {
            match self.net.read(socket.token, &mut buf) {
                Ok(0) => broken = true,
                Ok(read) => {
                    socket.input.extend_from_slice(&buf[..read]);
                    continue;
                }
                Err(error) => broken |= error.kind() != ErrorKind::WouldBlock,
            }
            break;
        }
        while replies.len() < expected {
            let Some((reply, keep_alive)) = socket.next(&mut self.last_fields) else {
                break;
            };
            broken |= !keep_alive;
            replies.push((reply, self.rt.now()));
        }
        if broken {
            PollResult::Broken
        } else if replies.len() == expected {
            PollResult::Done
        } else {
            PollResult::Wait(socket.token)
        }
    }

    pub(super) fn close(&mut self) {
        if let Some(socket) = self.socket.take() {
            self.net.close(socket.token);
        }
    }
}

/// Builds a request for the path `/kv/` followed by `suffix`. `value` is called only for a put.
pub(super) fn plain_request(method: Method, suffix: &str, value: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let body = match method {
        Method::Put => value(),
        _ => Vec::new(),
    };
    let method = method.name();
    let bytes = body.len();
    let head = format!("{method} /kv/{suffix} HTTP/1.1\r\nHost: node\r\nContent-Length: {bytes}\r\n\r\n");
    [head.into_bytes(), body].concat()
}

/// Builds a request that asks for errors in JSON.
pub(super) fn json_request(method: Method, target: &str, body: Option<&[u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    let fields = [("Accept", "application/json")];
    client::request(&mut out, method, target, "node", &fields, body);
    out
}

/// The result of one round of socket I/O.
enum PollResult {
    Wait(Token),
    /// All requests are answered.
    Done,
    /// No more responses will arrive on this connection.
    Broken,
}

impl Socket {
    /// Returns the next reply, and whether the connection stays open after it. Stores its fields.
    fn next(&mut self, fields: &mut Fields) -> Option<(Reply, bool)> {
        let (next, consumed) = match self.parser.next(&self.input, Method::Get) {
            ParsedResponse::NeedMore { consumed } => (None, consumed),
            ParsedResponse::Interim { consumed } => {
                let reply = Reply::Nonsense("100 without being asked".to_owned());
                (Some((reply, false)), consumed)
            }
            ParsedResponse::Answer { answer, consumed } => {
                let field = answer.field("X-KV-Cursor");
                fields.cursor = field.map(|value| String::from_utf8_lossy(value).into_owned());
                fields.has_skipped_replicas = answer.field("X-KV-Skipped").is_some();
                fields.read_time = answer.field("X-KV-At").and_then(ReadTime::parse);
                (Some((Reply::from(&answer), answer.keep_alive)), consumed)
            }
            ParsedResponse::Bad { text } => (Some((Reply::Nonsense(text.to_owned()), false)), 0),
        };
        self.input.drain(..consumed);
        next
    }
}
