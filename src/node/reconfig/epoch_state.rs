//! The epoch state of a node, which core 0 keeps. It stores the epoch, acts as the Paxos acceptor for the next one,
//! answers membership RPCs, and leads the other cores through the steps of each epoch.
//!
//! A change of this state is durable before it is revealed to another node or another core ([`EpochState::update`]).

mod adoption;
mod drain;
mod key_groups;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::Reconfig;
use super::epoch_check::EpochChecks;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::hash::partitioner::Partitioner;
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::cluster::epoch::{Epoch, MemberConfig, format_node_id};
use crate::cluster::epoch_rpc::{EpochOp, EpochRequest, NodeReport};
use crate::cluster::formation::Role;
use crate::cluster::formation::{Reform, Refusal, StartReport};
use crate::cluster::placement::Placement;
use crate::cluster::vote::{Acceptor, Ballot};
use crate::data_dir::epoch_file::{EpochFile, FILE, StreamProgress};
use crate::node::core::ClusterState;
use crate::node::messages::epoch::{CoreEpochStatus, EpochMsg};
use crate::node::peer::config::ClusterSettings;
use crate::node::shards::Shards;
use crate::node::shared::counters::{Metric, Snapshot};
use crate::node::shared::logging::Logger;
use crate::node::shared::task::Calls;
use crate::rt::Rt;

/// How long, in addition to `NETWORK_TIMEOUT`, requests of the old epoch are accepted from peers that have not yet
/// announced the new one.
const WATERMARK_TIMEOUT: Duration = Duration::from_secs(8);
/// The minimum delay before a node that has just joined raises its fence, because the members have no links to it yet.
const JOINER_FENCE_DELAY: Duration = Duration::from_millis(500);
/// How often the progress of streaming is written to disk.
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// A member that pulls its rows makes progress only with each piece, and saves that sooner.
const SAVE_PULLED_EVERY: Duration = Duration::from_millis(100);
/// The pause between two attempts to write `EPOCH` again after a write has failed.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// With more free space than this, a write of `EPOCH` has not failed for lack of it.
const FULL_FREE_BYTES_MAX: u64 = 1 << 20;
/// How often a task checks for what it waits for, such as the end of the previous write of `EPOCH`.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The node's epoch and votes, and the progress of its cores. It is shared by the event loop and the background tasks
/// of core 0.
pub(super) struct EpochState {
    pub rt: Rt,
    pub config: Rc<ClusterSettings>,
    pub logger: Logger,
    pub calls: Rc<Calls<Reconfig>>,
    pub dir: PathBuf,
    /// The identity of this node's data directory.
    node_uuid: u128,
    /// The number of shards of the node.
    shards: u16,
    partitioner: Cell<Partitioner>,
    /// False from the adoption of a group separator until `NODE` is known to hold it.
    is_partitioner_durable: Cell<bool>,
    /// The content of `EPOCH`, as it is on disk.
    pub file: RefCell<EpochFile>,
    /// The lock that serialises the writes of `EPOCH` and `NODE`.
    is_writing: Cell<bool>,
    /// True if the last write has failed, although it may have reached the disk. The file must then be written again.
    /// Otherwise the next start, however much later, could complete a vote that everybody has considered failed.
    last_write_failed: Cell<bool>,
    pub peer_summary: RefCell<PeerSummary>,
    /// Why the start of this node cannot go on, as the cores were last told.
    pub refusal: RefCell<Option<Refusal>>,
    /// The names under which directories answer, by directory, while a vote on those names is under way.
    pub new_addresses: RefCell<BTreeMap<String, String>>,
    /// True if a node without an epoch has asked this one since the last survey.
    pub has_met_newcomer: Cell<bool>,
    /// True while the directory has the file `MEMBERS` of an earlier release.
    pub has_old_members: Cell<bool>,
    pub epoch_checks: RefCell<EpochChecks>,
    core_progress: RefCell<CoreProgress>,
    /// The names of the running background tasks, so that none is started twice.
    running_tasks: RefCell<BTreeSet<String>>,
}

