//! Sends requests to the JSON gateway of etcd.

use std::io::{self, ErrorKind, Read};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::messages::Token;
use crate::cli::client::import::source::SourceError;
use crate::cli::client::import::source::access::Access;
use crate::cli::client::import::source::address::PASSWORD_HINT;
use crate::http::Method;
use crate::http::client::{ParsedResponse, ResponseParser};
use crate::remote::{RESPONSE_BYTES_MAX, Request};
use crate::rt::threaded::stream::Stream;

/// A longer response is given up, and its keys are asked for in smaller parts.
const ANSWER_BYTES_MAX: usize = 32 << 20;
const BUFFER_BYTES: usize = 64 << 10;
const MESSAGE_CHARS_MAX: usize = 300;

pub(super) struct Gateway {
    pub(super) access: Access,
    token: Option<String>,
    connection: Option<Connection>,
}

/// An HTTP connection with one request in flight.
pub(super) struct Connection {
    stream: Stream,
    parser: ResponseParser,
    input: Vec<u8>,
    buffer: Vec<u8>,
}

pub(super) struct Response {
    status: u16,
    body: Vec<u8>,
}

/// The outcome of a request for which the caller may have a remedy.
pub(super) enum Outcome<T> {
    /// The answer, and its length.
    Answer(T, usize),
    /// The request or its answer has too many keys.
    TooLarge,
    Compacted,
}

impl Gateway {
    pub(super) fn open(access: Access) -> Result<Gateway, SourceError> {
        let mut gateway = Gateway { access, token: None, connection: None };
        gateway.reconnect()?;
        Ok(gateway)
    }

    /// Returns the prefix of all keys that are read.
    pub(super) fn prefix(&self) -> &[u8] {
        self.access.options.prefix.as_bytes()
    }

    /// Returns the version of the server, unless it does not tell.
    pub(super) fn version(&self) -> Result<Option<[u32; 3]>, SourceError> {
        let request = Request::new(Method::Get, "/version").bytes(&self.access.options.address.authority);
        let response = self.connect_and_send(&request)?.response().map_err(|error| self.error(&error))?;
        let json: Value = response.and_then(|response| serde_json::from_slice(&response.body).ok()).unwrap_or_default();
        let parts = json["etcdserver"].as_str().unwrap_or_default().split(['.', '-']);
        Ok(Vec::from_iter(parts.map_while(|part| part.parse().ok())).try_into().ok())
    }

    /// Drops the connection, and gets a new token if there is a user.
    fn reconnect(&mut self) -> Result<(), SourceError> {
        self.connection = None;
        self.token = None;
        let (Some(user), Some(password)) = (&self.access.options.address.user, &self.access.password) else {
            return Ok(());
        };
        let body = json!({"name": user, "password": String::from_utf8_lossy(password)});
        let response = self.exchange("auth/authenticate", &body)?.ok_or_else(|| self.access.malformed())?;
        if response.status != 200 {
            return Err(self.refusal(&response));
        }
        let Token { token } = self.parse(&response.body)?;
        if token.contains(char::is_control) {
            return Err(self.access.malformed());
        }
        self.token = Some(token);
        Ok(())
    }

    pub(super) fn call<T: DeserializeOwned>(&mut self, path: &str, body: &Value) -> Result<T, SourceError> {
        match self.try_call(path, body)? {
            Outcome::Answer(answer, _) => Ok(answer),
            Outcome::TooLarge | Outcome::Compacted => Err(self.too_large()),
        }
    }

