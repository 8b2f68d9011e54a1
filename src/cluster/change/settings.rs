//! Pure. Applies the settings of a membership change (`kvstore cluster set`) to the new configuration.

use super::{ChangeError, ChangeRequest, refused};
use crate::cluster::REPLICAS_MAX;
use crate::cluster::epoch::Configuration;
use crate::cluster::ring::zone_replicas::ZoneReplicas;
use crate::cluster::ring::{VIRTUAL_NODES_MAX, ring_name};

/// The setting that takes either N or the replicas of each zone.
const REPLICAS: &str = "replicas";

impl ChangeRequest {
    /// True if the request chooses the replicas of each zone.
    pub(crate) fn sets_zone_replicas(&self) -> bool {
        let value = self.set.get(REPLICAS);
        value.is_some_and(|value| ZoneReplicas::parse(&value.text()).is_ok())
    }
}

/// Applies [`ChangeRequest::set`] to `next`, which already has its new members. The replicas per zone of `current`
/// remain unless the request sets others, and the new members must suffice for them.
pub(super) fn apply(
    request: &ChangeRequest,
    current: &Configuration,
    next: &mut Configuration,
) -> Result<(), ChangeError> {
    if request.set.contains_key("n") && request.set.contains_key(REPLICAS) {
        let why = "n and replicas both set the number of replicas; give only one of them";
        return Err(ChangeError::Bad(why.to_owned()));
    }
    let mut zone_replicas = current.zone_replicas().map_err(ChangeError::Refused)?;
    for (name, value) in &request.set {
        apply_one(next, &mut zone_replicas, name, &value.text())?;
    }
    let members = next.seats.iter().map(|member| (&*member.name, &*member.zone));
    if let Some(Err(why)) = zone_replicas.as_ref().map(|replicas| replicas.check(members)) {
        return refused(format!(
            "{why}; change the members or their zones first, or add other replicas=.. to this command"
        ));
    }
    next.set_zone_replicas(zone_replicas.as_ref());
    Ok(())
}

fn apply_one(
    config: &mut Configuration,
    zone_replicas: &mut Option<ZoneReplicas>,
    name: &str,
    value: &str,
) -> Result<(), ChangeError> {
    let number = |max: u32| {
        let number = value.parse().ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| ChangeError::Bad(format!("{name} is a whole number from 1 to {max}")))
    };
    match (name, name.strip_prefix("zone:").map(ring_name)) {
        (REPLICAS, _) if value.parse::<u32>().is_err() => {
            let bad = |allowed| ChangeError::Bad(format!("{name} is a number, or {allowed}"));
            *zone_replicas = Some(ZoneReplicas::parse(value).map_err(bad)?);
        }
        ("n" | REPLICAS, _) => {
            config.n = number(REPLICAS_MAX as u32)? as u16;
            *zone_replicas = None;
        }
        ("virtual_nodes" | "virtual-nodes", _) => config.virtual_nodes = number(VIRTUAL_NODES_MAX)?,
        (_, Some(member)) => match config.seats.iter_mut().find(|entry| entry.name == member) {
            Some(entry) => value.clone_into(&mut entry.zone),
            None => return refused(format!("{member:.80?} is no member")),
        },
        _ => {
            return Err(ChangeError::Bad(format!(
                "{name:.80?} cannot be set; n, replicas, virtual-nodes and zone:HOST:PORT can"
            )));
        }
    }
    Ok(())
}
