//! The resources that a connection uses while the event loop serves it: the core's sockets, coordinator and shared
//! buffers.

use std::collections::VecDeque;
use std::io;

use super::output_hold::HoldTimer;
use super::scan_queue::ScanQueue;
use crate::base::time::Instant;
use crate::http::server::field_cache::FieldCache;
use crate::node::admin::Admin;
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::api::monitor::Monitor;
use crate::node::api::overload::Overload;
use crate::node::api::request::op::{DataOp, Op};
use crate::node::api::response::buffer::ResponseBuffer;
use crate::node::api::response::encode::Encoder;
use crate::node::coordinator::Coordinator;
use crate::node::core::Core;
use crate::node::shared::cluster_view::Connectivity;
use crate::node::shared::quota::Tenant;
use crate::node::shared::spares::Spares;
use crate::node::watch::Watches;
use crate::rt::net::{Net, Token};

/// The core's shared state, which the event loop passes to one connection at a time.
pub(crate) struct Context<'a> {
    pub net: &'a mut Net,
    pub core: &'a mut Core,
    pub coordinator: &'a mut Coordinator,
    pub admin: &'a mut Admin,
    pub watches: &'a mut Watches,
    pub field_cache: &'a mut FieldCache,
    pub encoder: &'a Encoder,
    /// The responses of the connection that is being served. The buffer is empty again before the next connection
    /// is served.
    pub out: &'a mut ResponseBuffer,
    /// Empty buffers for responses that are ready before their turn.
    pub spare_buffers: &'a mut Spares<Vec<u8>>,
    pub monitor: &'a mut Monitor,
    pub policy: &'a AccessPolicy,
    pub overload: &'a mut Overload,
    pub scan_queue: &'a mut ScanQueue,
    pub hold_timers: &'a mut VecDeque<HoldTimer>,
    pub now: Instant,
    /// True if the connection is being served as bulk work. Only then may it start a large batch.
    pub is_bulk_step: bool,
    /// True if requests have used up their memory budget. Scans are then refused.
    pub is_memory_full: bool,
    /// Which peers this node has reached since it started. Data requests wait until it has reached a quorum, and are
    /// refused if the node stops before that, because a write could otherwise reuse a version of an earlier run.
    pub connectivity: Connectivity,
    /// True if the node is shutting down. Every response is then the last of its connection.
    pub stopping: bool,
    /// True in the later phase of a shutdown, in which idle connections are closed too.
    pub closing: bool,
}

impl Context<'_> {
    /// Returns true if the node only finishes the requests that it has started, because it is leaving the cluster.
    #[inline]
    pub(in crate::node::api) fn is_leaving(&self) -> bool {
        self.core.drain_step().is_some()
    }

    /// Returns true if `op`, the next request of a connection, must be held back. The connection is woken when it is
    /// worth asking again.
    #[inline(always)] // The call would cost more than the usual answer.
    pub(super) fn must_hold(&mut self, token: Token, op: &Op<'_>) -> bool {
        let Op::Data(op) = op else { return false };
        self.connectivity != Connectivity::All && self.must_wait_for_peers(op)
            || matches!(op, DataOp::Scan(scan) if !self.admit_scan(token, scan.tenant))
    }

    /// Returns true if the connection may start a scan now. Otherwise it waits in the queue, and is woken in its turn.
    #[inline(never)]
    pub(in crate::node::api) fn admit_scan(&mut self, token: Token, tenant: Tenant) -> bool {
        let places = if self.coordinator.scans.has_reserve_for(tenant) {
            usize::MAX
        } else {
            self.coordinator.scans.places(self.core)
        };
        self.scan_queue.admit(token, places)
    }

    /// Returns true if `op` must be held back, because the node has just started and has not yet reached the peers that
    /// `op` needs.
    #[cold]
    fn must_wait_for_peers(&self, op: &DataOp<'_>) -> bool {
        if self.stopping {
            return false;
        }
        match self.connectivity {
            Connectivity::Pending => true,
            Connectivity::Replicas(reached) => self.core.admission().needs_more_replicas(op.startup_level(), reached),
            Connectivity::All => false,
        }
    }
}

/// What the event loop must do with a connection after serving it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnAction {
    Keep,
    Close,
    /// The connection has become a link from a peer, and must be transferred to the core that serves the link.
    Transfer,
}

impl ConnAction {
    /// Returns the action after an I/O error. `WouldBlock` and `Interrupted` are not failures, and any other error
    /// closes the connection.
    pub(crate) fn after_error(error: &io::Error) -> ConnAction {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => ConnAction::Keep,
            _ => ConnAction::Close,
        }
    }
}
