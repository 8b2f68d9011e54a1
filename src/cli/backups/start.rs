//! Handles backups at node startup. It refuses to create an empty store in a directory that contains a backup, and
//! has a restored member look for the other members of its backup (docs/decisions/0023-backup.md).

use std::path::{Path, PathBuf};

use super::describe_nested;
use crate::cli::StartError;
use crate::cli::config::Settings;
use crate::cli::config::cluster;
use crate::cli::server::identity::check_separator;
use crate::cluster::formation::MemberCopy;
use crate::data_dir::backup::set;
use crate::data_dir::identity;
use crate::data_dir::member_list::MemberList;
use crate::rt::tree;

/// Checks the data directory for backups, and adjusts the settings if it was restored. Returns warnings for the log.
pub(in crate::cli) fn prepare(settings: &mut Settings) -> Result<Vec<String>, StartError> {
    let dir = PathBuf::from(&settings.dir);
    let mut warnings = Vec::from_iter(check_nested(&dir)?);
    // A damaged file is reported later, when the node opens it.
    if let Ok(Some(MemberList { backup: Some(backup), .. })) = MemberList::read(&dir) {
        restore_separator(settings, &dir, &backup)?;
        warnings.extend(restore_peers(settings, &backup)?);
    }
    Ok(warnings)
}

/// Gives a member that the backup has left out the group separator of its cluster. Its first start stores that in
/// `NODE`. The restore cannot write that file, because only the member's own settings have its number of shards.
fn restore_separator(settings: &mut Settings, dir: &Path, backup: &MemberCopy) -> Result<(), StartError> {
    let Some(stored) = backup.group_separator.filter(|_| !identity::exists(dir)) else {
        return Ok(());
    };
    check_separator(settings, stored)?;
    settings.group_separator = Some(stored);
    Ok(())
}

/// Rejects a new data directory that contains a backup. If the directory already has data, returns a warning instead.
fn check_nested(dir: &Path) -> Result<Option<String>, StartError> {
    let Some(nested) = describe_nested(dir) else {
        return Ok(None);
    };
    let shown = dir.display();
    if identity::exists(dir) {
        return Ok(Some(format!("{nested}; the node does not use that data")));
    }
    let what = if tree::exists(&dir.join(set::FILE)) {
        "is the backup of a whole cluster, not a data directory:"
    } else {
        "has no data of its own, but"
    };
    Err(StartError::new(
        format!("{shown} {what} {nested}"),
        "kvstore restore BACKUP DATA_DIR puts a backup into an empty directory; a new store needs another -dir",
    ))
}

/// Lists the members of the backup if the node has kept its name. Its `-peers` may be from before a change of the
/// members. Returns a warning if the two differ.
fn restore_peers(settings: &mut Settings, backup: &MemberCopy) -> Result<Option<String>, StartError> {
    let (listed, own_name) = cluster::members(settings)?;
    let names = backup.list.names();
    if settings.reform || own_name != backup.name || names.len() == 1 {
        return Ok(None);
    }
    settings.peers = names.iter().map(|name| (*name).to_owned()).collect();
    settings.advertise = Some(own_name);
    Ok((listed != names).then(|| format!("the members of the restored backup apply, not -peers: {}", names.join(","))))
}
