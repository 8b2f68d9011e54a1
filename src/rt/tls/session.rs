//! One TLS connection over a non-blocking socket. `read` and `write` have the same semantics as on the socket.
//!
//! * A byte counts as written only when its record has been sent. While records are waiting for the socket, their last
//!   byte is reported as not accepted, and the caller must offer it again. The caller thus waits for buffer space,
//!   keeps its deadline, and does not close early.
//! * A record may hold more than fits into the caller's buffer. [`Session::is_readable`] reports the remainder, because
//!   the socket does not.
//! * An error is permanent, and is reported after the bytes that were received before it.

use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};

use rustls::{Connection, HandshakeKind};

use super::Binding;
use super::diagnosis::explain;
use super::error::TlsError;
use crate::base::bugs;
use crate::base::bugs::Bug;

/// Size of the buffer through which the sessions of one thread read records.
pub(in crate::rt) const SCRATCH_BYTES: usize = 64 << 10;
/// The most bytes that are encrypted at once. The next chunk waits until the socket has accepted these.
const ENCRYPT_CHUNK_BYTES: usize = 64 << 10;
/// The measured memory of an idle session: its keys, its state and the buffer that rustls keeps.
const IDLE_BYTES: usize = 8 << 10;
/// The first byte of every TLS connection, in both directions. No HTTP message begins with it.
pub(in crate::rt) const FIRST_BYTE: u8 = 0x16;

/// True unless `input` is the beginning of a valid record whose rest is missing.
pub(in crate::rt) fn has_whole_record(input: &[u8]) -> bool {
    const RECORD_BYTES_MAX: usize = 16 << 10;
    let [_kind, major_version, _minor_version, high, low, body @ ..] = input else {
        return false;
    };
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    body.len() >= length || *major_version != 3 || length > RECORD_BYTES_MAX
}

pub(in crate::rt) struct Session {
    connection: Connection,
    /// Decrypted, and not yet read.
    unread: VecDeque<u8>,
    /// The bytes received since the last decrypted record, which approximates what rustls buffers of incomplete
    /// records.
    unfinished: usize,
    /// The first byte of the next write has been encrypted already.
    has_held_back_byte: bool,
    has_received: bool,
    has_ended: bool,
    failure: Option<(ErrorKind, String)>,
}

impl Session {
    pub(super) fn new(mut connection: Connection) -> Session {
        connection.set_buffer_limit(None);
        Session {
            connection,
            unread: VecDeque::new(),
            unfinished: 0,
            has_held_back_byte: false,
            has_received: false,
            has_ended: false,
            failure: None,
        }
    }

