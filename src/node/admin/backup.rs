//! Executes backup requests. Core 0 creates and removes backups, one at a time, lists them, and tracks the runs that
//! download them. Any core serves downloads.
//!
//! Creating a backup takes three steps:
//!
//! 1. Core 0 checks that the name is free.
//! 2. Every core adds checkpoints of its own shards.
//! 3. Core 0 completes the backup, or removes it after a failure, and answers the client.
//!
//! A node without other members holds its transactions during step 2. In a cluster, the client must do that, because
//! all members have to hold them at once.
//!
//! Each step is a task, whose result returns through the event loop. The file operations are in `data_dir::backup`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::downloads::Downloads;
use super::holds::Holds;
use crate::base::consistency::ConsistencyLevel;
use crate::base::slab::Slab;
use crate::data_dir::backup::archive::Archive;
use crate::data_dir::backup::folder;
use crate::data_dir::backup::folder::{BackupError, BackupPlan};
use crate::data_dir::backup::label::{RecordedReplication, Replication};
use crate::data_dir::backup::{BackupName, is_download};
use crate::data_dir::epoch_file;
use crate::data_dir::purge_file;
use crate::node::core::Core;
use crate::node::core::outbox::Handover;
use crate::node::messages::address::{AdminTicket, ReplyTo, RequestId};
use crate::node::messages::backup::{BackupReply, BackupRequest, BackupResult, DownloadState, HoldStep, Holder};
use crate::node::messages::mesh::{CoreRequest, Reply};
use crate::node::shared::counters::{Counters, Metric};
use crate::node::shared::failure::Failure;
use crate::rt::Rt;

/// The backup requests of one core.
pub(crate) struct Backups {
    /// Only core 0 ever has a job.
    job: Option<Box<BackupJob>>,
    pub holds: Holds,
    hold_steps: Slab<PendingHoldStep>,
    /// The steps of holds that this core has taken, with their results, until its transactions have followed.
    own_steps: Slab<(ReplyTo, BackupResult)>,
    /// Only core 0 uses this. It shares it with the tasks that list the backups.
    downloads: Rc<RefCell<Downloads>>,
}

/// A step of a hold that has been sent to all cores.
struct PendingHoldStep {
    reply_to: ReplyTo,
    cores_left: usize,
    /// The members that the cores have heard from, or the first error.
    heard: Result<BTreeSet<String>, BackupError>,
}

/// The creation or removal of a backup that is in progress.
struct BackupJob {
    client: ReplyTo,
    step: BackupStep,
}

enum BackupStep {
    Preparing(BackupPlan),
    Holding(BackupPlan),
    Aborting(BackupPlan),
    /// The cores are creating checkpoints. Holds the number of cores that have not reported, and the first error so
    /// far.
    Checkpointing(BackupPlan, usize, Option<BackupError>),
    Finishing,
}

