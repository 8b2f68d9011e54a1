//! Quorum queries: sends one request to the replicas of a key, and continues when a majority has replied. [`Tally`]
//! counts the replies.
//!
//! There are two kinds:
//!
//! - Before a write to a majority, `Order::Newest` finds the newest version, and the write gets a higher one. A later
//!   write therefore wins regardless of the clocks. This query normally touches no disk, and is sent together with the
//!   loop iteration's other messages for that member. It goes to a bare majority, and to the other replicas only if one
//!   of those fails or is slow.
//! - In a Paxos round, `Order::Promise` is the prepare phase. It goes to all replicas, and yields the newest of their
//!   rows.
//!
//! If either query fails, no row has been written. Replies count only in the epoch in which they were requested.

use std::rc::Rc;

use super::write::Draft;
use super::{NOBODY, Router, Waiting};
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::slices::Slice;
use crate::base::version::Version;
use crate::cluster::layout::Layout;
use crate::cluster::quorum::{Need, Places};
use crate::cluster::tally::{Tally, Voice};
use crate::cluster::{PeerState, REPLICAS_MAX};
use crate::node::mailbox::Asker;
use crate::node::mesh::{Bound, Failure, Left, Reply};
use crate::node::peer::links::{Heard, What};
use crate::node::peer::peers::NotSent;
use crate::wire::message::{Message, Why};
use crate::wire::order::Order;

/// A quorum query in flight.
pub(super) struct Canvass {
    votes: Votes,
    purpose: Purpose,
}

/// What the result of a quorum query is used for.
enum Purpose {
    /// This write waits for its version.
    Write(Draft),
    /// The prepare phase of a Paxos round, whose result goes to this address.
    Round(Asker),
}

/// The combined replies to a quorum query so far.
struct Votes {
    /// The placement in effect when the query began.
    planned_by: Rc<Layout>,
    /// The replicas in the order in which they are queried, and their number.
    replicas: ([NodeId; REPLICAS_MAX], usize),
    tally: Tally,
    /// The replicas that have been queried, as a bit for each position.
    asked: Places,
    /// The highest version reported.
    version: Version,
    /// The newest row returned with a promise.
    row: Option<OwnedEntry>,
    /// A replica's reason for refusing, if it is more informative than "unavailable".
    refusal: Option<Failure>,
}

impl Votes {
    fn add(&mut self, node: NodeId, reply: Reply) {
        let Some(place) = self.replicas.0[..self.replicas.1]
            .iter()
            .position(|it| *it == node)
        else {
            return;
        };
        let voice = match reply {
            Reply::Bound(Ok(Bound { version, partial })) => {
                self.version = self.version.max(version);
                if partial {
                    Voice::Partial
                } else {
                    Voice::Whole
                }
            }
            Reply::Got(Ok(row)) => {
                let rows = self.row.take().into_iter().chain(row);
                self.row = rows.max_by(|a, b| a.as_entry().order(&b.as_entry()));
                Voice::Whole
            }
            Reply::Bound(Err(failure)) | Reply::Got(Err(failure)) => {
                if let Failure::Outbid(_) | Failure::Busy | Failure::Full(_) | Failure::Damaged(_) =
                    failure
                {
                    self.refusal = Some(failure);
                }
                Voice::Missing
            }
            _ => Voice::Missing,
        };
        self.tally.add(place, voice);
    }

    /// True if the result is known. A preempted proposer retries at once, because the other replicas may never reply.
    fn are_in(&self) -> bool {
        self.tally.is_enough().is_some() || matches!(self.refusal, Some(Failure::Outbid(_)))
    }
}

impl Router {
    /// The initial state of a query for this key, or `None` on a standalone node.
    fn votes(&self, hash: KeyHash) -> Option<Votes> {
        let (layout, me, mut targets) = (self.layout()?, self.me(), [NOBODY; REPLICAS_MAX]);
        let count = self.targets(hash, &mut targets).len();
        // This order picks the same member for most keys, so that the queries of one loop iteration are sent together.
        targets[..count].sort_unstable_by_key(|it| (Some(it.node) < me, it.node));
        let quorum = layout.quorum(
            Slice::of(hash.token()),
            &targets[..count],
            Need::majority(layout.copies()),
        );
        Some(Votes {
            planned_by: layout,
            replicas: (targets.map(|it| it.node), count),
            tally: Tally::new(quorum),
            asked: 0,
            version: Version::ZERO,
            row: None,
            refusal: None,
        })
    }

