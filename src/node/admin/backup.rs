//! Executes backup requests. Core 0 creates and removes backups, one at a time. Any core lists them and serves
//! downloads.
//!
//! Creating a backup takes three steps:
//!
//! 1. Core 0 checks that the name is free.
//! 2. Every core adds checkpoints of its own shards.
//! 3. Core 0 completes the backup, or removes it after a failure, and answers the client.
//!
//! Each step is a task, whose result returns through the event loop. The file operations are in `backup_files`.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::node::coordinator::Coordinator;
use crate::node::peer::membership::members_file;
use crate::node::peer::purge_file;
use crate::node::shared::backup_files;
use crate::node::shared::backup_files::{
    Archive, BackupError, BackupName, BackupPlan, BackupReply, BackupRequest, BackupResult,
    Replication,
};
use crate::node::shared::counters::{Counters, Metric, WriteKind};
use crate::node::shared::mailbox::{ReplyTo, RequestId};
use crate::node::shared::mesh::{CoreRequest, Failure, Reply};
use crate::rt::Rt;

/// The creation or removal of a backup that is in progress.
pub(in crate::node) struct BackupJob {
    client: ReplyTo,
    step: BackupStep,
}

enum BackupStep {
    Preparing(BackupPlan),
    /// The cores are creating checkpoints. Holds the number of cores that have not reported, and the first error so
    /// far.
    Checkpointing(BackupPlan, usize, Option<BackupError>),
    Finishing,
}

impl Coordinator {
    /// Starts a client's backup request. The outcome is delivered to the request later.
    pub(crate) fn start_backup_request(
        &mut self,
        request_id: RequestId,
        request: BackupRequest,
    ) -> Result<(), Failure> {
        // `written` is unused for this request, so any value will do.
        let written = WriteKind::Put;
        let core = match request {
            BackupRequest::Create(_) | BackupRequest::Remove(_) => 0,
            _ => self.shards.rt.core(),
        };
        self.shards.check_capacity(core)?;
        self.send_backup_request(
            core,
            ReplyTo::Client {
                request_id,
                written,
            },
            request,
        );
        Ok(())
    }

    /// Sets the gauge for the size of the backups that earlier runs have created.
    pub(crate) async fn init_backup_gauge(&self) {
        if self.shards.rt.core() == 0 {
            update_backup_gauge(&self.shards.rt, &self.dir, &self.shards.counters).await;
        }
    }

    fn send_backup_request(&mut self, core: usize, reply_to: ReplyTo, request: BackupRequest) {
        match core == self.shards.rt.core() {
            true => self.execute_backup_request(reply_to, request),
            false => {
                self.shards
                    .send_request(core, reply_to, CoreRequest::Backup(Box::new(request)))
            }
        }
    }

    /// Executes a backup request on this core.
    pub(in crate::node) fn execute_backup_request(
        &mut self,
        reply_to: ReplyTo,
        request: BackupRequest,
    ) {
        match request {
            BackupRequest::Create(_) | BackupRequest::Remove(_) if self.backup.is_some() => {
                self.reply_backup(reply_to, Err(BackupError::Busy));
            }
            BackupRequest::Create(name) => match self.plan_backup(name.clone()) {
                Ok(plan) => {
                    self.set_backup_step(reply_to, BackupStep::Preparing(plan));
                    self.spawn_backup_task(ReplyTo::Backup, async move |rt, data_dir| {
                        backup_files::begin(rt, data_dir, &name).await
                    });
                }
                Err(error) => self.reply_backup(reply_to, Err(error)),
            },
            BackupRequest::Remove(name) => {
                self.run_last_backup_step(reply_to, async move |rt, data_dir| {
                    backup_files::remove(rt, data_dir, &name).await
                });
            }
            BackupRequest::List => self.spawn_backup_task(reply_to, async |rt, data_dir| {
                Ok(BackupReply::Listed(backup_files::list(rt, data_dir).await?))
            }),
            BackupRequest::Download(name) => {
                self.spawn_backup_task(reply_to, async move |rt, data_dir| {
                    Archive::open(rt, name.path_in(data_dir))
                        .await?
                        .next(rt)
                        .await
                })
            }
            BackupRequest::DownloadMore(rest) => {
                self.spawn_backup_task(reply_to, async |rt, _| rest.next(rt).await)
            }
            BackupRequest::Checkpoint(dir, node_uuid) => {
                self.checkpoint_shards(reply_to, dir, node_uuid)
            }
        }
    }

