//! What every core knows about its cluster: settings, which never change after the start, and addresses, which may.
//!
//! ```text
//! member   index (NodeId)   ring name, zone       from the topology: equal on all members, or they do not talk
//!                           addresses             this node's own business: how it reaches the others
//! ```
//!
//! A node that is alone has none of this: its requests take the path without replication.

use std::time::Duration;

use crate::base::limits::{COMPARE_AGE_MIN, COMPARE_HEADS_MAX, COMPARE_ROWS};
use crate::base::member::NodeId;
use crate::cluster::ring::Topology;
use crate::rt::resolve::Book;
use crate::rt::tls::Binding;
use crate::wire::proof::Secret;

/// One per process; each core gets an equal copy.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// Members, copies (N) and virtual nodes. At least two members.
    pub topology: Topology,
    pub me: NodeId,
    /// The addresses at which each member is dialled, by [`NodeId`]; the first that answers is used. This is the only
    /// field that may change: the thread that looks up names writes into it.
    pub addresses: Book,
    /// Replicas that must hold a write before it is answered (W), 1..=N.
    pub write_quorum: u16,
    /// Replicas that must have answered before a read is (R), 1..=N.
    pub read_quorum: u16,
    /// NETWORK_TIMEOUT: how long a request may take before its outcome is called unknown.
    pub timeout: Duration,
    /// CLUSTER_SECRET: peers must prove that they know it.
    pub secret: Option<Secret>,
    pub comparing: Comparing,
    /// GC_GRACE: tombstones older than this are not compared, because a replica may have dropped them already.
    pub gc_grace: Duration,
    /// Members that are accepted, for this start, with any data directory they come with; they are sent everything they
    /// lack.
    pub accept: Vec<NodeId>,
}

/// How replicas are compared in the background.
#[derive(Clone, Copy, Debug)]
pub struct Comparing {
    /// REPAIR_INTERVAL: pause between two comparisons with the other replicas; `None`: no comparisons.
    pub every: Option<Duration>,
    /// Rows younger than this are not compared.
    pub age_min: Duration,
    /// The most rows in one page of ours.
    pub rows: usize,
    /// An answer ends after this many versions.
    pub heads_max: usize,
}

impl Default for Comparing {
    fn default() -> Comparing {
        Comparing {
            every: None,
            age_min: COMPARE_AGE_MIN,
            rows: COMPARE_ROWS,
            heads_max: COMPARE_HEADS_MAX,
        }
    }
}

impl ClusterConfig {
    /// The secret to prove on a connection with this binding, or on one without TLS.
    pub(crate) fn secret_for(&self, binding: Option<Binding>) -> Option<Secret> {
        let secret = self.secret.as_ref()?;
        Some(binding.map_or_else(|| secret.clone(), |it| secret.bound_to(&it)))
    }

    /// So many replicas are enough for every request that does not say how many it needs.
    pub(crate) fn replicas_needed(&self) -> u16 {
        self.write_quorum.max(self.read_quorum)
    }

    /// Ring name of this node.
    pub(crate) fn own_name(&self) -> &str {
        &self.topology.members()[self.me.index()].name
    }
}
