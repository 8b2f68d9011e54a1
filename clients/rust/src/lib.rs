//! An asynchronous client for kvstore, on tokio. It moves on to the next node when one fails, and repeats a write only
//! if that is safe.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use kvstore_client::{Client, Error};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Error> {
//!     let kv = Client::new(["localhost:8081", "localhost:8082", "localhost:8083"])?;
//!     kv.put("greeting", "hello").ttl(Duration::from_secs(60)).await?;
//!     if let Some(row) = kv.get("greeting").await? {
//!         println!("{}", row.text()?);
//!     }
//!     Ok(())
//! }
//! ```
//!
//! [`Client`] has the calls, and [`Error`] says what a failed write may have done.
//!
//! # Cancellation
//!
//! Any future or stream may be dropped at any time, as `tokio::time::timeout` does. The client then resets the
//! connection of the request, and makes no further attempt. **A write that is dropped after its first poll has an
//! unknown outcome**: it may have been applied, or may still be. Treat it like [`Error::UnknownOutcome`].
//!
//! A scan or watch loses nothing if only the future of its `next()` is dropped, so it can be used in `select!`.

mod builder;
mod client;
mod cluster;
mod connection;
mod endpoint;
mod error;
mod node;
mod options;
mod request;
mod retry;
mod row;
mod scan;
mod transaction;
mod watch;
mod write;

pub use builder::ClientBuilder;
pub use client::Client;
pub use error::Error;
pub use options::{Condition, Consistency, Ttl};
pub use row::Row;
pub use scan::Scan;
pub use transaction::{Item, ItemResult};
pub use watch::{Event, Watch};
pub use write::{Batch, Delete, Expire, Incr, Put};
