//! A minimal blocking HTTP/1.1 client for tests. It sends raw bytes and reads one response at a time.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};

/// The default socket timeout. It only serves to end tests that would otherwise hang.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of bytes at each end of a TLS message that are sent one at a time.
const BYTEWISE_BYTES: usize = 300;

/// An HTTP response, with the transfer framing removed from its body.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// The header fields, with their names in lower case.
    pub(crate) fields: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn keeps_alive(&self) -> bool {
        self.field("connection") != Some("close")
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
    }
}

/// Encodes a request. `line` is its method and target, and `headers` has one field per line. `Host` is `localhost`
/// unless it is among them.
pub(crate) fn request(line: &str, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    let mut head = format!("{line} HTTP/1.1\r\n");
    if !headers.lines().any(|field| field.starts_with("Host:")) {
        head += "Host: localhost\r\n";
    }
    head.extend(headers.lines().flat_map(|field| [field, "\r\n"]));
    if !body.is_empty() || !(line.starts_with("GET ") || line.starts_with("HEAD ")) {
        head += &format!("Content-Length: {}\r\n", body.len());
    }
    [head.as_bytes(), b"\r\n", body].concat()
}

pub(crate) struct Connection {
    pub(crate) socket: TcpStream,
    session: Option<ClientConnection>,
    received: Vec<u8>,
}

impl Connection {
    pub(crate) fn open(port: u16) -> io::Result<Connection> {
        Connection::with_timeout(port, SOCKET_TIMEOUT)
    }

    /// Opens a connection that gives up on an answer after `timeout`.
    pub(crate) fn with_timeout(port: u16, timeout: Duration) -> io::Result<Connection> {
        Connection::new(TcpStream::connect(("127.0.0.1", port))?, None, timeout)
    }

    pub(crate) fn over_tls(stream: StreamOwned<ClientConnection, TcpStream>) -> io::Result<Connection> {
        Connection::new(stream.sock, Some(stream.conn), SOCKET_TIMEOUT)
    }

    fn new(socket: TcpStream, session: Option<ClientConnection>, timeout: Duration) -> io::Result<Connection> {
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        socket.set_nodelay(true)?;
        Ok(Connection { socket, session, received: Vec::new() })
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.session {
            Some(session) => send_encrypted(session, &mut self.socket, bytes),
            None => self.socket.write_all(bytes),
        }
    }

    /// Tells the node that nothing more will be sent. Over TLS, `close_notify` must be enough, so no FIN is sent.
    pub(crate) fn finish_sending(&mut self) -> io::Result<()> {
        let Some(session) = &mut self.session else {
            return self.socket.shutdown(Shutdown::Write);
        };
        session.send_close_notify();
        self.send(b"")
    }

    /// Sends a [`request`] and reads its answer.
    pub(crate) fn request(&mut self, line: &str, headers: &str, body: impl AsRef<[u8]>) -> io::Result<Answer> {
        self.send(&request(line, headers, body))?;
        if line.starts_with("HEAD ") { self.answer_head() } else { self.answer() }
    }

    pub(crate) fn get(&mut self, target: &str) -> io::Result<Answer> {
        self.request(&format!("GET {target}"), "", "")
    }

    pub(crate) fn post(&mut self, target: &str, body: &[u8]) -> io::Result<Answer> {
        self.request(&format!("POST {target}"), "", body)
    }