impl Backups {
    pub(super) fn new() -> Backups {
        Backups {
            job: None,
            holds: Holds::default(),
            hold_steps: Slab::new(),
            own_steps: Slab::new(),
            downloads: Rc::default(),
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.job.is_some() || self.hold_steps.len() > 0
    }

    /// Executes a backup request on this core.
    pub(crate) fn execute(&mut self, core: &mut Core, reply_to: ReplyTo, request: BackupRequest) {
        if matches!(request, BackupRequest::Create(_) | BackupRequest::Remove(_)) && self.job.is_some() {
            return reply_backup(core, reply_to, Err(BackupError::Busy));
        }
        self.track_download(core, &request);
        match request {
            BackupRequest::Create(name) => match plan_backup(core, name.clone()) {
                Ok(plan) => {
                    self.set_step(reply_to, BackupStep::Preparing(plan));
                    spawn_task(core, AdminTicket::Backup.into(), async move |rt, data_dir| {
                        folder::begin(rt, data_dir, &name).await.map(|()| BackupReply::Step)
                    });
                }
                Err(error) => reply_backup(core, reply_to, Err(error)),
            },
            BackupRequest::Remove(name) => {
                self.run_last_step(core, reply_to, async move |rt, data_dir| {
                    folder::remove(rt, data_dir, &name).await.map(|()| BackupReply::Removed)
                });
            }
            BackupRequest::List => self.list(core, reply_to),
            BackupRequest::Download(name, part) => spawn_task(core, reply_to, async move |rt, data_dir| {
                next_chunk(rt, Archive::open(rt, name.path_in(data_dir), part).await?).await
            }),
            BackupRequest::DownloadMore(rest) => spawn_task(core, reply_to, async |rt, _| next_chunk(rt, rest).await),
            BackupRequest::Checkpoint(dir, node_uuid) => checkpoint_shards(core, reply_to, dir, node_uuid),
            BackupRequest::Hold(holder, step) => self.hold(core, reply_to, &holder, step),
            BackupRequest::HoldOnCore(holder, step) => self.hold_on_core(core, reply_to, holder, step),
            BackupRequest::Report(_, DownloadState::Damaged) => {
                for to in 0..core.shards.owners.cores() {
                    send(core, to, ReplyTo::Discard, BackupRequest::VerifyTables);
                }
                reply_backup(core, reply_to, Ok(BackupReply::Reported));
            }
            BackupRequest::VerifyTables => {
                core.shards.open().for_each(|(_, store)| store.verify_tables());
                reply_backup(core, reply_to, Ok(BackupReply::Step));
            }
            BackupRequest::Report(..) => reply_backup(core, reply_to, Ok(BackupReply::Reported)),
        }
    }

    /// Records what a request shows about a download, and sets the gauges for the downloads.
    fn track_download(&self, core: &Core, request: &BackupRequest) {
        let now = core.shards.rt.now();
        let wall_ms = core.shards.rt.wall_ms();
        let mut downloads = self.downloads.borrow_mut();
        match request {
            BackupRequest::Create(name) => downloads.on_create(name.as_str(), now, wall_ms),
            BackupRequest::Remove(name) => downloads.on_remove(name.as_str()),
            BackupRequest::Report(name, state) => downloads.on_report(name.as_str(), *state, now, wall_ms),
            BackupRequest::DownloadMore(rest) => {
                if let Some(name) = rest.completes() {
                    downloads.on_sent(name, wall_ms);
                }
            }
            _ => return,
        }
        let counters = &core.shards.counters;
        counters.set(Metric::BackupDownloadedAt, downloads.succeeded_ms.unwrap_or(0) / 1000);
        counters.set(Metric::BackupUnverifiedSince, downloads.unverified_since_ms.unwrap_or(0) / 1000);
    }

    fn list(&self, core: &Core, reply_to: ReplyTo) {
        let downloads = Rc::clone(&self.downloads);
        spawn_task(core, reply_to, async move |rt, data_dir| {
            let mut all = folder::list(rt, data_dir).await?;
            // The runs are examined last, because one may begin while the directory is read.
            for backup in &mut all {
                backup.leftover = downloads.borrow().is_leftover(&backup.name, rt.now());
            }
            Ok(BackupReply::Listed(all))
        });
    }

    /// Takes a step of a hold on all cores.
    fn hold(&mut self, core: &mut Core, reply_to: ReplyTo, holder: &Holder, step: HoldStep) {
        let cores = core.shards.owners.cores();
        let ticket =
            self.hold_steps.insert(PendingHoldStep { reply_to, cores_left: cores, heard: Ok(BTreeSet::new()) });
        for to in 0..cores {
            let request = BackupRequest::HoldOnCore(holder.clone(), step);
            send(core, to, AdminTicket::BackupHold(ticket).into(), request);
        }
    }

    fn hold_on_core(&mut self, core: &mut Core, reply_to: ReplyTo, holder: Holder, step: HoldStep) {
        let heard = self.holds.step(holder, step, core.now());
        let until = self.holds.until();
        let aborts = step == HoldStep::Abort && heard.is_ok();
        let ticket = self.own_steps.insert((reply_to, heard.map(BackupReply::Held)));
        core.outbox.handovers.push_back(Handover::HoldTransactions {
            until,
            aborts,
            ticket: AdminTicket::TransactionsHeld(ticket),
        });
    }

    /// Finishes the step of a hold on this core, whose transactions have followed it or could not be aborted.
    pub(super) fn on_transactions_held(&mut self, core: &mut Core, ticket: u64, result: Result<(), Failure>) {
        let Some((reply_to, held)) = self.own_steps.remove(ticket) else {
            return;
        };
        let text = |why| format!("pending transactions cannot be aborted, because {why}");
        let result = match result {
            Ok(()) => held,
            Err(Failure::Full(_)) => Err(BackupError::Full(text("a disk is full"))),
            Err(_) => Err(BackupError::Failed(text("too few replicas of their records serve"))),
        };
        reply_backup(core, reply_to, result);
    }

    /// Handles one core's result for the step of a hold with this ticket.
    pub(crate) fn on_core_held(&mut self, core: &mut Core, ticket: u64, result: BackupResult) {
        let Some(pending) = self.hold_steps.get_mut(ticket) else {
            return;
        };
        match (&mut pending.heard, result) {
            (Ok(all), Ok(BackupReply::Held(heard))) => all.extend(heard),
            (Ok(_), Err(error)) => pending.heard = Err(error),
            _ => {}
        }
        pending.cores_left -= 1;
        if pending.cores_left == 0
            && let Some(done) = self.hold_steps.remove(ticket)
        {
            reply_backup(core, done.reply_to, done.heard.map(BackupReply::Held));
        }
    }

    /// Handles the result of a step, and starts the next one.
    pub(crate) fn on_step(&mut self, core: &mut Core, result: BackupResult) {
        let Some(job) = self.job.take() else {
            return;
        };
        let BackupJob { client, step } = *job;
        match (step, result) {
            (BackupStep::Preparing(plan), Ok(_)) if plan.is_whole_store => {
                self.hold(core, AdminTicket::Backup.into(), &Holder::Node, HoldStep::Begin);
                self.set_step(client, BackupStep::Holding(plan));
            }
            (BackupStep::Holding(plan), Ok(_)) => {
                self.hold(core, AdminTicket::Backup.into(), &Holder::Node, HoldStep::Abort);
                self.set_step(client, BackupStep::Aborting(plan));
            }
            (BackupStep::Holding(_) | BackupStep::Aborting(_), Err(error)) => {
                self.hold(core, ReplyTo::Discard, &Holder::Node, HoldStep::End);
                reply_backup(core, client, Err(error));
            }
            (BackupStep::Preparing(plan) | BackupStep::Aborting(plan), Ok(_)) => {
                let cores = core.shards.owners.cores();
                for to in 0..cores {
                    let request = BackupRequest::Checkpoint(plan.name.path_in(&core.shards.data_dir), plan.node_uuid);
                    send(core, to, AdminTicket::Backup.into(), request);
                }
                self.set_step(client, BackupStep::Checkpointing(plan, cores, None));
            }
            (BackupStep::Checkpointing(plan, left @ 2.., error), result) => {
                self.set_step(client, BackupStep::Checkpointing(plan, left - 1, error.or(result.err())));
            }
            (BackupStep::Checkpointing(plan, _, error), result) => {
                if plan.is_whole_store {
                    self.hold(core, ReplyTo::Discard, &Holder::Node, HoldStep::End);
                }
                self.run_last_step(core, client, async move |rt, data_dir| {
                    let made = match error.or(result.err()) {
                        None => folder::complete(rt, data_dir, &plan).await.map(BackupReply::Created),
                        Some(error) => Err(error),
                    };
                    if made.is_err() {
                        // If the removal fails, the remains are listed and can be removed later.
                        folder::remove(rt, data_dir, &plan.name).await.ok();
                    }
                    made
                })
            }
            (BackupStep::Preparing(_) | BackupStep::Finishing, result) => reply_backup(core, client, result),
        }
    }

    fn set_step(&mut self, client: ReplyTo, step: BackupStep) {
        self.job = Some(Box::new(BackupJob { client, step }));
    }

    fn run_last_step(
        &mut self,
        core: &Core,
        client: ReplyTo,
        last: impl AsyncFnOnce(&Rt, &Path) -> BackupResult + 'static,
    ) {
        self.set_step(client, BackupStep::Finishing);
        let counters = Rc::clone(&core.shards.counters);
        spawn_task(core, AdminTicket::Backup.into(), async move |rt, data_dir| {
            let result = last(rt, data_dir).await;
            update_backup_gauges(rt, data_dir, &counters).await;
            result
        });
    }
}

fn plan_backup(core: &Core, name: BackupName) -> Result<BackupPlan, BackupError> {
    let rt = &core.shards.rt;
    let mut plan = BackupPlan {
        name,
        node_uuid: u128::from(rt.entropy()) << 64 | u128::from(rt.entropy()),
        shards: core.shards.owners.shards(),
        began_ms: rt.wall_ms(),
        member: None,
        is_whole_store: true,
        replication: None,
        metadata_files: Vec::new(),
    };
    if let Some(cluster) = &core.cluster {
        let (member, stored) = cluster.members.for_backup(&cluster.peers).map_err(BackupError::Failed)?;
        let n = cluster.peers.member_table.epoch.list.n;
        // A backup records W and R but no level. Majorities of all replicas come closest to `local_quorum`.
        let level = match cluster.members.default_level {
            ConsistencyLevel::LocalQuorum => ConsistencyLevel::Quorum,
            level => level,
        };
        let config = &cluster.members.config;
        let (w, r) = level.quorums(config.quorums(n), n);
        let chosen = match level {
            ConsistencyLevel::Default => (config.chosen_quorums.write.is_some(), config.chosen_quorums.read.is_some()),
            ConsistencyLevel::Quorum => (false, false),
            _ => (true, true),
        };
        plan.member = Some(member);
        plan.is_whole_store = cluster.peers.member_table.epoch.members().count() == 1;
        plan.replication = Some(RecordedReplication { in_force: Replication { n, w, r }, chosen: Some(chosen) });
        plan.metadata_files.push((epoch_file::FILE, stored.encode()));
        let watermarks = cluster.purging.state().stored.for_backup();
        let file = watermarks.map(|watermarks| (purge_file::FILE, purge_file::encode(watermarks)));
        plan.metadata_files.extend(file);
    }
    Ok(plan)
}

fn checkpoint_shards(core: &Core, reply_to: ReplyTo, dir: PathBuf, node_uuid: u128) {
    let closed = core.shards.closed().next().map(|(_, failed)| failed.why);
    let stores: Vec<_> = core.shards.open().map(|(_, store)| Rc::clone(store)).collect();
    spawn_task(core, reply_to, async move |_, _| {
        if let Some(why) = closed {
            return Err(BackupError::Failed(format!("a shard is damaged: {why}")));
        }
        for store in stores {
            store.checkpoint(&dir, node_uuid).await?;
        }
        Ok(BackupReply::Checkpointed)
    });
}

/// Runs `work` on the data directory in a task, and delivers its result as a reply.
fn spawn_task(core: &Core, reply_to: ReplyTo, work: impl AsyncFnOnce(&Rt, &Path) -> BackupResult + 'static) {
    let rt = core.shards.rt.clone();
    let data_dir = core.shards.data_dir.to_owned();
    core.shards.reply_later(reply_to, async move { Reply::Backup(Box::new(work(&rt, &data_dir).await)) });
}

async fn next_chunk(rt: &Rt, archive: Archive) -> BackupResult {
    let (chunk, rest) = archive.next(rt).await?;
    Ok(BackupReply::Chunk(chunk, rest))
}

fn reply_backup(core: &mut Core, reply_to: ReplyTo, result: BackupResult) {
    core.reply(reply_to, Reply::Backup(Box::new(result)));
}

/// Sets the gauges for the size of all backups, and the age of those that were made by name. Only core 0 calls this,
/// because the counters of all cores are summed.
pub(crate) async fn update_backup_gauges(rt: &Rt, data_dir: &Path, counters: &Counters) {
    if let Ok(all) = folder::list(rt, data_dir).await {
        counters.set(Metric::BackupBytes, all.iter().map(|backup| backup.bytes).sum());
        let named = all.iter().filter(|backup| !is_download(&backup.name));
        let newest_ms = named.map(|backup| backup.began_ms).max();
        counters.set(Metric::BackupKeptAt, newest_ms.unwrap_or(0) / 1000);
    }
}

/// Starts a client's backup request. The outcome is delivered to the request later.
pub(crate) fn start(core: &mut Core, request_id: RequestId, request: BackupRequest) -> Result<(), Failure> {
    let to = match &request {
        BackupRequest::Create(_) | BackupRequest::Remove(_) | BackupRequest::List | BackupRequest::Report(..) => 0,
        BackupRequest::DownloadMore(rest) if rest.completes().is_some() => 0,
        _ => core.shards.rt.core(),
    };
    core.shards.check_capacity(to)?;
    send(core, to, ReplyTo::Operator(request_id), request);
    Ok(())
}

/// Passes a request to core number `to`, which may be this core.
fn send(core: &mut Core, to: usize, reply_to: ReplyTo, request: BackupRequest) {
    core.request(to, reply_to, CoreRequest::Backup(Box::new(request)));
}
