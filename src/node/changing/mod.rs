//! Changes the membership while the cluster serves. The protocol is explained in docs/internals/membership.md.
//!
//! On every node, core 0 leads all cores through these steps for each epoch:
//!
//! 1. Core 0 stores the epoch, and tells all cores to adopt it. Each core connects to the joining nodes, routes new
//!    requests by the new epoch, and announces an epoch watermark on its links once its older requests have ended.
//! 2. When all cores have done so, core 0 tells them to fence the older epochs, that is, to refuse their requests.
//! 3. When all cores have finished the requests that they had accepted before the fence, core 0 tells them to stream
//!    rows to their new replicas, or to clean up the slices that the node no longer replicates.
//!
//! The fence waits until all members with links to this node have announced the new epoch, so that no healthy member is
//! ever refused. A node that starts is fenced at once. Rows are streamed only after the fence, so every request that
//! this node accepts from then on also has a quorum in the new configuration.
//!
//! `changing::desk` holds the durable epoch state and the Paxos acceptor. `changing::steward` proposes and completes
//! changes, `changing::calls` sends membership RPCs, and `changing::handover` streams the rows. The rules are in
//! `cluster::epoch`, `cluster::change`, `cluster::vote`, `cluster::layout` and `cluster::quorum`, and `node::replica`
//! enforces the fence.

mod calls;
mod desk;
mod errand;
mod handover;
mod steward;

use std::rc::{Rc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use self::calls::Calls;
use self::desk::{Desk, Facts};
use self::errand::{Awaited, Errand};
use self::handover::Handover;
use super::counters::{Metric, Snapshot};
use super::healing::Healing;
use super::mailbox::{Asker, Mailbox};
use super::mesh::{Kind, Msg, Reply, tell_others};
use super::peer::epoch_file::Kept;
use super::peer::links::{Heard, What};
use super::peer::membership::Membership;
use super::peer::roster::Role;
use super::shards::{Fence, Shards};
use super::stage::{Stage, Word};
use crate::base::hash::KeyHash;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::slices::Slices;
use crate::base::slots::Slots;
use crate::base::time::Instant;
use crate::base::version::ORIGIN_CORE_BITS;
use crate::cluster::PeerState;
use crate::cluster::change::Order;
use crate::cluster::epoch::Epoch;
use crate::cluster::layout::Layout;

use crate::rt::net::{Net, Token};
use crate::wire::message::Message;

/// How often a core checks its progress while an epoch is new or a membership RPC is open. Otherwise it checks whenever
/// it sends pings.
const TICK: Duration = Duration::from_millis(20);
/// The longest time for which a core keeps routing by the previous epoch while it connects to the joining nodes.
const DIALLING_MAX: Duration = Duration::from_secs(1);

/// One core's state in membership changes.
pub(crate) struct Changing {
    /// The epoch fence: requests that were routed by an earlier epoch than this are refused.
    door: u64,
    /// The joining nodes that this core is still connecting to, and the deadline. Meanwhile requests are routed by the
    /// previous epoch.
    dialling: Option<(Vec<NodeId>, Instant)>,
    /// Earlier placements, with their epoch numbers, that requests in flight may still refer to.
    retired: Vec<(u64, Weak<Layout>)>,
    /// The requests that were in flight when the fence was raised. It is `None` once they have ended.
    fence: Option<Fence>,
    /// This core's progress in the latest epoch.
    stage: Stage,
    /// The progress that was last reported to core 0.
    told: Option<Stage>,
    /// When [`Changing::look`] must run next, or `None` if it need not run before the next ping.
    due: Option<Instant>,
    /// The slices whose rows are to be removed. The cleanup begins as soon as no shard of this core is closed.
    unclean: Option<Box<Slices>>,
    /// The streaming of this core's shards in the current epoch, if it has rows to send.
    handover: Option<Rc<Handover>>,
    /// The streamed pages that await their responses, indexed by ticket.
    pages: Slots<Rc<Awaited<Heard>>>,
    /// The requests of background tasks to the event loop.
    errands: Rc<Mailbox<Errand>>,
    /// The open membership RPCs.
    calls: Calls,
    /// The node's epoch state. Only core 0 has it.
    desk: Option<Rc<Desk>>,
}

/// The parts of a core that the event loop lends to this module for one call.
pub(crate) struct Parts<'a> {
    pub net: &'a mut Net,
    pub shards: &'a mut Shards,
    pub members: &'a mut Membership,
    pub healing: &'a mut Healing,
}

