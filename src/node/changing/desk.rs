//! The epoch state of a node, which core 0 keeps. It stores the epoch, acts as the Paxos acceptor for the next one,
//! answers membership RPCs, and leads the other cores through the steps of each epoch.
//!
//! A change of this state is durable before it is revealed to another node or another core ([`Desk::change`]).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::errand::Errand;
use crate::base::limits::MEMBERS_MAX;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::cluster::epoch::{Epoch, Seat, spelt};
use crate::cluster::layout::Layout;
use crate::cluster::report::{Question, Report, Wish};
use crate::cluster::vote::Acceptor;
use crate::node::backups::LABEL;
use crate::node::counters::{Metric, Snapshot};
use crate::node::journal::Logger;
use crate::node::mailbox::Mailbox;
use crate::node::peer::config::ClusterConfig;
use crate::node::peer::epoch_file::{FILE, Kept};
use crate::node::peer::known::Known;
use crate::node::peer::membership::Membership;
use crate::node::peer::roster::Role;
use crate::node::shards::Shards;
use crate::node::stage::{Progress, Stage, Word};
use crate::rt::Rt;

/// How long, in addition to `NETWORK_TIMEOUT`, requests of the old epoch are accepted from peers that have not yet
/// announced the new one.
const MARKS_PATIENCE: Duration = Duration::from_secs(8);
/// The minimum delay before a node that has just joined raises its fence, because the members have no links to it yet.
const LINKS_PATIENCE: Duration = Duration::from_millis(500);
/// How often the progress of streaming is written to disk.
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// The pause between two attempts to write `EPOCH` again after a write has failed.
const RESTORE_AFTER: Duration = Duration::from_secs(1);
/// How often a task checks for what it waits for, such as the end of the previous write of `EPOCH`.
const POLL: Duration = Duration::from_millis(1);

/// The node's epoch and votes, and the progress of its cores. It is shared by the event loop and the background tasks
/// of core 0.
pub(super) struct Desk {
    pub rt: Rt,
    pub config: Rc<ClusterConfig>,
    pub logger: Logger,
    pub errands: Rc<Mailbox<Errand>>,
    dir: PathBuf,
    /// The identity of this node's data directory.
    node: u128,
    /// The number of shards of the node.
    shards: u16,
    /// The content of `EPOCH`, as it is on disk.
    pub kept: RefCell<Kept>,
    /// The lock that serialises the writes of `EPOCH`.
    is_writing: Cell<bool>,
    /// True if the last write has failed, although it may have reached the disk. The file must then be written again.
    /// Otherwise the next start, however much later, could complete a vote that everybody has considered failed.
    is_unsure: Cell<bool>,
    pub facts: RefCell<Facts>,
    lead: RefCell<Lead>,
    /// The names of the running background tasks, so that none is started twice.
    chores: RefCell<BTreeSet<String>>,
}

/// What the event loop last knew about the other members and this node's ability to serve.
#[derive(Default)]
pub(super) struct Facts {
    /// The data directory identities of the members that this node has met.
    pub met: Known,
    /// The names of the other members that are not down.
    pub up: Vec<String>,
    /// The names of the other members whose protocol version supports epochs.
    pub current: Vec<String>,
    /// True if the local replica is bootstrapping or, in epoch 0, this node still has dirty slices to send.
    pub is_partial: bool,
    /// The reason why this node serves no clients, or `None` if it serves.
    pub doubt: Option<String>,
    /// True once a majority has been seen with this node's member list.
    pub is_confirmed: bool,
    /// True if a handshake has shown that this node's data directory was rolled back.
    pub is_outrun: bool,
}

/// The progress of all cores in the latest epoch.
#[derive(Default)]
struct Lead {
    /// The last report of each core, or `None` if the core has not reported yet.
    stages: Vec<Option<Stage>>,
    /// The earliest time at which the fence is raised, and the time after which it no longer waits for the watermarks
    /// of peers.
    closes: (Instant, Instant),
    /// True once the cores have been told to fence the older epochs.
    is_closed: bool,
    /// True once the cores have been told to begin streaming and cleanup.
    is_going: bool,
    /// The number of slices that this node replicates, and the number that it streams, counted once for each receiver.
    /// Both are 0 in a stable epoch.
    share: (usize, usize),
}

