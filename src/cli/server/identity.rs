//! Opens the identity of the data directory, and compares it with the settings.

use std::path::Path;

use crate::base::hash::partitioner::Partitioner;
use crate::base::limits::SHARDS_MAX;
use crate::cli::StartError;
use crate::cli::config::Settings;
use crate::data_dir::backup::label::read_label;
use crate::data_dir::identity::{self, NodeIdentity, OpenedIdentity};
use crate::data_dir::member_list::MemberList;
use crate::rt::threaded::wall_ms;

/// Reads or creates the identity. Without `-shards`, a new directory gets a shard for each of the `cores`.
pub(super) fn open_identity(settings: &Settings, cores: usize) -> Result<OpenedIdentity, StartError> {
    let dir = Path::new(&settings.dir);
    let requested = settings.shards.unwrap_or(cores.min(SHARDS_MAX.into()) as u16);
    let new = NodeIdentity::random(requested, settings.group_separator.unwrap_or(Partitioner::UNGROUPED));
    let opened = identity::open_or_create(dir, new, wall_ms())?;
    let shards = opened.identity.shards;
    if settings.shards.is_some() && requested != shards {
        let source = settings.source("KVSTORE_SHARDS");
        let unit = if shards == 1 { "shard" } else { "shards" };
        let error =
            format!("KVSTORE_SHARDS ({source}): {} was created with {shards} {unit}, not {requested}", dir.display());
        let hint = format!(
            "leave KVSTORE_SHARDS and -shards out, or say {shards}; the number of cores may change freely, and kvstore \
             reshard changes the number of shards"
        );
        return Err(StartError::new(error, hint).caused_by_settings());
    }
    check_separator(settings, opened.identity.partitioner)?;
    Ok(opened)
}

/// Refuses a group separator in the settings that differs from the one that the directory has.
pub(in crate::cli) fn check_separator(settings: &Settings, stored: Partitioner) -> Result<(), StartError> {
    let Some(requested) = settings.group_separator.filter(|requested| *requested != stored) else {
        return Ok(());
    };
    let source = settings.source("KEY_GROUP_SEPARATOR");
    let error =
        format!("KEY_GROUP_SEPARATOR ({source}): {} was created with {stored}, not with {requested}", settings.dir);
    let hint = "leave it out, or replace the directory if it has no data yet; the separator decides where keys are stored, \
                so only export and import can change it";
    Err(StartError::new(error, hint).caused_by_settings())
}

/// True if the directory records its members, because it has an epoch or is the backup of one of several.
pub(super) fn has_members(dir: &Path) -> bool {
    // A damaged file is reported when the node opens it.
    let backup = MemberList::read(dir).ok().flatten().and_then(|list| list.backup);
    identity::has_voted(dir) || backup.is_some_and(|backup| backup.list.seats.len() > 1)
}

/// If the directory was restored from a backup, returns a log message that names the backup.
pub(in crate::cli) fn describe_origin(dir: &Path) -> Option<String> {
    let label = read_label(dir).ok()??;
    let member = label.member.as_deref().unwrap_or("a single node");
    let name = &label.name;
    let time = super::log::format_time(label.began_ms);
    Some(format!("{} began as the backup {name} of {member}, made at {time}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_is_created_once_and_independent_of_the_cores() {
        let dir = tempfile::tempdir().unwrap();
        let open = |shards, cores| {
            open_identity(&Settings { dir: dir.path().display().to_string(), shards, ..Settings::defaults() }, cores)
        };
        let made = open(None, 1).unwrap();
        assert_eq!((made.identity.shards, made.created), (1, true));
        let again = open(Some(1), 8).unwrap();
        assert_eq!((again.identity, again.created, again.warning), (made.identity, false, None));
        let refused = open(Some(3), 1).unwrap_err();
        assert!(refused.error.starts_with("KVSTORE_SHARDS ("), "{refused:?}");
        assert!(refused.error.contains("created with 1 shard, not 3"), "{refused:?}");
    }
}
