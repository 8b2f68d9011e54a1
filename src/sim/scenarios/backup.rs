//! A client that backs up all members amid faults, with the requests of `kvstore backup -to`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;

use crate::base::checksummed;
use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::data_dir::backup::DOWNLOAD_PREFIX;
use crate::data_dir::identity;
use crate::http::Method;
use crate::node::messages::backup::HoldStep;
use crate::rt::Rt;
use crate::rt::sim::disk::Disk;
use crate::sim::client::client_host;
use crate::sim::cluster::SimCluster;
use crate::sim::connection::{Connection, json_request};
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;
use crate::sim::{SCRUB_WAIT, Violation, advance, until_idle};
use crate::store::format::Owner;
use crate::store::offline::{self, ShardFiles};

const ID: u16 = 660;
/// A backup is attempted at most this often, and again only while other clients work.
const ATTEMPTS_MAX: usize = 4;
/// The pause before each member's backup, in which a transaction would commit if it were not held.
const MEMBER_PAUSE: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// An attempt waits for a stable epoch at most this long.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The relative path and the content of each file in a member's backup.
pub(in crate::sim) type Files = Vec<(PathBuf, Vec<u8>)>;

/// The backups of all members.
pub(in crate::sim) struct BackupSet {
    /// When all members held their transactions, and none had begun its backup.
    pub began: Instant,
    /// When the last member had made its backup.
    pub ended: Instant,
    /// What a power loss would have left of each backup when it was acknowledged, by node.
    pub members: BTreeMap<u16, Files>,
}

/// The result of the client, once an attempt has succeeded.
pub(in crate::sim) type Made = Rc<RefCell<Option<BackupSet>>>;

struct BackupClient {
    rt: Rt,
    plan: Rc<Plan>,
    recorder: Rc<Recorder>,
    connection: Connection,
    disks: Vec<Disk>,
    /// The client's own disk, on which it verifies the backups.
    own_disk: Disk,
    nodes_by_name: BTreeMap<String, u16>,
    /// The members that the current attempt backs up.
    members: Vec<u16>,
    /// The name of the current attempt's backup and hold.
    name: String,
}

pub(in crate::sim) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) -> Made {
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
    // A backup may be the first to meet a flipped bit. The next must succeed once the node has had time to repair it.
    for wait in [Duration::ZERO].into_iter().chain(plan.faults.flip.then_some(SCRUB_WAIT)) {
        if made.borrow().is_none() {
            advance(cluster, wait)?;
            BackupClient::spawn(cluster, plan, recorder, made);
            until_idle(cluster, recorder, |_| {})?;
        }
    }
    made.take().ok_or_else(|| Violation("no backup succeeds although all is healed".to_owned()))
}

/// Returns the content of a checksummed JSON file of a backup.
pub(super) fn json_in(files: &Files, name: &str) -> Option<Value> {
    let (_, bytes) = files.iter().find(|(path, _)| path.ends_with(name))?;
    checksummed::decode(bytes, u32::MAX).ok()
}

