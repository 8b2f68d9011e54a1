//! Pure. How one core sees the other members, and the view of the node: the worst that any of its cores sees.

use serde::{Deserialize, Serialize};

use crate::base::member::NodeId;
use crate::wire::epochs::Beat;

/// What a data directory knows of its own age (`peer::pulse`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pulse {
    /// `None`: it has not begun to count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub beat: Option<Beat>,
    /// A member has heard a later beat.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outrun: bool,
}

/// What one core sees, or all of them together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    /// By [`NodeId`]; my own entry is `Gone`. Empty: that core has not looked yet.
    pub peers: Vec<Sight>,
    /// It is not known yet whether this node may answer clients.
    pub joining: bool,
    /// This node is no member; it will soon be none.
    pub outside: bool,
    pub leaving: bool,
    /// Some member knows this node with another data directory, or most have another list: no request for data is
    /// carried out.
    pub refused: bool,
    /// Clients' writes are refused because this node's clock is wrong.
    pub skewed: bool,
    /// So they are because nothing on the disk is above this node's clocks (`peer::ceiling`). Core 0 alone knows.
    pub unbounded: bool,
    /// How far this node's clock is ahead of most members', in tenths of a second.
    pub ahead_tenths: i64,
    /// Which cores of the other members use a link to that core; `None`: one of them, but it does not say which. Told only
    /// after a start.
    pub users: Vec<(NodeId, Option<u16>)>,
    /// Some member that is up does not count this node as up yet: it has just started.
    pub unlinked: bool,
    /// By [`NodeId`], whether shards of that core have marked slices to send to that member. Empty: as above.
    pub owing: Vec<bool>,
}

/// How many of the members that may be about to appear have been waited for since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    #[default]
    Nobody,
    /// So many that W and R, as configured, can be reached.
    Quorums,
    Everybody,
}

/// The state of a peer, from good to bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sight {
    /// It is no other member.
    Gone,
    #[default]
    Up,
    Suspect,
    Down,
    /// It refuses us or we refuse it.
    Mismatch,
}

impl View {
    /// Merges what another core sees into this view: the worse of the two counts.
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

    /// Why clients should ask another node instead. Unlike `status`, this leaves out what is wrong with others: a peer
    /// that is down, or has a wrong list of members, must not take healthy nodes out of service. A node that disagrees
    /// with most of the others is itself the one that is wrong.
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
        // A core that has not looked yet changes nothing.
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
        // It has not looked yet.
        let new = View {
            joining: true,
            ..View::default()
        };
        assert_eq!(new.reasons_against(), ["joining"]);
    }
}
