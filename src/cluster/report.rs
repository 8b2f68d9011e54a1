//! Pure. What nodes tell each other about epochs, as JSON in one [`Ask`](crate::wire::epochs::Epochs) and its answer.
//!
//! Every question carries the asker's epoch, and every answer a later one if there is any. So whatever is asked, both
//! know the same afterwards.

use serde::{Deserialize, Serialize};

use super::epoch::Epoch;
use super::vote::{Acceptor, Ballot};
use crate::base::slices::Slices;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Question {
    pub epoch: Epoch,
    pub wish: Wish,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wish {
    Report,
    /// About the epoch after this one. Without a value, the first phase.
    Vote(Ballot, Option<Box<Epoch>>),
    /// The asker wants to be taken in under this name.
    Join(String),
}

/// How a node stands. All of it is on its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The identity of its data directory.
    pub node: String,
    pub era: u64,
    pub number: u64,
    /// Its epoch, if that is later than the asker's.
    pub later: Option<Epoch>,
    pub is_member: bool,
    /// It belongs to no cluster that works: it waits, was removed, or has never met a majority of its list.
    pub is_free: bool,
    /// It is still being sent rows that it lacks or, in epoch 0, sends some.
    pub is_partial: bool,
    /// All that it has to hand over in this epoch is on the disks of others.
    pub has_handed_over: bool,
    /// Slices that it has given up, and whose rows it has still to remove.
    pub unclean: Slices,
    pub data_bytes: u64,
    pub free_bytes: Option<u64>,
    /// W and R, as they were set.
    pub quorums: (u16, u16),
    /// Its own by its flags.
    pub zone: String,
    /// If it was asked to vote, and may.
    pub vote: Option<Acceptor<Epoch>>,
}
