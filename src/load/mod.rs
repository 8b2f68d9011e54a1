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
//! request was due, not only from when it could be sent (see [`stats`]).

pub mod drive;
pub mod generator;
pub mod keys;
pub(crate) mod nodes;
pub mod outcome;
pub mod pace;
pub mod phases;
pub mod plan;
mod queue;
pub mod report;
mod requests;
mod schedule;
mod seconds;
pub mod session;
pub mod stats;
pub mod template;
pub mod values;
pub mod worker;

#[doc(hidden)]
pub use crate::compat::aliases::load::*;
