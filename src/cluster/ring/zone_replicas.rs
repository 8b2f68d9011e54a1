//! Pure. The number of replicas that each zone keeps of every key, such as `east:3,west:3`.

use std::collections::BTreeMap;
use std::fmt;

use crate::cluster::REPLICAS_MAX;

/// The replicas of each listed zone. The members of other zones keep no keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ZoneReplicas(BTreeMap<String, u16>);

impl ZoneReplicas {
    /// Parses a list such as `east:3,west:3`. The error describes the allowed values.
    pub(crate) fn parse(text: &str) -> Result<ZoneReplicas, String> {
        let pairs = text.split(',').map(|pair| {
            let (zone, count) = pair.trim().rsplit_once(':')?;
            Some((zone, count.parse().ok()?))
        });
        let pairs: Option<Vec<_>> = pairs.collect();
        pairs.and_then(ZoneReplicas::new).ok_or_else(|| {
            format!(
                "a list such as east:3,west:3, with each zone once, at least 1 replica in each and at most \
                 {REPLICAS_MAX} in all"
            )
        })
    }

    /// Returns `None` if a zone is unnamed or listed twice, or if a count or their sum is out of range.
    pub(in crate::cluster) fn new<'a>(pairs: impl IntoIterator<Item = (&'a str, u16)>) -> Option<ZoneReplicas> {
        let mut counts = BTreeMap::new();
        let mut total = 0;
        for (zone, count) in pairs {
            let is_named = !zone.is_empty() && zone.bytes().all(|byte| byte.is_ascii_graphic());
            if !is_named || count == 0 || counts.insert(zone.to_owned(), count).is_some() {
                return None;
            }
            total += usize::from(count);
        }
        (1..=REPLICAS_MAX).contains(&total).then_some(ZoneReplicas(counts))
    }

    /// Returns the replication factor N.
    pub(crate) fn total(&self) -> u16 {
        self.0.values().sum()
    }

    /// Returns the number of replicas in a zone, which is 0 if the zone is not listed.
    pub(crate) fn of(&self, zone: &str) -> u16 {
        self.0.get(zone).copied().unwrap_or(0)
    }

    /// Checks that these members, each with its name and its zone, suffice. The error is a message for the operator.
    pub(in crate::cluster) fn check<'a>(
        &self,
        members: impl Iterator<Item = (&'a str, &'a str)> + Clone,
    ) -> Result<(), String> {
        if let Some((name, _)) = members.clone().find(|(_, zone)| zone.is_empty()) {
            return Err(format!("{name} has no zone, which every member needs with replicas={self}"));
        }
        for (zone, count) in &self.0 {
            let size = members.clone().filter(|(_, of)| of == zone).count();
            if size < usize::from(*count) {
                let noun = if size == 1 { "member" } else { "members" };
                return Err(format!("replicas={self} cannot be placed with {size} {noun} in the zone {zone}"));
            }
        }
        Ok(())
    }
}

impl fmt::Display for ZoneReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self.0.iter().map(|(zone, count)| format!("{zone}:{count}"));
        f.write_str(&pairs.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests;
