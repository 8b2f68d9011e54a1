//! Byte-level tests of HTTP: golden scenarios, split input, pipelining, random mutations and a comparison with a second
//! parser, and the same again through the sockets of the real binary.

#![expect(
    clippy::disallowed_methods,
    reason = "tests read and rewrite golden files"
)]
#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../node/authority.rs"]
#[expect(dead_code, reason = "chains: tests/node looks at")]
mod authority;
mod clients;
mod conditions;
mod connections;
mod damage;
mod etags;
mod fields;
mod lines;
mod paging;
mod routes;
mod server;
mod stories;
mod tls;
mod wire;
