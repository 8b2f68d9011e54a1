//! Byte-level tests of HTTP: golden scenarios, split input, pipelining, random mutations and a comparison with a second
//! parser, and the same again through the sockets of the real binary.

#![expect(clippy::disallowed_methods, reason = "tests read and rewrite golden files")]
#![expect(clippy::unwrap_used, reason = "a panic is how a test fails")]

#[path = "../support/client.rs"]
#[expect(dead_code, reason = "these tests write their own requests")]
mod client;
#[path = "../support/process.rs"]
#[expect(dead_code, reason = "only tests/node checks failed starts and shutdowns")]
mod process;
#[path = "../support/test_ca.rs"]
#[expect(dead_code, reason = "only tests/node uses certificate chains")]
mod test_ca;
#[path = "../support/test_size.rs"]
#[expect(dead_code, reason = "only unit tests use all of it")]
mod test_size;

mod clients;
mod conditions;
mod connections;
mod etags;
mod fields;
mod fuzz;
mod lines;
mod paging;
mod ranges;
mod routes;
mod scenarios;
mod server;
mod tls;
mod wire;