    /// Asks a majority for the newest version of a write's keys, then assigns a higher version and sends the write.
    pub(super) fn canvass_for_write(&mut self, draft: Draft) {
        let Some(mut votes) = self.votes(draft.hash) else {
            return self.reply(draft.client, Reply::Written(Err(Failure::Closed)));
        };
        let ticket = self.waiting.reserve();
        self.ask_newest((ticket, &mut votes), &draft, false);
        self.await_votes(
            ticket,
            Canvass {
                votes,
                purpose: Purpose::Write(draft),
            },
        );
    }

    /// Runs the Paxos prepare phase for `ballot`. The reply carries the newest row of the majority that promised.
    pub(super) fn canvass_for_round(
        &mut self,
        asker: Asker,
        key: &[u8],
        (ballot, adds): (Version, bool),
    ) {
        let hash = KeyHash::of(key);
        let Some(mut votes) = self.votes(hash) else {
            return self.reply(asker, Reply::Got(Err(Failure::Closed)));
        };
        let ticket = self.waiting.reserve();
        self.ask_replicas(
            (ticket, &mut votes),
            hash,
            Order::Promise { key, ballot, adds },
            true,
        );
        self.await_votes(
            ticket,
            Canvass {
                votes,
                purpose: Purpose::Round(asker),
            },
        );
    }

    /// Sends the query to the replicas that were left out. The ticket must belong to a quorum query.
    pub(super) fn widen_canvass(&mut self, ticket: u64) {
        let Some(Waiting::Canvass(mut canvass)) = self.waiting.lend(ticket) else {
            return;
        };
        if let Purpose::Write(draft) = &canvass.purpose {
            self.ask_newest((ticket, &mut canvass.votes), draft, true);
        }
        let are_in = canvass.votes.are_in();
        self.waiting.give_back(ticket, Waiting::Canvass(canvass));
        if are_in {
            self.end_canvass(ticket);
        }
    }

    fn ask_newest(&mut self, canvass: (u64, &mut Votes), draft: &Draft, all: bool) {
        let keys = draft.rows.iter().map(|row| &row.key[..]).collect();
        let horizon = self.shards.horizon();
        self.ask_replicas(canvass, draft.hash, Order::Newest { horizon, keys }, all);
    }

    /// Sends the query to replicas that have not had it yet. A majority is enough, unless `all` is set, a replica is
    /// not up, or a replica has failed or is bootstrapping.
    fn ask_replicas(
        &mut self,
        (ticket, votes): (u64, &mut Votes),
        hash: KeyHash,
        order: Order<'_>,
        all: bool,
    ) {
        let (message, (nodes, count)) = (Message::Order(order), votes.replicas);
        let peers = self.cluster.as_ref().map(|cluster| &cluster.members.peers);
        let mut states = [PeerState::Up; REPLICAS_MAX];
        for (state, node) in states.iter_mut().zip(&nodes[..count]) {
            *state = peers.map_or(PeerState::Down, |peers| peers.state(*node));
        }
        let all = all || states != [PeerState::Up; REPLICAS_MAX];
        for (at, node) in nodes.into_iter().enumerate().take(count) {
            let is_wanted =
                all || !votes.tally.are_all_whole() || votes.tally.wants(at, votes.asked);
            if votes.asked >> at & 1 != 0 || !is_wanted {
                continue;
            }
            votes.asked |= 1 << at;
            let reply = match states[at] {
                PeerState::Down => Some(Reply::Got(Err(Failure::Closed))),
                _ if self.is_me(node) => self.ask_self(ticket, &message),
                _ => self.ask_member(node, (ticket, hash), &message),
            };
            reply.into_iter().for_each(|reply| votes.add(node, reply));
        }
    }

