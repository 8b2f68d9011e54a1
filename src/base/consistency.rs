//! The consistency level of a request: how many replicas it waits for.

/// The consistency level that a request chooses with `?consistency=`, `?w=` or `?r=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsistencyLevel {
    /// What is configured for the node.
    #[default]
    Default,
    One,
    Quorum,
    All,
    Exactly(u16),
    /// A majority of the replicas in the zone of the node that takes the request.
    LocalQuorum,
}

impl ConsistencyLevel {
    /// The names of the levels, for error messages.
    pub(crate) const NAMES: &str = "one, quorum, local_quorum or all";

    /// Parses the value of `?consistency=`.
    pub(crate) fn parse(text: &[u8]) -> Option<ConsistencyLevel> {
        match text {
            b"one" => Some(ConsistencyLevel::One),
            b"quorum" => Some(ConsistencyLevel::Quorum),
            b"local_quorum" => Some(ConsistencyLevel::LocalQuorum),
            b"all" => Some(ConsistencyLevel::All),
            _ => None,
        }
    }

    /// Returns the name that [`ConsistencyLevel::parse`] accepts for this level, if it has one.
    pub(crate) fn name(self) -> Option<&'static str> {
        let mut names = ["one", "quorum", "local_quorum", "all"].into_iter();
        names.find(|name| ConsistencyLevel::parse(name.as_bytes()) == Some(self))
    }

    /// Returns how many of all replicas this level requires. Returns `None` if that number is not between 1 and
    /// `replication_factor`, or if the level counts the replicas of one zone.
    pub(crate) fn needed(self, default: u16, replication_factor: u16) -> Option<u16> {
        let needed = match self {
            ConsistencyLevel::Default => default,
            ConsistencyLevel::One => 1,
            ConsistencyLevel::Quorum => replication_factor / 2 + 1,
            ConsistencyLevel::All => replication_factor,
            ConsistencyLevel::Exactly(needed) => needed,
            ConsistencyLevel::LocalQuorum => return None,
        };
        (1..=replication_factor).contains(&needed).then_some(needed)
    }

    /// Returns W and R of a node that has this level as its setting. `configured` applies unless the level names a
    /// number of all replicas.
    pub(crate) fn quorums(self, configured: (u16, u16), replication_factor: u16) -> (u16, u16) {
        let needed = |default| self.needed(default, replication_factor).unwrap_or(default);
        (needed(configured.0), needed(configured.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_are_numbers_between_one_and_all() {
        for (level, of_one, of_three, of_four) in [
            (ConsistencyLevel::Default, Some(1), Some(1), Some(1)),
            (ConsistencyLevel::One, Some(1), Some(1), Some(1)),
            (ConsistencyLevel::Quorum, Some(1), Some(2), Some(3)),
            (ConsistencyLevel::All, Some(1), Some(3), Some(4)),
            (ConsistencyLevel::Exactly(3), None, Some(3), Some(3)),
            (ConsistencyLevel::Exactly(0), None, None, None),
            (ConsistencyLevel::LocalQuorum, None, None, None),
        ] {
            let needed = [1, 3, 4].map(|replication_factor| level.needed(1, replication_factor));
            assert_eq!(needed, [of_one, of_three, of_four], "{level:?}");
        }
    }
}
