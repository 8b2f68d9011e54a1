//! Repeats the HTTP tests of the other modules over TLS, with records that are sent byte by byte.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;

use rustls::ClientConnection;

use crate::{conditions, connections, routes, wire};

/// The number of bytes at each end of a piece that are sent one at a time.
const BYTEWISE_BYTES: usize = 300;

thread_local! {
    /// The servers that this test starts require TLS.
    pub(crate) static USE_TLS: Cell<bool> = const { Cell::new(false) };
}

/// Sends bytes, preceded by any pending TLS messages.
pub(crate) fn send(
    session: &mut ClientConnection,
    socket: &mut TcpStream,
    bytes: &[u8],
) -> io::Result<()> {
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
        session.process_new_packets().unwrap();
    }
}

/// An end without `close_notify` is an error.
pub(crate) fn read(
    session: &mut ClientConnection,
    socket: &mut TcpStream,
    buf: &mut [u8],
) -> io::Result<usize> {
    loop {
        match session.reader().read(buf) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => session.read_tls(socket)?,
            read => return read,
        };
        session.process_new_packets().unwrap();
    }
}

#[test]
fn golden_scenarios_pass_over_tls() {
    USE_TLS.set(true);
    wire::golden_scenarios_pass_over_sockets();
}

#[test]
fn pipelines_large_responses_and_closes_work_over_tls() {
    USE_TLS.set(true);
    connections::answers_come_in_order_and_reads_see_the_writes_before_them();
    connections::requests_after_a_closing_request_are_not_executed();
    connections::http_versions_head_requests_and_half_closes();
    connections::large_responses_early_errors_and_client_disconnects();
    routes::values_may_be_any_bytes();
    routes::bodies_too_large_and_keys_with_line_ends();
    conditions::conditions_hold_and_a_retry_gets_the_first_response();
}
