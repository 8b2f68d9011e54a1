//! The names of the simulated nodes, and the cluster settings that they are started with. An initial member always gets
//! the initial member list, whatever has been decided since.

use std::time::Duration;

use super::{PORT, Town, address};
use crate::cluster::epoch::Epoch;
use crate::cluster::ring::{Member, Topology};
use crate::node::peer::cluster::{Cluster, Comparing};
use crate::node::peer::config::Changes;
use crate::rt::resolve::Book;
use crate::wire::proof::Secret;

impl Town {
    /// Returns the member name of a node. All names have the same length, so that they sort like the numbers.
    pub(in crate::sim) fn name(&self, node: u16) -> String {
        let digits = self.plan.nodes.to_string().len();
        format!("node{node:0digits$}:{PORT}")
    }

    /// True if the node is started with `-join`, instead of with the initial member list.
    pub(in crate::sim) fn waits(&self, node: u16) -> bool {
        self.node(node).waits
    }

    /// Kills a node, which comes back with an empty disk and waits to be added.
    pub(in crate::sim) fn start_waiting(&mut self, node: u16) {
        self.step(&format!("node {node} is emptied to be added"));
        self.wipe(node);
        self.node_mut(node).waits = true;
    }

    /// Isolates a node, so that the operator declares its disk lost although the node is still running.
    pub(in crate::sim) fn doom(&mut self, node: u16) {
        self.doomed = Some((node, self.uuid(node)));
        for other in self.names().filter(|other| *other != node) {
            self.world.partition(node, other);
            self.world.partition(other, node);
        }
    }

    fn topology(&self, nodes: &[u16]) -> Topology {
        let member = |node: &u16| Member {
            name: self.name(*node),
            zone: match self.plan.zones {
                true => ["east", "west"][usize::from(node % 2)].to_owned(),
                false => String::new(),
            },
        };
        let members = nodes.iter().map(member).collect();
        Topology::new(
            members,
            usize::from(self.plan.copies),
            self.plan.virtual_nodes,
        )
        .expect("plans are possible")
    }

    fn founders(&self) -> Vec<u16> {
        (1..=self.plan.founders()).collect()
    }

    pub(in crate::sim) fn first_epoch(&self) -> Epoch {
        let node = |name: &str| {
            self.names()
                .find(|node| self.name(*node) == name)
                .map(|node| self.uuid(node))
        };
        Epoch::first(0, &self.topology(&self.founders()), self.plan.copies, node)
    }

    pub(super) fn cluster(&self, node: u16) -> Cluster {
        let (plan, waits) = (&self.plan, self.waits(node));
        let listed = if waits { vec![node] } else { self.founders() };
        let topology = self.topology(&listed);
        let addresses: Book = listed.iter().map(|other| vec![address(*other)]).collect();
        for other in self.names() {
            addresses.set(addresses.enter(&self.name(other)), vec![address(other)]);
        }
        let accepted = self
            .node(node)
            .accepts
            .and_then(|node| topology.find(&self.name(node)));
        // A short `GC_GRACE` needs anti-entropy passes that complete between two faults, although these plans have more
        // keys.
        let page_rows = plan.short_grace().map_or(3, |_| 16);
        Cluster {
            me: topology
                .find(&self.name(node))
                .expect("it is in its own list"),
            topology,
            addresses,
            write_quorum: plan.write_quorum,
            read_quorum: plan.read_quorum,
            timeout: plan.timeout,
            comparing: Comparing {
                every: plan.repair_every,
                age_min: Duration::from_secs(1),
                rows: page_rows,
                heads_max: page_rows + 1,
            },
            gc_grace: plan.store_options().gc_grace,
            secret: plan
                .secret
                .then(|| Secret::new(b"known to all members").expect("long enough")),
            accept: accepted.into_iter().collect(),
            changes: Changes {
                copies: plan.copies,
                waits,
                move_rate: plan.changes.map_or(1, |it| it.move_rate),
                ..Changes::default()
            },
        }
    }
}
