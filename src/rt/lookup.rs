//! Host name lookup through the C library, in a way that is safe for a statically linked program.
//!
//! glibc loads the modules that `/etc/nsswitch.conf` names as shared libraries. A static program that loads one gets a
//! second C library with it, and crashes in modules such as `myhostname`. A static build therefore ignores that file
//! and uses `/etc/hosts` and DNS, which are built into glibc since 2.34.
//!
//! This file uses only `std`, because `tests/node/install.rs` links it into a small static program.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

/// The addresses of a `host:port`. This blocks, for seconds if a name server does not answer.
pub(super) fn addresses(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_modules()?;
    match name.to_socket_addrs() {
        Ok(found) => Ok(found.collect()),
        Err(error) => loopback(name).ok_or(error),
    }
}

/// The addresses of `localhost:port`. Some systems leave that name to `myhostname` and omit it from `/etc/hosts`.
fn loopback(name: &str) -> Option<Vec<SocketAddr>> {
    let (host, port) = name.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let ips: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    host.eq_ignore_ascii_case("localhost").then(|| ips.map(|ip| SocketAddr::new(ip, port)).to_vec())
}

/// Replaces the `hosts` line of `/etc/nsswitch.conf` for this process.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[expect(unsafe_code, reason = "a function of glibc's <nss.h>")]
fn use_built_in_modules() -> io::Result<()> {
    use std::ffi::{c_char, c_int};
    use std::sync::LazyLock;

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, modules: *const c_char) -> c_int;
    }
    static RESULT: LazyLock<c_int> = LazyLock::new(|| {
        // SAFETY: both strings are static and end in a zero. The function must not run beside a lookup, and every
        // lookup of this process first waits for this initialisation.
        unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) }
    });
    match *RESULT {
        0 => Ok(()),
        _ => Err(io::Error::other("the resolver could not be configured")),
    }
}