/// What the event loop last knew about the other members and this node's ability to serve.
#[derive(Default)]
pub(super) struct PeerSummary {
    /// The names of the other members that are not down.
    pub up: Vec<String>,
    /// See `Membership::has_rows_under_way`.
    pub has_rows_under_way: bool,
    /// True if each other member has been met with this release.
    pub are_upgraded: bool,
    /// The reason why this node serves no clients, or `None` if it serves.
    pub not_serving_reason: Option<String>,
    /// See `RollbackGuard::tombstone_times_ms`.
    pub tombstone_times_ms: (u64, u64),
    /// True if a handshake has shown that this node's data directory was rolled back.
    pub is_rolled_back: bool,
}

/// The progress of all cores in the latest epoch.
#[derive(Default)]
struct CoreProgress {
    /// The last report of each core, or `None` if the core has not reported yet.
    statuses: Vec<Option<CoreEpochStatus>>,
    /// The earliest time at which the fence is raised, and the time after which it no longer waits for the watermarks
    /// of peers.
    fence_window: (Instant, Instant),
    /// True once the cores have been told to fence the older epochs.
    is_fenced: bool,
    /// True once the cores have been told to begin streaming and cleanup.
    is_streaming_started: bool,
    /// The number of streaming cores that was last announced in this epoch.
    streaming_cores: Option<usize>,
    /// True once this node has finished its requests in order to leave.
    is_drained: bool,
    /// The number of slices that this node replicates, and the number that it streams, counted once for each receiver.
    /// Both are 0 in a stable epoch.
    slice_counts: (usize, usize),
}

impl EpochState {
    pub(super) fn new(
        shards: &Shards,
        cluster: &ClusterState,
        file: EpochFile,
        calls: &Rc<Calls<Reconfig>>,
    ) -> Rc<EpochState> {
        let core_progress = CoreProgress {
            statuses: vec![None; shards.owners.cores()],
            is_fenced: true,
            slice_counts: slice_counts(&cluster.members.placement, Some(cluster.members.config.me)),
            ..CoreProgress::default()
        };
        Rc::new(EpochState {
            rt: shards.rt.clone(),
            config: Rc::clone(&cluster.members.config),
            logger: shards.logger.clone(),
            calls: Rc::clone(calls),
            dir: cluster.members.dir.clone(),
            node_uuid: cluster.peers.node_uuid(),
            shards: shards.owners.shards(),
            partitioner: Cell::new(shards.partitioner()),
            is_partitioner_durable: Cell::new(true),
            file: RefCell::new(file),
            is_writing: Cell::new(false),
            last_write_failed: Cell::new(false),
            peer_summary: RefCell::default(),
            refusal: RefCell::default(),
            new_addresses: RefCell::default(),
            has_met_newcomer: Cell::new(false),
            has_old_members: Cell::new(false),
            epoch_checks: RefCell::default(),
            core_progress: RefCell::new(core_progress),
            running_tasks: RefCell::default(),
        })
    }

    /// Keeps the `dirty` slices that an earlier release has yet to hand over, and stores that `-reform` is gone.
    pub(super) async fn record_start(&self, dirty: &Slices) -> Result<(), String> {
        let mut file = self.file.borrow().clone();
        if file.old_list.is_some() {
            file.to_clean.subtract(dirty);
            self.file.replace(file.clone());
        }
        if EpochFile::open(&self.rt, &self.dir).await.is_ok_and(|stored| stored.is_reformed == file.is_reformed) {
            return Ok(());
        }
        self.write(&file).await
    }

    /// False if the directory is known to have only rows of the slices that it replicates.
    pub(super) fn may_have_foreign_rows(&self) -> bool {
        let file = self.file.borrow();
        !file.to_clean.is_empty() || file.old_list.is_some()
    }

    async fn write(&self, file: &EpochFile) -> Result<(), String> {
        let written = file.write(&self.rt, &self.dir).await;
        self.last_write_failed.set(written.is_err());
        written.map_err(|error| {
            let why = format!("{} cannot be written: {error}", self.dir.join(FILE).display());
            self.logger.warn_once_a_minute(FILE, &why);
            why
        })
    }

    /// Frees the reserve of a shard if other programs have filled the disk, so that this member can still vote. Returns
    /// true if that has made room.
    async fn release_reserve(&self) -> bool {
        if self.rt.space(&self.dir).is_none_or(|space| space.free_bytes > FULL_FREE_BYTES_MAX) {
            return false;
        }
        let store = self.calls.call(|(_, parts)| parts.shards.open().next().map(|(_, store)| Rc::clone(store)));
        match store.await {
            Some(store) => store.release_reserve().await,
            None => false,
        }
    }