    fn plan_backup(&self, name: BackupName) -> Result<BackupPlan, BackupError> {
        let rt = &self.shards.rt;
        let mut plan = BackupPlan {
            name,
            node_uuid: u128::from(rt.entropy()) << 64 | u128::from(rt.entropy()),
            shards: self.shards.owners.shards(),
            began_ms: rt.wall_ms(),
            member: None,
            replication: None,
            metadata_files: Vec::new(),
        };
        if let Some(cluster) = &self.cluster {
            let (member, members) = cluster.members.for_backup().map_err(BackupError::Failed)?;
            let n = cluster.members.peers.member_table.epoch.list.n;
            let (w, r) = cluster.members.config.quorums(n);
            plan.member = Some(member);
            plan.replication = Some(Replication { n, w, r });
            plan.metadata_files.push((members_file::FILE, members));
            let watermarks = cluster.members.purge().stored.for_backup();
            let file = watermarks.map(|it| (purge_file::FILE, purge_file::encode(it)));
            plan.metadata_files.extend(file);
        }
        Ok(plan)
    }

    fn checkpoint_shards(&self, reply_to: ReplyTo, dir: PathBuf, node_uuid: u128) {
        let closed = self.shards.closed().next().map(|(_, failed)| failed.why);
        let stores: Vec<_> = self.shards.open().map(|(_, it)| Rc::clone(it)).collect();
        self.spawn_backup_task(reply_to, async move |_, _| {
            if let Some(why) = closed {
                return Err(BackupError::Failed(format!("a shard is damaged: {why}")));
            }
            for store in stores {
                store.checkpoint(&dir, node_uuid).await?;
            }
            Ok(BackupReply::Step)
        });
    }

    /// Handles the result of a step, and starts the next one.
    pub(in crate::node) fn on_backup_step(&mut self, reply: Reply) {
        let (Reply::Backup(result), Some(job)) = (reply, self.backup.take()) else {
            return;
        };
        let BackupJob { client, step } = *job;
        match (step, *result) {
            (BackupStep::Preparing(plan), Ok(_)) => {
                let cores = self.shards.owners.cores();
                for core in 0..cores {
                    let request =
                        BackupRequest::Checkpoint(plan.name.path_in(&self.dir), plan.node_uuid);
                    self.send_backup_request(core, ReplyTo::Backup, request);
                }
                self.set_backup_step(client, BackupStep::Checkpointing(plan, cores, None));
            }
            (BackupStep::Checkpointing(plan, left @ 2.., error), result) => {
                self.set_backup_step(
                    client,
                    BackupStep::Checkpointing(plan, left - 1, error.or(result.err())),
                );
            }
            (BackupStep::Checkpointing(plan, _, error), result) => {
                self.run_last_backup_step(client, async move |rt, data_dir| {
                    let made = match error.or(result.err()) {
                        None => backup_files::complete(rt, data_dir, &plan).await,
                        Some(error) => Err(error),
                    };
                    if made.is_err() {
                        // If the removal fails, the remains are listed and can be removed later.
                        backup_files::remove(rt, data_dir, &plan.name).await.ok();
                    }
                    made
                })
            }
            (BackupStep::Preparing(_) | BackupStep::Finishing, result) => {
                self.reply_backup(client, result)
            }
        }
    }

    fn set_backup_step(&mut self, client: ReplyTo, step: BackupStep) {
        self.backup = Some(Box::new(BackupJob { client, step }));
    }

    fn run_last_backup_step(
        &mut self,
        client: ReplyTo,
        last: impl AsyncFnOnce(&Rt, &Path) -> BackupResult + 'static,
    ) {
        self.set_backup_step(client, BackupStep::Finishing);
        let counters = Rc::clone(&self.shards.counters);
        self.spawn_backup_task(ReplyTo::Backup, async move |rt, data_dir| {
            let result = last(rt, data_dir).await;
            update_backup_gauge(rt, data_dir, &counters).await;
            result
        });
    }

    /// Runs `work` on the data directory in a task, and delivers its result as a reply.
    fn spawn_backup_task(
        &self,
        reply_to: ReplyTo,
        work: impl AsyncFnOnce(&Rt, &Path) -> BackupResult + 'static,
    ) {
        let (rt, data_dir) = (self.shards.rt.clone(), self.dir.clone());
        self.shards.reply_later(reply_to, async move {
            Reply::Backup(Box::new(work(&rt, &data_dir).await))
        });
    }

    fn reply_backup(&mut self, reply_to: ReplyTo, result: BackupResult) {
        self.reply(reply_to, Reply::Backup(Box::new(result)));
    }
}

async fn update_backup_gauge(rt: &Rt, data_dir: &Path, counters: &Counters) {
    if let Ok(all) = backup_files::list(rt, data_dir).await {
        counters.set(Metric::BackupBytes, all.iter().map(|it| it.bytes).sum());
    }
}
