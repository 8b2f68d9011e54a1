//! Pure. What the cores of a node tell each other while members change. Core 0 leads.

use serde::{Deserialize, Serialize};

use std::collections::BTreeMap;

use crate::base::slices::Slices;
use crate::cluster::epoch::Epoch;

#[derive(Clone, Debug)]
pub(crate) enum Word {
    /// From core 0: this epoch is on the disk. True: the directory is an old copy.
    Adopt(Epoch, bool),
    /// From core 0: serve no request that was planned before this epoch.
    Close(u64),
    /// From core 0: no core has such a request under way. Hand over from there on, and remove these slices.
    Go {
        number: u64,
        handed: BTreeMap<u16, Progress>,
        unclean: Box<Slices>,
    },
    /// To core 0.
    Stage(Stage),
    /// To core 0: the node of this name seems to be in another epoch.
    Call(String),
}

/// How far one core has come. Each number is that of an epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stage {
    /// Its own requests are of this one or later; and those that members send to it.
    pub planned: u64,
    pub heard: u64,
    /// Its door is closed to those before, and what it had taken is done.
    pub drained: u64,
    /// The last `Go`, to which `handed` and `unclean_bytes` belong.
    pub going: Option<u64>,
    pub handed: BTreeMap<u16, Progress>,
    /// Of tables that may have rows of slices that were given up.
    pub unclean_bytes: u64,
    pub data_bytes: u64,
}

/// How far one shard has been handed over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// All rows up to this key are on the disks of those who get them; empty: none are.
    pub after: Vec<u8>,
    pub bytes: u64,
    pub is_done: bool,
}