    pub(in crate::rt) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking() && self.failure.is_none()
    }

    /// True while a server has yet to sign: the client's hello is incomplete, or it has been asked for a second one.
    pub(in crate::rt) fn awaits_hello(&self) -> bool {
        let has_answered = match self.connection.handshake_kind() {
            Some(HandshakeKind::FullWithHelloRetryRequest) => self.connection.negotiated_key_exchange_group().is_some(),
            kind => kind.is_some(),
        };
        self.is_handshaking() && !has_answered
    }

    /// True if `read` can return data, the end of the stream or an error without reading the socket.
    pub(in crate::rt) fn is_readable(&self) -> bool {
        let has_bytes = !self.unread.is_empty() && !bugs::is_active(Bug::DecryptedUnreported);
        has_bytes || self.has_ended || self.failure.is_some()
    }

    /// True if records are waiting for buffer space in the socket.
    pub(in crate::rt) fn has_unsent(&self) -> bool {
        self.connection.wants_write() && self.failure.is_none()
    }

    /// Estimates the session's memory in bytes, including the data that the peer causes it to buffer.
    pub(in crate::rt) fn held_bytes(&self) -> usize {
        let unsent = usize::from(self.has_held_back_byte) * ENCRYPT_CHUNK_BYTES;
        IDLE_BYTES + self.unread.len() + self.unfinished + unsent
    }

    /// Returns the channel binding, or `None` during the handshake.
    pub(in crate::rt) fn binding(&self) -> Option<Binding> {
        let label = b"EXPORTER-Channel-Binding";
        self.connection.export_keying_material(Binding::default(), label, Some(&[])).ok()
    }

    /// Returns the session's error, if any. `InvalidData` means that TLS has failed, and `Unsupported` that the peer
    /// answers in plain HTTP. Other errors come from the socket.
    pub(in crate::rt) fn check(&self) -> io::Result<()> {
        match &self.failure {
            Some((ErrorKind::InvalidData, why)) => Err(io::Error::new(ErrorKind::InvalidData, TlsError(why.clone()))),
            Some((kind, text)) => Err(io::Error::new(*kind, text.as_str())),
            None => Ok(()),
        }
    }

    fn fail(&mut self, kind: ErrorKind, text: &str) {
        self.failure.get_or_insert((kind, text.to_owned()));
    }

    /// Reads the socket at most once, so `WouldBlock` does not mean that it is empty.
    pub(in crate::rt) fn read(
        &mut self,
        socket: &mut (impl Read + Write),
        scratch: &mut [u8],
        buf: &mut [u8],
    ) -> io::Result<usize> {
        let mut filled = self.take_unread(buf);
        if filled < buf.len() {
            filled += self.receive(socket, scratch, &mut buf[filled..]).1;
        }
        self.outcome(filled)
    }

    /// As `read`, but `WouldBlock` and a short read mean that the socket is empty.
    pub(in crate::rt) fn read_all(
        &mut self,
        socket: &mut (impl Read + Write),
        scratch: &mut [u8],
        buf: &mut [u8],
    ) -> io::Result<usize> {
        let mut filled = self.take_unread(buf);
        while filled < buf.len() {
            let (received, decrypted) = self.receive(socket, scratch, &mut buf[filled..]);
            filled += decrypted;
            if received == 0 || received < scratch.len() && filled > 0 {
                break;
            }
        }
        self.outcome(filled)
    }

    /// Takes the handshake as far as the socket allows.
    pub(in crate::rt) fn drive_handshake(&mut self, socket: &mut (impl Read + Write), scratch: &mut [u8]) {
        self.flush(socket);
        while self.is_handshaking() && self.receive(socket, scratch, &mut []).0 > 0 {}
    }

    fn take_unread(&mut self, buf: &mut [u8]) -> usize {
        if self.unread.is_empty() {
            return 0;
        }
        let count = buf.len().min(self.unread.len());
        self.unread.read_exact(&mut buf[..count]).expect("so many are there");
        if self.unread.is_empty() {
            self.unread = VecDeque::new();
        }
        count
    }

    /// Returns the result of a read. A close without `close_notify` counts as a normal end of the stream, because
    /// requests, responses and frames carry their own length.
    fn outcome(&self, filled: usize) -> io::Result<usize> {
        if filled == 0 {
            self.check()?;
            if !self.has_ended {
                return Err(ErrorKind::WouldBlock.into());
            }
        }
        Ok(filled)
    }

    /// Reads the socket once. Returns how many bytes came from it, and how many were put into `buf`.
    fn receive(&mut self, socket: &mut (impl Read + Write), scratch: &mut [u8], buf: &mut [u8]) -> (usize, usize) {
        if self.has_ended || self.failure.is_some() {
            return (0, 0);
        }
        match socket.read(scratch) {
            Ok(0) => self.end(),
            Ok(count) => return (count, self.process_records(socket, &scratch[..count], buf)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => self.fail(error.kind(), &error.to_string()),
        }
        (0, 0)
    }

    fn end(&mut self) {
        self.has_ended = true;
        if self.is_handshaking() {
            self.fail(ErrorKind::UnexpectedEof, "the connection was closed during the TLS handshake");
        }
    }

    /// Decrypts bytes from the socket into `buf`, keeps what does not fit, and sends what TLS has to reply.
    pub(in crate::rt) fn process_records(
        &mut self,
        socket: &mut impl Write,
        mut records: &[u8],
        buf: &mut [u8],
    ) -> usize {
        if !std::mem::replace(&mut self.has_received, true) && records.starts_with(b"H") {
            // A node at its connection limit sends 503 before it has seen whether the client uses TLS.
            if records.starts_with(b"HTTP/1.1 503") {
                self.fail(ErrorKind::ConnectionRefused, "it has too many connections")
            } else {
                self.fail(ErrorKind::Unsupported, "it speaks plain HTTP, not TLS")
            }
        }
        let mut filled = 0;
        while !records.is_empty() && !self.has_ended && self.failure.is_none() {
            if let Err(why) = self.decrypt(&mut records) {
                // The alert tells the other end why.
                self.flush(socket);
                self.fail(ErrorKind::InvalidData, &why);
            }
            let mut reader = self.connection.reader();
            while let Ok(piece @ [_, ..]) = reader.fill_buf() {
                let length = piece.len();
                let fits = piece.len().min(buf.len() - filled);
                buf[filled..filled + fits].copy_from_slice(&piece[..fits]);
                self.unread.extend(&piece[fits..]);
                reader.consume(length);
                filled += fits;
                self.unfinished = 0;
            }
        }
        self.flush(socket);
        filled
    }

    fn decrypt(&mut self, records: &mut &[u8]) -> Result<(), String> {
        self.unfinished += self.connection.read_tls(records).map_err(|error| error.to_string())?;
        let state = self.connection.process_new_packets();
        if state.map_err(|error| explain(&error))?.peer_has_closed() {
            self.end();
        }
        Ok(())
    }

    /// Encrypts and sends `bytes`, and returns how many were accepted. Accepts nothing during the handshake.
    pub(in crate::rt) fn write(&mut self, socket: &mut impl Write, bytes: &[u8]) -> io::Result<usize> {
        self.flush(socket);
        self.check()?;
        if self.is_handshaking() || self.has_unsent() {
            return Err(ErrorKind::WouldBlock.into());
        } else if bytes.is_empty() {
            return Ok(0);
        }
        let mut taken = usize::from(std::mem::take(&mut self.has_held_back_byte));
        for piece in bytes[taken..].chunks(ENCRYPT_CHUNK_BYTES) {
            self.connection.writer().write_all(piece)?;
            taken += piece.len();
            self.flush(socket);
            if self.connection.wants_write() {
                self.has_held_back_byte = !bugs::is_active(Bug::EncryptedCountsAsSent);
                break;
            }
        }
        match taken - usize::from(self.has_held_back_byte) {
            0 => Err(ErrorKind::WouldBlock.into()),
            taken => Ok(taken),
        }
    }

    /// Sends the records that wait, as far as the socket takes them.
    pub(in crate::rt) fn flush(&mut self, socket: &mut impl Write) {
        while self.has_unsent() {
            match self.connection.write_tls(&mut CoalescingWriter(socket)) {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) => self.fail(error.kind(), &error.to_string()),
            }
        }
    }

    /// Sends `close_notify`, once.
    pub(in crate::rt) fn finish(&mut self, socket: &mut impl Write) {
        self.connection.send_close_notify();
        self.flush(socket);
    }
}

/// Sends several records with one `send`: a copy costs less than a system call and a packet for each.
struct CoalescingWriter<'a, S>(&'a mut S);

impl<S: Write> Write for CoalescingWriter<'_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        match records {
            [one] => self.write(one),
            _ => self.write(&records.iter().map(|record| &**record).collect::<Vec<_>>().concat()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests;
