//! Pure. Validates the settings that depend on zones: `CLUSTER_REPLICAS` and `CLUSTER_CONSISTENCY=local_quorum`.

use super::Settings;
use super::settings::Source;
use crate::base::consistency::ConsistencyLevel;
use crate::cli::StartError;
use crate::cluster::ring::Topology;

/// Makes the sum of `CLUSTER_REPLICAS` the replication factor. Fails if another replication factor is set.
pub(super) fn adopt_replication_factor(settings: &mut Settings) -> Result<(), StartError> {
    let Some(total) = settings.zone_replicas.as_ref().map(|replicas| replicas.total()) else {
        return Ok(());
    };
    let source = settings.source("CLUSTER_REPLICATION_FACTOR");
    let n = settings.replication_factor;
    if source != Source::Default && n != u32::from(total) {
        return Err(StartError::new(
            format!("CLUSTER_REPLICATION_FACTOR ({source}): N is {n}, but CLUSTER_REPLICAS adds up to {total}"),
            "leave CLUSTER_REPLICATION_FACTOR out",
        ));
    }
    settings.replication_factor = total.into();
    Ok(())
}

/// Returns `topology` with `CLUSTER_REPLICAS`. If `is_provisional`, a vote of the cluster decides the placement instead
/// of the settings, so the members that the settings list need not suffice.
pub(super) fn place_replicas(
    settings: &Settings,
    topology: Topology,
    is_provisional: bool,
) -> Result<Topology, StartError> {
    let placed = topology.clone().with_zone_replicas(settings.zone_replicas.clone());
    match placed {
        Err(_) if is_provisional => Ok(topology),
        placed => placed.map_err(|why| {
            let source = settings.source("CLUSTER_REPLICAS");
            StartError::new(
                format!("CLUSTER_REPLICAS ({source}): {why}"),
                "give every member in -peers a zone with CLUSTER_ZONES, and no zone more replicas than members",
            )
        }),
    }
}

/// Fails if `local_quorum` is the default level of a node that has no zone.
pub(super) fn check_default_level(settings: &Settings, has_zone: bool) -> Result<(), StartError> {
    if has_zone || settings.default_level != ConsistencyLevel::LocalQuorum {
        return Ok(());
    }
    let source = settings.source("CLUSTER_CONSISTENCY");
    Err(StartError::new(
        format!("CLUSTER_CONSISTENCY ({source}): local_quorum needs a zone, and this node is in no zone of a cluster"),
        "name the members with -peers and their zones with CLUSTER_ZONES, or choose another level",
    ))
}
