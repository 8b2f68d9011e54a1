//! The consistency checker. It checks the operations that clients have observed, both in the simulator and in the live
//! cluster that `kvstore verify` tests.
//!
//! [`client`] draws an operation, and [`ask`] turns it into an HTTP request, with keys and values encoded by
//! [`wording`]. [`answer`] interprets the response as entries of a history ([`record`]). [`history`] then checks that
//! one register per key explains all entries.
//!
//! Keys with conditional writes have their own workload, [`contender`], and a linearizability check, [`register`].
//!
//! Everything is pure except [`live`], which sends the requests of `kvstore verify`. The simulator sends its own.

pub mod answer;
pub mod ask;
pub mod client;
pub mod contender;
pub mod history;
pub mod listing;
pub mod live;
mod order;
pub mod record;
pub mod register;
pub mod wording;
