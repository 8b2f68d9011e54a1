//! A client that backs up all members amid faults, with the requests of `kvstore backup -to`.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use crate::base::checksummed;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::http::request::Method;
use crate::node::shared::backup_files::{HoldStep, IDENTITY};
use crate::rt::Rt;
use crate::rt::sim::disk::Disk;
use crate::sim::client::client_host;
use crate::sim::cluster::SimCluster;
use crate::sim::connection::{Connection, json_request};
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;
use crate::sim::{Violation, until_idle};

const ID: u16 = 660;
/// A backup is attempted at most this often, and again only while other clients work.
const ATTEMPTS_MAX: usize = 4;
/// The pause before each member's backup, in which a transaction would commit if it were not held.
const MEMBER_PAUSE: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The relative path and the content of each file in a member's backup.
pub(in crate::sim) type Files = Vec<(PathBuf, Vec<u8>)>;

/// The backups of all members.
pub(in crate::sim) struct BackupSet {
    /// When all members held their transactions, and none had begun its backup.
    pub began: Instant,
    /// When the last member had made its backup.
    pub ended: Instant,
    /// What a power loss would have left of each backup when it was acknowledged, in the order of the nodes.
    pub members: Vec<Files>,
}

/// The result of the client, once an attempt has succeeded.
pub(in crate::sim) type Made = Rc<RefCell<Option<BackupSet>>>;

struct BackupClient {
    rt: Rt,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    connection: Connection,
    disks: Vec<Disk>,
    /// The name of the current attempt's backup and hold.
    name: String,
}

pub(in crate::sim) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Made {
    // A backup inherits this file, which the command line would have created.
    let identity = checksummed::encode(&serde_json::json!({ "format": 1 }));
    for node in cluster.node_ids() {
        cluster.disk(node).write(&plan.options.dir.join(IDENTITY[0]), &identity);
    }
    let made = Made::default();
    BackupClient::spawn(cluster, plan, recorder, &made);
    made
}

/// Returns the backup. If the faults have prevented it, it is made now that they are healed.
pub(in crate::sim) fn finish(
    cluster: &mut SimCluster,
    plan: &Rc<Plan>,
    recorder: &Rc<Recorder>,
    made: &Made,
) -> Result<BackupSet, Violation> {
    if made.borrow().is_none() {
        BackupClient::spawn(cluster, plan, recorder, made);
        until_idle(cluster, recorder, |_| {})?;
    }
    made.take().ok_or_else(|| Violation("no backup succeeds although all is healed".to_owned()))
}

impl BackupClient {
    fn spawn(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>, made: &Made) {
        let rt = cluster.world.boot(client_host(ID), 1).remove(0);
        recorder.busy.update(|busy| busy + 1);
        let client = BackupClient {
            rt: rt.clone(),
            plan: Rc::clone(plan),
            recorder: Rc::clone(recorder),
            connection: Connection::new(&rt),
            disks: cluster.node_ids().map(|node| cluster.disk(node)).collect(),
            name: String::new(),
        };
        rt.spawn(client.work(Rc::clone(made)));
    }

    async fn work(mut self, made: Made) {
        let mut rng = fastrand::Rng::with_seed(self.plan.seed ^ 0x6261_636b);
        let pause_ms_max = self.plan.bursts as u64 * (self.plan.think_ms_max / 4 + 20);
        for _ in 0..ATTEMPTS_MAX {
            self.rt.sleep(Duration::from_millis(rng.u64(1..pause_ms_max))).await;
            self.name = format!("b{}", self.rt.now().0);
            let set = self.make().await;
            if let Some(set) = self.hold(HoldStep::End).await.and(set) {
                for (node, files) in (1..).zip(&set.members) {
                    self.check_download(node, files).await;
                    self.send(node, Method::Delete, "/backup?").await;
                }
                made.replace(Some(set));
                break;
            }
            self.recorder.count(|counts| counts.failed_backups += 1);
            if self.recorder.busy.get() == 1 {
                break;
            }
        }
        self.connection.close();
        self.recorder.busy.update(|busy| busy - 1);
    }

    /// Holds the transactions and has each member make its backup. The caller must end the hold.
    async fn make(&mut self) -> Option<BackupSet> {
        self.hold(HoldStep::Begin).await?;
        self.hold(HoldStep::Abort).await?;
        let began = self.rt.now();
        let mut members = Vec::new();
        for node in 1..=self.plan.nodes {
            self.rt.sleep(MEMBER_PAUSE).await;
            self.hold(HoldStep::Renew).await?;
            self.send(node, Method::Post, "/backup?").await?;
            members.push(self.durable_files(node));
        }
        let ended = self.rt.now();
        Some(BackupSet { began, ended, members })
    }

    fn durable_files(&self, node: u16) -> Files {
        let disk = &self.disks[usize::from(node) - 1];
        let dir = self.plan.options.dir.join("backups").join(&self.name);
        let files = disk
            .files()
            .into_iter()
            .filter_map(|(path, _)| Some((path.strip_prefix(&dir).ok()?.to_owned(), disk.read_durable(&path)?)));
        files.collect()
    }

    /// Checks that a download which succeeds contains every file. Only the command would detect corrupt reads.
    async fn check_download(&mut self, node: u16, files: &Files) {
        let archive = self.send(node, Method::Get, "/backup?").await;
        if let Some(archive) = archive.filter(|_| !self.plan.faults.rot)
            && let Some((path, _)) = files.iter().find(|file| memchr::memmem::find(&archive, &file.1).is_none())
        {
            let text = format!("the download from node {node} lacks {}", path.display());
            self.recorder.report_violation(text);
        }
    }

    /// Sends a step of the hold to all members. Returns `None` if any of them fails.
    async fn hold(&mut self, step: HoldStep) -> Option<()> {
        let target = format!("/backup/hold?step={}&", step.name());
        let mut result = Some(());
        for node in 1..=self.plan.nodes {
            result = self.send(node, Method::Post, &target).await.and(result);
        }
        result
    }

    /// Appends the name of the backup to `target`, and returns the body of a successful response.
    async fn send(&mut self, node: u16, method: Method, target: &str) -> Option<Vec<u8>> {
        let target = format!("{target}name={}", self.name);
        let requests = [json_request(method, &target, None)];
        match self.connection.send(node, &requests, REQUEST_TIMEOUT).await.remove(0) {
            (Reply::Answer { status: 200, body, .. }, _) => Some(body),
            (reply, now) => {
                let text = format!("node {node}, {method:?} {target}: {}", reply.show());
                self.recorder.step(now, &text);
                None
            }
        }
    }
}
