//! The requests that the tasks of history send to shards, cores and peers.

use std::future::poll_fn;
use std::rc::Rc;

use crate::base::hash::partitioner::PlacementHash;
use crate::base::history::DisplacedPage;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::scan::ScanRange;
use crate::base::slab::Slab;
use crate::base::version::Version;
use crate::cluster::quorum::Required;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::context::Timer;
use crate::node::peer::link::state::{PeerResponse, RequestKind};
use crate::node::shared::mailbox::{Mailbox, ReplyTo};
use crate::node::shared::mesh::{Failure, Reply};
use crate::node::sources::page_request;
use crate::node::sources::planner::plan_slice_scan;
use crate::wire::protocol::{Message, RefusalReason};

/// The requests that have not been answered, by ticket.
pub(in crate::node::coordinator) struct Requests(Slab<Response>);

/// The answer to a request, for which a task waits.
#[derive(Clone, Default)]
pub(super) struct Response(Rc<Mailbox<Result<Reply, Failure>>>);

impl Requests {
    pub(super) fn new() -> Requests {
        Requests(Slab::new())
    }

    fn begin(&mut self) -> (u64, Response) {
        let response = Response::default();
        (self.0.insert(response.clone()), response)
    }

    fn finish(&mut self, ticket: u64, result: Result<Reply, Failure>) {
        if let Some(response) = self.0.remove(ticket) {
            response.0.push(result);
        }
    }

    pub(in crate::node::coordinator) fn is_pending(&self, ticket: u64) -> bool {
        self.0.get(ticket).is_some()
    }

    pub(in crate::node::coordinator) fn on_reply(&mut self, ticket: u64, reply: Reply) {
        self.finish(ticket, Ok(reply));
    }

    pub(in crate::node::coordinator) fn on_peer_response(&mut self, ticket: u64, response: PeerResponse) {
        let result = match response {
            PeerResponse::Page(page) => Ok(Reply::Page(Ok(page))),
            PeerResponse::Displaced(page) => Ok(Reply::Displaced(Ok(page))),
            PeerResponse::NotCovered { since_ms } => Err(Failure::NoHistory { since_ms }),
            PeerResponse::Refused(RefusalReason::Busy) => Err(Failure::Busy),
            _ => Err(Failure::Lost),
        };
        self.finish(ticket, result);
    }
}

impl Response {
    async fn reply(self) -> Result<Reply, Failure> {
        poll_fn(|cx| self.0.poll_any(cx)).await;
        self.0.pop().expect("the mailbox is ready")
    }

    pub(super) async fn row(self) -> Result<Option<OwnedEntry>, Failure> {
        match self.reply().await? {
            Reply::Page(page) => Ok(page?.rows.get(0).map(|row| row.entry.to_owned())),
            _ => Err(Failure::Lost),
        }
    }

    pub(super) async fn displaced(self) -> Result<Box<DisplacedPage>, Failure> {
        match self.reply().await? {
            Reply::Displaced(page) => page,
            _ => Err(Failure::Lost),
        }
    }

    pub(super) async fn version(self) -> Result<Version, Failure> {
        match self.reply().await? {
            Reply::VersionBound(bound) => Ok(bound?.version),
            _ => Err(Failure::Lost),
        }
    }
}

impl Coordinator {
    /// Asks enough replicas for the only key of `range`, but none of `excluded`. A standalone node has the number 0.
    pub(super) fn request_rows(
        &mut self,
        range: &ScanRange,
        needed: Required,
        excluded: &[NodeId],
    ) -> Result<Vec<(NodeId, Response)>, Failure> {
        let hash = self.shards.partitioner().hash(range.from.as_deref().unwrap_or_default());
        let Some(cluster) = &self.cluster else {
            let is_usable = excluded.is_empty();
            return is_usable.then(|| vec![(NodeId(0), self.request_local_row(range, hash))]).ok_or(Failure::Lost);
        };
        let members = &cluster.members;
        let plan = plan_slice_scan(members, hash.slice(), needed, |node| excluded.contains(&node));
        let plan = plan.map_err(|gap| Failure::Unavailable { alive: gap.alive as u16, needed: gap.needed as u16 })?;
        let replicas: Vec<_> = plan.iter().map(|part| (part.node, members.peers.shards(part.node))).collect();
        let request = |(node, shards)| {
            if self.replicas().is_me(node) {
                (node, self.request_local_row(range, hash))
            } else {
                (node, self.request_from_peer(node, Some(hash), &page_request(hash.shard(shards), range, 1, true)))
            }
        };
        Ok(replicas.into_iter().map(request).collect())
    }

    fn request_local_row(&mut self, range: &ScanRange, hash: PlacementHash) -> Response {
        let (ticket, response) = self.past.requests.begin();
        self.shards.scan(hash.shard(self.shards.owners.shards()), range.clone(), 1, ReplyTo::History(ticket));
        response
    }

    pub(super) fn request_from_peer(
        &mut self,
        node: NodeId,
        hash: Option<PlacementHash>,
        message: &Message<'_>,
    ) -> Response {
        let (ticket, response) = self.past.requests.begin();
        let deadline = self.now() + self.replicas().timeout();
        if let Some(cluster) = &mut self.cluster
            && cluster.members.peers.send(node, hash, RequestKind::History.tag(ticket), message).is_ok()
        {
            cluster.deadlines.push_back((deadline, Timer::History(ticket)));
        } else {
            self.past.requests.finish(ticket, Err(Failure::Lost));
        }
        response
    }

    /// Advances the clocks of all cores past a version, and asks for the highest.
    pub(super) fn request_clocks(&mut self, past: Version) -> Response {
        let (ticket, response) = self.past.requests.begin();
        if let Err(failure) = self.shards.advance_all_clocks(past, ReplyTo::History(ticket)) {
            self.past.requests.finish(ticket, Err(failure));
        }
        response
    }
}