impl Desk {
    pub(super) fn new(
        shards: &Shards,
        members: &Membership,
        kept: Kept,
        errands: &Rc<Mailbox<Errand>>,
    ) -> Rc<Desk> {
        let lead = Lead {
            stages: vec![None; shards.owners.cores()],
            is_closed: true,
            share: share(&members.layout, Some(members.config.me)),
            ..Lead::default()
        };
        Rc::new(Desk {
            rt: shards.rt.clone(),
            config: Rc::clone(&members.config),
            logger: shards.logger.clone(),
            errands: Rc::clone(errands),
            dir: members.dir.clone(),
            node: members.peers.node(),
            shards: shards.owners.shards(),
            kept: RefCell::new(kept),
            is_writing: Cell::new(false),
            is_unsure: Cell::new(false),
            facts: RefCell::default(),
            lead: RefCell::new(lead),
            chores: RefCell::default(),
        })
    }

    /// Writes `EPOCH` at startup, unless the file already has the current content.
    pub(super) async fn record_start(&self) -> Result<(), String> {
        let kept = self.kept.borrow().clone();
        if Kept::open(&self.rt, &self.dir)
            .await
            .is_ok_and(|stored| stored == kept)
        {
            return Ok(());
        }
        self.write(&kept).await
    }

    async fn write(&self, kept: &Kept) -> Result<(), String> {
        let written = kept.write(&self.rt, &self.dir).await;
        self.is_unsure.set(written.is_err());
        written.map_err(|error| {
            let why = format!(
                "{} cannot be written: {error}",
                self.dir.join(FILE).display()
            );
            self.logger.warn_once_a_minute(FILE, &why);
            why
        })
    }

    /// Modifies the content of `EPOCH` with the given function. Modifications run one at a time. A modification takes
    /// effect, and this function returns, only when it is durable. If the epoch has changed, the cores are told to
    /// adopt it.
    async fn change<R>(&self, change: impl FnOnce(&mut Kept) -> R) -> Result<R, String> {
        while self.is_writing.replace(true) {
            self.rt.sleep(POLL).await;
        }
        let mut kept = self.kept.borrow().clone();
        let result = change(&mut kept);
        let is_same = kept == *self.kept.borrow() && !self.is_unsure.get();
        let written = match is_same {
            true => Ok(()),
            false => self.write(&kept).await,
        };
        self.is_writing.set(false);
        written?;
        let before = self.kept.replace(kept);
        if before.epoch != self.kept.borrow().epoch {
            self.proclaim(&before);
        }
        Ok(result)
    }

    /// Returns the current epoch. Epoch 0 is built from the settings and the known identities.
    pub(super) fn epoch(&self) -> Epoch {
        self.epoch_of(&self.kept.borrow())
    }

    fn epoch_of(&self, kept: &Kept) -> Epoch {
        let node = |name: &str| match name == self.config.own_name() {
            true => Some(self.node),
            false => self.facts.borrow().met.node(name),
        };
        kept.epoch
            .clone()
            .unwrap_or_else(|| self.config.first_epoch(kept.salt, node))
    }

    fn role_of(&self, kept: &Kept) -> Role {
        let is_stale = kept.is_stale || self.facts.borrow().is_outrun;
        Role::of(&self.config, &self.epoch_of(kept), self.node, is_stale)
    }

    pub(super) fn role(&self) -> Role {
        self.role_of(&self.kept.borrow())
    }

    /// True if this node belongs to no working cluster: it is not a member, or no majority has been seen with its
    /// member list.
    fn is_free(&self) -> bool {
        self.role() != Role::Member || !self.facts.borrow().is_confirmed
    }

    /// True if this node runs on a restored backup, has met no member, and `epoch` lists its name with another data
    /// directory. A restore yields a new cluster id, so the node must adopt the id of the running cluster before it can
    /// replace the member.
    async fn is_lone_backup(&self, epoch: &Epoch) -> bool {
        let seat = epoch.seat(self.config.own_name());
        let is_alone = self.facts.borrow().met == Known::default();
        is_alone
            && epoch.number > 0
            && epoch.era != self.epoch().era
            && seat.is_some_and(|seat| !seat.is_of(&spelt(self.node)))
            && self.rt.read_whole(&self.dir.join(LABEL)).await.is_ok()
    }

