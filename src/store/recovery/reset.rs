//! Resets a shard that cannot be opened to an empty one, so that it can be rebuilt from the other replicas.
//!
//! ```text
//!  shards/0003           a file is damaged       ─┐ exchange ┌─▶  shards/0003           only a gap over all keys
//!  shards/0003.damaged   the gap, and no rows yet ┘          └─▶  shards/0003.damaged   kept as it was
//! ```
//!
//! The gap is in the new manifest from the start, so no crash can make the empty shard look complete. It is repaired
//! and closed like any other gap.
//!
//! As with the blocks of tables, data is not given up if it reads differently each time. [`ReopenError::sign`] lets the
//! caller detect that. The decision to reset a shard is made in `node/repair/shard_rebuild.rs`.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::{fmt, io};

use super::gaps::Gaps;
use crate::base::version::Version;
use crate::rt::Rt;
use crate::store::error::FileError;
use crate::store::format::edit::{Edit, GAPS};
use crate::store::format::{CURRENT, DAMAGED_SUFFIX, NO_MANIFEST, Owner, current_line, shard_dir};
use crate::store::manifest::{AppendError, RecoveredManifest};
use crate::store::options::Options;
use crate::store::shared::Shared;
use crate::store::{OpenError, Opened, Store};

/// The reason why another attempt to open a shard has failed.
#[derive(Debug)]
pub(crate) struct ReopenError {
    pub why: String,
    /// A checksum of the error and of the wrong bytes that this attempt has read. `None` means that the file may be
    /// intact, as after an I/O error.
    pub sign: Option<u32>,
}

impl fmt::Display for ReopenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for ReopenError {}

impl Store {
    /// Tries once more to open a shard that could not be opened.
    pub(crate) async fn open_again(
        rt: &Rt,
        options: Options,
        shared: &Rc<Shared>,
    ) -> Result<(Rc<Store>, Opened), ReopenError> {
        let data_dir = options.dir.clone();
        match Store::recover(rt, options, shared).await {
            Ok(opened) => Ok(opened),
            Err(failed) => {
                Err(ReopenError { sign: failed.fingerprint(), why: failed.error.relative_to(&data_dir).to_string() })
            }
        }
    }
}

/// Replaces a shard that cannot be opened with an empty one. `max_lost_version` is an upper bound on the versions of
/// its rows. Returns the directory in which the old shard is kept, relative to the data directory.
pub(crate) async fn reset_shard(rt: &Rt, options: &Options, max_lost_version: Version) -> Result<PathBuf, OpenError> {
    let result = exchange(rt, options, max_lost_version).await;
    result.map_err(|error| OpenError::from(error.relative_to(&options.dir)))
}

/// Prepares an empty shard in an unused directory, and exchanges that directory with the corrupt shard's.
async fn exchange(rt: &Rt, options: &Options, max_lost_version: Version) -> Result<PathBuf, FileError> {
    let dir = options.dir.join(shard_dir(options.shard));
    let (quarantine, name) = unused_quarantine_dir(rt, options).await?;
    let failed = FileError::io(&quarantine);
    prepare(rt, &quarantine, options, max_lost_version).await?;
    let exchanged = async {
        rt.exchange_dirs(&dir, &quarantine).await?;
        rt.sync_dir(&options.dir.join("shards")).await
    };
    exchanged.await.map_err(failed)?;
    Ok(name)
}

/// Returns the first directory for corrupt shards that does not hold one yet, as a full path and relative to the data
/// directory.
async fn unused_quarantine_dir(rt: &Rt, options: &Options) -> Result<(PathBuf, PathBuf), FileError> {
    for number in 1.. {
        let mut name = shard_dir(options.shard) + DAMAGED_SUFFIX;
        if number > 1 {
            name += &format!(".{number}");
        }
        let dir = options.dir.join(&name);
        match rt.list(&dir).await {
            // A directory with a WAL holds an old shard. An interrupted reset leaves no WAL, so its directory is
            // reused.
            Ok(names) if names.iter().any(|name| name == "wal") => {}
            Ok(_) => return Ok((dir, name.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok((dir, name.into()));
            }
            Err(error) => return Err(FileError::io(&dir)(error)),
        }
    }
    unreachable!("there are more numbers than folders")
}

/// Creates the directory of an empty shard whose manifest has one gap over all keys.
async fn prepare(rt: &Rt, dir: &Path, options: &Options, max_lost_version: Version) -> Result<(), FileError> {
    let failed = |error| FileError::io(dir)(error);
    let result = async {
        rt.create_dir(dir).await?;
        for name in rt.list(dir).await? {
            rt.remove(&dir.join(name)).await?;
        }
        let current = dir.join(CURRENT);
        rt.replace(&current, &current_line(NO_MANIFEST)).await
    };
    result.await.map_err(failed)?;
    let owner = Owner { node: options.node_uuid, shard: options.shard };
    let manifest = RecoveredManifest::read(rt, dir, owner).await?.begin(rt).await?;
    let gap = Gaps::covering_all_keys(max_lost_version);
    let edit = Edit { next_file_id: gap.id + 1, added: vec![(GAPS, gap)], ..Edit::default() };
    let written = manifest.append(&edit).await;
    written.map_err(|error| match error {
        AppendError::Unwritten(error) | AppendError::Unknown(error) => failed(error),
    })
}