    pub(super) fn try_call<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: &Value,
    ) -> Result<Outcome<T>, SourceError> {
        let mut response = self.exchange(path, body)?;
        // A token expires, and is invalid after any change of users or roles.
        if self.token.is_some() && response.as_ref().is_some_and(|response| response.error().contains("auth")) {
            self.reconnect()?;
            response = self.exchange(path, body)?;
        }
        let Some(response) = response else { return Ok(Outcome::TooLarge) };
        match response.error() {
            _ if response.status == 200 => Ok(Outcome::Answer(self.parse(&response.body)?, response.body.len())),
            error if error.contains("has been compacted") => Ok(Outcome::Compacted),
            // The gateway of etcd 3.4 takes at most 4 MiB from its own server.
            error if error.contains("larger than max") || error.contains("too many operations") => {
                Ok(Outcome::TooLarge)
            }
            _ => Err(self.refusal(&response)),
        }
    }

    /// Returns the response, or `None` if it is too large.
    fn exchange(&mut self, path: &str, body: &Value) -> Result<Option<Response>, SourceError> {
        if let Some(mut connection) = self.connection.take() {
            match connection.stream.send(&self.request(path, body)).and_then(|()| connection.response()) {
                Ok(response) => {
                    self.connection = response.is_some().then_some(connection);
                    return Ok(response);
                }
                Err(error) if error.kind() == ErrorKind::TimedOut => return Err(self.error(&error)),
                // A proxy may have closed the idle connection.
                Err(_) => {}
            }
        }
        let mut connection = self.send_alone(path, body)?;
        let response = connection.response().map_err(|error| self.error(&error))?;
        self.connection = response.is_some().then_some(connection);
        Ok(response)
    }

    /// Sends a request on a new connection.
    pub(super) fn send_alone(&self, path: &str, body: &Value) -> Result<Connection, SourceError> {
        self.connect_and_send(&self.request(path, body))
    }

    fn connect_and_send(&self, request: &[u8]) -> Result<Connection, SourceError> {
        let mut stream = self.access.connect()?;
        stream.send(request).map_err(|error| self.error(&error))?;
        let parser = ResponseParser::new(RESPONSE_BYTES_MAX);
        Ok(Connection { stream, parser, input: Vec::new(), buffer: vec![0; BUFFER_BYTES] })
    }

    fn request(&self, path: &str, body: &Value) -> Vec<u8> {
        let mut request = Request::new(Method::Post, format!("/v3/{path}"))
            .with("Authorization", self.token.as_deref())
            // A member that has lost its cluster then ends a watch, instead of keeping silent.
            .with("Grpc-Metadata-Hasleader", Some("true"));
        request.body = Some(body.to_string().into_bytes());
        request.bytes(&self.access.options.address.authority)
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, json: &[u8]) -> Result<T, SourceError> {
        serde_json::from_slice(json).map_err(|_| self.access.malformed())
    }

    pub(super) fn error(&self, error: &io::Error) -> SourceError {
        if error.kind() == ErrorKind::Unsupported { self.access.malformed() } else { self.access.error(error) }
    }

    pub(super) fn too_large(&self) -> SourceError {
        let error = format!("the answer of {} is too large for its gateway or for this command", self.access);
        SourceError::failed(error, "the copy is incomplete; a single value takes megabytes")
    }

    pub(super) fn refusal(&self, response: &Response) -> SourceError {
        let error = response.error();
        let text = format!("{} answers with {}: {error}", self.access, response.status);
        let hint = match response.status {
            200 | 408 | 429 | 500.. => return SourceError::Broken(text),
            404 => "-from needs the client port of etcd 3.4 or later, with enable-grpc-gateway on",
            403 => "the user must be allowed to read all keys with -from-prefix",
            _ if error.contains("CommonName") => "with authentication on, use a client certificate without a CN",
            _ if error.contains("auth") || error.contains("user name") => PASSWORD_HINT,
            _ => self.access.options.address.connection_hint(),
        };
        SourceError::failed(text, hint)
    }
}

impl Response {
    /// Returns the message of an error, or nothing.
    fn error(&self) -> String {
        if self.status == 200 {
            return String::new();
        }
        let json: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let body = String::from_utf8_lossy(&self.body);
        let message = json["message"].as_str().or(json["error"]["message"].as_str()).unwrap_or(body.trim());
        message.chars().take_while(|letter| *letter != '\n').take(MESSAGE_CHARS_MAX).collect()
    }
}

impl Connection {
    /// Waits for the response. Returns `None` if it is too large.
    fn response(&mut self) -> io::Result<Option<Response>> {
        let mut received = 0;
        while received <= ANSWER_BYTES_MAX {
            received += self.receive()?;
            if let Some(response) = self.parse()? {
                return Ok(Some(response));
            }
        }
        Ok(None)
    }

    /// Returns the next lines of an endless response, which are none if it is silent for `timeout`. The inner error
    /// is a response that has ended.
    pub(super) fn lines(&mut self, timeout: Duration) -> io::Result<Result<Vec<u8>, Response>> {
        self.stream.set_read_timeout(timeout)?;
        loop {
            match self.receive() {
                // The kernel's own timeout, unlike that of a read, means that the connection is lost.
                Err(error) if error.kind() == ErrorKind::TimedOut && error.raw_os_error().is_none() => {
                    return Ok(Ok(Vec::new()));
                }
                received => received?,
            };
            if let Some(response) = self.parse()? {
                return Ok(Err(response));
            }
            let lines = self.parser.take_lines_of(b"application/json");
            if !lines.is_empty() {
                return Ok(Ok(lines));
            }
        }
    }

    fn receive(&mut self) -> io::Result<usize> {
        let length = self.stream.read(&mut self.buffer)?;
        self.input.extend_from_slice(&self.buffer[..length]);
        if length > 0 { Ok(length) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }

    /// Returns the response if it is complete. Fails with `Unsupported` if the server does not speak HTTP.
    fn parse(&mut self) -> io::Result<Option<Response>> {
        let (response, consumed) = match self.parser.next(&self.input, Method::Post) {
            ParsedResponse::Answer { answer, consumed } => {
                (Some(Response { status: answer.status, body: answer.body.to_vec() }), consumed)
            }
            ParsedResponse::NeedMore { consumed } => (None, consumed),
            ParsedResponse::Interim { .. } | ParsedResponse::Bad { .. } => return Err(ErrorKind::Unsupported.into()),
        };
        self.input.drain(..consumed);
        Ok(response)
    }
}
