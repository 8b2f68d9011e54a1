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
//! # Concurrent calls
//!
//! A write such as [`Client::put`] returns a builder, which `.await` sends. Where a function needs a future, call
//! `into_future()`. Reads and transactions borrow the client, so move a clone into their task.
//!
//! ```no_run
//! use futures_util::future::try_join_all;
//! # async fn example(kv: kvstore_client::Client) -> Result<(), Box<dyn std::error::Error>> {
//!
//! let (version, row) = tokio::try_join!(kv.put("a", "1").into_future(), kv.get("b"))?;
//! let counts = try_join_all(["x", "y"].map(|key| kv.incr(key, 1).into_future())).await?;
//!
//! let write = tokio::spawn(kv.delete("a").into_future());
//! let clone = kv.clone();
//! let read = tokio::spawn(async move { clone.get("b").await });
//! write.await??;
//! let row = read.await??;
//! # Ok(()) }
//! ```
//!
//! Several runtimes may share a client, as tests with a static one do. Each gets its own connections.
//!
//! # Testing your code
//!
//! Put the calls that you use behind a trait of your own. A fake can then return any [`Row`], [`ItemResult`] or
//! [`Error`]:
//!
//! ```
//! use kvstore_client::{Error, ItemResult, Row};
//!
//! let stock = Row::new("stock/book", "0", "version-1");
//! assert_eq!(stock.json::<i64>()?, 0);
//!
//! let failed = ItemResult::new("stock/book", "version-1", Some(stock));
//! let sold_out = Error::condition_failed("below min", vec![failed]).with_code("out_of_bounds");
//! assert_eq!(sold_out.code(), Some("out_of_bounds"));
//! assert!(matches!(Error::unknown_outcome("no answer"), Error::UnknownOutcome { .. }));
//! # Ok::<(), Error>(())
//! ```
//!
//! # Cancellation
//!
//! Any future or stream may be dropped at any time, as `tokio::time::timeout` does. The client then resets the
//! connection of the request, and makes no further attempt. **A write that is dropped after its first poll has an
//! unknown outcome**: it may have been applied, or may still be. Treat it like [`Error::UnknownOutcome`].
//!
//! The client learns the callers' deadline from the futures that they drop. It does not send a call that has spent over
//! a quarter of that time in its queue, unless the call then outlasts the deadline.
//!
//! A scan or watch loses nothing if only the future of its `next()` is dropped, so it can be used in `select!`.

mod builder;
mod client;
mod clock;
mod cluster;
mod connection;
mod dial;
mod endpoint;
mod error;
mod health;
mod hedge;
mod hooks;
mod key_queues;
mod lock;
mod mirror;
mod node;
mod options;
mod patience;
mod pool;
mod repeats;
mod request;
mod retry;
mod row;
mod scan;
mod snapshot;
mod tls;
mod transaction;
mod watch;
mod write;

pub use builder::ClientBuilder;
pub use client::Client;
pub use error::Error;
pub use hooks::Attempt;
pub use lock::Lease;
pub use mirror::Mirror;
pub use options::{Condition, Consistency, Ttl};
pub use row::Row;
pub use scan::Scan;
pub use snapshot::Snapshot;
pub use transaction::{Item, ItemResult};
pub use watch::{Event, Watch};
pub use write::{Batch, Delete, Expire, Incr, Put};
