//! A simulated client's HTTP connection, to one node at a time. Requests are pipelined, and responses arrive in order.
//!
//! A request that was written to the socket but not answered, because the connection broke or timed out, may have been
//! applied: [`Reply::Lost`]. A request of which no byte was sent is [`Reply::Unasked`].

use std::io::ErrorKind;
use std::time::Duration;

use super::town;
use crate::base::time::Instant;
use crate::http::client::{Answers, Got};
use crate::http::request::Method;
use crate::judge::answer::Reply;
use crate::rt::Rt;
use crate::rt::net::{Net, Token};

const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A client's connection, which is opened on demand.
pub(super) struct Line {
    rt: Rt,
    net: Net,
    call: Option<Call>,
}

/// An open socket to a node, with the state of its response parser.
struct Call {
    node: u16,
    token: Token,
    answers: Answers,
    input: Vec<u8>,
}

/// The replies so far, each with its arrival time.
type Replies = Vec<(Reply, Instant)>;

impl Line {
    pub(super) fn new(rt: &Rt) -> Line {
        Line {
            rt: rt.clone(),
            net: rt.net(&[]).expect("a simulated client gets its sockets"),
            call: None,
        }
    }

    /// Sends the requests to `node`, and waits at most `patience` for the responses. Returns one reply for each
    /// request.
    pub(super) async fn ask(
        &mut self,
        node: u16,
        requests: &[Vec<u8>],
        patience: Duration,
    ) -> Replies {
        if self.call.as_ref().is_some_and(|call| call.node != node) {
            self.hang_up();
        }
        let mut replies = Vec::new();
        let mut sent = 0;
        let deadline = self.rt.now() + patience;
        let bytes = requests.concat();
        let well = loop {
            match self.turn(node, &bytes, &mut sent, requests.len(), &mut replies) {
                Turn::Over => break true,
                Turn::Broken => break false,
                Turn::Wait(_) if self.rt.now() >= deadline => break false,
                Turn::Wait(token) => {
                    let wants = self.net.set_interest(token, true, sent < bytes.len());
                    let parked = self.net.park(Some(deadline), &mut |_| false).await;
                    if wants.is_err() || parked.is_err() {
                        break false;
                    }
                }
            }
        };
        if !well {
            self.hang_up();
        }
        let mut starts = requests.iter().scan(0, |at, request| {
            *at += request.len();
            Some(*at - request.len())
        });
        let unanswered = starts.by_ref().skip(replies.len());
        let rest: Vec<Reply> = unanswered
            .map(|start| match start < sent {
                true => Reply::Lost,
                false => Reply::Unasked,
            })
            .collect();
        replies.extend(rest.into_iter().map(|reply| (reply, self.rt.now())));
        replies
    }

    /// Returns the lines that an endless response delivers within `span`. The request is sent only if no connection is
    /// open.
    pub(super) async fn listen(&mut self, node: u16, request: &[u8], span: Duration) -> Vec<u8> {
        let (deadline, mut lines) = (self.rt.now() + span, Vec::new());
        let mut sent = if self.is_open() { request.len() } else { 0 };
        while let Turn::Wait(token) = self.turn(node, request, &mut sent, 1, &mut Vec::new()) {
            lines.extend(
                self.call
                    .iter_mut()
                    .flat_map(|call| call.answers.take_lines()),
            );
            let is_sent = sent == request.len();
            match self.rt.now() >= deadline {
                true if is_sent => return lines,
                true => break,
                false => {}
            }
            let wants = self.net.set_interest(token, true, !is_sent);
            if wants
                .and(self.net.park(Some(deadline), &mut |_| false).await)
                .is_err()
            {
                break;
            }
        }
        self.hang_up();
        if self.rt.now() < deadline {
            self.rt.sleep(deadline - self.rt.now()).await;
        }
        lines
    }

    pub(super) fn is_open(&self) -> bool {
        self.call.is_some()
    }

    /// Writes as much as the socket accepts, and reads whatever has arrived.
    fn turn(
        &mut self,
        node: u16,
        bytes: &[u8],
        sent: &mut usize,
        wanted: usize,
        replies: &mut Replies,
    ) -> Turn {
        if self.call.is_none() {
            let Ok(token) = self.net.connect(town::address(node)) else {
                return Turn::Broken;
            };
            self.call = Some(Call {
                node,
                token,
                answers: Answers::new(ANSWER_BYTES_MAX),
                input: Vec::new(),
            });
        }
        let Some(call) = &mut self.call else {
            return Turn::Broken;
        };
        let mut broken = false;
        while *sent < bytes.len() {
            match self.net.write(call.token, &bytes[*sent..]) {
                Ok(taken) => *sent += taken,
                Err(error) => {
                    broken = error.kind() != ErrorKind::WouldBlock;
                    break;
                }
            }
        }
        let mut buf = [0; 16 << 10];
        loop {
            match self.net.read(call.token, &mut buf) {
                Ok(0) => broken = true,
                Ok(read) => {
                    call.input.extend_from_slice(&buf[..read]);
                    continue;
                }
                Err(error) => broken |= error.kind() != ErrorKind::WouldBlock,
            }
            break;
        }
        while replies.len() < wanted {
            let Some((reply, keep_alive)) = call.next() else {
                break;
            };
            broken |= !keep_alive;
            replies.push((reply, self.rt.now()));
        }
        match broken {
            true => Turn::Broken,
            false if replies.len() == wanted => Turn::Over,
            false => Turn::Wait(call.token),
        }
    }

    pub(super) fn hang_up(&mut self) {
        if let Some(call) = self.call.take() {
            self.net.close(call.token);
        }
    }
}

/// Builds a request for the path `/kv/` followed by `rest`. `value` is called only for a put.
pub(super) fn plain_request(
    method: Method,
    rest: &str,
    value: impl FnOnce() -> Vec<u8>,
) -> Vec<u8> {
    let body = match method {
        Method::Put => value(),
        _ => Vec::new(),
    };
    let (method, bytes) = (method.name(), body.len());
    let head =
        format!("{method} /kv/{rest} HTTP/1.1\r\nHost: node\r\nContent-Length: {bytes}\r\n\r\n");
    [head.into_bytes(), body].concat()
}

/// The result of one round of socket I/O.
enum Turn {
    Wait(Token),
    /// All requests are answered.
    Over,
    /// No more responses will arrive on this connection.
    Broken,
}

impl Call {
    /// Returns the next reply, and whether the connection stays open after it.
    fn next(&mut self) -> Option<(Reply, bool)> {
        let (next, consumed) = match self.answers.next(&self.input, Method::Get) {
            Got::NeedMore { consumed } => (None, consumed),
            Got::Interim { consumed } => {
                let reply = Reply::Nonsense("100 without being asked".to_owned());
                (Some((reply, false)), consumed)
            }
            Got::Answer { answer, consumed } => {
                (Some((Reply::from(&answer), answer.keep_alive)), consumed)
            }
            Got::Bad { text } => (Some((Reply::Nonsense(text.to_owned()), false)), 0),
        };
        self.input.drain(..consumed);
        next
    }
}
