//! Pure. Writes that depend on what their key holds.

use std::fmt;

use super::record::OwnedEntry;
use super::version::Version;

/// What a key must hold for a write to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Any,
    /// No value: it was never written, is deleted or has ended.
    Absent,
    Present,
    /// The value or the deletion of this version.
    Is(Version),
    /// Conditional writes have passed over the plain write of this version. Only nodes ask this.
    Missed(Version),
    /// Only to learn what the key holds. Only nodes ask this.
    Never,
}

/// One such write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub condition: Condition,
    /// Replicas that must have it: a majority at least.
    pub needed: u16,
    /// What is to be written, with its end and mark as fields. Its version says only whether there are any.
    pub change: OwnedEntry,
}

impl Condition {
    /// Reads a value of `if=`.
    #[must_use]
    pub fn of_word(word: &[u8]) -> Option<Condition> {
        match word {
            b"any" => Some(Condition::Any),
            b"absent" => Some(Condition::Absent),
            b"present" => Some(Condition::Present),
            _ => Version::parse(word).map(Condition::Is),
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Condition::Any => f.write_str("any"),
            Condition::Absent => f.write_str("absent"),
            Condition::Present => f.write_str("present"),
            Condition::Is(version) => version.fmt(f),
            Condition::Missed(version) => write!(f, "missed {version}"),
            Condition::Never => f.write_str("never"),
        }
    }
}