pub(super) fn uuid_in(files: &Files) -> Option<u128> {
    u128::from_str_radix(json_in(files, identity::FILES[0])?["node_uuid"].as_str()?, 16).ok()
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
            own_disk: cluster.world.disk(client_host(ID)),
            nodes_by_name: cluster.names().map(|(node, name)| (name, node)).collect(),
            members: Vec::new(),
            name: String::new(),
        };
        rt.spawn(client.work(Rc::clone(made)));
    }

    async fn work(mut self, made: Made) {
        let mut rng = fastrand::Rng::with_seed(self.plan.seed ^ 0x6261_636b);
        let pause_ms_max = self.plan.bursts as u64 * (self.plan.think_ms_max / 4 + 20);
        for attempt in 0..ATTEMPTS_MAX {
            self.rt.sleep(Duration::from_millis(rng.u64(1..pause_ms_max))).await;
            self.name = format!("{DOWNLOAD_PREFIX}{}", self.rt.now().0);
            self.recorder.defers_changes.set(attempt > 0 || self.plan.seed.is_multiple_of(2));
            let is_undisturbed = attempt >= ATTEMPTS_MAX / 2;
            self.recorder.suspends_faults.set(is_undisturbed);
            self.recorder.count(|counts| counts.undisturbed_backups += u64::from(is_undisturbed));
            let set = self.attempt().await;
            self.recorder.suspends_faults.set(false);
            self.recorder.defers_changes.set(false);
            if let Some(set) = set {
                for (&node, files) in &set.members {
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

    /// Returns a verified backup, throughout which all members were in one stable epoch.
    async fn attempt(&mut self) -> Option<BackupSet> {
        let epoch = self.discover().await?;
        let set = self.make().await;
        let set = self.hold(HoldStep::End).await.and(set)?;
        self.confirm_epoch(epoch).await?;
        for (&node, files) in &set.members {
            if let Err(damage) = self.verify(node, files).await {
                self.on_damage(node, &damage).await;
                return None;
            }
        }
        Some(set)
    }

    /// Asks the nodes in turn, until one reports a stable epoch that all its members confirm.
    async fn discover(&mut self) -> Option<u64> {
        let until = self.rt.now() + DISCOVERY_TIMEOUT;
        for node in (1..=self.plan.nodes).cycle() {
            if let Some((epoch, members)) = self.stable_epoch(node).await {
                self.members = members;
                if self.confirm_epoch(epoch).await.is_some() {
                    return Some(epoch);
                }
            }
            if self.rt.now() > until {
                break;
            }
            self.rt.sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Returns the number and the members of a member's epoch, unless they are changing.
    async fn stable_epoch(&mut self, node: u16) -> Option<(u64, Vec<u16>)> {
        let status: Value = serde_json::from_slice(&self.request(node, Method::Get, "/cluster").await?).ok()?;
        if status["not_member"].is_string() || status["change"]["what"].is_string() {
            return None;
        }
        // A standalone node has no name.
        let names = status["members"].as_array()?.iter().filter_map(|member| member["name"].as_str());
        let members = names.map(|name| self.nodes_by_name.get(name).copied().unwrap_or(node));
        Some((status["epoch"].as_u64().unwrap_or(0), members.collect()))
    }

    async fn confirm_epoch(&mut self, epoch: u64) -> Option<()> {
        for node in self.members.clone() {
            self.stable_epoch(node).await.filter(|(number, members)| *number == epoch && *members == self.members)?;
        }
        Some(())
    }

    /// Reads all shards of a member's backup as `kvstore check` does. The error describes the first damage.
    async fn verify(&self, node: u16, files: &Files) -> Result<(), String> {
        let dir = PathBuf::from(format!("/{}/{node}", self.name));
        for (path, bytes) in files {
            self.own_disk.write(&dir.join(path), bytes);
        }
        let node = uuid_in(files).ok_or("it has no identity")?;
        for shard in 0..self.plan.shards {
            let tree = ShardFiles { dir: dir.clone(), below: PathBuf::new(), owner: Owner { node, shard } };
            let mut damages = Vec::new();
            let checked = offline::check(&self.rt, &tree, &mut |damage| damages.push(damage)).await;
            checked.map_err(|error| error.to_string())?;
            if let Some(damage) = damages.first() {
                return Err(format!("{}: {}", damage.file.display(), damage.why));
            }
        }
        Ok(())
    }

    /// Handles a backup that has failed its verification, which only a flipped bit can explain.
    async fn on_damage(&mut self, node: u16, damage: &str) {
        let text = format!("the backup of node {node} is damaged: {damage}");
        self.recorder.step(self.rt.now(), &text);
        self.recorder.count(|counts| counts.damaged_backups += 1);
        if self.recorder.counts().flips == 0 {
            self.recorder.report_violation(text);
        }
        self.send(node, Method::Post, "/backup/download?state=damaged&").await;
    }

    /// Holds the transactions and has each member make its backup. The caller must end the hold.
    async fn make(&mut self) -> Option<BackupSet> {
        self.hold(HoldStep::Begin).await?;
        self.hold(HoldStep::Abort).await?;
        let began = self.rt.now();
        let mut members = BTreeMap::new();
        for node in self.members.clone() {
            self.rt.sleep(MEMBER_PAUSE).await;
            self.hold(HoldStep::Renew).await?;
            // A backup inherits this file, which the command line would have created.
            let identity = checksummed::encode(&serde_json::json!({ "format": 1 }));
            self.disks[usize::from(node) - 1].write(&self.plan.options.dir.join(identity::FILES[0]), &identity);
            self.send(node, Method::Post, "/backup?").await?;
            members.insert(node, self.durable_files(node));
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
        // A bit may have flipped since the verification, in a file that the backup shares with its shard.
        let is_intact = !self.plan.faults.rot && (!self.plan.faults.flip || self.durable_files(node) == *files);
        if let Some(archive) = archive.filter(|_| is_intact)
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
        for node in self.members.clone() {
            result = self.send(node, Method::Post, &target).await.and(result);
        }
        result
    }

    /// Appends the name of the backup to `target`, and returns the body of a successful response.
    async fn send(&mut self, node: u16, method: Method, target: &str) -> Option<Vec<u8>> {
        self.request(node, method, &format!("{target}name={}", self.name)).await
    }

    async fn request(&mut self, node: u16, method: Method, target: &str) -> Option<Vec<u8>> {
        let requests = [json_request(method, target, None)];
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
