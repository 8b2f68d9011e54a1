//! The requests that the tasks of history send to shards, cores and peers.

use crate::base::hash::partitioner::PlacementHash;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::scan::ScanRange;
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::node::coordinator::readers::Readers;
use crate::node::core::Core;
use crate::node::core::sources::page_request;
use crate::node::core::sources::planner::plan_slice_scan;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::Reply;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shards::Shards;
use crate::node::shared::failure::Failure;
use crate::node::shared::task::Oneshot;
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

fn request_local_row(shards: &mut Shards, range: &ScanRange, hash: PlacementHash) -> Response {
    let (ticket, reply) = shards.task_requests.begin();
    shards.scan(hash.shard(shards.owners.shards()), range.clone(), 1, ReplyTo::Task(ticket));
    Response::Local(reply)
}

/// Asks enough replicas for the only key of `range`, but none of `excluded`. A standalone node has the number 0.
pub(super) fn request_rows(
    core: &mut Core,
    range: &ScanRange,
    readers: &Readers,
    excluded: &[NodeId],
) -> Result<Vec<(NodeId, Response)>, Failure> {
    let hash = core.shards.partitioner().hash(range.from.as_deref().unwrap_or_default());
    let Some(cluster) = &mut core.cluster else {
        if !excluded.is_empty() {
            return Err(Failure::Lost);
        }
        return Ok(vec![(NodeId(0), request_local_row(&mut core.shards, range, hash))]);
    };
    let plan = plan_slice_scan(cluster, hash.slice(), readers.needed, |node| excluded.contains(&node));
    let mut plan = plan.map_err(|gap| Failure::Unavailable { alive: gap.alive as u16, needed: gap.needed as u16 })?;
    readers.widen(&mut plan, cluster, Some(hash.slice()), |node| excluded.contains(&node));
    let deadline = core.shards.rt.now() + cluster.members.config.timeout;
    let mut responses = Vec::new();
    for node in plan.iter().map(|part| part.node) {
        if node == cluster.members.config.me {
            responses.push((node, request_local_row(&mut core.shards, range, hash)));
        } else {
            let request = page_request(hash.shard(cluster.peers.shards(node)), range, 1);
            let response = cluster.peers.ask(node, Some(hash), &request);
            responses.push((node, Response::Peer { response, rt: core.shards.rt.clone(), deadline }));
        }
    }
    Ok(responses)
}

/// Advances the clocks of all cores past a version, and asks for the highest.
pub(super) fn request_clocks(core: &mut Core, past: Version) -> Response {
    let (ticket, reply) = core.shards.task_requests.begin();
    if let Err(failure) = core.shards.advance_all_clocks(past, ReplyTo::Task(ticket)) {
        core.shards.task_requests.finish(ticket, Reply::VersionBound(Err(failure)));
    }
    Response::Local(reply)
}
