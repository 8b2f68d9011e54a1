//! The folders that hold the hints of a shard. Each is a store whose rows `hint_row` describes.
//!
//! ```text
//!  hints/shards/0003     the first store; if it becomes corrupt, it is left as it is
//!  hints/1/shards/0003   its replacement, and so on; the highest number is in use
//! ```

use std::io;
use std::path::{Path, PathBuf};

use crate::rt::Rt;
use crate::store::format::shard_dir;

/// The directory that holds the hints of all shards, relative to the data directory.
pub(crate) const HINTS_DIR: &str = "hints";

/// Returns the directory, relative to `data_dir`, below which the hints of a shard are kept in `shards/..`. Returns
/// `None` if the shard has no hint log.
pub(crate) async fn folder_in_use(rt: &Rt, data_dir: &Path, shard: u16) -> io::Result<Option<PathBuf>> {
    let hints = Path::new(HINTS_DIR);
    let last = last_folder(rt, &data_dir.join(hints), shard).await?;
    Ok(last.map(|folder| store_dir(hints, folder)))
}

/// Returns the base directory of a store. `folder` is the number of stores that were abandoned before it.
pub(crate) fn store_dir(dir: &Path, folder: u32) -> PathBuf {
    match folder {
        0 => dir.to_owned(),
        _ => dir.join(folder.to_string()),
    }
}

/// Returns the number of the store that is in use, or `None` if the shard has never had a hint.
pub(crate) async fn last_folder(rt: &Rt, dir: &Path, shard: u16) -> io::Result<Option<u32>> {
    let names = match rt.list(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        names => names?,
    };
    let mut folders: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
    folders.sort_unstable();
    for folder in folders.into_iter().rev().chain([0]) {
        match rt.list(&store_dir(dir, folder).join(shard_dir(shard))).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            names => return names.map(|_| Some(folder)),
        }
    }
    Ok(None)
}