    /// Acquires [`EpochState::is_writing`].
    async fn lock_files(&self) {
        while self.is_writing.replace(true) {
            self.rt.sleep(POLL_INTERVAL).await;
        }
    }

    /// Modifies the content of `EPOCH` with the given function. Modifications run one at a time. A modification takes
    /// effect, and this function returns, only when it is durable. If the epoch has changed, the cores are told to
    /// adopt it.
    async fn update<R>(&self, mutate: impl FnOnce(&mut EpochFile) -> R) -> Result<R, String> {
        self.lock_files().await;
        let mut file = self.file.borrow().clone();
        let result = mutate(&mut file);
        let is_same = file == *self.file.borrow() && !self.last_write_failed.get();
        let mut written = if is_same { Ok(()) } else { self.write(&file).await };
        if written.is_err() && self.release_reserve().await {
            written = self.write(&file).await;
        }
        self.is_writing.set(false);
        written?;
        let before = self.file.replace(file);
        if before.epoch != self.file.borrow().epoch {
            self.notify_cores(&before);
        }
        Ok(result)
    }

    /// Returns the current epoch, or what stands in for it.
    pub(super) fn epoch(&self) -> Epoch {
        self.file.borrow().epoch.clone().unwrap_or_else(|| self.config.provisional_epoch())
    }

    fn role_of(&self, file: &EpochFile) -> Role {
        Role::of(&self.config, self.node_uuid, file).unless_rolled_back(self.peer_summary.borrow().is_rolled_back)
    }

    pub(super) fn role(&self) -> Role {
        self.role_of(&self.file.borrow())
    }

