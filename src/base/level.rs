//! The consistency level of a request: how many replicas it waits for.

/// The consistency level that a request chooses with `?consistency=`, `?w=` or `?r=`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Level {
    /// The W or R that is configured for the node.
    #[default]
    Default,
    One,
    Quorum,
    All,
    Exactly(u16),
}

impl Level {
    /// Returns the number of replicas that this level requires with the replication factor `copies`, or `None` if that
    /// number is not between 1 and `copies`.
    #[must_use]
    pub fn needed(self, default: u16, copies: u16) -> Option<u16> {
        let needed = match self {
            Level::Default => default,
            Level::One => 1,
            Level::Quorum => copies / 2 + 1,
            Level::All => copies,
            Level::Exactly(needed) => needed,
        };
        (1..=copies).contains(&needed).then_some(needed)
    }

    /// Parses the value of `?consistency=`.
    #[must_use]
    pub fn of_word(word: &[u8]) -> Option<Level> {
        match word {
            b"one" => Some(Level::One),
            b"quorum" => Some(Level::Quorum),
            b"all" => Some(Level::All),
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
            (Level::Default, Some(1), Some(1), Some(1)),
            (Level::One, Some(1), Some(1), Some(1)),
            (Level::Quorum, Some(1), Some(2), Some(3)),
            (Level::All, Some(1), Some(3), Some(4)),
            (Level::Exactly(3), None, Some(3), Some(3)),
            (Level::Exactly(0), None, None, None),
        ] {
            let needed = [1, 3, 4].map(|copies| level.needed(1, copies));
            assert_eq!(needed, [of_one, of_three, of_four], "{level:?}");
        }
    }
}
