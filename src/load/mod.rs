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

pub(crate) mod drive;
pub(crate) mod generator;
pub(crate) mod keys;
pub(crate) mod nodes;
pub(crate) mod outcome;
pub(crate) mod pace;
pub(crate) mod phases;
pub(crate) mod plan;
mod queue;
pub(crate) mod report;
mod requests;
mod schedule;
mod seconds;
pub(crate) mod session;
pub(crate) mod stats;
pub(crate) mod template;
pub(crate) mod values;
pub(crate) mod worker;
