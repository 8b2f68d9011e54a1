//! HTTP/1.1 parsing and serialization, without sockets or clocks. A request that arrives in one piece needs no
//! allocation.
//!
//! `server` reads requests and writes responses, and `client` does the reverse.

pub(crate) mod byte_search;
mod chunked;
pub mod client;
pub mod date;
pub mod fields;
pub mod parser;
pub mod query;
pub mod request;
pub mod response;
pub(crate) mod server;
pub mod status;

/// The message of a `backup_conflict` that passes. Clients recognise it, because lasting conflicts have the same code.
pub(crate) const BACKUP_BUSY_TEXT: &str = "a backup is being made or removed; try again after that";
