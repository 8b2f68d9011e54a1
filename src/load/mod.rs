//! The HTTP load generator behind `kvstore bench`. It measures the server only through HTTP, as any client sees it.
//!
//! ```text
//!               plan: targets, workload, request count, rate
//!                 │
//!   generator ─▶ worker ◀─▶ drive ◀══ epoll, one thread each ══▶ server
//!  (keys, values,  │
//!   template)      └─ stats per second ─▶ recorder ─▶ outcome ─▶ text, json, csv, hlog, html ─▶ compare
//! ```
//!
//! Decisions are pure and take time as an argument; only `drive` uses sockets. Latency is measured from the time a
//! request was due, not only from when it could be sent (see [`tally`]).

pub mod drive;
pub mod keys;
pub mod outcome;
pub mod pace;
pub mod phases;
pub mod plan;
pub mod report;
mod seconds;
pub mod session;
pub mod source;
mod supply;
pub mod tally;
pub mod template;
pub mod values;
pub mod worker;

// Re-exports that keep the released import paths working.
pub use crate::judge::live as clients;
pub use crate::judge::live as verify;
pub use crate::judge::{answer, history};
pub use crate::remote::once;
