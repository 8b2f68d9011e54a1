//! Connects to whichever address of a server answers first, in the manner of Happy Eyeballs (RFC 8305).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use crate::rt::threaded::Clock;
use crate::rt::threaded::net::Sockets;
use crate::rt::tls::is_tls_failure;

/// How long an address may be silent before the next one is tried beside it.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Connects to the server `name`. Returns the index of the address, which is also the number of the open socket.
pub(super) fn dial(
    sockets: &mut Sockets,
    name: &str,
    addresses: &[SocketAddr],
    timeout: Duration,
) -> io::Result<usize> {
    let connected = race(sockets, name, addresses, timeout);
    for number in 0..addresses.len() {
        if connected.as_ref().ok() != Some(&number) {
            sockets.close(number);
        }
    }
    connected
}

fn race(sockets: &mut Sockets, name: &str, addresses: &[SocketAddr], timeout: Duration) -> io::Result<usize> {
    let clock = Clock::start();
    let deadline = clock.now() + timeout;
    let delay = NEXT_ADDRESS_DELAY.min(timeout / addresses.len().max(1) as u32);
    let mut next_at = clock.now();
    let mut started = 0;
    let mut failures = Vec::new();
    while failures.len() < addresses.len() {
        if started < addresses.len() && clock.now() >= next_at {
            match super::open(sockets, started, name, addresses[started]) {
                Ok(()) => next_at = clock.now() + delay,
                Err(error) => failures.push(error),
            }
            started += 1;
            continue;
        }
        let until = if started < addresses.len() { next_at } else { deadline };
        let mut events = Vec::new();
        sockets.wait(until - clock.now(), &mut events)?;
        if events.is_empty() && clock.now() >= deadline {
            return Err(ErrorKind::TimedOut.into());
        }
        for event in events {
            match sockets.error(event.socket) {
                None => return Ok(event.socket),
                // Another address would hide what is wrong with a certificate.
                Some(error) if is_tls_failure(&error) => return Err(error),
                Some(error) => failures.push(error),
            }
            sockets.close(event.socket);
            next_at = clock.now();
        }
    }
    Err(failures.pop().unwrap_or(ErrorKind::AddrNotAvailable.into()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_silent_address_is_passed_over() {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [silent, open] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        // A listener whose queue is full ignores further clients.
        socket2::SockRef::from(&listeners[0]).listen(0).unwrap();
        let _queued = TcpStream::connect(silent).unwrap();
        let mut sockets = Sockets::new().unwrap();
        assert_eq!(dial(&mut sockets, "", &[silent, open], Duration::from_secs(60)).unwrap(), 1);
        let failure = dial(&mut sockets, "", &[silent], Duration::from_millis(10)).unwrap_err();
        assert_eq!(failure.kind(), ErrorKind::TimedOut);
    }
}
