//! The consistency checker. It checks the operations that clients have observed, both in the simulator and in the live
//! cluster that `kvstore verify` tests.
//!
//! [`client`] draws an operation, and `client_request` turns it into an HTTP request, with keys and values encoded by
//! [`encoding`]. [`response`] interprets the response as entries of a history ([`record`]). [`history`] then checks
//! that one register per key explains all entries.
//!
//! Keys with conditional writes have their own workload, [`cas_workload`], and a linearizability check,
//! [`linearizability`]. So have keys with increments and changes of expiry, in `counters`, and keys with
//! transactions, in `transactions`. `past` checks reads with `at=`, and `repeats` the attempts of one write.
//!
//! Everything is pure except [`live`], which sends the requests of `kvstore verify`. The simulator sends its own.

pub(crate) mod cas_workload;
pub(crate) mod client;
pub(crate) mod client_request;
pub(crate) mod counters;
pub(crate) mod encoding;
pub(crate) mod history;
pub(crate) mod linearizability;
pub(crate) mod listing;
pub mod live;
pub(crate) mod local_quorum;
mod order_graph;
pub(crate) mod past;
pub mod record;
pub(crate) mod repeats;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod transactions;
