//! The server's side of HTTP: it parses requests and encodes responses.
//!
//! ```text
//! bytes read --> parser::Parser --> request::Request --> (node) --> response::Frame --> bytes to write
//!                  | line + fields: head, field_cache                  | date: Date + Server lines
//!                  | bodies: chunked                                   | status: codes and reasons
//! ```
//!
//! Supported: HTTP/1.1 and 1.0, keep-alive, pipelining, `Content-Length` and `chunked` bodies, `Expect: 100-continue`,
//! origin-form, absolute-form and `OPTIONS *` targets.
//!
//! Invariants
//! - Any doubt about where a request ends is a [`status::Reject`]: one answer, then close; no byte after it is ever
//!   looked at (RFC 9112 11.2). What is accepted is a subset of what httparse accepts.
//! - The outcome does not depend on how the network split the bytes.
//! - Work is linear in the bytes received, memory is bounded by `base::limits` and by what was received, never
//!   by what a length field claims.
//!
//! Absent on purpose: compressed bodies (stored as they came), upgrades (ignored here; `node` handles the one that
//! begins a link between nodes), several ranges (ignored), trailers (checked and dropped), routing.

pub(crate) mod field_cache;
pub(super) mod head;
pub mod parser;
pub(crate) mod range;
pub(crate) mod refused;
pub mod request;
pub mod response;
pub mod status;