    /// Queries the local replica. Returns the reply if it is known at once.
    fn ask_self(&mut self, ticket: u64, message: &Message<'_>) -> Option<Reply> {
        let (members, asker) = (&self.cluster.as_ref()?.members, Asker::Request(ticket));
        let is_partial = |key: &&[u8]| {
            members.is_partial(Slice::of(KeyHash::of(key).token()), members.config.me)
        };
        match message {
            Message::Order(Order::Newest { horizon, keys }) => {
                let partial = keys.iter().any(is_partial);
                self.shards
                    .newest(keys, *horizon, partial, asker)
                    .map(Reply::Bound)
            }
            Message::Order(Order::Promise { key, ballot, adds }) if !is_partial(key) => {
                let made = self
                    .shards
                    .promise(Box::from(*key), (*ballot, *adds), asker);
                made.err().map(|failure| Reply::Got(Err(failure)))
            }
            _ => Some(Reply::Got(Err(Failure::Closed))),
        }
    }

    /// Queries a peer. Returns the reply if it is known at once.
    fn ask_member(
        &mut self,
        node: NodeId,
        (ticket, hash): (u64, KeyHash),
        message: &Message<'_>,
    ) -> Option<Reply> {
        if self.is_old(node) && matches!(message, Message::Order(Order::Newest { .. })) {
            // A peer before 0.5.0 cannot answer this query. Until it is upgraded, writes are ordered by the clocks
            // alone.
            return Some(Reply::Bound(Ok(Bound::default())));
        }
        let failure = match self
            .send(node, Some(hash), (ticket, What::Canvass), message)
            .err()?
        {
            NotSent::Down => Failure::Closed,
            NotSent::Busy => Failure::Busy,
        };
        Some(Reply::Got(Err(failure)))
    }

    fn await_votes(&mut self, ticket: u64, canvass: Canvass) {
        let are_in = canvass.votes.are_in();
        self.waiting
            .give_back(ticket, Waiting::Canvass(Box::new(canvass)));
        match are_in {
            true => self.end_canvass(ticket),
            false => self.set_hedged_deadline(ticket),
        }
    }

    /// Handles the reply of one replica. `node` is `None` for the local replica.
    pub(super) fn on_vote(&mut self, ticket: u64, node: Option<NodeId>, reply: Reply) {
        if let Some(node) = node.or(self.me())
            && let Some(Waiting::Canvass(canvass)) = self.waiting.get_mut(ticket)
        {
            canvass.votes.add(node, reply);
            if canvass.votes.are_in() {
                self.end_canvass(ticket);
            } else if !canvass.votes.tally.are_all_whole() {
                self.widen_canvass(ticket);
            }
        }
    }

    fn write_anew(&mut self, draft: Draft) {
        self.write_for(
            draft.client,
            (draft.shard, draft.needed),
            draft.rows,
            draft.epoch,
        );
    }

    /// Finishes a quorum query with the replies received so far. The ticket must belong to a quorum query.
    pub(super) fn end_canvass(&mut self, ticket: u64) {
        let Some(Waiting::Canvass(canvass)) = self.waiting.remove(ticket) else {
            return;
        };
        let Canvass { votes, purpose } = *canvass;
        let (alive, needed) = votes.tally.whole();
        let failure = votes
            .refusal
            .unwrap_or(Failure::NotApplied { alive, needed });
        match (purpose, votes.tally.is_enough() == Some(true)) {
            (Purpose::Write(draft), true) if votes.planned_by.number != self.epoch() => {
                self.write_anew(draft)
            }
            (Purpose::Write(draft), true) => {
                let version = self.shards.stamp_above(votes.version);
                self.start_write(draft, version, self.me());
            }
            (Purpose::Write(draft), false) if votes.tally.any_is_partial() && self.is_early() => {
                self.again_soon(|router| router.write_anew(draft));
            }
            (Purpose::Write(draft), false) => {
                self.reply(draft.client, Reply::Written(Err(failure)))
            }
            (Purpose::Round(asker), true) => self.reply(asker, Reply::Got(Ok(votes.row))),
            (Purpose::Round(asker), false) => self.reply(asker, Reply::Got(Err(failure))),
        }
    }
}

/// Converts a peer's response into the reply that a local shard would give.
pub(super) fn reply_of(heard: Heard) -> Reply {
    Reply::Got(match heard {
        Heard::Bound { version, partial } => return Reply::Bound(Ok(Bound { version, partial })),
        Heard::Got(row) => Ok(row),
        Heard::Outbid(by) => Err(Failure::Outbid(by)),
        Heard::Refused(Why::Busy) => Err(Failure::Busy),
        Heard::Refused(Why::Full) => Err(Failure::Full(Left::Unknown)),
        _ => Err(Failure::Lost),
    })
}
