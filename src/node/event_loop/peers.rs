//! The part of the event loop that deals with other members: inbound links, outbound links and the timers of the
//! cluster.
//!
//! A peer connects like a client. After the handshake, its connection is transferred to the core that it asked for,
//! which serves it as an inbound link. Replies and requests to peers are sent at the end of each iteration, with one
//! write per link.

use std::time::Duration;

use super::EventLoop;
use crate::node::core::{ClusterState, Core};
use crate::node::messages::epoch::DrainStep;
use crate::node::messages::mesh::{ConnectionTransfer, InboundPeer, Msg, MsgKind};
use crate::node::replica::link::{InboundLink, LinkClosed, LinkContext};
use crate::node::router::Router;
use crate::node::shared::cluster_view::Connectivity;
use crate::rt::net::Token;
use crate::wire::secrets::Secrets;

/// An inbound link on which nothing has arrived for this long, not even a heartbeat, is closed.
const INBOUND_IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a node that is shutting down waits for a peer to disconnect after the graceful close of its link.
const GRACEFUL_CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the memory of a core's unanswered requests to other members. Their size counts twice, because the rows are
/// also kept until all replicas have answered.
pub(super) fn peer_request_bytes(cluster: &ClusterState) -> usize {
    2 * cluster.peers.in_flight_bytes()
}

