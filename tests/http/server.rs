//! A real node, with or without TLS, and assertions about whole exchanges with it.

use std::io::{self, ErrorKind};

use kvstore::http::Method;

use crate::client::{Answer, Connection};
use crate::http::tls;
use crate::process::{Node, scratch};
use crate::test_ca::{self, Authority};

pub(crate) struct Server {
    node: Node,
    /// Set if the server requires TLS.
    authority: Option<Authority>,
    _dir: tempfile::TempDir,
}

impl Server {
    pub(crate) fn start() -> Server {
        Server::start_with(&[])
    }

    pub(crate) fn start_with(flags: &[&str]) -> Server {
        Server::start_under("true", flags)
    }

    /// Starts the node by a shell that first runs `before`.
    pub(crate) fn start_under(before: &str, flags: &[&str]) -> Server {
        let dir = scratch();
        let mut before = before.to_owned();
        let authority = tls::USE_TLS.get().then(Authority::new);
        if let Some(authority) = &authority {
            authority.issue(dir.path(), "localhost", 4000);
            for (name, value) in test_ca::settings("require") {
                before += &format!(" && export {name}='{value}'");
            }
        }
        let shared = ["-listen", "127.0.0.1", "-host-names", "h,other,a-b_c.example.org"];
        Server { node: Node::start_under(&before, dir.path(), &[&shared, flags].concat()), authority, _dir: dir }
    }

    pub(crate) fn connect(&self) -> Connection {
        match &self.authority {
            Some(authority) => Connection::over_tls(authority.connect(self.node.port)).unwrap(),
            None => self.node.connect(),
        }
    }

    /// Sends one request on a new connection.
    pub(crate) fn request(&self, request: &str) -> Answer {
        let mut connection = self.connect();
        sent_or_closed(connection.send(request.as_bytes()));
        match connection.answer_to(Method::Get) {
            Received::Answer(reply) => reply,
            other => panic!("{request:?}: {other:?}"),
        }
    }

    pub(crate) fn assert_serves(&self, after: &str) {
        assert_eq!(self.request("GET /health HTTP/1.1\r\nHost: h\r\n\r\n").status, 200, "after {after}");
    }
}

#[derive(Debug)]
pub(crate) enum Received {
    Answer(Answer),
    Interim,
    /// The server sent FIN (or, with `true`, a reset).
    Closed {
        reset: bool,
    },
}

/// Asserts that sending has worked, or that the server had closed the connection after an early answer.
pub(crate) fn sent_or_closed(sent: io::Result<()>) {
    use ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
    if let Err(error) = sent {
        assert!(matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected), "{error}");
    }
}

impl Connection {
    pub(crate) fn answer_to(&mut self, method: Method) -> Received {
        let answer = match method {
            Method::Head => self.answer_head(),
            _ => self.answer(),
        };
        match answer {
            Ok(answer) if answer.status < 200 => Received::Interim,
            Ok(answer) => Received::Answer(answer),
            Err(error) => match error.kind() {
                ErrorKind::UnexpectedEof => Received::Closed { reset: false },
                ErrorKind::ConnectionReset => Received::Closed { reset: true },
                _ => panic!("{error}"),
            },
        }
    }

    /// Sends one more request to find out whether the connection is still served.
    pub(crate) fn is_kept_alive(&mut self) -> bool {
        sent_or_closed(self.send(b"OPTIONS /health HTTP/1.1\r\nHost: h\r\n\r\n"));
        match self.answer_to(Method::Options) {
            Received::Answer(reply) => {
                assert_eq!(reply.status, 204, "an answer too many: {reply:?}");
                true
            }
            Received::Interim => panic!("an interim answer to nothing"),
            Received::Closed { .. } => false,
        }
    }
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionEnd {
    Kept,
    Closed,
    /// The client says it is done; the server then closes too.
    HalfClosed,
}

impl Server {
    /// Sends the bytes, and expects exactly these responses and then this end of the connection.
    pub(crate) fn exchange(&self, name: &str, bytes: &[u8], want: &[(Method, u16)], end: ConnectionEnd) -> Vec<Answer> {
        let mut connection = self.connect();
        sent_or_closed(connection.send(bytes));
        if end == ConnectionEnd::HalfClosed {
            sent_or_closed(connection.finish_sending());
        }
        let mut replies = Vec::new();
        for (n, &(method, status)) in want.iter().enumerate() {
            match connection.answer_to(method) {
                Received::Answer(reply) => {
                    assert_eq!(reply.status, status, "{name}: answer {n}: {reply:?}");
                    replies.push(reply);
                }
                other => panic!("{name}: answer {n} of {}: {other:?}", want.len()),
            }
        }
        let says_keep = replies.last().is_none_or(|reply| reply.keeps_alive());
        match end {
            ConnectionEnd::Kept => {
                assert!(says_keep && connection.is_kept_alive(), "{name}: closed")
            }
            ConnectionEnd::Closed => {
                assert!(!says_keep && !connection.is_kept_alive(), "{name}: kept")
            }
            ConnectionEnd::HalfClosed => assert!(!connection.is_kept_alive(), "{name}: kept"),
        }
        self.assert_serves(name);
        replies
    }
}

pub(crate) const GET: Method = Method::Get;

/// `key` and `value` are put between quotes as they are, so they must be escaped for JSON.
pub(crate) fn put_request(key: &str, value: &str) -> String {
    let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
    let length = body.len();
    format!("POST /put HTTP/1.1\r\nHost: h\r\nContent-Length: {length}\r\n\r\n{body}")
}

pub(crate) fn get_request(target: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: h\r\n\r\n")
}
