//! Serves `/top`: sums the samples of all cores and, on request, of all members.
//!
//! A request is sampled only by the core that has its connection, so the sum counts it once.

pub(in crate::node) mod sampler;
mod sketch;

use std::time::Duration;

use self::sampler::Sampler;
use super::node_status::{check_other_cores, other_cores};
use crate::base::member::NodeId;
use crate::base::slab::Slab;
use crate::base::time::Instant;
use crate::node::core::Core;
use crate::node::messages::address::{AdminTag, AdminTicket, ReplyTo, RequestTag};
use crate::node::messages::mesh::{CoreRequest, Reply};
use crate::node::messages::top::Top;
use crate::node::peer::link::state::PeerResponse;
use crate::node::shared::failure::Failure;
use crate::wire::protocol::Message;
use crate::wire::protocol::watch::WatchMessage;

/// How long a query waits for the other members.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// The most queries in progress on one core.
const QUERIES_MAX: usize = 64;

/// The samples of one core, and its queries that wait for others.
pub(crate) struct TopQueries {
    pub sampler: Sampler,
    pending: Slab<Query>,
}

struct Query {
    reply_to: ReplyTo,
    sum: Top,
    cores_left: usize,
    /// The members that have yet to respond, with their names.
    awaited: Vec<(NodeId, String)>,
}

impl TopQueries {
    pub(super) fn new(started: Instant) -> TopQueries {
        TopQueries { sampler: Sampler::new(started), pending: Slab::new() }
    }

    /// Starts a query of this node, or of all members. After `Ok`, its result is delivered as a reply.
    pub(crate) fn start(&mut self, core: &mut Core, reply_to: ReplyTo, of_cluster: bool) -> Result<(), Failure> {
        check_other_cores(&core.shards)?;
        if self.pending.len() >= QUERIES_MAX {
            return Err(Failure::Busy);
        }
        let ticket = self.pending.reserve();
        let sum = self.sampler.report(core.shards.rt.now());
        let mut query = Query { reply_to, sum, cores_left: 0, awaited: Vec::new() };
        for other in other_cores(&core.shards) {
            query.cores_left += 1;
            core.shards.send_request(other, AdminTicket::Top(ticket).into(), CoreRequest::Top);
        }
        if of_cluster && let Some(cluster) = &mut core.cluster {
            let peers = &mut cluster.peers;
            let message = Message::Watch(WatchMessage::TopRequest);
            for &node in std::rc::Rc::clone(&peers.member_table.others).iter() {
                let name = peers.member_table.name(node).to_owned();
                match peers.send(node, None, RequestTag::Admin(AdminTag::Top(ticket)), &message) {
                    Ok(()) => query.awaited.push((node, name)),
                    Err(_) => query.sum.missing.push(name),
                }
            }
            core.shards.wake_after(MEMBER_TIMEOUT, AdminTicket::Top(ticket).into());
        }
        self.pending.put_back(ticket, query);
        self.finish_if_complete(core, ticket);
        Ok(())
    }

    pub(crate) fn answer_core(&mut self, core: &mut Core, reply_to: ReplyTo) {
        let top = self.sampler.report(core.shards.rt.now());
        core.reply(reply_to, Reply::Top(Ok(Box::new(top))));
    }

    /// Handles the samples of another core, or the end of [`MEMBER_TIMEOUT`].
    pub(crate) fn on_reply(&mut self, core: &mut Core, ticket: u64, reply: Reply) {
        let Some(query) = self.pending.get_mut(ticket) else {
            return;
        };
        if let Reply::Top(Ok(top)) = reply {
            query.sum.add(*top);
            query.cores_left -= 1;
        } else {
            query.sum.missing.extend(query.awaited.drain(..).map(|(_, name)| name));
        }
        self.finish_if_complete(core, ticket);
    }

    /// Handles the response of a member. One that does not know the request refuses it.
    pub(crate) fn on_member_response(&mut self, core: &mut Core, ticket: u64, node: NodeId, response: &PeerResponse) {
        if let Some(query) = self.pending.get_mut(ticket)
            && let Some(at) = query.awaited.iter().position(|awaited| awaited.0 == node)
        {
            let (_, name) = query.awaited.swap_remove(at);
            if let PeerResponse::NodeStatus(json) = response
                && let Ok(top) = serde_json::from_slice(json)
            {
                query.sum.add(top);
            } else {
                query.sum.missing.push(name);
            }
            self.finish_if_complete(core, ticket);
        }
    }

    fn finish_if_complete(&mut self, core: &mut Core, ticket: u64) {
        let is_complete = |query: &Query| query.cores_left == 0 && query.awaited.is_empty();
        if self.pending.get(ticket).is_some_and(is_complete)
            && let Some(mut query) = self.pending.remove(ticket)
        {
            query.sum.missing.sort();
            query.sum.remove_insignificant();
            core.reply(query.reply_to, Reply::Top(Ok(Box::new(query.sum))));
        }
    }
}