    /// Puts through the JSON endpoint; key and value must need no escapes.
    pub(crate) fn put(&mut self, key: &str, value: &str) -> io::Result<Answer> {
        self.post("/put", format!(r#"{{"key":"{key}","value":"{value}"}}"#).as_bytes())
    }

    /// Reads the next answer with its body.
    pub(crate) fn answer(&mut self) -> io::Result<Answer> {
        let mut answer = self.answer_head()?;
        if matches!(answer.status, 100..200 | 204 | 304) {
            return Ok(answer);
        }
        answer.body = if answer.field("transfer-encoding") == Some("chunked") {
            self.chunks()?
        } else if let Some(length) = answer.field("content-length") {
            let length = length.parse().map_err(|_| malformed("content-length"))?;
            self.take(length)?
        } else {
            self.rest()?
        };
        Ok(answer)
    }

    /// Reads only status line and fields (answers to HEAD, 100 Continue).
    pub(crate) fn answer_head(&mut self) -> io::Result<Answer> {
        let line = self.line()?;
        let status = line
            .strip_prefix("HTTP/1.")
            .and_then(|rest| rest.get(2..5)?.parse().ok())
            .ok_or_else(|| malformed("status line"))?;
        let mut fields = Vec::new();
        loop {
            let line = self.line()?;
            if line.is_empty() {
                break;
            }
            let (name, value) = line.split_once(':').ok_or_else(|| malformed("field"))?;
            fields.push((name.to_ascii_lowercase(), value.trim().to_string()));
        }
        Ok(Answer { status, fields, body: Vec::new() })
    }

    /// Reads everything until the other side closes.
    pub(crate) fn rest(&mut self) -> io::Result<Vec<u8>> {
        while self.read_more()? > 0 {}
        Ok(std::mem::take(&mut self.received))
    }

    /// True when the other side has closed and sent nothing more.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.rest().is_ok_and(|rest| rest.is_empty())
    }

    fn chunks(&mut self) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let size = self.line()?;
            let size = usize::from_str_radix(&size, 16).map_err(|_| malformed("chunk size"))?;
            if size == 0 {
                while !self.line()?.is_empty() {}
                return Ok(body);
            }
            body.extend(self.take(size)?);
            if !self.line()?.is_empty() {
                return Err(malformed("chunk end"));
            }
        }
    }

    fn line(&mut self) -> io::Result<String> {
        loop {
            if let Some(end) = self.received.windows(2).position(|pair| pair == b"\r\n") {
                let line = self.received.drain(..end + 2).take(end).collect();
                return String::from_utf8(line).map_err(|_| malformed("line"));
            }
            self.receive()?;
        }
    }

    fn take(&mut self, length: usize) -> io::Result<Vec<u8>> {
        while self.received.len() < length {
            self.receive()?;
        }
        let rest = self.received.split_off(length);
        Ok(std::mem::replace(&mut self.received, rest))
    }

    fn receive(&mut self) -> io::Result<()> {
        match self.read_more()? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Returns the number of bytes that were read, which is 0 after an orderly close.
    fn read_more(&mut self) -> io::Result<usize> {
        let mut buffer = [0; 16 << 10];
        let read = match &mut self.session {
            Some(session) => read_decrypted(session, &mut self.socket, &mut buffer),
            None => self.socket.read(&mut buffer),
        };
        match read {
            // The kernel does not restart a read that has a time limit.
            Err(error) if error.kind() == ErrorKind::Interrupted => self.read_more(),
            read => read.inspect(|count| self.received.extend(&buffer[..*count])),
        }
    }
}

/// Sends bytes, preceded by any pending TLS messages. The records are split, so that the node must reassemble them.
fn send_encrypted(session: &mut ClientConnection, socket: &mut TcpStream, bytes: &[u8]) -> io::Result<()> {
    session.set_buffer_limit(None);
    session.writer().write_all(bytes)?;
    loop {
        let mut records = Vec::new();
        while session.write_tls(&mut records)? > 0 {}
        let (first, rest) = records.split_at(BYTEWISE_BYTES.min(records.len()));
        let (middle, last) = rest.split_at(rest.len().saturating_sub(BYTEWISE_BYTES));
        for piece in first.chunks(1).chain([middle]).chain(last.chunks(1)) {
            socket.write_all(piece)?;
        }
        if !session.is_handshaking() {
            return Ok(());
        }
        assert!(session.read_tls(socket)? > 0, "closed in the handshake");
        session.process_new_packets().map_err(io::Error::other)?;
    }
}

/// An end without `close_notify` is an error.
fn read_decrypted(session: &mut ClientConnection, socket: &mut TcpStream, buf: &mut [u8]) -> io::Result<usize> {
    loop {
        match session.reader().read(buf) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => session.read_tls(socket)?,
            read => return read.map_err(io::Error::other),
        };
        session.process_new_packets().map_err(io::Error::other)?;
    }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("broken {what} in an answer"))
}