    /// Adopts `epoch` in three cases: it is a later epoch of this node's cluster; this node is a restored backup (see
    /// [`Desk::is_lone_backup`]); or the epoch adds this node, which is empty and belongs to no working cluster.
    pub(super) async fn learn(&self, epoch: &Epoch) -> Result<(), String> {
        let is_lone_backup = self.is_lone_backup(epoch).await;
        let is_news = |kept: &Kept| {
            let own = self.epoch_of(kept);
            let is_seated = epoch
                .seat(self.config.own_name())
                .is_some_and(|seat| seat.node == spelt(self.node));
            match own.era == epoch.era && self.role_of(kept) != Role::Waiting {
                true => epoch.number > own.number,
                false if is_lone_backup && own.number == 0 => true,
                false => {
                    epoch.number > 0
                        && is_seated
                        && self.is_free()
                        && self.sum(|it| it.data_bytes) == 0
                }
            }
        };
        if !is_news(&self.kept.borrow()) {
            return Ok(());
        }
        Layout::of(epoch)?;
        self.change(|kept| {
            if is_news(kept) {
                self.enter(kept, epoch);
            }
        })
        .await
    }

    /// Updates the file content for a new epoch: detects a rollback, computes the slices to clean up, records former
    /// members, and resets the vote and the streaming progress.
    fn enter(&self, kept: &mut Kept, epoch: &Epoch) {
        let (before, me) = (self.epoch_of(kept), self.config.own_name());
        let was_member = self.role_of(kept) == Role::Member && before.era == epoch.era;
        let own = epoch.seat(me).filter(|seat| seat.is_of(&spelt(self.node)));
        // The directory is rolled back if the member is known to have stored a later epoch than the directory has. A
        // joining node passes this check, because it is not known to have stored any earlier epoch.
        kept.is_stale |= own.is_some_and(|seat| seat.had > before.number);
        let slices = |epoch: &Epoch| {
            let (layout, node) = placed(epoch, me)?;
            Some(layout.kept(node?))
        };
        // After a skipped epoch, or after epoch 0 with its changes of the settings, it is unknown which slices this
        // node has held. All slices are then candidates for cleanup.
        let is_next = before.number > 0 && before.number + 1 == epoch.number;
        kept.unclean.union(&match slices(&before) {
            _ if !was_member => Slices::NONE,
            Some(slices) if is_next => slices,
            _ => Slices::ALL,
        });
        // A removed node cleans up nothing, because its rows may be all that is left of some write.
        kept.unclean.subtract(
            &slices(epoch)
                .filter(|_| own.is_some())
                .unwrap_or(Slices::ALL),
        );
        kept.former.extend(
            before
                .members()
                .map(|seat| seat.name.clone())
                .filter(|_| was_member),
        );
        kept.former.retain(|name| epoch.seat(name).is_none());
        kept.former
            .drain(..kept.former.len().saturating_sub(MEMBERS_MAX));
        (kept.epoch, kept.vote) = (Some(epoch.clone()), Default::default());
        kept.handed.clear();
    }

    /// Logs a new epoch, sets the deadlines for its fence, and tells all cores to adopt it. `before` is the previous
    /// content of the file.
    fn proclaim(&self, before: &Kept) {
        let (epoch, now) = (self.epoch(), self.rt.now());
        let state = if epoch.next.is_some() {
            "moving"
        } else {
            "calm"
        };
        self.logger
            .info(&format!("epoch {}: {state}: {}", epoch.number, epoch.what));
        let first = if self.role_of(before) == Role::Member {
            now
        } else {
            now + LINKS_PATIENCE
        };
        let mut lead = self.lead.borrow_mut();
        lead.closes = (first, now + MARKS_PATIENCE + self.config.timeout);
        (lead.is_closed, lead.is_going) = (false, false);
        let own = placed(&epoch, self.config.own_name()).filter(|_| self.role() == Role::Member);
        lead.share = own.map_or((0, 0), |(layout, me)| share(&layout, me));
        self.errands.push(Errand::Tell(Word::Adopt(
            epoch,
            self.kept.borrow().is_stale,
        )));
    }

    /// Answers a membership RPC, with the request and the response as JSON. Returns `None` if the request is invalid or
    /// `EPOCH` cannot be written.
    pub(super) async fn answer(self: &Rc<Self>, question: &[u8]) -> Option<Vec<u8>> {
        let report = self
            .hear(serde_json::from_slice(question).ok()?)
            .await
            .ok()?;
        serde_json::to_vec(&report).ok()
    }

