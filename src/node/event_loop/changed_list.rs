//! The steps of a start whose settings have another member list than the last start had.

use crate::base::history::list_change::PastLocation;
use crate::base::record::Row;
use crate::base::slices::Slices;
use crate::base::units::show_bytes;
use crate::base::version::Version;
use crate::cluster::rebalance::stale_rows::Verdict;
use crate::node::peer::membership::Membership;
use crate::node::shards::Shards;
use crate::node::shared::error::NodeError;
use crate::store::Store;
use crate::store::scan::visit_rows;

/// The slices in which a search has found rows.
#[derive(Default)]
struct Found {
    any: Slices,
    /// These have a value that may have missed a deletion whose tombstone is gone.
    outdated: Slices,
    /// These have the result of a conditional write.
    conditional: Slices,
}

/// Searches a shard for rows of slices that this node did not replicate. Removes stale ones that would come into use,
/// or refuses the start if no member could replace them. `owed` has the slices that the shard has yet to hand over.
/// Returns the slices that the node must send to their replicas, because an earlier release has run alone on it.
pub(super) async fn settle_foreign_rows(
    shards: &Shards,
    members: &Membership,
    shard: u16,
    store: &Store,
    owed: &Slices,
) -> Result<Slices, NodeError> {
    let foreign = &members.foreign_slices;
    // A slice that is kept even with old values need not be searched.
    let mut stale = foreign.with_verdict(Verdict::Remove, owed, &Slices::ALL);
    let mut searched = foreign.with_verdict(Verdict::Refuse, owed, &Slices::ALL);
    searched.union(&stale);
    searched.union(&foreign.served_alone);
    if searched.is_empty() {
        return Ok(Slices::NONE);
    }
    if shard == 0 && store.newest_version() > Version::ZERO {
        shards.logger.info("the member list has changed, so this start first searches for rows of other replicas");
    }
    let found = search(store, &searched, foreign.purged_ms, shards.rt.wall_ms()).await;
    let found = found.map_err(|why| NodeError::Open { shard, why, kind: Some(std::io::ErrorKind::Other) })?;
    if !foreign.with_verdict(Verdict::Refuse, owed, &found.outdated).is_empty() {
        let why = format!(
            "these settings could bring deleted keys back: shard {shard} has old rows of keys that this node did not \
             replicate until now, and no member in the list is known to have the current ones"
        );
        if !members.config.reconfig.reforms {
            return Err(NodeError::OutdatedRows(why));
        }
        shards.logger.warn(&format!("{why}; they are used because of -reform"));
    }
    stale.intersect(&found.any);
    if !stale.is_empty() {
        shards.logger.info(&format!(
            "shard {shard}: removing the stale rows of {} slices, which their last replicas will send again",
            stale.len()
        ));
        store.remove_slices(&stale).await.map_err(|error| NodeError::Open {
            shard,
            why: format!("its stale rows cannot be removed: {error}"),
            kind: Some(error.kind()),
        })?;
    }
    Ok(written_alone(shards, shard, found, &foreign.served_alone))
}

async fn search(store: &Store, slices: &Slices, purged_ms: u64, now_ms: u64) -> Result<Found, String> {
    let mut found = Found::default();
    let visit = |row: Row<'_>| {
        let slice = store.partitioner().hash(row.key).slice();
        found.any.insert(slice);
        if row.entry.version.wall_ms() < purged_ms && row.entry.is_live(now_ms) {
            found.outdated.insert(slice);
        }
        if row.entry.metadata().0.lineage.is_some() {
            found.conditional.insert(slice);
        }
    };
    Box::pin(visit_rows(store, slices, visit)).await.map_err(|error| format!("{}: {}", error.file, error.why))?;
    Ok(found)
}

/// Returns the slices among `served_alone` whose rows can safely be sent to their replicas, and warns of the others.
fn written_alone(shards: &Shards, shard: u16, found: Found, served_alone: &Slices) -> Slices {
    // This node took the keys for absent, so an increment, for example, would reset the cluster's counter.
    let mut held_back = found.conditional;
    held_back.union(&found.outdated);
    held_back.intersect(served_alone);
    if !held_back.is_empty() {
        shards.logger.warn(&format!(
            "shard {shard}: any writes that this node took alone in {} slices of other members are not sent, because \
             those have conditional writes, or old rows that could bring deleted keys back; kvstore export -dir reads them",
            held_back.len()
        ));
    }
    let mut to_send = found.any;
    to_send.intersect(served_alone);
    to_send.subtract(&held_back);
    to_send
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
            PastLocation::Unknown => "it is lost, unless the other members have kept their settings and their data",
            _ => "it returns once all members are up, as far as each of them has it, and a new member has none",
        };
        shards.logger.warn(&format!(
            "history of shard {shard}: {} cannot be read, because the settings have changed the replicas of its keys; \
             {outlook}",
            show_bytes(history.stats(store, shards.wall_ms).bytes)
        ));
    }
}
