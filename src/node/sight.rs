//! Pure. One core's view of the other members. The view of the whole node is the worst that any of its cores sees.

use serde::{Deserialize, Serialize};

use crate::base::member::NodeId;
use crate::wire::epochs::Beat;

/// The persisted state with which a rollback of the data directory is detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pulse {
    /// The generation counter, or `None` if it has not started to count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beat: Option<Beat>,
    /// True if a peer has seen a later generation, so that this directory is rolled back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outrun: bool,
}

/// The state of the cluster as one core sees it, or as all cores of the node see it together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// The status of each node, by [`NodeId`]. This node's own entry is `Gone`. Empty if the core has no view yet.
    pub peers: Vec<Sight>,
    /// True if it is not known yet whether this node may answer clients.
    pub joining: bool,
    /// True if this node is not a member.
    pub outside: bool,
    /// True if this node is about to leave the cluster.
    pub leaving: bool,
    /// True if a member knows this node with another data directory, or if most members have another member list. No
    /// request for data is executed then.
    pub refused: bool,
    /// True if client writes are rejected because this node's clock is skewed.
    pub skewed: bool,
    /// True if client writes are rejected because no upper bound for the clock could be persisted. Only core 0 knows
    /// this.
    pub unbounded: bool,
    /// How far this node's clock is ahead of most members', in tenths of a second.
    pub ahead_tenths: i64,
    /// The cores of other members that have an established link to this core. `None` stands for a core that does not
    /// say which one it is. Reported only after a start.
    pub users: Vec<(NodeId, Option<u16>)>,
    /// True if a member that is up does not yet regard this node as up, because this node has just started.
    pub unlinked: bool,
    /// By [`NodeId`], whether this core's shards have dirty slices to send to that member. Empty if the core has no
    /// view yet.
    pub owing: Vec<bool>,
}

/// The startup connectivity: how many of the other members have been reached, or waited for long enough, since the
/// start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    #[default]
    Nobody,
    /// Enough members to meet the configured W and R.
    Quorums,
    Everybody,
}

/// The status of a peer, ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sight {
    /// The node is not a peer: it is this node, or not a member.
    Gone,
    #[default]
    Up,
    Suspect,
    Down,
    /// The peer refuses this node, or this node refuses the peer.
    Mismatch,
}

impl View {
    /// Merges another core's view into this one, keeping the worse of the two in each respect.
    pub(crate) fn worsen(&mut self, other: &View) {
        for (mine, theirs) in self.peers.iter_mut().zip(&other.peers) {
            *mine = (*mine).max(*theirs);
        }
        self.joining |= other.joining;
        self.outside |= other.outside;
        self.leaving |= other.leaving;
        self.refused |= other.refused;
        self.skewed |= other.skewed;
        self.users.extend(&other.users);
        if other.ahead_tenths.unsigned_abs() > self.ahead_tenths.unsigned_abs() {
            self.ahead_tenths = other.ahead_tenths;
        }
    }

    /// The overall status that `/health` reports.
    pub(crate) fn status(&self) -> &'static str {
        let worst = self.peers.iter().max().copied().unwrap_or_default();
        match worst {
            _ if self.outside => "not_member",
            Sight::Mismatch => "mismatch",
            _ if self.joining => "joining",
            _ if self.skewed => "clock_skew",
            Sight::Down => "degraded",
            Sight::Gone | Sight::Up | Sight::Suspect => "ok",
        }
    }

    /// The reasons why clients should use another node instead. Unlike `status`, this ignores the problems of peers: a
    /// peer that is down, or has a wrong member list, must not take healthy nodes out of service. But a node that
    /// disagrees with most of the others is itself the one that is wrong.
    pub(crate) fn reasons_against(&self) -> Vec<&'static str> {
        let mismatched = self.peers.iter().filter(|&&peer| peer == Sight::Mismatch);
        let others = self
            .peers
            .iter()
            .filter(|&&peer| peer != Sight::Gone)
            .count();
        let reasons = [
            ("not_member", self.outside),
            ("leaving", self.leaving),
            ("mismatch", self.refused || 2 * mismatched.count() > others),
            ("joining", self.joining),
            ("clock_skew", self.skewed),
            ("unlinked", self.unlinked),
        ];
        let holding = reasons.into_iter().filter(|(_, holds)| *holds);
        holding.map(|(reason, _)| reason).collect()
    }

    pub(crate) fn of(&self, node: NodeId) -> Sight {
        self.peers.get(node.index()).copied().unwrap_or_default()
    }
}

impl Sight {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Sight::Up => "up",
            Sight::Suspect => "suspect",
            Sight::Gone | Sight::Down => "down",
            Sight::Mismatch => "mismatch",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Sight::{Down, Mismatch, Suspect, Up};

    #[test]
    fn the_worst_of_all_cores_counts() {
        let view = |peers: &[Sight]| View {
            peers: peers.to_vec(),
            ..View::default()
        };
        let mut node = view(&[Up, Up, Suspect]);
        assert_eq!(node.status(), "ok");
        // A core that has no view yet changes nothing.
        node.worsen(&View::default());
        assert_eq!(node, view(&[Up, Up, Suspect]));
        node.worsen(&view(&[Up, Down, Up]));
        assert_eq!(node, view(&[Up, Down, Suspect]));
        assert_eq!(node.status(), "degraded");
        node.worsen(&View {
            skewed: true,
            ahead_tenths: -7,
            ..view(&[Up, Up, Up])
        });
        node.worsen(&View {
            ahead_tenths: 5,
            ..view(&[Up, Up, Up])
        });
        assert_eq!((node.status(), node.ahead_tenths), ("clock_skew", -7));
        node.worsen(&View {
            joining: true,
            ..view(&[Up, Up, Up])
        });
        assert_eq!(node.status(), "joining");
        node.worsen(&view(&[Up, Up, Mismatch]));
        assert_eq!(node.status(), "mismatch");
    }

    #[test]
    fn a_node_is_ready_whatever_is_wrong_with_a_minority_of_the_others() {
        let view = |peers: &[Sight]| View {
            peers: peers.to_vec(),
            ..View::default()
        };
        assert!(view(&[Up, Down, Down]).reasons_against().is_empty());
        assert!(view(&[Up, Up, Mismatch]).reasons_against().is_empty());
        let odd = view(&[Up, Mismatch, Mismatch]);
        assert_eq!(odd.reasons_against(), ["mismatch"]);
        let lost = View {
            refused: true,
            skewed: true,
            ..view(&[Up, Up, Mismatch])
        };
        assert_eq!(lost.reasons_against(), ["mismatch", "clock_skew"]);
        // The node has no view yet.
        let new = View {
            joining: true,
            ..View::default()
        };
        assert_eq!(new.reasons_against(), ["joining"]);
    }
}
