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

use super::Router;
use crate::node::backups::{self, Archive, Done, Name, Order, Plan, Replication, Report, Trouble};
use crate::node::counters::{Counters, Metric, Written};
use crate::node::mailbox::{Asker, Place};
use crate::node::mesh::{Ask, Failure, Reply};
use crate::node::peer::{members_file, purge_file};
use crate::rt::Rt;

/// The creation or removal of a backup that is in progress.
pub(super) struct Job {
    client: Asker,
    step: Step,
}

enum Step {
    Beginning(Plan),
    /// The cores are creating checkpoints. Holds the number of cores that have not reported, and the first error so
    /// far.
    Linking(Plan, usize, Option<Trouble>),
    Ending,
}

impl Router {
    /// Starts a client's backup request. The outcome is delivered to the request later.
    pub(crate) fn backup(&mut self, place: Place, order: Order) -> Result<(), Failure> {
        // `written` is unused for this request, so any value will do.
        let written = Written::Put;
        let core = match order {
            Order::Make(_) | Order::Remove(_) => 0,
            _ => self.shards.rt.core(),
        };
        self.shards.may_ask(core)?;
        self.order_from(core, Asker::Client { place, written }, order);
        Ok(())
    }

    /// Sets the gauge for the size of the backups that earlier runs have created.
    pub(crate) async fn count_backups(&self) {
        if self.shards.rt.core() == 0 {
            count(&self.shards.rt, &self.dir, &self.shards.counters).await;
        }
    }

    fn order_from(&mut self, core: usize, asker: Asker, order: Order) {
        match core == self.shards.rt.core() {
            true => self.backup_for(asker, order),
            false => self.shards.ask(core, asker, Ask::Backup(Box::new(order))),
        }
    }

    /// Executes a backup request on this core.
    pub(super) fn backup_for(&mut self, asker: Asker, order: Order) {
        match order {
            Order::Make(_) | Order::Remove(_) if self.backup.is_some() => {
                self.tell_backup(asker, Err(Trouble::Busy));
            }
            Order::Make(name) => match self.plan_backup(name.clone()) {
                Ok(plan) => {
                    self.enter(asker, Step::Beginning(plan));
                    self.on_files(Asker::Backup, async move |rt, data| {
                        backups::begin(rt, data, &name).await
                    });
                }
                Err(trouble) => self.tell_backup(asker, Err(trouble)),
            },
            Order::Remove(name) => {
                self.end_backup(asker, async move |rt, data| {
                    backups::remove(rt, data, &name).await
                });
            }
            Order::List => self.on_files(asker, async |rt, data| {
                Ok(Done::Listed(backups::list(rt, data).await?))
            }),
            Order::Send(name) => self.on_files(asker, async move |rt, data| {
                Archive::open(rt, name.below(data)).await?.next(rt).await
            }),
            Order::SendMore(rest) => self.on_files(asker, async |rt, _| rest.next(rt).await),
            Order::Link(dir, node_uuid) => self.link_shards(asker, dir, node_uuid),
        }
    }

    fn plan_backup(&self, name: Name) -> Result<Plan, Trouble> {
        let rt = &self.shards.rt;
        let mut plan = Plan {
            name,
            node_uuid: u128::from(rt.entropy()) << 64 | u128::from(rt.entropy()),
            shards: self.shards.owners.shards(),
            began_ms: rt.wall_ms(),
            member: None,
            replication: None,
            small_files: Vec::new(),
        };
        if let Some(cluster) = &self.cluster {
            let peers = &cluster.members.peers;
            let (member, members) = peers.for_backup().map_err(Trouble::Failed)?;
            let n = peers.roster.epoch.list.n;
            let (w, r) = cluster.members.config.quorums(n);
            plan.member = Some(member);
            plan.replication = Some(Replication { n, w, r });
            plan.small_files.push((members_file::FILE, members));
            let watermarks = peers.purge.stored.for_backup();
            let file = watermarks.map(|it| (purge_file::FILE, purge_file::encode(it)));
            plan.small_files.extend(file);
        }
        Ok(plan)
    }

    fn link_shards(&self, asker: Asker, dir: PathBuf, node_uuid: u128) {
        let closed = self.shards.closed().next().map(|(_, shut)| shut.why);
        let stores: Vec<_> = self.shards.open().map(|(_, it)| Rc::clone(it)).collect();
        self.on_files(asker, async move |_, _| {
            if let Some(why) = closed {
                return Err(Trouble::Failed(format!("a shard is damaged: {why}")));
            }
            for store in stores {
                store.snapshot(&dir, node_uuid).await?;
            }
            Ok(Done::Step)
        });
    }

    /// Handles the result of a step, and starts the next one.
    pub(super) fn on_backup_step(&mut self, reply: Reply) {
        let (Reply::Backup(report), Some(job)) = (reply, self.backup.take()) else {
            return;
        };
        let Job { client, step } = *job;
        match (step, *report) {
            (Step::Beginning(plan), Ok(_)) => {
                let cores = self.shards.owners.cores();
                for core in 0..cores {
                    let link = Order::Link(plan.name.below(&self.dir), plan.node_uuid);
                    self.order_from(core, Asker::Backup, link);
                }
                self.enter(client, Step::Linking(plan, cores, None));
            }
            (Step::Linking(plan, left @ 2.., trouble), report) => {
                self.enter(
                    client,
                    Step::Linking(plan, left - 1, trouble.or(report.err())),
                );
            }
            (Step::Linking(plan, _, trouble), report) => {
                self.end_backup(client, async move |rt, data| {
                    let made = match trouble.or(report.err()) {
                        None => backups::conclude(rt, data, &plan).await,
                        Some(trouble) => Err(trouble),
                    };
                    if made.is_err() {
                        // If the removal fails, the remains are listed and can be removed later.
                        backups::remove(rt, data, &plan.name).await.ok();
                    }
                    made
                })
            }
            (Step::Beginning(_) | Step::Ending, report) => self.tell_backup(client, report),
        }
    }

    fn enter(&mut self, client: Asker, step: Step) {
        self.backup = Some(Box::new(Job { client, step }));
    }

    fn end_backup(
        &mut self,
        client: Asker,
        last: impl AsyncFnOnce(&Rt, &Path) -> Report + 'static,
    ) {
        self.enter(client, Step::Ending);
        let counters = Rc::clone(&self.shards.counters);
        self.on_files(Asker::Backup, async move |rt, data| {
            let report = last(rt, data).await;
            count(rt, data, &counters).await;
            report
        });
    }

    /// Runs `work` on the data directory in a task, and delivers its result as a reply.
    fn on_files(&self, asker: Asker, work: impl AsyncFnOnce(&Rt, &Path) -> Report + 'static) {
        let (rt, data) = (self.shards.rt.clone(), self.dir.clone());
        self.shards.reply_later(asker, async move {
            Reply::Backup(Box::new(work(&rt, &data).await))
        });
    }

    fn tell_backup(&mut self, asker: Asker, report: Report) {
        self.reply(asker, Reply::Backup(Box::new(report)));
    }
}

async fn count(rt: &Rt, data: &Path, counters: &Counters) {
    if let Ok(all) = backups::list(rt, data).await {
        counters.set(Metric::BackupBytes, all.iter().map(|it| it.bytes).sum());
    }
}
