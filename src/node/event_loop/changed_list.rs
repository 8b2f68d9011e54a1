//! The steps of a start whose settings have another member list than the last start had, or none.

use std::path::Path;
use std::rc::Rc;

use crate::base::history::list_change::PastLocation;
use crate::base::limits::RETAINED_SETTINGS_TIME;
use crate::base::record::Row;
use crate::base::slices::Slices;
use crate::base::units::show_bytes;
use crate::base::version::Version;
use crate::node::NodeError;
use crate::node::peer::membership::Membership;
use crate::node::peer::membership::members_file::{self, MembersFile, OUTDATED_ROWS};
use crate::node::shards::Shards;
use crate::rt::Rt;
use crate::store::Store;
use crate::store::scan::visit_rows;

/// Prepares a standalone node that runs in a member's directory, because `-peers` may be missing by mistake.
///
/// It purges no tombstone for a day, or members that lack one would bring its key back. If some keys belong to other
/// members, it tells the next start to send them their plain writes.
pub(in crate::node) async fn prepare_to_run_alone(rt: &Rt, shards: &mut Shards, dir: &Path) {
    let mut stored = MembersFile::open(rt, dir).await.unwrap_or_default();
    let Some((topology, _)) = stored.last_start.clone().filter(|(topology, _)| topology.members().len() > 1) else {
        return;
    };
    shards.serves_foreign_keys = topology.replication_factor() < topology.members().len();
    if rt.core() == 0 {
        let names: Vec<&str> = topology.members().iter().map(|member| member.name.as_str()).collect();
        shards.logger.warn(&format!(
            "this node runs alone, although its directory is that of a member, and so purges no tombstone for a day; \
             restart it with -peers {}, or remove the file MEMBERS if it is to stay alone",
            names.join(",")
        ));
        if shards.serves_foreign_keys && !stored.ran_alone {
            stored.ran_alone = true;
            if let Err(error) = rt.replace(&dir.join(members_file::FILE), &stored.encode()).await {
                shards.logger.warn(&format!(
                    "MEMBERS cannot be written: {error}; the cluster will not get the writes that this node takes for \
                     keys of which it is no replica"
                ));
            }
        }
    }
    shards.shared.limit_purging(0);
    let shared = Rc::downgrade(&shards.shared);
    let task_rt = rt.clone();
    rt.spawn(async move {
        task_rt.sleep(RETAINED_SETTINGS_TIME).await;
        if let Some(shared) = shared.upgrade() {
            shared.limit_purging(u64::MAX);
        }
    });
}

/// Searches a shard for rows of slices that this node did not replicate. Refuses the start if outdated ones would come
/// into use. Returns the slices that it must send to their replicas, because it has run alone.
pub(super) async fn check_foreign_rows(
    shards: &Shards,
    members: &Membership,
    shard: u16,
    store: &Store,
) -> Result<Slices, NodeError> {
    let foreign = &members.foreign_slices;
    let mut searched = foreign.gained.clone();
    searched.union(&foreign.served_alone);
    if searched.is_empty() {
        return Ok(Slices::NONE);
    }
    if shard == 0 && store.newest_version() > Version::ZERO {
        shards.logger.info("the member list has changed, so this start first searches for rows of other replicas");
    }
    let now_ms = shards.rt.wall_ms();
    let mut to_send = Slices::NONE;
    let mut outdated = Slices::NONE;
    let mut held_back = Slices::NONE;
    let visit = |row: Row<'_>| {
        let slice = store.partitioner().hash(row.key).slice();
        to_send.insert(slice);
        if row.entry.version.wall_ms() < foreign.purged_ms && row.entry.is_live(now_ms) {
            outdated.insert(slice);
        }
        // This node took the key for absent, so an increment, for example, would reset the cluster's counter.
        if row.entry.metadata().0.lineage.is_some() {
            held_back.insert(slice);
        }
    };
    if let Err(error) = Box::pin(visit_rows(store, &searched, visit)).await {
        let why = format!("{}: {}", error.file, error.why);
        return Err(NodeError::Open { shard, why, kind: Some(std::io::ErrorKind::Other) });
    }
    if outdated.intersects(&foreign.gained) {
        let why = format!("{OUTDATED_ROWS}: this node would use old rows of keys that it did not replicate until now");
        return Err(NodeError::File { why, kind: None });
    }
    held_back.union(&outdated);
    held_back.intersect(&foreign.served_alone);
    if !held_back.is_empty() {
        shards.logger.warn(&format!(
            "shard {shard}: any writes that this node took alone in {} slices of other members are not sent, because \
             those have conditional writes, or old rows that could bring deleted keys back; kvstore export -dir reads them",
            held_back.len()
        ));
    }
    to_send.intersect(&foreign.served_alone);
    to_send.subtract(&held_back);
    Ok(to_send)
}

/// Refuses reads of a shard's past if the settings have given its keys other replicas, until it has been fetched.
pub(super) async fn suspend_history(shards: &Shards, members: &Membership, shard: u16, store: &Store) {
    let history = &store.history;
    let change = members.list_change;
    let is_new = members.bootstrap.is_fresh() && store.newest_version() == Version::ZERO;
    if is_new || !history.is_active() {
        return;
    }
    let before = history.coverage().clone();
    history.update_coverage(|coverage| coverage.on_start(change));
    if *history.coverage() != before {
        history.save(store).await.ok();
    }
    if change.has_new_replica_sets {
        let outlook = match history.coverage().suspension().current {
            PastLocation::Unknown => "it returns only if the other members have kept their settings",
            _ => "it returns once all members are up, as far as they have it",
        };
        shards.logger.warn(&format!(
            "history of shard {shard}: {} cannot be read, because the settings have changed the replicas of its keys; \
             {outlook}",
            show_bytes(history.stats(store, shards.wall_ms).bytes)
        ));
    }
}
