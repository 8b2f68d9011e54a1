//! The real binary as a child process, and a client that reads its responses one by one.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kvstore::http::client::{ParsedResponse, ResponseParser};
use kvstore::http::request::Method;
use rustls::ClientConnection;

use crate::test_ca::{self, Authority};
use crate::tls;

/// A timeout that guards against hangs. No assertion depends on it while the server works.
const IO_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Server {
    child: Child,
    port: u16,
    /// True if the server requires TLS.
    authority: Option<Authority>,
    _dir: tempfile::TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Server {
    pub(crate) fn start() -> Server {
        Server::start_with("exec \"$0\" \"$@\"")
    }

    /// `shell`: the script that starts the program, so that limits can be set first.
    pub(crate) fn start_with(shell: &str) -> Server {
        // Another process may take the free port before the node does.
        (0..5)
            .find_map(|_| Server::try_start(shell))
            .expect("the node ended instead of starting")
    }

    fn try_start(shell: &str) -> Option<Server> {
        let dir = tempfile::tempdir().unwrap();
        let free = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = free.local_addr().unwrap().port();
        drop(free);
        let authority = tls::USE_TLS.get().then(Authority::new);
        let authority = authority.inspect(|it| it.issue(dir.path(), "localhost", 4000));
        let child = Command::new("sh")
            .args(["-c", shell, env!("CARGO_BIN_EXE_kvstore"), "-dir", "data"])
            .args(["-port", &port.to_string(), "-listen", "127.0.0.1"])
            .args(["-host-names", "h,other,a-b_c.example.org"])
            .envs(authority.iter().flat_map(|_| test_ca::settings("require")))
            .current_dir(dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut server = Server {
            child,
            port,
            authority,
            _dir: dir,
        };
        let mut lines = BufReader::new(server.child.stdout.take().unwrap()).lines();
        lines
            .any(|line| line.unwrap().contains("Node running on port"))
            .then_some(server)
    }

    pub(crate) fn connect(&self) -> TestConnection {
        let (session, socket) = match self.authority.as_ref().map(|it| it.connect(self.port)) {
            Some(stream) => (Some(stream.conn), stream.sock),
            None => (None, TcpStream::connect(("127.0.0.1", self.port)).unwrap()),
        };
        socket.set_read_timeout(Some(IO_TIMEOUT)).unwrap();
        socket.set_write_timeout(Some(IO_TIMEOUT)).unwrap();
        socket.set_nodelay(true).unwrap();
        TestConnection {
            socket,
            session,
            answers: ResponseParser::new(32 << 20),
            input: Vec::new(),
        }
    }

    /// Sends one request on a new connection.
    pub(crate) fn request(&self, request: &str) -> Reply {
        let mut connection = self.connect();
        connection.send(request.as_bytes());
        match connection.receive(Method::Get) {
            Received::Answer(reply) => reply,
            other => panic!("{request:?}: {other:?}"),
        }
    }

    pub(crate) fn assert_serves(&self, after: &str) {
        assert_eq!(
            self.request("GET /health HTTP/1.1\r\nHost: h\r\n\r\n")
                .status,
            200,
            "after {after}"
        );
    }
}

/// The client's side of one connection.
pub(crate) struct TestConnection {
    pub(crate) socket: TcpStream,
    session: Option<ClientConnection>,
    answers: ResponseParser,
    input: Vec<u8>,
}

#[derive(Debug)]
pub(crate) enum Received {
    Answer(Reply),
    Interim,
    /// The server sent FIN (or, with `true`, a reset).
    Closed {
        reset: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) keep_alive: bool,
    pub(crate) head: Vec<u8>,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        let head = std::str::from_utf8(&self.head).unwrap();
        head.lines()
            .filter_map(|line| line.split_once(':'))
            .find(|(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| value.trim())
    }
}

impl TestConnection {
    /// Sends as much as the server takes: it may answer and close before it has everything.
    pub(crate) fn send(&mut self, bytes: &[u8]) {
        let sent = match &mut self.session {
            Some(session) => tls::send(session, &mut self.socket, bytes),
            None => self.socket.write_all(bytes),
        };
        if let Err(error) = sent {
            let gone = matches!(
                error.kind(),
                ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
            );
            assert!(gone, "{error}");
        }
    }

    pub(crate) fn finish_sending(&mut self) {
        if let Some(session) = &mut self.session {
            // Without FIN: that must be enough.
            session.send_close_notify();
            return self.send(b"");
        }
        // The server may be gone already.
        drop(self.socket.shutdown(Shutdown::Write));
    }

    pub(crate) fn receive(&mut self, to: Method) -> Received {
        loop {
            match self.answers.next(&self.input, to) {
                ParsedResponse::Answer { answer, consumed } => {
                    let reply = Reply {
                        status: answer.status,
                        keep_alive: answer.keep_alive,
                        head: answer.fields().to_vec(),
                        body: answer.body.to_vec(),
                    };
                    self.input.drain(..consumed);
                    return Received::Answer(reply);
                }
                ParsedResponse::Interim { consumed } => {
                    self.input.drain(..consumed);
                    return Received::Interim;
                }
                ParsedResponse::NeedMore { consumed } => {
                    self.input.drain(..consumed);
                }
                ParsedResponse::Bad { text } => panic!("{text}: {}", self.input.escape_ascii()),
            }
            let mut piece = [0; 4096];
            let read = match &mut self.session {
                Some(session) => tls::read(session, &mut self.socket, &mut piece),
                None => self.socket.read(&mut piece),
            };
            match read {
                Ok(0) => return Received::Closed { reset: false },
                Ok(read) => self.input.extend_from_slice(&piece[..read]),
                Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                    return Received::Closed { reset: true };
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Sends one more request to find out whether the connection is still served.
    pub(crate) fn is_kept_alive(&mut self) -> bool {
        self.send(b"OPTIONS /health HTTP/1.1\r\nHost: h\r\n\r\n");
        match self.receive(Method::Options) {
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
    pub(crate) fn exchange(
        &self,
        name: &str,
        bytes: &[u8],
        want: &[(Method, u16)],
        end: ConnectionEnd,
    ) -> Vec<Reply> {
        let mut connection = self.connect();
        connection.send(bytes);
        if end == ConnectionEnd::HalfClosed {
            connection.finish_sending();
        }
        let mut replies = Vec::new();
        for (n, &(method, status)) in want.iter().enumerate() {
            match connection.receive(method) {
                Received::Answer(reply) => {
                    assert_eq!(reply.status, status, "{name}: answer {n}: {reply:?}");
                    replies.push(reply);
                }
                other => panic!("{name}: answer {n} of {}: {other:?}", want.len()),
            }
        }
        let says_keep = replies.last().is_none_or(|reply| reply.keep_alive);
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