impl Changing {
    pub(crate) fn new() -> Changing {
        Changing {
            door: 0,
            dialling: None,
            retired: Vec::new(),
            fence: None,
            stage: Stage::default(),
            told: None,
            due: Some(Instant(0)),
            unclean: None,
            handover: None,
            pages: Slots::new(),
            errands: Rc::default(),
            calls: Calls::default(),
            desk: None,
        }
    }

    /// Initialises the state from the content of `EPOCH` at startup. The stored epoch is fenced at once.
    pub(crate) fn begin(&mut self, shards: &mut Shards, members: &Membership, kept: Kept) {
        self.door = kept.number();
        self.stage.drained = self.door;
        stamp_as_seated(shards, members);
        if shards.rt.core() == 0 {
            self.desk = Some(Desk::new(shards, members, kept, &self.errands));
        }
    }

    /// Writes `EPOCH` if this start has changed its content, which records whether the start had `-reform`. It must
    /// finish before any request is served.
    pub(crate) async fn record_start(&self) -> Result<(), String> {
        match &self.desk {
            Some(desk) => desk.record_start().await,
            None => Ok(()),
        }
    }

    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.due
    }

    /// Is ready when a background task has a request for the event loop.
    pub(crate) fn poll_any(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.errands.poll_any(cx)
    }

    /// Executes the queued requests of background tasks. Returns true if there were any.
    #[inline]
    pub(crate) fn run_errands(&mut self, parts: &mut Parts<'_>) -> bool {
        let count = self.errands.len();
        for _ in 0..count {
            match self.errands.pop() {
                Some(Errand::Call(call)) => {
                    self.calls.begin(parts.net, &parts.members.peers, call);
                    self.due = self.due.or(Some(parts.shards.rt.now() + TICK));
                }
                Some(Errand::Tell(word)) => self.tell_all(parts, &word),
                Some(Errand::Store(at, store)) => {
                    let is_whole = parts.members.peers.catch_up.lacking().is_none();
                    store.set(parts.shards.store_at(at).filter(|_| is_whole).cloned());
                }
                Some(Errand::Rows(node, rows, heard)) => {
                    let (ticket, hash) = (
                        self.pages.insert(heard),
                        rows.get(0).map(|row| KeyHash::of(row.key)),
                    );
                    let message = Message::Write {
                        rows: rows.iter().collect(),
                    };
                    if parts
                        .members
                        .peers
                        .send(node, hash, (ticket, What::Handover), &message)
                        .is_err()
                    {
                        self.on_heard(ticket, Heard::Lost);
                    }
                }
                Some(Errand::Look) | None => self.due = Some(Instant(0)),
            }
        }
        count > 0
    }

    /// Passes the response for a streamed page to the task that waits for it.
    pub(crate) fn on_heard(&mut self, ticket: u64, heard: Heard) {
        if let Some(awaited) = self.pages.remove(ticket) {
            awaited.set(heard);
        }
    }

    /// Handles readiness of a socket if it belongs to a membership RPC. Returns false if it does not.
    pub(crate) fn on_ready(
        &mut self,
        net: &mut Net,
        members: &Membership,
        token: Token,
        buffer: &mut [u8],
    ) -> bool {
        self.calls.on_ready(net, &members.peers, token, buffer)
    }

    /// Sends a message from core 0 to all cores, including itself.
    fn tell_all(&mut self, parts: &mut Parts<'_>, word: &Word) {
        let shards = &mut *parts.shards;
        tell_others(&shards.rt, &mut shards.port, || {
            Kind::Changing(Box::new(word.clone()))
        });
        self.on_word(parts, 0, word.clone());
    }

    /// Sends a message to the epoch state on core 0.
    fn tell_desk(&mut self, parts: &mut Parts<'_>, word: Word) {
        match self.desk {
            Some(_) => self.on_word(parts, 0, word),
            None => parts
                .shards
                .port
                .send(0, Msg(Kind::Changing(Box::new(word)))),
        }
    }

    /// Handles an epoch message from core `from`, which may be this core.
    pub(crate) fn on_word(&mut self, parts: &mut Parts<'_>, from: usize, word: Word) {
        match (word, &self.desk) {
            (Word::Stage(stage), Some(desk)) => return desk.note(from, stage),
            (Word::Call(name), Some(desk)) => return desk.compare_with(name),
            (Word::Stage(_) | Word::Call(_), None) => return,
            (Word::Adopt(epoch, is_stale), _) => self.adopt(parts, Rc::new(epoch), is_stale),
            (Word::Close(number), _) => {
                self.door = self.door.max(number);
                self.fence = Some(parts.shards.fence(self.fence.take()));
            }
            (
                Word::Go {
                    number,
                    handed,
                    unclean,
                },
                _,
            ) if number == parts.members.peers.roster.epoch.number => {
                self.stage.going = Some(number);
                self.unclean = Some(unclean).filter(|it| !it.is_empty());
                self.handover =
                    Handover::start(parts.shards, parts.members, &handed, &self.errands);
            }
            (Word::Go { .. }, _) => {}
        }
        self.due = Some(Instant(0));
    }

    /// Adopts a new epoch on this core: updates the links and the hint targets, stops the streaming of the previous
    /// epoch, and begins to connect to the joining nodes.
    fn adopt(&mut self, parts: &mut Parts<'_>, epoch: Rc<Epoch>, is_stale: bool) {
        let peers = &mut parts.members.peers;
        let (role, was_member) = (
            peers.role_in(&epoch, is_stale),
            peers.roster.role == Role::Member,
        );
        let comers = peers.adopt(parts.net, &epoch, role);
        if let Some(seat) = peers.roster.own_seat().filter(|_| !was_member) {
            // This node has just become a member. If it replaces a lost member, or has joined in an earlier epoch,
            // requests of older epochs may be meant for another disk with the same name, so they are fenced at once.
            let is_heir = epoch.lost.contains(&seat.name) || seat.since < epoch.number;
            self.door = epoch.number - u64::from(!is_heir);
        }
        parts.healing.enlist(parts.shards, parts.members);

        if let Some(handover) = self.handover.take() {
            handover.end();
        }
        self.dialling = Some((comers, parts.shards.rt.now() + DIALLING_MAX));
    }

    /// Advances this core through the steps of the latest epoch as far as possible, and reports its progress to core 0.
    /// `heard` is the oldest epoch watermark on the inbound links. `ahead` names the members that know a later epoch.
    /// Returns true if requests are routed by another placement from now on.
    pub(crate) fn look(&mut self, parts: &mut Parts<'_>, heard: u64, ahead: Vec<String>) -> bool {
        let now = parts.shards.rt.now();
        let is_switched = self.switch(parts, now);
        let (members, shards) = (&mut *parts.members, &*parts.shards);
        self.retired.retain(|(_, layout)| layout.strong_count() > 0);
        let planned = self
            .retired
            .first()
            .map_or(members.layout.number, |(number, _)| *number);
        if planned != members.peers.oldest {
            members.peers.mark(planned);
        }
        let number = members.peers.roster.epoch.number;
        let mut stage = Stage {
            planned,
            heard: heard.min(number),
            ..self.stage.clone()
        };
        if self.fence.take_if(|fence| shards.is_past(fence)).is_some() {
            stage.drained = self.door;
            if self.door == number {
                members.peers.part_with_former(parts.net);
            }
        }
        stage.handed = self
            .handover
            .as_ref()
            .map(|it| it.progress())
            .unwrap_or_default();
        if let Some(unclean) = self.unclean.take_if(|_| shards.closed().next().is_none()) {
            shards.shared.give_up(&unclean);
        }
        (stage.data_bytes, stage.unclean_bytes) = shards.data_bytes();
        stage.unclean_bytes += u64::from(self.unclean.is_some());
        self.calls.look(parts.net, &members.peers);
        let mut curious = std::mem::take(&mut members.peers.curious);
        curious.extend(ahead);
        let is_settled = stage.going == Some(number) && self.calls.is_idle();
        if let Some(desk) = &self.desk {
            desk.look(facts(members));
        }
        self.stage = stage.clone();
        if self.told.as_ref() != Some(&stage) {
            self.told = Some(stage.clone());
            self.tell_desk(parts, Word::Stage(stage));
        }
        curious
            .into_iter()
            .for_each(|name| self.tell_desk(parts, Word::Call(name)));
        self.due = (!is_settled).then_some(now + TICK);
        is_switched
    }

    /// Switches routing to the latest epoch once the joining nodes are connected or the deadline has passed. Returns
    /// true if it has switched.
    fn switch(&mut self, parts: &mut Parts<'_>, now: Instant) -> bool {
        let members = &mut *parts.members;
        let is_over = |(comers, until): &mut (Vec<NodeId>, Instant)| {
            *until <= now || comers.iter().all(|node| members.peers.is_found(*node))
        };
        if self.dialling.take_if(is_over).is_none() {
            return false;
        }
        self.retired
            .push((members.layout.number, Rc::downgrade(&members.layout)));
        members.plan_anew();
        stamp_as_seated(parts.shards, members);
        parts.healing.regroup(members);
        true
    }

    /// Returns the oldest epoch whose requests this core serves.
    #[inline]
    pub(crate) fn lowest_epoch(&self) -> u64 {
        if planted::is(Bug::DoorOpen) {
            0
        } else {
            self.door
        }
    }

    /// On core 0, answers a membership RPC from another node.
    pub(crate) fn answer(&self, shards: &Shards, asker: Asker, question: Box<[u8]>) {
        if let Some(desk) = self.desk.clone() {
            shards.reply_later(
                asker,
                async move { Reply::Report(desk.answer(&question).await) },
            );
        }
    }

    /// On core 0, executes an operator's request for a membership change. `None` cancels the change that is in
    /// progress.
    pub(crate) fn order(&self, shards: &Shards, asker: Asker, order: Option<Order>) {
        if let Some(desk) = self.desk.clone() {
            shards.reply_later(asker, async move {
                Reply::Changed(Box::new(match order {
                    Some(order) => desk.carry_out(order).await,
                    None => desk.cancel().await,
                }))
            });
        }
    }

    /// Adds the gauges of membership changes to `snapshot`. Core 0 also adds those of the whole node.
    pub(crate) fn add_to(&self, snapshot: &mut Snapshot) {
        snapshot.add(Metric::CleaningBytes, self.stage.unclean_bytes);
        if let Some(desk) = &self.desk {
            desk.add_to(snapshot);
        }
    }
}

/// Makes this core's clock assign versions with the member number that this node has in the current epoch.
fn stamp_as_seated(shards: &mut Shards, members: &Membership) {
    if let Some(seat) = members.peers.roster.own_seat() {
        let core = shards.rt.core() as u32;
        shards
            .clock
            .set_origin(u32::from(seat.number) << ORIGIN_CORE_BITS | core);
    }
}

/// Collects what the epoch state and its tasks need to know about the other members.
fn facts(members: &Membership) -> Facts {
    let peers = &members.peers;
    let named = |which: &dyn Fn(NodeId) -> bool| {
        peers
            .roster
            .others
            .iter()
            .filter(|node| which(**node))
            .map(|node| peers.roster.name(*node).to_owned())
            .collect()
    };
    Facts {
        met: peers.known.clone(),
        up: named(&|node| peers.state(node) != PeerState::Down),
        current: named(&|node| peers.knows_epochs(node)),
        is_partial: members.is_filling(),
        doubt: members.may_serve(false).err().map(|not| not.why),
        is_confirmed: peers.is_confirmed,
        is_outrun: peers.is_old_copy(),
    }
}
