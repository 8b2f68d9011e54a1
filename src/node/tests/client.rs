//! The HTTP client of the simulated tests, and the requests that most of them send.

use std::net::SocketAddr;
use std::time::Duration;

use crate::http::Method;
use crate::http::client::{ParsedResponse, ResponseParser};
use crate::rt::Rt;
use crate::rt::net::{Net, Token};
use crate::rt::sim::World;

/// The shortest pause of a client that polls the network.
pub(super) const POLL_PAUSE_MIN: Duration = Duration::from_micros(50);
/// The longest pause of a client that polls the network.
const POLL_PAUSE_MAX: Duration = Duration::from_millis(20);

/// A client connection that sends raw bytes.
pub(crate) struct Client {
    pub(super) rt: Rt,
    pub(super) net: Net,
    pub(super) token: Token,
    pub(super) seed: u64,
    /// The bytes that have been received but not yet consumed.
    pub(super) input: Vec<u8>,
    /// Set once the server has closed the connection: `Some(true)` for a reset, `Some(false)` for an orderly close.
    pub(super) closed: Option<bool>,
    /// The `X-Kv-Next` header of the last response.
    pub(super) next: Option<String>,
    /// The `X-KV-Version` header of the last response.
    pub(super) version: Option<String>,
    /// The `X-KV-Cursor` header of the last response.
    pub(super) cursor: Option<String>,
    /// The `X-KV-At` header of the last response.
    pub(super) at: Option<String>,
    /// The `X-KV-Skipped` header of the last response.
    pub(super) skipped: Option<String>,
}

impl Client {
    pub(super) fn connect(rt: &Rt, server: SocketAddr, seed: u64) -> Client {
        let mut net = rt.net(&[]).expect("a client");
        let token = net.connect(server).expect("a socket");
        Client {
            rt: rt.clone(),
            net,
            token,
            seed,
            input: Vec::new(),
            closed: None,
            next: None,
            version: None,
            cursor: None,
            at: None,
            skipped: None,
        }
    }

    /// Writes all of `bytes`, in as many calls as that takes.
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        let mut sent = 0;
        let mut pause = POLL_PAUSE_MIN;
        while sent < bytes.len() {
            match self.net.write(self.token, &bytes[sent..]) {
                Ok(taken) => sent += taken,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    // Read meanwhile, or both sides would deadlock with full buffers.
                    self.receive();
                    self.wait(&mut pause).await;
                }
                Err(_) => return,
            }
        }
    }

    /// Sleeps, and doubles the pause. Single responses are thus seen soon, while bulk data moves in large pieces.
    pub(super) async fn wait(&mut self, pause: &mut Duration) {
        self.rt.sleep(*pause).await;
        *pause = (*pause * 2).min(POLL_PAUSE_MAX);
    }

    /// Reads from the socket into `input`. Returns false if nothing has arrived.
    pub(super) fn receive(&mut self) -> bool {
        let mut buf = [0; 64 << 10];
        match self.net.read(self.token, &mut buf) {
            Ok(0) => self.closed = Some(false),
            Ok(read) => {
                self.input.extend_from_slice(&buf[..read]);
                return true;
            }
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(_) => self.closed = Some(true),
        }
        false
    }

    /// Receives at least `bytes` more bytes of a response, and leaves the rest in the socket.
    pub(super) async fn receive_more(&mut self, bytes: usize) {
        let target_len = self.input.len() + bytes;
        let mut pause = POLL_PAUSE_MIN;
        while self.input.len() < target_len && self.closed.is_none() {
            if !self.receive() {
                self.wait(&mut pause).await;
            }
        }
    }

    /// Receives for this duration, and returns all unconsumed bytes.
    pub(super) async fn receive_for(&mut self, span: Duration) -> Vec<u8> {
        let until = self.rt.now() + span;
        let mut pause = POLL_PAUSE_MIN;
        while self.rt.now() < until {
            if self.receive() {
                pause = POLL_PAUSE_MIN;
            } else {
                self.wait(&mut pause).await
            }
        }
        std::mem::take(&mut self.input)
    }

    /// Waits until the server closes the connection. Returns true if it was reset.
    pub(super) async fn until_closed(&mut self) -> bool {
        let mut pause = POLL_PAUSE_MIN;
        loop {
            if !self.receive() {
                if let Some(reset) = self.closed {
                    return reset;
                }
                self.wait(&mut pause).await;
            }
        }
    }

    /// Returns the next response as `status body`, with ` close` after the status if it ends the connection. Returns
    /// `closed` or `reset` if the connection ends before the response is complete.
    pub(super) async fn read_response(&mut self, method: Method) -> String {
        let mut parser = ResponseParser::new(64 << 20);
        let mut pause = POLL_PAUSE_MIN;
        loop {
            match parser.next(&self.input, method) {
                ParsedResponse::NeedMore { consumed } => {
                    self.input.drain(..consumed);
                }
                ParsedResponse::Interim { consumed } => {
                    self.input.drain(..consumed);
                    return "100".to_owned();
                }
                ParsedResponse::Answer { answer: response, consumed } => {
                    let body = String::from_utf8_lossy(response.body);
                    let close = if response.keep_alive { "" } else { " close" };
                    let text = format!("{}{close} {body}", response.status);
                    let field = |name| Some(String::from_utf8_lossy(response.field(name)?).into_owned());
                    self.next = field("X-Kv-Next");
                    self.version = field("X-KV-Version");
                    self.cursor = field("X-KV-Cursor");
                    self.at = field("X-KV-At");
                    self.skipped = field("X-KV-Skipped");
                    self.input.drain(..consumed);
                    return text;
                }
                ParsedResponse::Bad { text } => panic!("SEED={}: {text}", self.seed),
            }
            if !self.receive() {
                match self.closed {
                    Some(true) => return "reset".to_owned(),
                    Some(false) => return "closed".to_owned(),
                    None => self.wait(&mut pause).await,
                }
            }
        }
    }

    /// Sends a request, and returns its response in the format of [`Client::read_response`].
    pub(crate) async fn request(&mut self, request: &str) -> String {
        self.send(request.as_bytes()).await;
        let method = if request.starts_with("HEAD") { Method::Head } else { Method::Get };
        self.read_response(method).await
    }
}

/// Runs `body` to completion on the host `rt`, with a new connection to `server`.
pub(crate) fn with_client<T>(
    world: &World,
    rt: &Rt,
    server: SocketAddr,
    body: impl AsyncFnOnce(&mut Client) -> T,
) -> T {
    world.run(rt, async move {
        let mut client = Client::connect(rt, server, world.seed());
        body(&mut client).await
    })
}

pub(crate) fn get(target: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: node\r\n\r\n")
}

pub(crate) fn post(target: &str, body: &str) -> String {
    let length = body.len();
    format!("POST {target} HTTP/1.1\r\nHost: node\r\nContent-Length: {length}\r\n\r\n{body}")
}

/// A batch that writes the value `v` to each key. `query` is empty, or begins with `?`.
pub(crate) fn put_all(query: &str, keys: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let items = keys.into_iter().map(|key| serde_json::json!({"key": key.as_ref(), "value": "v"}));
    let body = serde_json::json!({"items": items.collect::<Vec<_>>()});
    post(&format!("/batch{query}"), &body.to_string())
}

pub(crate) fn put(key: &str, value: &str) -> String {
    post("/put", &format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"))
}

/// Adds a bearer token to a request.
pub(crate) fn by(token: &str, request: &str) -> String {
    request.replacen("\r\n", &format!("\r\nAuthorization: Bearer {token}\r\n"), 1)
}
