//! Handles backups at node startup. It refuses to create an empty store in a directory that contains a backup, and
//! gives a restored member the configuration that its cluster had chosen (docs/decisions/0023-backup.md).

use std::path::{Path, PathBuf};

use super::{describe_nested, is_unused};
use crate::base::checksummed;
use crate::cli::StartError;
use crate::cli::config::Settings;
use crate::cli::config::cluster;
use crate::cli::config::settings::Join;
use crate::cli::server::identity::check_separator;
use crate::cluster::quorum::ChosenQuorums;
use crate::cluster::ring::ring_name;
use crate::data_dir::backup::label::{LABEL, RESTORED, RecordedReplication, Restored, read_label};
use crate::data_dir::backup::set;
use crate::data_dir::identity;
use crate::data_dir::members_file::OTHER_MEMBERS;
use crate::data_dir::members_file::member_list::MemberList;
use crate::data_dir::read_checksummed;
use crate::rt::{blocking_fs, linux, tree};

const QUORUMS: [&str; 2] = ["CLUSTER_WRITE_QUORUM", "CLUSTER_READ_QUORUM"];

/// Checks the data directory for backups, and adjusts the settings if it was restored. Returns warnings for the log.
pub(in crate::cli) fn prepare(settings: &mut Settings) -> Result<Vec<String>, StartError> {
    let dir = PathBuf::from(&settings.dir);
    let nested = check_nested(&dir)?;
    // A corrupt `MEMBERS` is reported later, when the node opens it.
    let Ok(Some(list)) = MemberList::read(&dir) else {
        return Ok(Vec::from_iter(nested));
    };
    restore_separator(settings, &dir, &list)?;
    restore_token_names(settings, &dir, &list);
    let restored = if settings.reform { None } else { restore_settings(settings, &dir, &list)? };
    Ok(nested.into_iter().chain(restored).collect())
}

/// Gives a member that the backup has left out the group separator of its cluster. Its first start stores that in
/// `NODE`. The restore cannot write that file, because only the member's own settings have its number of shards.
fn restore_separator(settings: &mut Settings, dir: &Path, list: &MemberList) -> Result<(), StartError> {
    let Some(stored) = list.group_separator.filter(|_| !identity::exists(dir)) else {
        return Ok(());
    };
    check_separator(settings, stored)?;
    settings.group_separator = Some(stored);
    Ok(())
}

