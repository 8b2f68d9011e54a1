//! The requests that the tasks of history send to shards, cores and peers.

use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::scan::ScanRange;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::readers::Readers;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shards::Shards;
use crate::node::shared::mailbox::ReplyTo;
use crate::node::shared::mesh::{Failure, Reply};
use crate::node::shared::task::Oneshot;
use crate::node::sources::page_request;
use crate::node::sources::planner::plan_slice_scan;
use crate::rt::Rt;
use crate::wire::protocol::RefusalReason;

/// The answer to a request, for which a task waits.
pub(super) enum Response {
    Local(Oneshot<Reply>),
    Peer { response: Oneshot<PeerResponse>, rt: Rt, deadline: Instant },
}

impl Response {
    async fn reply(self) -> Result<Reply, Failure> {
        match self {
            Response::Local(reply) => Ok(reply.await),
            Response::Peer { response, rt, deadline } => match response.until(&rt, deadline).await {
                Some(PeerResponse::Page(page)) => Ok(Reply::Page(Ok(page))),
                Some(PeerResponse::NotCovered { since_ms }) => Err(Failure::NoHistory { since_ms }),
                Some(PeerResponse::Refused(RefusalReason::Busy)) => Err(Failure::Busy),
                _ => Err(Failure::Lost),
            },
        }
    }

    pub(super) async fn row(self) -> Result<Option<OwnedEntry>, Failure> {
        match self.reply().await? {
            Reply::Page(page) => Ok(page?.rows.get(0).map(|row| row.entry.to_owned())),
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
        readers: &Readers,
        excluded: &[NodeId],
    ) -> Result<Vec<(NodeId, Response)>, Failure> {
        let hash = self.shards.partitioner().hash(range.from.as_deref().unwrap_or_default());
        let Some(cluster) = &mut self.cluster else {
            if !excluded.is_empty() {
                return Err(Failure::Lost);
            }
            return Ok(vec![(NodeId(0), request_local_row(&mut self.shards, range, hash))]);
        };
        let members = &mut cluster.members;
        let plan = plan_slice_scan(members, hash.slice(), readers.needed, |node| excluded.contains(&node));
        let mut plan =
            plan.map_err(|gap| Failure::Unavailable { alive: gap.alive as u16, needed: gap.needed as u16 })?;
        readers.widen(&mut plan, members, Some(hash.slice()), |node| excluded.contains(&node));
        let deadline = self.shards.rt.now() + members.config.timeout;
        let mut responses = Vec::new();
        for node in plan.iter().map(|part| part.node) {
            if node == members.config.me {
                responses.push((node, request_local_row(&mut self.shards, range, hash)));
            } else {
                let request = page_request(hash.shard(members.peers.shards(node)), range, 1);
                let response = members.peers.ask(node, Some(hash), &request);
                responses.push((node, Response::Peer { response, rt: self.shards.rt.clone(), deadline }));
            }
        }
        Ok(responses)
    }

    /// Advances the clocks of all cores past a version, and asks for the highest.
    pub(super) fn request_clocks(&mut self, past: Version) -> Response {
        let (ticket, reply) = self.shards.task_requests.begin();
        if let Err(failure) = self.shards.advance_all_clocks(past, ReplyTo::Task(ticket)) {
            self.shards.task_requests.finish(ticket, Reply::VersionBound(Err(failure)));
        }
        Response::Local(reply)
    }
}

fn request_local_row(shards: &mut Shards, range: &ScanRange, hash: PlacementHash) -> Response {
    let (ticket, reply) = shards.task_requests.begin();
    shards.scan(hash.shard(shards.owners.shards()), range.clone(), 1, ReplyTo::Task(ticket));
    Response::Local(reply)
}
