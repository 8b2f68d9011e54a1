//! Decides whether this node takes a request, and how many replicas its consistency level requires.

use super::replicas::Replicas;
use crate::base::consistency::ConsistencyLevel;
use crate::cluster::majority;
use crate::cluster::quorum::{Required, RequiredAcks};
use crate::node::peer::membership::Membership;
use crate::node::peer::membership::serving_state::NotServing;

/// The checks that a request passes before it starts.
#[derive(Clone, Copy)]
pub(crate) struct Admission<'a> {
    pub(crate) replicas: Replicas<'a>,
}

/// The reason for rejecting a request before it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Denied {
    /// The consistency level cannot be met with this replication factor.
    Level { replication_factor: u16 },
    /// A conditional write asked for fewer replicas than `least`, which is a majority.
    Minority { least: u16 },
    /// A conditional write asked for `local_quorum`.
    LocalCondition,
    /// The request asked for `local_quorum`, and this node has no zone.
    NoZone,
    /// This node may not serve requests at present. `write` is true if the request was a write.
    NotServing { why: NotServing, write: bool },
}

/// The strictest named levels that reads and plain writes meet if they ask for none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DefaultLevels {
    pub read: ConsistencyLevel,
    pub write: ConsistencyLevel,
    /// True if the node can serve `local_quorum`.
    pub has_zone: bool,
}

impl Admission<'_> {
    pub(crate) fn default_levels(self) -> DefaultLevels {
        let named = |configured| match self.required_replicas(ConsistencyLevel::Default, configured) {
            Ok(Required::LocalQuorum) => ConsistencyLevel::LocalQuorum,
            Ok(Required::Global(acks)) if acks.count == acks.of => ConsistencyLevel::All,
            Ok(needed) if needed.is_majority() => ConsistencyLevel::Quorum,
            _ => ConsistencyLevel::One,
        };
        let members = self.replicas.members();
        let (write, read) = members.map_or((1, 1), |members| members.quorums);
        DefaultLevels { read: named(read), write: named(write), has_zone: members.is_some_and(Membership::has_zone) }
    }

    /// Returns R for a read that asks for `level`.
    #[inline(always)]
    pub(crate) fn read_quorum(self, level: ConsistencyLevel) -> Result<Required, Denied> {
        self.checked(self.required_replicas(level, self.default_quorum(false)?)?, false)
    }

    /// Returns W for a plain write that asks for `level`.
    #[inline(always)]
    pub(crate) fn write_quorum(self, level: ConsistencyLevel) -> Result<Required, Denied> {
        self.checked(self.required_replicas(level, self.default_quorum(true)?)?, true)
    }

    /// Returns R for a read of the past, which is a majority unless `level` asks for more.
    pub(crate) fn past_quorum(self, level: ConsistencyLevel) -> Result<Required, Denied> {
        let level = if level == ConsistencyLevel::LocalQuorum { ConsistencyLevel::Quorum } else { level };
        let asked = self.required_acks(level, self.default_quorum(false)?)?;
        self.checked(Required::Global(RequiredAcks { count: asked.count.max(majority(asked.of)), ..asked }), false)
    }

    /// Returns W for a conditional write.
    pub(crate) fn cas_quorum(self, level: ConsistencyLevel) -> Result<u16, Denied> {
        self.majority_quorum(level, true)
    }

    /// Returns W or R for a conditional write or a transaction, which need at least a majority of all replicas even if
    /// the node's default is `local_quorum`.
    pub(crate) fn majority_quorum(self, level: ConsistencyLevel, write: bool) -> Result<u16, Denied> {
        if level == ConsistencyLevel::LocalQuorum {
            return Err(Denied::LocalCondition);
        }
        let needed = self.required_acks(level, self.default_quorum(write)?)?;
        let least = majority(needed.of);
        if needed.count < least && level != ConsistencyLevel::Default {
            return Err(Denied::Minority { least });
        }
        self.checked(Required::majority(needed.of), write)?;
        Ok(needed.count.max(least))
    }

    /// True if `level` requires more replicas than the `reached` ones and than the configured W and R, or replicas in
    /// this node's zone that it has not reached.
    pub(crate) fn needs_more_replicas(self, level: ConsistencyLevel, reached: u16) -> bool {
        let Some(cluster) = self.replicas.cluster else {
            return false;
        };
        let usual = cluster.members.replicas_needed();
        match self.required_replicas(level, usual) {
            Ok(Required::Global(needed)) => needed.count > usual.max(reached),
            Ok(Required::LocalQuorum) => !cluster.members.has_local_quorums(&cluster.peers),
            Err(_) => false,
        }
    }

    /// Refuses a request for a majority of several replicas while all members that this node has met may be old copies.
    #[inline(always)]
    fn checked(self, required: Required, write: bool) -> Result<Required, Denied> {
        match self.replicas.members() {
            Some(members) if !members.serving.has_met_half && required.is_majority() && required.count() > 1 => {
                Err(Denied::NotServing { why: NotServing::in_minority(), write })
            }
            _ => Ok(required),
        }
    }

    /// Returns the configured W or R, or why this node refuses such requests.
    #[inline]
    fn default_quorum(self, write: bool) -> Result<u16, Denied> {
        let Some(cluster) = self.replicas.cluster else {
            return Ok(1);
        };
        let serves = cluster.members.may_serve(&cluster.peers, write);
        serves.map_err(|why| Denied::NotServing { why, write })?;
        let (write_quorum, read_quorum) = cluster.members.quorums;
        Ok(if write { write_quorum } else { read_quorum })
    }

    /// The replicas that a plain request with `level` requires. `default` is the configured W or R.
    #[inline]
    fn required_replicas(self, level: ConsistencyLevel, default: u16) -> Result<Required, Denied> {
        let members = self.replicas.members();
        let level = match (level, members) {
            (ConsistencyLevel::Default, Some(members)) => members.default_level,
            _ => level,
        };
        match level {
            ConsistencyLevel::LocalQuorum if members.is_some_and(Membership::has_zone) => Ok(Required::LocalQuorum),
            ConsistencyLevel::LocalQuorum => Err(Denied::NoZone),
            _ => self.required_acks(level, default).map(Required::Global),
        }
    }

    /// The number of replicas for a level that counts all zones alike.
    #[inline(always)]
    fn required_acks(self, level: ConsistencyLevel, default: u16) -> Result<RequiredAcks, Denied> {
        let replication_factor = self.replicas.replication_factor();
        match level.needed(default, replication_factor) {
            Some(count) => Ok(RequiredAcks { count, of: replication_factor }),
            None => Err(Denied::Level { replication_factor }),
        }
    }
}
