//! HTTP/1.1 parsing and serialization, without sockets or clocks. A request that arrives in one piece needs no
//! allocation.
//!
//! `server` reads requests and writes responses, and `client` does the reverse.

pub(crate) mod byte_search;
mod chunked;
pub(crate) mod client;
pub mod date;
pub(crate) mod fields;
pub mod query;
pub mod server;

pub use self::server::request::Method;

/// The message of a `backup_conflict` that passes. Clients recognise it, because lasting conflicts have the same code.
pub(crate) const BACKUP_BUSY_TEXT: &str = "a backup is being made or removed; try again after that";
