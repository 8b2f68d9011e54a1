//! The epoch state of a node, which core 0 keeps. It stores the epoch, acts as the Paxos acceptor for the next one,
//! answers membership RPCs, and leads the other cores through the steps of each epoch.
//!
//! A change of this state is durable before it is revealed to another node or another core ([`EpochState::update`]).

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
use crate::base::limits::MEMBERS_MAX;
use crate::base::member::NodeId;
use crate::base::slices::Slices;
use crate::base::time::Instant;
use crate::cluster::epoch::{Epoch, MemberConfig, format_node_id};
use crate::cluster::epoch_rpc::{EpochOp, EpochRequest, NodeReport};
use crate::cluster::placement::Placement;
use crate::cluster::vote::Acceptor;
use crate::data_dir::backup::label::LABEL;
use crate::data_dir::epoch_file::{EpochFile, FILE, StreamProgress};
use crate::data_dir::members_file::identities::Identities;
use crate::node::core::ClusterState;
use crate::node::messages::epoch::{CoreEpochStatus, EpochMsg};
use crate::node::peer::config::ClusterSettings;
use crate::node::peer::membership::member_table::Role;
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
    dir: PathBuf,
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
    pub epoch_checks: RefCell<EpochChecks>,
    core_progress: RefCell<CoreProgress>,
    /// The names of the running background tasks, so that none is started twice.
    running_tasks: RefCell<BTreeSet<String>>,
}

