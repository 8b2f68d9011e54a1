//! Pure. The id by which one process refers to a member of the cluster.

pub(crate) mod timeline;

use std::fmt;

/// The process-local id of a member. It is the member's index in the sorted member list from the flags, and members
/// that joined later get the following numbers. It has no meaning outside this process, so persistent data identifies
/// members by their ring name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodeId(pub u16);

impl NodeId {
    /// Returns the index of this member in tables with one entry per member.
    #[must_use]
    pub(crate) fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}