/// Gives a restored directory the token names of its last start, if the settings have none and name the same members.
fn restore_token_names(settings: &mut Settings, dir: &Path, list: &MemberList) {
    let is_restored = [LABEL, RESTORED].iter().any(|name| tree::exists(&dir.join(name)));
    if is_restored
        && !is_unused(dir)
        && settings.token_names.is_empty()
        && members_by_flags(settings).is_ok_and(|(names, _)| names == list.names())
    {
        settings.token_names = list.token_names();
    }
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

/// Overrides the settings with the configuration that the cluster of a restored directory had chosen. Returns a warning
/// if the two differ.
fn restore_settings(settings: &mut Settings, dir: &Path, list: &MemberList) -> Result<Option<String>, StartError> {
    let saved: Option<Restored> = read_checksummed(&dir.join(RESTORED)).map_err(|why| {
        let hint =
            "move it away, and start with the members, N, W, R, zones, virtual nodes and token names of the others";
        StartError::new(why, hint)
    })?;
    // `MEMBERS` holds the configuration of the last start. If that differs, `-reform` has superseded the restored one.
    let saved = saved.filter(|saved| saved.matches(&list.topology.fields()));
    if saved.is_none() && !list.is_decided && !is_unused(dir) {
        return Ok(None);
    }
    let (names, own_name) = members_by_flags(settings)?;
    let has_same_members = names == list.names();
    let are_flags_equal = has_same_members && has_same_placement(settings, list);
    if saved.is_none() && !list.is_decided {
        let is_same_ring = are_flags_equal && by_ring_name(&settings.token_names) == list.token_names();
        return Ok((!is_same_ring).then(|| flags_override_warning(list)));
    }
    let has_no_peers = settings.peers.is_empty() && settings.join == Join::No;
    if !has_same_members {
        let is_same_member = own_name == list.me;
        if is_same_member && (saved.is_some() || has_no_peers) {
            settings.peers = list.names();
        } else if has_no_peers {
            return Ok(Some(flags_override_warning(list)));
        } else {
            return Err(StartError::new(
                format!("{OTHER_MEMBERS}: {}", list.names().join(",")),
                "start it with -peers naming those; or with -reform, to use other addresses or to give up the \
                     keys that only omitted members have",
            ));
        }
    }
    let restored = match saved {
        Some(saved) => saved,
        None => save(dir, list)?,
    };
    apply(settings, list, restored.replication);
    // Versions up to 0.11.0 restore without token names, and other members may already run without them.
    let is_older_restore = list.is_decided && restored.fields() != list.topology.fields();
    settings.token_names = if is_older_restore { Vec::new() } else { list.token_names() };
    Ok((!are_flags_equal).then(|| {
        let decided = restored.fields();
        format!("the configuration of the restored backup applies, not the flags: {decided}")
    }))
}

/// Returns the sorted names of the members that the settings describe, and the name of this node.
fn members_by_flags(settings: &Settings) -> Result<(Vec<String>, String), StartError> {
    // The checks that are disabled here run later, against the final member list.
    let relaxed = Settings {
        insecure_no_auth: true,
        sources: Default::default(),
        default_level: Default::default(),
        zone_replicas: None,
        ..settings.clone()
    };
    let cluster = cluster::validate_member(&relaxed, true)?.cluster;
    let cluster = cluster.expect("a node that has voted is never alone");
    let names = cluster.topology.members().iter().map(|member| member.name.clone());
    Ok((names.collect(), cluster.own_name().to_owned()))
}

fn flags_override_warning(list: &MemberList) -> String {
    let recorded = list.topology.fields();
    format!("the flags apply, although the backup was made with another configuration: {recorded}")
}

/// True if the settings have the same N, zones, replicas per zone and virtual nodes as `list`.
fn has_same_placement(settings: &Settings, list: &MemberList) -> bool {
    let members = list.topology.members().len();
    (settings.replication_factor as usize).min(members) == list.topology.replication_factor()
        && settings.virtual_nodes == list.topology.virtual_nodes()
        && by_ring_name(&settings.zones) == list.zones()
        && settings.zone_replicas.as_ref() == list.topology.zone_replicas()
}

/// Returns the (member, value) pairs of a setting with the names and in the order of a member list.
fn by_ring_name(pairs: &[(String, String)]) -> Vec<(String, String)> {
    let mut pairs: Vec<_> = pairs.iter().map(|(name, value)| (ring_name(name), value.clone())).collect();
    pairs.sort_unstable();
    pairs
}

/// Writes `RESTORED` for a backup that was copied into place without `kvstore restore`. This is needed because the
/// first start overwrites `MEMBERS`.
fn save(dir: &Path, list: &MemberList) -> Result<Restored, StartError> {
    let label = read_label(dir).ok().flatten();
    let restored = Restored::new(&list.topology.fields(), label.and_then(|label| label.replication));
    let path = dir.join(RESTORED);
    blocking_fs::replace_small(&path, &checksummed::encode(&restored))
        .map_err(|error| StartError::new(format!("{}: {error}", path.display()), linux::remedy(error.kind())))?;
    Ok(restored)
}

/// Applies the recorded N, zones, replicas per zone and virtual nodes. If neither W nor R is set, those that the
/// cluster had chosen apply. Otherwise they are adjusted to N in the same way as when a running cluster changes N.
fn apply(settings: &mut Settings, list: &MemberList, recorded: Option<RecordedReplication>) {
    let topology = &list.topology;
    let flags_n = settings.replication_factor as u16;
    let effective_n = topology.replication_factor() as u16;
    let n = match recorded {
        Some(recorded) => recorded.in_force.n,
        // The member list records only the effective N, which is capped at the number of members.
        None if topology.replication_factor() == topology.members().len() => flags_n.max(effective_n),
        None => effective_n,
    };
    let given = settings.quorums;
    settings.quorums = match recorded {
        Some(recorded) if given == ChosenQuorums::default() => recorded.chosen_quorums(),
        _ => {
            let (w, r) = given.resolve(flags_n, n);
            ChosenQuorums { write: given.write.and(Some(w)), read: given.read.and(Some(r)) }
        }
    };
    // Treat these quorums like defaults, so that they are lowered instead of rejected while there are too few members.
    settings.sources.retain(|name, _| !QUORUMS.contains(name));
    settings.replication_factor = n.into();
    settings.virtual_nodes = topology.virtual_nodes();
    settings.zones = list.zones();
    settings.zone_replicas = topology.zone_replicas().cloned();
}
