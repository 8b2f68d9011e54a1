//! Notifies systemd when the node is ready and when it stops (sd_notify(3)). A unit of `Type=notify` thus counts as
//! started once the node serves requests, not once its process exists.
//!
//! One datagram to the socket that `NOTIFY_SOCKET` names; without that variable nothing happens. A message that cannot
//! be sent is dropped: the service manager has a timeout for each, and reports it.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// A state of the node that is reported to the service manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceState {
    /// Clients are served.
    Ready,
    /// Shutdown has begun.
    Stopping,
}

/// Reports a state to the service manager, if there is one. Any thread may call this, and it never blocks.
pub(crate) fn notify(state: ServiceState) {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET") {
        // A failure is ignored, because there is nowhere to report it.
        send(&socket, state).unwrap_or_default();
    }
}

fn send(socket: &OsStr, state: ServiceState) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let text: &[u8] = match state {
        ServiceState::Ready => b"READY=1",
        ServiceState::Stopping => b"STOPPING=1",
    };
    let sender = UnixDatagram::unbound()?;
    sender.set_nonblocking(true)?;
    sender.send_to_addr(text, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_have_a_path_or_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("kvstore-test-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).unwrap();
        for (listener, named) in [
            (UnixDatagram::bind(&path).unwrap(), path.clone().into()),
            (UnixDatagram::bind_addr(&abstract_name).unwrap(), format!("@{name}").into()),
        ] {
            let named: std::ffi::OsString = named;
            let mut heard = [0; 64];
            for (state, text) in [(ServiceState::Ready, "READY=1"), (ServiceState::Stopping, "STOPPING=1")] {
                send(&named, state).unwrap();
                let length = listener.recv(&mut heard).unwrap();
                assert_eq!(&heard[..length], text.as_bytes());
            }
        }
        assert!(send(OsStr::new("/nowhere"), ServiceState::Ready).is_err());
    }
}