    /// Executes a membership RPC from another node or from this one. It first adopts the sender's epoch if that is
    /// news, then performs the operation, and returns this node's report.
    pub(super) async fn hear(
        self: &Rc<Self>,
        Question { epoch, wish }: Question,
    ) -> Result<Report, String> {
        while self.lead.borrow().stages.contains(&None) {
            self.rt.sleep(POLL).await;
        }
        self.learn(&epoch).await?;
        let vote = match wish {
            Wish::Report => None,
            Wish::Join(name) => {
                self.take_in(name);
                None
            }
            Wish::Vote(ballot, value) => {
                let vote = |kept: &mut Kept| {
                    let own = self.epoch_of(kept);
                    let is_voter = own.voters().any(|seat| seat.name == self.config.own_name());
                    if (own.era, own.number) != (epoch.era, epoch.number)
                        || !is_voter
                        || self.role_of(kept) != Role::Member
                    {
                        return None;
                    }
                    // In epoch 0, the proposer knows only the identities that it has met itself. Do not vote if they
                    // contradict those that this node knows.
                    let is_known = |seat: &Seat| {
                        seat.node.is_empty()
                            || own.seat(&seat.name).is_some_and(|it| it.is_of(&seat.node))
                    };
                    if own.number == 0 && !epoch.voters().all(is_known) {
                        return None;
                    }
                    if kept.vote.0 != own.era {
                        kept.vote = (own.era, Acceptor::default());
                    }
                    kept.vote.1.hear(ballot, value.map(|value| *value));
                    Some(kept.vote.1.clone())
                };
                self.change(vote).await?
            }
        };
        Ok(Report {
            vote,
            ..self.report(&epoch)
        })
    }

    /// Builds this node's report. It includes this node's epoch if that is later than `theirs`.
    fn report(&self, theirs: &Epoch) -> Report {
        let (own, config) = (self.epoch(), &self.config);
        Report {
            node: spelt(self.node),
            era: own.era,
            number: own.number,
            is_member: self.role() == Role::Member,
            is_free: self.is_free(),
            is_partial: self.facts.borrow().is_partial,
            has_handed_over: self.has_handed_over(),
            unclean: self.kept.borrow().unclean.clone(),
            data_bytes: self.sum(|stage| stage.data_bytes),
            free_bytes: self.rt.space(&self.dir).map(|space| space.free_bytes),
            quorums: (config.write_quorum, config.read_quorum),
            zone: config.topology.members()[config.me.index()].zone.clone(),
            vote: None,
            later: (own.number > theirs.number).then_some(own),
        }
    }

    /// Sums a value over the cores that have reported.
    fn sum(&self, of: impl Fn(&Stage) -> u64) -> u64 {
        self.lead.borrow().stages.iter().flatten().map(of).sum()
    }

    /// True if every core has reported, and all reports satisfy the predicate.
    fn all_are(&self, so: impl Fn(&Stage) -> bool) -> bool {
        self.lead
            .borrow()
            .stages
            .iter()
            .all(|stage| stage.as_ref().is_some_and(&so))
    }

    /// Returns the streaming progress of each shard: as its core has reported it in this epoch, or else as it is
    /// stored.
    fn handed(&self) -> BTreeMap<u16, Progress> {
        let (kept, lead) = (self.kept.borrow(), self.lead.borrow());
        let stages = lead
            .stages
            .iter()
            .flatten()
            .filter(|stage| stage.going == Some(kept.number()));
        let mut handed = kept.handed.clone();
        handed.extend(stages.flat_map(|stage| stage.handed.clone()));
        handed
    }

    /// True if this node has nothing to stream in this epoch, or all its shards have finished.
    fn has_handed_over(&self) -> bool {
        let done = self.handed().values().filter(|shard| shard.is_done).count();
        self.lead.borrow().share.1 == 0 || done == usize::from(self.shards)
    }

    /// Records the progress that a core has reported.
    pub(super) fn note(self: &Rc<Self>, core: usize, stage: Stage) {
        self.lead.borrow_mut().stages[core] = Some(stage);
        self.lead_on();
    }

    /// Does the periodic work of core 0: advances the epoch's steps, starts the tasks that are due, and retries a
    /// failed write. It is called at least twice a second.
    pub(super) fn look(self: &Rc<Self>, facts: Facts) {
        self.facts.replace(facts);
        self.lead_on();
        self.tend();
        if self.is_unsure.get() {
            self.chore("restore".to_owned(), RESTORE_AFTER, async |desk| {
                // A failure has been logged, and the write is retried later.
                desk.change(|_| ()).await.ok();
            });
        }
    }

