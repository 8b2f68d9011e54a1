//! Byte-level tests of HTTP: golden scenarios, split input, pipelining, random mutations and a comparison with a second
//! parser, and the same again through the sockets of the real binary.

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