/// What the event loop last knew about the other members and this node's ability to serve.
#[derive(Default)]
pub(super) struct PeerSummary {
    /// The data directory identities of the members that this node has met.
    pub identities: Identities,
    /// The names of the other members that are not down.
    pub up: Vec<String>,
    /// See `Membership::has_incomplete_replica`.
    pub has_incomplete_replica: bool,
    /// The reason why this node serves no clients, or `None` if it serves.
    pub not_serving_reason: Option<String>,
    /// True once a majority has been seen with this node's member list.
    pub is_list_confirmed: bool,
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
            epoch_checks: RefCell::default(),
            core_progress: RefCell::new(core_progress),
            running_tasks: RefCell::default(),
        })
    }

    /// Writes `EPOCH` at startup, unless the file already has the current content.
    pub(super) async fn record_start(&self) -> Result<(), String> {
        let file = self.file.borrow().clone();
        if EpochFile::open(&self.rt, &self.dir).await.is_ok_and(|stored| stored == file) {
            return Ok(());
        }
        self.write(&file).await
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

    /// Returns the current epoch. Epoch 0 is built from the settings and the known identities.
    pub(super) fn epoch(&self) -> Epoch {
        self.epoch_of(&self.file.borrow())
    }

    fn epoch_of(&self, file: &EpochFile) -> Epoch {
        let node = |name: &str| {
            if name == self.config.own_name() {
                Some(self.node_uuid)
            } else {
                self.peer_summary.borrow().identities.get(name)
            }
        };
        file.epoch.clone().unwrap_or_else(|| self.config.first_epoch(file.salt, node))
    }

    fn role_of(&self, file: &EpochFile) -> Role {
        let is_rolled_back = file.is_rolled_back || self.peer_summary.borrow().is_rolled_back;
        Role::of(&self.config, &self.epoch_of(file), self.node_uuid, is_rolled_back)
    }

    pub(super) fn role(&self) -> Role {
        self.role_of(&self.file.borrow())
    }

    /// True if this node belongs to no working cluster: it is not a member, or no majority has been seen with its
    /// member list.
    fn is_unattached(&self) -> bool {
        self.role() != Role::Member || !self.peer_summary.borrow().is_list_confirmed
    }

    /// True if this node runs on a restored backup, has met no member, and `epoch` lists its name with another data
    /// directory. A restore yields a new cluster id, so the node must adopt the id of the running cluster before it can
    /// replace the member.
    async fn is_lone_backup(&self, epoch: &Epoch) -> bool {
        let member = epoch.member(self.config.own_name());
        let is_alone = self.peer_summary.borrow().identities == Identities::default();
        is_alone
            && epoch.number > 0
            && epoch.era != self.epoch().era
            && member.is_some_and(|member| !member.matches_directory(&format_node_id(self.node_uuid)))
            && self.rt.read_file(&self.dir.join(LABEL)).await.is_ok()
    }

    /// Adopts `epoch` in three cases: it is a later epoch of this node's cluster; this node is a restored backup (see
    /// [`EpochState::is_lone_backup`]); or the epoch adds this node, which is empty and belongs to no working cluster.
    /// A node that leaves with the epoch adopts it later, once it is drained.
    pub(super) async fn learn(self: &Rc<Self>, epoch: &Epoch) -> Result<(), String> {
        let is_lone_backup = self.is_lone_backup(epoch).await;
        let should_adopt = |file: &EpochFile| {
            let own = self.epoch_of(file);
            let is_listed = epoch
                .member(self.config.own_name())
                .is_some_and(|member| member.node == format_node_id(self.node_uuid));
            if own.era == epoch.era && self.role_of(file) != Role::Waiting {
                epoch.number > own.number
            } else if is_lone_backup && own.number == 0 {
                true
            } else {
                epoch.number > 0 && is_listed && self.is_unattached() && self.sum(|progress| progress.data_bytes) == 0
            }
        };
        if !should_adopt(&self.file.borrow()) {
            return Ok(());
        }
        Placement::of(epoch)?;
        if self.must_drain_for(epoch) {
            self.start_drain(epoch.clone());
            return Ok(());
        }
        self.update(|file| {
            if should_adopt(file) {
                self.apply_epoch(file, epoch);
            }
        })
        .await
    }

    /// Updates the file content for a new epoch: detects a rollback, computes the slices to clean up, records former
    /// members, and resets the vote and the streaming progress.
    fn apply_epoch(&self, file: &mut EpochFile, epoch: &Epoch) {
        let before = self.epoch_of(file);
        debug_assert!(self.is_writing.get(), "an epoch is adopted only through a durable update");
        let me = self.config.own_name();
        let was_member = self.role_of(file) == Role::Member && before.era == epoch.era;
        let own = epoch.member(me).filter(|member| member.matches_directory(&format_node_id(self.node_uuid)));
        // The directory is rolled back if the member is known to have stored a later epoch than the directory has. A
        // joining node passes this check, because it is not known to have stored any earlier epoch.
        file.is_rolled_back |= own.is_some_and(|member| member.had > before.number);
        let slices = |epoch: &Epoch| {
            let (placement, node) = placement_with_id(epoch, me)?;
            Some(placement.slices_of(node?))
        };
        // After a skipped epoch, or after epoch 0 with its changes of the settings, it is unknown which slices this
        // node has held. All slices are then candidates for cleanup.
        let is_next = before.number > 0 && before.number + 1 == epoch.number;
        file.to_clean.union(&match slices(&before) {
            _ if !was_member => Slices::NONE,
            Some(slices) if is_next => slices,
            _ => Slices::ALL,
        });
        // A removed node cleans up nothing, because its rows may be all that is left of some write.
        file.to_clean.subtract(&slices(epoch).filter(|_| own.is_some()).unwrap_or(Slices::ALL));
        file.former.extend(before.members().map(|member| member.name.clone()).filter(|_| was_member));
        file.former.retain(|name| epoch.member(name).is_none());
        file.former.drain(..file.former.len().saturating_sub(MEMBERS_MAX));
        file.epoch = Some(epoch.clone());
        file.vote = Default::default();
        file.streamed.clear();
        // Clients' writes arrive from now on, so a later start could not tell that the node has joined empty.
        let is_joining = epoch.next.is_some() && own.is_some_and(|member| member.since == epoch.number);
        if is_joining && self.sum(|status| status.data_bytes) == 0 {
            file.streamed.extend((0..self.shards).map(|shard| (shard, StreamProgress::default())));
        }
    }

    /// Logs a new epoch, sets the deadlines for its fence, and tells all cores to adopt it. `before` is the previous
    /// content of the file.
    fn notify_cores(&self, before: &EpochFile) {
        let epoch = self.epoch();
        let now = self.rt.now();
        let state = if epoch.next.is_some() { "moving" } else { "calm" };
        self.logger.info(&format!("epoch {}: {state}: {}", epoch.number, epoch.what));
        let first = if self.role_of(before) == Role::Member { now } else { now + JOINER_FENCE_DELAY };
        let mut core_progress = self.core_progress.borrow_mut();
        core_progress.fence_window = (first, now + WATERMARK_TIMEOUT + self.config.timeout);
        core_progress.is_fenced = false;
        core_progress.is_streaming_started = false;
        core_progress.streaming_cores = None;
        core_progress.is_drained = false;
        let own = placement_with_id(&epoch, self.config.own_name()).filter(|_| self.role() == Role::Member);
        core_progress.slice_counts = own.map_or((0, 0), |(placement, me)| slice_counts(&placement, me));
        self.broadcast(EpochMsg::Adopt(epoch, self.file.borrow().is_rolled_back));
    }

    /// Has the event loop send a message to all cores.
    fn broadcast(&self, message: EpochMsg) {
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
        EpochRequest { epoch, wish: operation }: EpochRequest,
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
                let vote = |file: &mut EpochFile| {
                    let own = self.epoch_of(file);
                    let is_voter = own.voters().any(|member| member.name == self.config.own_name());
                    if (own.era, own.number) != (epoch.era, epoch.number)
                        || !is_voter
                        || self.role_of(file) != Role::Member
                    {
                        return None;
                    }
                    // In epoch 0, the proposer knows only the identities that it has met itself. Do not vote if they
                    // contradict those that this node knows.
                    let is_known = |member: &MemberConfig| {
                        member.node.is_empty()
                            || own.member(&member.name).is_some_and(|known| known.matches_directory(&member.node))
                    };
                    if own.number == 0 && !epoch.voters().all(is_known) {
                        return None;
                    }
                    if file.vote.0 != own.era {
                        file.vote = (own.era, Acceptor::default());
                    }
                    file.vote.1.handle(ballot, value.map(|value| *value));
                    Some(file.vote.1.clone())
                };
                self.update(vote).await?
            }
        };
        Ok(NodeReport { vote, ..self.report(&epoch) })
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
            is_partial: self.peer_summary.borrow().has_incomplete_replica,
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
