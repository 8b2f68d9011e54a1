//! A connection to Redis on which commands are pipelined. The crate `redis` encodes them and parses the replies.

use std::io::{self, Read};

use redis::{Cmd, FromRedisValue, Parser, ServerError, Value};

use crate::cli::client::import::source::SourceError;
use crate::cli::client::import::source::access::Access;
use crate::cli::client::import::source::address::PASSWORD_HINT;
use crate::rt::threaded::stream::Stream;

pub(super) struct Connection {
    pub(super) access: Access,
    input: Input,
    parser: Parser,
    command: Cmd,
    /// The commands that have not been sent yet.
    output: Vec<u8>,
}

/// Keeps the error of a stream, which the parser would only pass on as text.
struct Input {
    stream: Stream,
    error: Option<io::Error>,
}

/// The text of `INFO`.
pub(super) struct Info(pub(super) String);

impl Connection {
    /// Connects and logs in.
    pub(super) fn open(access: &Access) -> Result<Connection, SourceError> {
        let mut connection = Connection {
            access: access.clone(),
            input: Input { stream: access.connect()?, error: None },
            parser: Parser::new(),
            command: Cmd::new(),
            output: Vec::new(),
        };
        if let Some(password) = &access.password {
            match &access.options.address.user {
                Some(user) => connection.push(&[b"AUTH", user.as_bytes(), password]),
                None => connection.push(&[b"AUTH", password]),
            }
            // The text of an error may repeat the arguments.
            if let Value::ServerError(error) = connection.raw_reply()? {
                let why = match error.code() {
                    "WRONGPASS" => "the user or the password is wrong",
                    code if may_pass(&error) => return Err(SourceError::Broken(format!("{access} says: {code}"))),
                    _ => "the password is wrong, or none is needed",
                };
                return Err(SourceError::failed(format!("{access} has refused to log in: {why}"), PASSWORD_HINT));
            }
        }
        Ok(connection)
    }

    /// Queues a command. It is sent when the next reply is awaited.
    pub(super) fn push(&mut self, words: &[&[u8]]) {
        self.command.clear();
        for word in words {
            self.command.arg(*word);
        }
        self.command.write_packed_command(&mut self.output);
    }

    pub(super) fn call<T: FromRedisValue>(&mut self, words: &[&[u8]]) -> Result<T, SourceError> {
        self.push(words);
        self.reply()
    }

    /// Sends a command that the server may not know or not allow, and returns `None` in that case.
    pub(super) fn try_call<T: FromRedisValue>(&mut self, words: &[&[u8]]) -> Result<Option<T>, SourceError> {
        self.push(words);
        self.reply_unless(&["ERR", "NOPERM"])
    }

    pub(super) fn reply<T: FromRedisValue>(&mut self) -> Result<T, SourceError> {
        let value = self.raw_reply()?;
        self.decode(value)
    }

    /// Returns the next reply, or `None` if it is an error with one of the `codes`.
    pub(super) fn reply_unless<T: FromRedisValue>(&mut self, codes: &[&str]) -> Result<Option<T>, SourceError> {
        match self.raw_reply()? {
            Value::ServerError(error) if codes.contains(&error.code()) => Ok(None),
            value => self.decode(value).map(Some),
        }
    }

    fn raw_reply(&mut self) -> Result<Value, SourceError> {
        if !self.output.is_empty() {
            self.input.stream.send(&self.output).map_err(|error| self.access.error(&error))?;
            self.output.clear();
        }
        self.parser.parse_value(&mut self.input).map_err(|_| match self.input.error.take() {
            Some(error) => self.access.error(&error),
            None => self.access.malformed(),
        })
    }

    pub(super) fn decode<T: FromRedisValue>(&self, value: Value) -> Result<T, SourceError> {
        let Value::ServerError(error) = value else {
            return T::from_redis_value(value).map_err(|_| self.access.malformed());
        };
        let text = format!("{} says: {} {}", self.access, error.code(), error.details().unwrap_or_default());
        Err(match error.code() {
            _ if may_pass(&error) => SourceError::Broken(text),
            "NOAUTH" => SourceError::failed(text, PASSWORD_HINT),
            "NOPERM" => SourceError::failed(text, "docs/import.md#connecting-to-the-source lists what the user needs"),
            _ => SourceError::failed(text, "-from names Redis 6 or later, or Valkey, and one of its databases"),
        })
    }
}

/// False if an error means that the command or its user is wrong. All others describe a state of the server, such as
/// `LOADING`, `BUSY`, `MISCONF` and `OOM`.
fn may_pass(error: &ServerError) -> bool {
    match error.code() {
        "ERR" => error.details().is_some_and(|text| text.starts_with("max number of clients")),
        code => !matches!(code, "NOAUTH" | "NOPERM"),
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let error = match self.stream.read(buffer) {
            Ok(0) => io::ErrorKind::UnexpectedEof.into(),
            Ok(length) => return Ok(length),
            Err(error) => error,
        };
        Err(self.error.insert(error).kind().into())
    }
}

impl Info {
    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// Returns a number in a field such as `db0:keys=1,expires=0`, or 0 if there is none.
    pub(super) fn number(&self, field: &str, name: &str) -> u64 {
        let mut parts = self.field(field).unwrap_or_default().split(',');
        parts.find_map(|part| part.strip_prefix(name)?.strip_prefix('=')?.parse().ok()).unwrap_or(0)
    }

    /// Fails for a replica that may lack its primary's data.
    pub(super) fn check_replication(&self, access: &Access) -> Result<(), SourceError> {
        if self.field("master_link_status").is_some_and(|status| status != "up") {
            return Err(SourceError::Broken(format!("{access} is a replica that has lost its primary")));
        }
        Ok(())
    }
}
