//! Ports that are free and stay free, so that a node can restart on its port, and a dead address stays dead.

#![expect(clippy::disallowed_types, reason = "the tests of a process share its ports")]

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;

use socket2::{Domain, Socket, Type};

/// These lie below the ports of the scripts, and below those that the kernel gives to any socket that names none.
const ALL_PORTS: Range<u16> = 10_300..20_000;
/// The number of ports that a process reserves at a time.
const BLOCK_SIZE: u16 = 100;

/// Returns ports that no other test gets, in this process or in another one.
pub(crate) fn ports<const N: usize>() -> [u16; N] {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().expect("ports are left");
    std::array::from_fn(|_| {
        loop {
            match unused.find(|port| is_free(*port)) {
                Some(port) => return port,
                None => *unused = reserve_block(),
            }
        }
    })
}

/// Reserves a block by listening on its first port until the process ends. Returns the other ports of the block.
fn reserve_block() -> Range<u16> {
    let mut blocks: Vec<u16> = ALL_PORTS.step_by(BLOCK_SIZE.into()).collect();
    // The nodes of an interrupted run may still dial the ports of that run.
    fastrand::shuffle(&mut blocks);
    for first in blocks {
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, first)) {
            std::mem::forget(listener);
            return first + 1..first + BLOCK_SIZE;
        }
    }
    panic!("all ports in {ALL_PORTS:?} are reserved");
}

/// True if nothing listens on this port of either loopback address. The probe itself does not listen, because a child
/// that another test is starting holds a copy of each socket until it has loaded its program.
fn is_free(port: u16) -> bool {
    let bind = |host: IpAddr| {
        let address = SocketAddr::new(host, port);
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&address.into())
    };
    let is_taken = |host| bind(host).is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
    !is_taken(Ipv4Addr::LOCALHOST.into()) && !is_taken(Ipv6Addr::LOCALHOST.into())
}
