//! A minimal blocking HTTP/1.1 client for tests. It sends raw bytes and reads one response at a time.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// The default socket timeout. It only serves to end tests that would otherwise hang.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(60);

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

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.fields
            .iter()
            .find(|(field, _)| field == name)
            .map(|(_, value)| value.as_str())
    }
}

pub(crate) struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Connection {
    pub(crate) fn open(port: u16) -> io::Result<Connection> {
        Connection::with_timeout(port, SOCKET_TIMEOUT)
    }

    /// Opens a connection that gives up on an answer after `timeout`.
    pub(crate) fn with_timeout(port: u16, timeout: Duration) -> io::Result<Connection> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.set_nodelay(true)?;
        Ok(Connection {
            stream,
            received: Vec::new(),
        })
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    pub(crate) fn get(&mut self, target: &str) -> io::Result<Answer> {
        self.send(format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
        self.answer()
    }

    pub(crate) fn post(&mut self, target: &str, body: &[u8]) -> io::Result<Answer> {
        let head = format!(
            "POST {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        self.send(&[head.as_bytes(), body].concat())?;
        self.answer()
    }

    /// Puts through the JSON endpoint; key and value must need no escapes.
    pub(crate) fn put(&mut self, key: &str, value: &str) -> io::Result<Answer> {
        self.post(
            "/put",
            format!(r#"{{"key":"{key}","value":"{value}"}}"#).as_bytes(),
        )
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
        Ok(Answer {
            status,
            fields,
            body: Vec::new(),
        })
    }

    /// Reads everything until the other side closes.
    pub(crate) fn rest(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = std::mem::take(&mut self.received);
        self.stream.read_to_end(&mut bytes)?;
        Ok(bytes)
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
        Ok(self.received.drain(..length).collect())
    }

    fn receive(&mut self) -> io::Result<()> {
        let mut buffer = [0; 16 << 10];
        match self.stream.read(&mut buffer) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => {
                self.received.extend(&buffer[..count]);
                Ok(())
            }
            // The kernel does not restart a read that has a time limit.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => self.receive(),
            Err(error) => Err(error),
        }
    }
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("broken {what} in an answer"),
    )
}
