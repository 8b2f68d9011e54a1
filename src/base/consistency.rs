//! The consistency level of a request: how many replicas it waits for.

/// The consistency level that a request chooses with `?consistency=`, `?w=` or `?r=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsistencyLevel {
    /// The W or R that is configured for the node.
    #[default]
    Default,
    One,
    Quorum,
    All,
    Exactly(u16),
}

impl ConsistencyLevel {
    /// Returns the number of replicas that this level requires with the replication factor `replication_factor`, or
    /// `None` if that number is not between 1 and `replication_factor`.
    #[must_use]
    pub fn needed(self, default: u16, replication_factor: u16) -> Option<u16> {
        let needed = match self {
            ConsistencyLevel::Default => default,
            ConsistencyLevel::One => 1,
            ConsistencyLevel::Quorum => replication_factor / 2 + 1,
            ConsistencyLevel::All => replication_factor,
            ConsistencyLevel::Exactly(needed) => needed,
        };
        (1..=replication_factor).contains(&needed).then_some(needed)
    }

    /// Parses the value of `?consistency=`.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<ConsistencyLevel> {
        match text {
            b"one" => Some(ConsistencyLevel::One),
            b"quorum" => Some(ConsistencyLevel::Quorum),
            b"all" => Some(ConsistencyLevel::All),
            _ => None,
        }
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
        ] {
            let needed = [1, 3, 4].map(|replication_factor| level.needed(1, replication_factor));
            assert_eq!(needed, [of_one, of_three, of_four], "{level:?}");
        }
    }
}
