//! Puts one question to the replicas of a key, and goes on when a majority has answered (`cluster::tally`).
//!
//! ```text
//!  before a write to a majority    Newest ──▶ the highest version ─▶ stamp above it ─▶ `write`
//!  in a round of `decide`          Promise ─▶ the newest row ─▶ the asker
//! ```
//!
//! The first is why a later write wins whatever the clocks say. It touches no disk, and leaves with whatever else the
//! turn has for that member. It goes to a bare majority, and to the others only if one of those fails or is slow. Nothing
//! has been written when either fails.

use super::write::Draft;
use super::{NOBODY, Router, Waiting};
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::record::OwnedEntry;
use crate::base::slices::Slice;
use crate::base::version::Version;
use crate::cluster::tally::{Tally, Voice};
use crate::cluster::{PeerState, REPLICAS_MAX, majority};
use crate::node::mailbox::Asker;
use crate::node::mesh::{Bound, Failure, Left, Reply};
use crate::node::peer::links::{Heard, What};
use crate::node::peer::peers::NotSent;
use crate::wire::message::{Message, Why};
use crate::wire::order::Order;

const _: () = assert!(REPLICAS_MAX <= u8::BITS as usize);

/// A question on its way.
pub(super) struct Canvass {
    votes: Votes,
    purpose: Purpose,
}

enum Purpose {
    Write(Draft),
    Round(Asker),
}

/// What the answers so far add up to.
#[derive(Default)]
struct Votes {
    tally: Tally,
    /// The places among the replicas of those that have been asked, a bit each.
    asked: u8,
    version: Version,
    row: Option<OwnedEntry>,
    /// Why a replica has refused, if that says more than that it is missing.
    refusal: Option<Failure>,
}

impl Votes {
    fn new(copies: u16) -> Votes {
        Votes {
            tally: Tally::new(copies),
            ..Votes::default()
        }
    }

    fn add(&mut self, reply: Reply) {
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
        self.tally.add(voice);
    }

    /// Who is outbid tries again at once: the others may be silent.
    fn are_in(&self) -> bool {
        self.tally.is_enough().is_some() || matches!(self.refusal, Some(Failure::Outbid(_)))
    }
}

impl Router {
    /// Learns what is in effect for the keys of a write, and then stamps and sends it.
    pub(super) fn canvass_for_write(&mut self, draft: Draft) {
        let (ticket, mut votes) = (self.waiting.reserve(), Votes::new(self.copies()));
        self.ask_newest((ticket, &mut votes), &draft, majority(self.copies()));

        self.await_votes(
            ticket,
            Canvass {
                votes,
                purpose: Purpose::Write(draft),
            },
        );
    }

    /// Has a majority promise a ballot. The asker gets the newest of their rows.
    pub(super) fn canvass_for_round(
        &mut self,
        asker: Asker,
        key: &[u8],
        (ballot, adds): (Version, bool),
    ) {
        let (ticket, mut votes) = (self.waiting.reserve(), Votes::new(self.copies()));
        self.ask_replicas(
            (ticket, &mut votes),
            KeyHash::of(key),
            Order::Promise { key, ballot, adds },
            self.copies(),
        );
        self.await_votes(
            ticket,
            Canvass {
                votes,
                purpose: Purpose::Round(asker),
            },
        );
    }

    /// Asks those that have been left out. The ticket must be that of a canvass.
    pub(super) fn widen_canvass(&mut self, ticket: u64) {
        let Some(Waiting::Canvass(mut canvass)) = self.waiting.lend(ticket) else {
            return;
        };
        if let Purpose::Write(draft) = &canvass.purpose {
            self.ask_newest((ticket, &mut canvass.votes), draft, self.copies());
        }
        let are_in = canvass.votes.are_in();
        self.waiting.give_back(ticket, Waiting::Canvass(canvass));
        if are_in {
            self.end_canvass(ticket);
        }
    }

    fn ask_newest(&mut self, canvass: (u64, &mut Votes), draft: &Draft, count: u16) {
        let keys = draft.rows.iter().map(|row| &row.key[..]).collect();
        let horizon = self.shards.horizon();
        self.ask_replicas(canvass, draft.hash, Order::Newest { horizon, keys }, count);
    }

    /// Sees to it that so many replicas are asked; all, if any of them disappoints or is not up.
    fn ask_replicas(
        &mut self,
        (ticket, votes): (u64, &mut Votes),
        hash: KeyHash,
        order: Order<'_>,
        count: u16,
    ) {
        let (message, me) = (Message::Order(order), self.me());
        let mut targets = [NOBODY; REPLICAS_MAX];
        let copies = self.targets(hash, &mut targets).len();
        let targets = &mut targets[..copies];
        // The same member for most keys, so that the questions of a turn leave together.
        targets.sort_unstable_by_key(|it| (Some(it.node) < me, it.node));
        let are_up = targets.iter().all(|it| it.state == PeerState::Up);
        for (at, target) in (0..).zip(targets) {
            if votes.asked >> at & 1 != 0 || at >= count && are_up && votes.tally.are_all_whole() {
                continue;
            }
            votes.asked |= 1 << at;
            let reply = match target.state {
                PeerState::Down => Some(Reply::Got(Err(Failure::Closed))),
                _ if self.is_me(target.node) => self.ask_self(ticket, &message),
                _ => self.ask_member(target.node, (ticket, hash), &message),
            };
            reply.into_iter().for_each(|reply| votes.add(reply));
        }
    }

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

    fn ask_member(
        &mut self,
        node: NodeId,
        (ticket, hash): (u64, KeyHash),
        message: &Message<'_>,
    ) -> Option<Reply> {
        if self.is_old(node) && matches!(message, Message::Order(Order::Newest { .. })) {
            // It cannot say. Until it is upgraded, writes are in the order of the clocks.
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

    /// Takes in the answer of one replica.
    pub(super) fn on_vote(&mut self, ticket: u64, reply: Reply) {
        if let Some(Waiting::Canvass(canvass)) = self.waiting.get_mut(ticket) {
            canvass.votes.add(reply);
            if canvass.votes.are_in() {
                self.end_canvass(ticket);
            } else if !canvass.votes.tally.are_all_whole() {
                self.widen_canvass(ticket);
            }
        }
    }

    /// Goes on with the answers that there are. The ticket must be that of a canvass.
    pub(super) fn end_canvass(&mut self, ticket: u64) {
        let Some(Waiting::Canvass(canvass)) = self.waiting.remove(ticket) else {
            return;
        };
        let Canvass { votes, purpose } = *canvass;
        let (alive, needed) = (votes.tally.whole(), majority(self.copies()));
        let failure = votes
            .refusal
            .unwrap_or(Failure::NotApplied { alive, needed });
        match (purpose, votes.tally.is_enough() == Some(true)) {
            (Purpose::Write(draft), true) => {
                let version = self.shards.stamp_above(votes.version);
                self.start_write(draft, version, self.me());
            }
            (Purpose::Write(draft), false) if votes.tally.any_is_partial() && self.is_early() => {
                self.again_soon(|router| router.canvass_for_write(draft));
            }
            (Purpose::Write(draft), false) => {
                self.reply(draft.client, Reply::Written(Err(failure)))
            }
            (Purpose::Round(asker), true) => self.reply(asker, Reply::Got(Ok(votes.row))),
            (Purpose::Round(asker), false) => self.reply(asker, Reply::Got(Err(failure))),
        }
    }
}

/// A member's answer, as this node's own shards would give it.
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