    /// Takes the next step when all cores are ready for it: first the fence, then streaming and cleanup. It also
    /// persists the end of the cleanup and the progress of streaming.
    fn lead_on(self: &Rc<Self>) {
        let (number, now) = (self.kept.borrow().number(), self.rt.now());
        let Lead {
            closes: (first, last),
            is_closed,
            is_going,
            ..
        } = *self.lead.borrow();
        let may_close =
            |stage: &Stage| stage.planned >= number && (stage.heard >= number || now >= last);
        if !is_closed && now >= first && self.all_are(may_close) {
            self.lead.borrow_mut().is_closed = true;
            self.errands.push(Errand::Tell(Word::Close(number)));
        }
        let is_moving = self
            .kept
            .borrow()
            .epoch
            .as_ref()
            .is_some_and(|epoch| epoch.next.is_some());
        let is_hasty = planted::is(if is_moving {
            Bug::PassBeforeDoor
        } else {
            Bug::EmptyAnswers
        });
        if !is_going
            && self.all_are(|stage| stage.drained >= number || is_hasty && stage.planned >= number)
        {
            self.lead.borrow_mut().is_going = true;
            let Kept {
                handed, unclean, ..
            } = self.kept.borrow().clone();
            self.errands.push(Errand::Tell(Word::Go {
                number,
                handed,
                unclean: Box::new(unclean),
            }));
        }
        let is_clean =
            self.all_are(|stage| stage.going == Some(number) && stage.unclean_bytes == 0);
        if is_clean && !self.kept.borrow().unclean.is_empty() {
            self.chore("clean".to_owned(), POLL, async move |desk| {
                let forget = |kept: &mut Kept| {
                    kept.unclean.subtract(if kept.number() == number {
                        &Slices::ALL
                    } else {
                        &Slices::NONE
                    })
                };
                if desk.change(forget).await.is_err() {
                    desk.rt.sleep(SAVE_EVERY).await;
                }
            });
        }
        if self.handed() != self.kept.borrow().handed {
            self.chore("save".to_owned(), SAVE_EVERY, async |desk| {
                // A failure has been logged, and only means that some rows are sent again after a restart.
                desk.change(|kept| kept.handed = desk.handed()).await.ok();
            });
        }
    }

    /// Runs `work` as a background task, unless a task with this name is running, one has ended less than `rest` ago,
    /// or the node is stopping.
    pub(super) fn chore(
        self: &Rc<Self>,
        name: String,
        rest: Duration,
        work: impl AsyncFnOnce(&Rc<Desk>) + 'static,
    ) {
        if self.rt.stop().is_raised() || !self.chores.borrow_mut().insert(name.clone()) {
            return;
        }
        let desk = Rc::clone(self);
        self.rt.spawn(async move {
            work(&desk).await;
            desk.rt.sleep(rest).await;
            desk.chores.borrow_mut().remove(&name);
        });
    }

    /// Adds the node's epoch, streaming and cleanup gauges to `snapshot`.
    pub(super) fn add_to(&self, snapshot: &mut Snapshot) {
        let moved: u64 = self.handed().values().map(|shard| shard.bytes).sum();
        let (kept, sent) = self.lead.borrow().share;
        let expected = self.sum(|stage| stage.data_bytes) / kept.max(1) as u64 * sent as u64;
        snapshot.add(Metric::Epoch, self.kept.borrow().number());
        snapshot.add(Metric::MovedBytes, moved);
        if !self.has_handed_over() {
            snapshot.add(Metric::MovingBytes, expected.saturating_sub(moved).max(1));
        }
        // Keep the gauge above 0 while a cleanup is pending, even if the cores have not yet counted the affected
        // tables.
        snapshot.add(
            Metric::CleaningBytes,
            u64::from(!self.kept.borrow().unclean.is_empty()),
        );
    }
}

/// Returns the placement of an epoch, and the id that the member called `name` has in it, if any.
fn placed(epoch: &Epoch, name: &str) -> Option<(Layout, Option<NodeId>)> {
    let (layout, names) = Layout::of(epoch).ok()?;
    Some((
        layout,
        names
            .iter()
            .position(|it| *it == name)
            .map(|at| NodeId(at as u16)),
    ))
}

/// Computes the value of [`Lead::share`] for the member `me`.
fn share(layout: &Layout, me: Option<NodeId>) -> (usize, usize) {
    let Some(me) = me.filter(|_| layout.next.is_some()) else {
        return (0, 0);
    };
    let sent = layout.moves().into_iter().filter(|it| it.from == me);
    (layout.kept(me).len(), sent.map(|it| it.slices.len()).sum())
}
