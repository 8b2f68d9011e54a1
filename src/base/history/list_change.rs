//! Pure. What the member lists in the settings have done to the past of a shard
//! (docs/decisions/0052-changed-settings.md).

/// Where the past of a shard's keys is, from the best case to the worst. The numbers are stored on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PastLocation {
    /// The shard has all of its own, because no majority has given its keys other replicas.
    InPlace = 1,
    /// It is spread over the members, none of which has left.
    Spread = 2,
    /// It is spread over the members, and fewer than half of the replicas of any key have left.
    SpreadOverRest = 3,
    /// Rows have been lost, so only replicas that can answer reads of it have it for certain.
    #[default]
    Unknown = 0xff,
}

impl PastLocation {
    pub(crate) fn of_byte(byte: u8) -> PastLocation {
        let known = [PastLocation::InPlace, PastLocation::Spread, PastLocation::SpreadOverRest];
        known.into_iter().find(|location| *location as u8 == byte).unwrap_or_default()
    }
}

/// How the member list of this start differs from earlier ones.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ListChange {
    /// True if a slice that this node replicates had other replicas at the last start.
    pub has_new_replica_sets: bool,
    /// The fingerprint of the list of this start.
    pub list: u64,
    /// The fingerprint of the last list that a majority has had.
    pub confirmed_list: Option<u64>,
    /// The effect of going from the last confirmed list straight to this one.
    pub since_confirmed: PastLocation,
}

/// The location of a past that cannot be read until it has been fetched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Suspension {
    /// The location under the last confirmed list. A mistake in one member's settings does not change it.
    pub confirmed: PastLocation,
    /// The location under the list with the fingerprint `list`.
    pub current: PastLocation,
    pub list: u64,
}

impl Suspension {
    /// The state of a shard that has lacked nothing so far.
    pub(crate) const IN_PLACE: Suspension =
        Suspension { confirmed: PastLocation::InPlace, current: PastLocation::InPlace, list: 0 };

    /// Returns the state after another start.
    pub(crate) fn after(self, change: ListChange) -> Suspension {
        let confirmed = if change.confirmed_list == Some(self.list) { self.current } else { self.confirmed };
        if confirmed == PastLocation::Unknown {
            return Suspension::default();
        }
        let current = match (confirmed, change.since_confirmed) {
            // Two minorities may together have been a majority.
            (PastLocation::SpreadOverRest, PastLocation::SpreadOverRest) => PastLocation::Unknown,
            (earlier, later) => earlier.max(later),
        };
        Suspension { confirmed, current, list: change.list }
    }
}

#[cfg(test)]
mod tests {
    use super::PastLocation::*;
    use super::*;

    #[test]
    fn only_a_confirmed_list_leaves_a_trace() {
        for (first, was_confirmed, second, expected) in [
            (Unknown, false, InPlace, InPlace),
            (Unknown, true, Spread, Unknown),
            (Spread, true, InPlace, Spread),
            (SpreadOverRest, false, SpreadOverRest, SpreadOverRest),
            (SpreadOverRest, true, SpreadOverRest, Unknown),
        ] {
            let change =
                ListChange { has_new_replica_sets: true, list: 2, confirmed_list: Some(1), since_confirmed: first };
            let confirmed_list = Some(if was_confirmed { 2 } else { 1 });
            let next = ListChange { list: 3, confirmed_list, since_confirmed: second, ..change };
            assert_eq!(Suspension::IN_PLACE.after(change).after(next).current, expected, "{first:?} {second:?}");
        }
    }
}