impl EventLoop<'_> {
    /// Passes a readiness event to the socket's owner: a client connection, an inbound link, a membership RPC or an
    /// outbound link.
    pub(super) fn on_ready(&mut self, token: Token, readable: bool, writable: bool) {
        if let Some(conn) = self.clients.conns.get(&token) {
            if conn.has_bulk_work() {
                return self.bulk.connections.push_back((token, readable, writable));
            }
            return self
                .serve_connection(token, |conn, context, input| conn.on_ready(context, input, readable, writable));
        }
        if self.inbound_links.contains_key(&token) {
            self.serve_peer(token, readable);
        } else if let Some(cluster) = &mut self.router.core.cluster
            && !self.router.reconfig.on_ready(&mut self.net, &cluster.peers, token, &mut self.input)
        {
            cluster.members.on_link_ready(
                &mut cluster.peers,
                &mut self.net,
                token,
                &mut self.input,
                readable,
                writable,
            );
        }
    }

    fn serve_peer(&mut self, token: Token, readable: bool) {
        self.with_inbound_link(token, |link, context, input| link.on_ready(context, input, readable));
    }

    /// Starts to serve a peer's connection as an inbound link.
    pub(super) fn adopt_inbound_link(&mut self, token: Token, peer: InboundPeer) {
        let Some(cluster) = &mut self.router.core.cluster else {
            return self.net.close(token);
        };
        cluster.members.on_inbound_link(&mut cluster.peers, &mut self.net, &peer.name);
        let link = InboundLink::new(token, peer, self.now, self.rt.memory_pool().size());
        self.inbound_links.insert(token, link);
        self.with_inbound_link(token, |link, context, _| link.begin(context));
    }

    /// Applies changed cluster secrets to all links.
    #[cold]
    pub(super) fn set_secrets(&mut self, secrets: Secrets) {
        if let Some(cluster) = &mut self.router.core.cluster {
            cluster.peers.set_secrets(&mut self.net, secrets);
        }
        for token in self.inbound_links.keys().copied().collect::<Vec<_>>() {
            self.with_inbound_link(token, |link, context, _| link.on_new_secrets(context));
        }
    }

    /// Runs `serve` on one inbound link, passes on the requests that it has queued, and removes the link if it has
    /// ended.
    fn with_inbound_link(
        &mut self,
        token: Token,
        serve: impl FnOnce(&mut InboundLink, &mut LinkContext<'_>, &mut [u8]) -> Result<(), LinkClosed>,
    ) {
        let Core { shards, cluster, outbox, .. } = &mut self.router.core;
        let Some((link, cluster)) = self.inbound_links.get_mut(&token).zip(cluster.as_ref()) else {
            return;
        };
        let mut context = LinkContext {
            net: &mut self.net,
            shards,
            cluster,
            outbox,
            min_epoch: self.router.reconfig.lowest_epoch(),
            is_stopping: self.shutdown.refuses_peers,
        };
        let result = serve(link, &mut context, &mut self.input);
        if link.is_link() {
            self.router.admin.backups.holds.on_request(link.name(), link.last_frame_at);
        }
        if let Err(reason) = result {
            self.close_inbound_link(token, &reason);
        }
        self.router.deliver_handovers();
    }

    fn close_inbound_link(&mut self, token: Token, reason: &LinkClosed) {
        self.net.close(token);
        self.count_reply_bytes();
        if let Some(link) = self.inbound_links.remove(&token)
            && let LinkClosed::ProtocolError(why) = reason
        {
            let line = format!("link of peer {}: {why}", link.name());
            let logger = &self.router.core.shards.logger;
            logger.warn_once_a_minute(&line, &line);
        }
    }

    /// Adds what the inbound links have sent to the metrics. This is done periodically, because it looks up names.
    fn count_reply_bytes(&mut self) {
        let Some(cluster) = &mut self.router.core.cluster else {
            return;
        };
        let peers = &mut cluster.peers;
        for link in self.inbound_links.values_mut() {
            let bytes = std::mem::take(&mut link.uncounted_bytes);
            if bytes > 0
                && let Some(node) = peers.member_table.find(link.name())
            {
                peers.count_sent(node, bytes);
            }
        }
    }

    /// Sends the queued replies and requests to other members, with one write per link.
    pub(super) fn send_to_peers(&mut self) {
        let replies = &mut self.router.core.outbox.peer_replies;
        let mut touched: Vec<Token> = Vec::new();
        for run in replies.chunk_by(|a, b| a.0.token == b.0.token) {
            let token = run[0].0.token;
            if let Some(link) = self.inbound_links.get_mut(&token) {
                for (request_id, digest, reply) in run {
                    link.deliver(request_id.id, reply, *digest);
                }
                touched.push(token);
            }
        }
        replies.clear();
        touched.sort_unstable();
        touched.dedup();
        for token in touched {
            let sent = self.inbound_links.get_mut(&token).map(|link| link.flush(&mut self.net));
            if let Some(Err(reason)) = sent {
                self.close_inbound_link(token, &reason);
            }
        }
        if let Some(cluster) = &mut self.router.core.cluster {
            cluster.peers.flush(&mut self.net);
            let memory = &self.router.core.shards.memory;
            // A hung member must not use up the memory that clients need, so at most a quarter of the budget for
            // requests is counted here. The rest is overhead.
            let cores = self.router.core.shards.owners.cores();
            let most = self.rt.memory_pool().size() as usize / 4 / cores;
            memory.peer_requests.set(most.min(peer_request_bytes(cluster)));
        }
    }

    /// Closes the inbound links gracefully. Returns true once all peers have disconnected, or have had time to.
    pub(super) fn close_links_gracefully(&mut self) -> bool {
        let until = *self.shutdown.peer_wait_until.get_or_insert(self.now + GRACEFUL_CLOSE_TIMEOUT);
        self.inbound_links.retain(|token, link| {
            let stays = link.close_gracefully(&mut self.net).is_ok();
            if !stays {
                self.net.close(*token);
            }
            stays
        });
        self.inbound_links.is_empty() || self.now >= until
    }

    /// Closes all inbound and outbound links. Data that has already been sent still arrives.
    pub(super) fn close_links(&mut self) {
        for token in std::mem::take(&mut self.inbound_links).into_keys() {
            self.net.close(token);
        }
        if let Some(cluster) = &mut self.router.core.cluster {
            cluster.peers.close(&mut self.net);
        }
    }

    /// Shares the state of rollback detection with the other cores, and renews the bound in `CLOCK`.
    pub(super) fn publish_member_state(&mut self) {
        let Core { shards, cluster, .. } = &mut self.router.core;
        if let Some(cluster) = cluster {
            cluster.clock_writer.renew(&mut cluster.members, &cluster.peers, shards.wall_ms);
            cluster.members.rollback_guard.share(&shards.rt, &mut shards.port);
        }
    }

    /// Handles the timers for purging, heartbeats and hints, and closes inbound links that have gone silent.
    pub(super) fn poll_peers(&mut self) {
        let Some(cluster) = &mut self.router.core.cluster else {
            return;
        };
        let is_due = cluster.peers.wake_at() <= self.now;
        if is_due {
            cluster.members.tick(&mut cluster.peers, &mut self.net);
        }
        if is_due || self.router.reconfig.wake_at().is_some_and(|at| at <= self.now) {
            self.poll_reconfig();
        }
        if !is_due {
            return;
        }
        self.router.coordinator.sweep_promises(&mut self.router.core);
        if let Some(cluster) = &mut self.router.core.cluster {
            self.router.repair.poll_purging(&mut self.router.core.shards, cluster);
            self.router.core.shards.free_idle_comparisons();
        }
        self.share_view();
        if let Some(cluster) = self.router.core.cluster() {
            self.router.repair.poll_handoffs(&self.router.core.shards, cluster);
        }
        self.count_reply_bytes();
        let silent = |link: &InboundLink| self.now.since(link.last_frame_at) > INBOUND_IDLE_TIMEOUT;
        let gone = self.inbound_links.iter().filter(|(_, link)| silent(link));
        let gone: Vec<Token> = gone.map(|(token, _)| *token).collect();
        for token in gone {
            self.close_inbound_link(token, &LinkClosed::Disconnected);
        }
    }

    /// Handles another core's message about the members.
    pub(super) fn on_membership_message(&mut self, from: usize, kind: MsgKind) {
        let Some(cluster) = &mut self.router.core.cluster else {
            return;
        };
        match kind {
            MsgKind::Rollback(rollback) => cluster.members.set_rollback_state(&mut cluster.peers, rollback),
            MsgKind::Purge(message) => {
                cluster.purging.on_message(&mut cluster.members, &mut cluster.peers, from, *message)
            }
            MsgKind::ViewChanged(view) => cluster.members.on_core_view(&cluster.peers, from, view),
            MsgKind::Epoch(message) => self
                .router
                .with_reconfig(&mut self.net, |reconfig, mut parts| reconfig.on_epoch_msg(&mut parts, from, *message)),
            _ => {}
        }
    }

    /// Advances a membership change, using the epoch watermarks of the inbound links.
    fn poll_reconfig(&mut self) {
        let Some(cluster) = &self.router.core.cluster else {
            return;
        };
        let member_list = &cluster.peers.member_table;
        let min_epoch = self.router.reconfig.lowest_epoch();
        let links = || self.inbound_links.iter().filter(|(_, link)| link.is_link());
        let oldest_inbound_epoch = links().map(|(_, link)| link.watermark.oldest).min().unwrap_or(u64::MAX);
        let ahead = links().filter(|(_, link)| link.watermark.newest > member_list.epoch.number);
        let ahead = ahead.map(|(_, link)| link.name().to_owned()).collect();
        // A former member that has not learned of its removal reconnects after its link is closed, and is then told.
        let has_left =
            |link: &InboundLink| !member_list.role.has_links() || member_list.epoch.member(link.name()).is_none();
        let is_over = |link: &InboundLink| {
            min_epoch == member_list.epoch.number && link.watermark.newest <= min_epoch && has_left(link)
        };
        let gone: Vec<Token> = links().filter(|(_, link)| is_over(link)).map(|(token, _)| *token).collect();
        gone.into_iter().for_each(|token| self.close_inbound_link(token, &LinkClosed::Disconnected));
        let finished = self.router.core.drain_step().filter(|step| self.poll_drain(*step));
        let mut is_switched = false;
        self.router.with_reconfig(&mut self.net, |reconfig, mut parts| {
            is_switched = reconfig.poll(&mut parts, oldest_inbound_epoch, ahead, finished);
        });
        if is_switched {
            self.share_view();
        }
    }

    /// Returns true if this core has no work left for a step of the drain. Wakes long polls, so that they end early.
    fn poll_drain(&mut self, step: DrainStep) -> bool {
        if step == DrainStep::Proposals {
            return !self.router.coordinator.has_key_requests();
        }
        let mut is_finished = true;
        for (token, conn) in &mut self.clients.conns {
            if conn.pipeline().delays_drain() {
                self.router.core.outbox.writable.push(*token);
                is_finished = false;
            }
        }
        is_finished
    }

    /// How many of the other members this core has heard from since the start, or knows to be unreachable.
    pub(super) fn probe_peers(&mut self) -> Connectivity {
        let now = self.rt.now();
        let cluster = self.router.core.cluster.as_mut();
        cluster.map_or(Connectivity::All, |cluster| cluster.members.probe_peers(&mut cluster.peers, now))
    }

    /// Sends this core's view of the cluster to the other cores, if it has changed.
    pub(super) fn share_view(&mut self) {
        if let Some(cluster) = &mut self.router.core.cluster {
            let has_dirty_slices = self.router.repair.dirty_slice_targets(&cluster.peers);
            let owes_slices = self.router.repair.owes_slices(cluster);
            let links = self.inbound_links.values();
            let linked_cores = links.filter_map(|link| Some((link.name(), link.established_peer_core()?)));
            let port = &mut self.router.core.shards.port;
            cluster.members.share_view(&cluster.peers, has_dirty_slices, owes_slices, linked_cores, port);
        }
    }

    /// Persists the dirty slices that must be sent to other members. Returns true once all of them are on disk.
    pub(super) fn save_dirty_slices(&mut self) -> bool {
        let Router { core, repair, .. } = &mut *self.router;
        core.members().is_none_or(|members| repair.save_all_dirty_slices(&core.shards, members))
    }

    /// Transfers a connection that turned out to be a peer's to the core that is to serve it.
    pub(super) fn transfer_connection(&mut self, token: Token, peer: Option<(usize, InboundPeer)>) {
        match peer {
            Some((core, peer)) if core == self.rt.core() => self.adopt_inbound_link(token, peer),
            Some((core, peer)) => match self.net.detach(token) {
                Ok(connection) => {
                    let transfer = ConnectionTransfer { connection, peer };
                    self.router.core.shards.port.send(core, Msg(MsgKind::ConnectionTransfer(transfer)));
                }
                Err(_) => self.net.close(token),
            },
            None => self.net.close(token),
        }
    }
}