    /// Returns the member of `epoch` that has this node's data directory.
    fn seat_in<'a>(&self, epoch: &'a Epoch) -> Option<&'a MemberConfig> {
        epoch.seat_of(self.config.own_name(), &format_node_id(self.node_uuid))
    }

    /// True if this node belongs to no working cluster.
    fn is_unattached(&self) -> bool {
        match self.role() {
            Role::Member | Role::Moving => false,
            Role::Reforming => self.seat_in(&self.epoch()).is_none(),
            Role::Forming | Role::Waiting | Role::NotMember | Role::RolledBack => true,
        }
    }

    fn reform(&self) -> Reform {
        match (self.config.reconfig.reforms, self.file.borrow().is_reformed) {
            (false, _) => Reform::Absent,
            (true, false) => Reform::Pending,
            (true, true) => Reform::Spent,
        }
    }

    /// Logs a new epoch, sets the deadlines for its fence, and tells all cores to adopt it. `before` is the previous
    /// content of the file.
    fn notify_cores(&self, before: &EpochFile) {
        let epoch = self.epoch();
        let now = self.rt.now();
        let state = if epoch.next.is_some() { "moving" } else { "calm" };
        self.logger.info(&format!("epoch {}: {state}: {}", epoch.number, epoch.what));
        let is_new_cluster = before.epoch.as_ref().map(|before| before.era) != Some(epoch.era);
        // The summary of the event loop is from before the new cluster.
        self.peer_summary.borrow_mut().is_rolled_back &= !is_new_cluster;
        self.refusal.take();
        self.new_addresses.take();
        let first = if self.role_of(before) == Role::Member { now } else { now + JOINER_FENCE_DELAY };
        let mut core_progress = self.core_progress.borrow_mut();
        core_progress.fence_window = (first, now + WATERMARK_TIMEOUT + self.config.timeout);
        core_progress.is_fenced = false;
        core_progress.is_streaming_started = false;
        core_progress.streaming_cores = None;
        core_progress.is_drained = false;
        let own = placement_with_id(&epoch, self.config.own_name()).filter(|_| self.role() == Role::Member);
        core_progress.slice_counts = own.map_or((0, 0), |(placement, me)| slice_counts(&placement, me));
        self.broadcast(EpochMsg::Adopt(epoch, Role::of(&self.config, self.node_uuid, &self.file.borrow())));
    }

    /// Has the event loop send a message to all cores.
    pub(super) fn broadcast(&self, message: EpochMsg) {
        self.calls.push(move |(reconfig, parts)| reconfig.broadcast(parts, &message));
    }

    /// Answers a membership RPC, with the request and the response as JSON. Returns `None` if the request is invalid,
    /// the sender's partitioner `theirs` is unacceptable, or `EPOCH` cannot be written.
    pub(super) async fn answer_rpc(self: &Rc<Self>, theirs: Partitioner, request: &[u8]) -> Option<Vec<u8>> {
        let request = serde_json::from_slice(request).ok()?;
        if let Err(why) = self.agree_on_partitioner(theirs, &request).await {
            self.logger.warn_once_a_minute(&why, &why);
            return None;
        }
        let report = self.handle_request(request).await.ok()?;
        serde_json::to_vec(&report).ok()
    }

    /// Executes a membership RPC from another node or from this one. It first adopts the sender's epoch if that is
    /// news, then performs the operation, and returns this node's report.
    pub(super) async fn handle_request(
        self: &Rc<Self>,
        EpochRequest { epoch, wish: operation, is_survey }: EpochRequest,
    ) -> Result<NodeReport, String> {
        self.wait_for_core_reports().await;
        self.learn(&epoch).await?;
        let vote = match operation {
            EpochOp::Report => None,
            EpochOp::Join(name) => {
                self.add_joiner(name);
                None
            }
            EpochOp::Vote(ballot, value) => {
                self.update(|file| self.vote(file, &epoch, ballot, value.map(|value| *value))).await?
            }
        };
        // A report must not deny an epoch that is being stored, or its reader might found another cluster.
        while is_survey && self.is_writing.get() {
            self.rt.sleep(POLL_INTERVAL).await;
        }
        self.has_met_newcomer.update(|has_met| has_met || is_survey && epoch.era != self.epoch().era);
        let start = is_survey.then(|| Box::new(self.start_report()));
        Ok(NodeReport { vote, start, ..self.report(&epoch) })
    }

    /// Acts as the Paxos acceptor for the successor of `epoch`. Returns its new state, or `None` if it may not vote.
    fn vote(
        &self,
        file: &mut EpochFile,
        epoch: &Epoch,
        ballot: Ballot,
        value: Option<Epoch>,
    ) -> Option<Acceptor<Epoch>> {
        let own = file.epoch.as_ref().filter(|own| (own.era, own.number) == (epoch.era, epoch.number))?;
        let seat = self.seat_in(own)?;
        if !own.voters().any(|voter| voter == seat) || !matches!(self.role_of(file), Role::Member | Role::Moving) {
            return None;
        }
        if file.vote.0 != epoch.era {
            file.vote = (epoch.era, Acceptor::default());
        }
        file.vote.1.handle(ballot, value);
        Some(file.vote.1.clone())
    }

    fn start_report(&self) -> StartReport {
        let file = self.file.borrow();
        let peer_summary = self.peer_summary.borrow();
        let (age_ms, purged_ms) = peer_summary.tombstone_times_ms;
        StartReport {
            settings: self.config.provisional_epoch().list,
            joins: self.config.reconfig.waits,
            reform: self.reform(),
            epoch: file.epoch.clone(),
            backup: file.backup.clone(),
            old_list: file.old_list.clone(),
            age_ms,
            purged_ms,
            up: peer_summary.up.clone(),
        }
    }

    async fn wait_for_core_reports(&self) {
        while self.core_progress.borrow().statuses.contains(&None) {
            self.rt.sleep(POLL_INTERVAL).await;
        }
    }

    /// Builds this node's report. It includes this node's epoch if that is later than `theirs`.
    fn report(&self, theirs: &Epoch) -> NodeReport {
        let own = self.epoch();
        let config = &self.config;
        let space = self.rt.space(&self.dir);
        NodeReport {
            node: format_node_id(self.node_uuid),
            era: own.era,
            number: own.number,
            is_member: self.role() == Role::Member,
            is_free: self.is_unattached() || self.core_progress.borrow().is_drained,
            is_partial: self.peer_summary.borrow().has_rows_under_way,
            has_handed_over: self.has_finished_streaming(),
            unclean: self.file.borrow().to_clean.clone(),
            data_bytes: self.sum(|status| status.data_bytes),
            history_bytes: self.sum(|status| status.history_bytes),
            free_bytes: space.map(|space| space.free_bytes),
            headroom_bytes: self.sum(|status| status.headroom_bytes),
            disk_bytes: space.map_or(0, |space| space.total_bytes),
            is_full: self.sum(|status| status.is_full.into()) > 0,
            // A majority fits any N, as 1 does.
            quorums: (config.chosen_quorums.write.unwrap_or(1), config.chosen_quorums.read.unwrap_or(1)),
            zone: config.topology.members()[config.me.index()].zone.clone(),
            vote: None,
            start: None,
            later: (own.number > theirs.number).then_some(own),
        }
    }

    /// Sums a value over the cores that have reported.
    fn sum(&self, of: impl Fn(&CoreEpochStatus) -> u64) -> u64 {
        self.core_progress.borrow().statuses.iter().flatten().map(of).sum()
    }

    /// True if every core has reported, and all reports satisfy the predicate.
    fn all_cores(&self, predicate: impl Fn(&CoreEpochStatus) -> bool) -> bool {
        self.core_progress.borrow().statuses.iter().all(|status| status.as_ref().is_some_and(&predicate))
    }

    /// Returns the streaming progress of each shard: as its core has reported it in this epoch, or else as it is
    /// stored.
    fn streamed(&self) -> BTreeMap<u16, StreamProgress> {
        let file = self.file.borrow();
        let core_progress = self.core_progress.borrow();
        let statuses =
            core_progress.statuses.iter().flatten().filter(|status| status.streaming_epoch == Some(file.number()));
        let mut streamed = file.streamed.clone();
        streamed.extend(statuses.flat_map(|status| status.streamed.clone()));
        streamed
    }

    /// True if this node has nothing to stream in this epoch, or all its shards have finished.
    fn has_finished_streaming(&self) -> bool {
        let done = self.streamed().values().filter(|shard| shard.is_done).count();
        self.core_progress.borrow().slice_counts.1 == 0 || done == usize::from(self.shards)
    }

    /// Records the progress that a core has reported.
    pub(super) fn on_core_progress(self: &Rc<Self>, core: usize, status: CoreEpochStatus) {
        self.core_progress.borrow_mut().statuses[core] = Some(status);
        self.advance_cores();
    }

    /// Does the periodic work of core 0: advances the epoch's steps, starts the tasks that are due, and retries a
    /// failed write. It is called at least twice a second.
    pub(super) fn poll(self: &Rc<Self>, peer_summary: PeerSummary) {
        self.peer_summary.replace(peer_summary);
        self.advance_cores();
        self.start_due_tasks();
        self.advance_start();
        if self.last_write_failed.get() {
            self.spawn_task("restore".to_owned(), WRITE_RETRY_DELAY, async |state| {
                // A failure has been logged, and the write is retried later.
                state.update(|_| ()).await.ok();
            });
        }
    }

    /// Divides `MOVE_RATE` among the cores that are sending rows in the epoch `number`.
    fn share_move_rate(self: &Rc<Self>, number: u64) {
        if !self.all_cores(|status| status.streaming_epoch == Some(number)) {
            return;
        }
        let cores = self.sum(|status| status.is_sending.into()) as usize;
        let announced = self.core_progress.borrow_mut().streaming_cores.replace(cores);
        if cores > 0 && announced != Some(cores) {
            self.broadcast(EpochMsg::StreamingCores(cores));
        }
    }

    /// Takes the next step when all cores are ready for it: first the fence, then streaming and cleanup. It also
    /// persists the end of the cleanup and the progress of streaming.
    fn advance_cores(self: &Rc<Self>) {
        let number = self.file.borrow().number();
        let now = self.rt.now();
        let CoreProgress { fence_window: (first, last), is_fenced, is_streaming_started, .. } =
            *self.core_progress.borrow();
        let may_fence = |status: &CoreEpochStatus| {
            status.outbound_epoch >= number && (status.inbound_epoch >= number || now >= last)
        };
        if !is_fenced && now >= first && self.all_cores(may_fence) {
            self.core_progress.borrow_mut().is_fenced = true;
            self.broadcast(EpochMsg::Fence(number));
        }
        let is_joint = self.file.borrow().epoch.as_ref().is_some_and(|epoch| epoch.next.is_some());
        let skips_fence = bugs::is_active(if is_joint { Bug::StreamsBeforeFence } else { Bug::CleanupWhileServing });
        if !is_streaming_started
            && self.all_cores(|status| status.drained_epoch >= number || skips_fence && status.outbound_epoch >= number)
        {
            self.core_progress.borrow_mut().is_streaming_started = true;
            let EpochFile { streamed, to_clean, .. } = self.file.borrow().clone();
            self.broadcast(EpochMsg::StartStreaming { number, streamed, to_clean: Box::new(to_clean) });
        }
        self.share_move_rate(number);
        let is_clean = self.all_cores(|status| status.streaming_epoch == Some(number) && status.cleanup_bytes == 0);
        if is_clean && !self.file.borrow().to_clean.is_empty() {
            self.spawn_task("clean".to_owned(), POLL_INTERVAL, async move |state| {
                let forget = |file: &mut EpochFile| {
                    file.to_clean.subtract(if file.number() == number { &Slices::ALL } else { &Slices::NONE })
                };
                if state.update(forget).await.is_err() {
                    state.rt.sleep(SAVE_EVERY).await;
                }
            });
        }
        if self.streamed() != self.file.borrow().streamed {
            let is_sender = self.core_progress.borrow().slice_counts.1 > 0;
            self.spawn_task("save".to_owned(), if is_sender { SAVE_EVERY } else { SAVE_PULLED_EVERY }, async |state| {
                // A failure has been logged, and only means that some rows are sent again after a restart.
                state.update(|file| file.streamed = state.streamed()).await.ok();
            });
        }
    }

    /// Runs `work` as a background task, unless a task with this name is running, one has ended less than `cooldown`
    /// ago, or the node is stopping.
    pub(super) fn spawn_task(
        self: &Rc<Self>,
        name: String,
        cooldown: Duration,
        work: impl AsyncFnOnce(&Rc<EpochState>) + 'static,
    ) {
        if self.rt.stop().is_raised() || !self.running_tasks.borrow_mut().insert(name.clone()) {
            return;
        }
        let state = Rc::clone(self);
        self.rt.spawn(async move {
            work(&state).await;
            state.rt.sleep(cooldown).await;
            state.running_tasks.borrow_mut().remove(&name);
        });
    }

    /// Adds the node's epoch, streaming and cleanup gauges to `snapshot`.
    pub(super) fn add_to(&self, snapshot: &mut Snapshot) {
        let moved: u64 = self.streamed().values().map(|shard| shard.bytes).sum();
        let (replicated, sent) = self.core_progress.borrow().slice_counts;
        let stored = self.sum(|status| status.data_bytes + status.history_bytes);
        let scanned = self.sum(|status| status.scanned_bytes).min(stored);
        // Rows are sent uncompressed and without their garbage, so the part that has been sent is the best measure of
        // the rest.
        let sent_per_stored = match moved.min(scanned) {
            0 => sent as f64 / replicated.max(1) as f64,
            _ => moved as f64 / scanned as f64,
        };
        snapshot.add(Metric::Epoch, self.file.borrow().number());
        snapshot.add(Metric::MovedBytes, moved);
        if !self.has_finished_streaming() {
            snapshot.add(Metric::MovingBytes, (((stored - scanned) as f64 * sent_per_stored) as u64).max(1));
        }
        // Keep the gauge above 0 while a cleanup is pending, even if the cores have not yet counted the affected
        // tables.
        snapshot.add(Metric::CleaningBytes, u64::from(!self.file.borrow().to_clean.is_empty()));
    }
}

/// Returns the placement of an epoch, and the id that the member called `name` has in it, if any.
fn placement_with_id(epoch: &Epoch, name: &str) -> Option<(Placement, Option<NodeId>)> {
    let (placement, names) = Placement::of(epoch).ok()?;
    Some((placement, names.iter().position(|listed| *listed == name).map(|at| NodeId(at as u16))))
}

/// Computes the value of [`CoreProgress::slice_counts`] for the member `me`.
fn slice_counts(placement: &Placement, me: Option<NodeId>) -> (usize, usize) {
    let Some(me) = me.filter(|_| placement.next.is_some()) else {
        return (0, 0);
    };
    let sent = placement.transfers().into_iter().filter(|transfer| transfer.from == me);
    (placement.slices_of(me).len(), sent.map(|transfer| transfer.slices.len()).sum())
}
