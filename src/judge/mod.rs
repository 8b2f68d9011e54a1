//! One judge of what clients have seen: of simulated ones, and of those that `kvstore verify` sends to a live cluster.
//!
//! ```text
//! client: what to ask ─▶ ask: the request ─▶ a node ─▶ answer: what it says ─▶ record ─▶ history: does one register
//!                        (spelt as wording says)                                          per key explain them all?
//! ```
//!
//! Keys with conditional writes have clients and a check of their own: [`contender`] and [`register`].
//!
//! All of it is pure but for [`live`], which sends the requests of `kvstore verify`. The simulator sends its own.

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
