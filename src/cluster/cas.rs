//! Pure. Compare-and-set for one key. `proposer` is the state machine that runs the steps, and `queue` holds the
//! requests and gives each its result.
//!
//! The proposer takes up to three steps:
//!
//! ```text
//!  read       Read from a majority. Requests whose condition is false are answered, and nothing is written.
//!  prepare g  A majority promises ballot g and returns its rows. The newest row is the current state of the key.
//!  accept g   Write one new row, or the current state again, with version g. The row is chosen once a majority
//!             has stored it without having promised a higher ballot.
//! ```
//!
//! A new row is the change of one request (`request`), or of all increments that wait (`increments`). While the row
//! has a transaction's intent, most requests wait for its removal (`blocked`).
//!
//! This is Paxos on a single key, with versions as ballots (docs/internals/cas.md). Any node may propose at any time.
//! Queueing all requests of a key on one node only keeps proposers from preempting each other. `route` takes them
//! there.
//!
//! Invariants:
//! - A request is answered only from a chosen row that was read or written after the request arrived.
//! - Among the rows that ever take effect, `first` and `base` (`Lineage`) never decrease. A chosen row therefore
//!   reveals what happened to an earlier proposal.
//! - Once a row has been proposed for a request, the request is reported neither as failed nor as having a false
//!   condition until a row with a higher ballot is chosen. The only exception is a sole proposal that no replica
//!   stored.
//!
//! Replies are counted in [`crate::cluster::quorum_tracker`], [`crate::cluster::read`] and [`crate::cluster::write`].
//! The acceptor's promises are in `store::paxos::promises`.

pub(crate) mod blocked;
pub(crate) mod current_row;
mod increments;
pub(crate) mod proposer;
pub(crate) mod queue;
mod request;
pub(crate) mod route;
