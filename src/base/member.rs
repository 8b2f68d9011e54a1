//! Pure. The name of a member inside one process.

use std::fmt;

/// A member of the cluster: its index in the sorted list of the flags or, if it came later, behind those. It means
/// nothing outside this process; anything stored for longer names members by their ring name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u16);

impl NodeId {
    /// As an index into tables with one entry per member.
    #[must_use]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}
