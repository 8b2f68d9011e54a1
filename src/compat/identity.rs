//! The released identity of a data directory, which has no group separator.

use std::path::Path;

use crate::base::hash::partitioner::Partitioner;
use crate::cli::StartError;
use crate::cli::config::settings::Source;
use crate::cli::server::identity::open_or_create;

/// The identity of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub node_uuid: u128,
    pub shards: u16,
}

/// The result of [`open`].
#[derive(Debug, PartialEq, Eq)]
pub struct Found {
    pub identity: Identity,
    /// True if the directory is new, and the identity was just created.
    pub created: bool,
    /// If `NODE` or `NODE.bak` was corrupt or missing, a description of that and of the repair.
    pub warning: Option<String>,
}

/// Reads the identity of `dir`, or creates one with the `requested` number of shards, or else with `cores`. It refuses
/// a directory with a group separator, whose keys the caller would misplace.
pub fn open(dir: &Path, requested: Option<(u16, Source)>, cores: usize, now_ms: u64) -> Result<Found, StartError> {
    let separator = Some((Partitioner::UNGROUPED, Source::Default));
    let opened = open_or_create(dir, requested, separator, cores, now_ms)?;
    Ok(Found {
        identity: Identity { node_uuid: opened.identity.node_uuid, shards: opened.identity.shards },
        created: opened.created,
        warning: opened.warning,
    })
}
