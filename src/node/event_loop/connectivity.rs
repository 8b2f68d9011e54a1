//! The last step of startup: each core probes the other members, and requests wait until all cores have reached enough
//! of them.

use super::EventLoop;
use crate::node::Announce;
use crate::node::messages::mesh::{MsgKind, broadcast};
use crate::node::messages::opened_shards::Started;
use crate::node::shared::cluster_view::Connectivity;

/// How far the cores have got in reaching the other members.
pub(super) struct Startup {
    /// The connectivity that each core has reached since the start.
    pub of_core: Vec<Connectivity>,
    /// The lowest connectivity of all cores. A request waits until this is sufficient for it.
    pub connectivity: Connectivity,
    /// On core 0, the callback to run when all cores are ready.
    announce: Option<(Announce, Started)>,
}

impl Startup {
    pub(super) fn new(cores: usize, announce: Option<(Announce, Started)>) -> Startup {
        Startup { of_core: vec![Connectivity::default(); cores], connectivity: Connectivity::default(), announce }
    }
}

impl EventLoop<'_> {
    /// Checks this core's startup connectivity, and notifies all cores when it has improved.
    pub(super) async fn update_connectivity(&mut self) {
        let connectivity = self.probe_peers();
        let before = self.startup.of_core[self.rt.core()];
        if connectivity <= before {
            return;
        }
        if before == Connectivity::Pending {
            self.become_ready().await;
        }
        let shards = &mut self.router.core.shards;
        broadcast(&shards.rt, &mut shards.port, || MsgKind::Connectivity(connectivity));
        self.on_connectivity(self.rt.core(), connectivity);
    }

    async fn become_ready(&mut self) {
        if let (Some((_, started)), Some(cluster)) = (&self.startup.announce, &mut self.router.core.cluster) {
            if let Some(controller) = &mut cluster.purging.controller {
                controller.record_age_if_clock_is_behind(&cluster.members, &cluster.peers).await;
            }
            cluster.clock_writer.init(&mut cluster.members, &cluster.peers, started.newest).await;
        }
        // The view is shared before the node is announced, or `/health` might still say that it is joining.
        self.share_view();
    }

    /// Records that a core has reached more of the other members.
    pub(super) fn on_connectivity(&mut self, core: usize, connectivity: Connectivity) {
        self.startup.of_core[core] = connectivity;
        let all = self.startup.of_core.iter().min().copied().unwrap_or_default();
        if all == self.startup.connectivity {
            return;
        }
        self.startup.connectivity = all;
        // Requests on these connections may have waited for this.
        self.router.core.outbox.writable.extend(self.clients.conns.keys());
        if let Some((announce, started)) = self.startup.announce.take() {
            announce(&started);
        }
    }
}
