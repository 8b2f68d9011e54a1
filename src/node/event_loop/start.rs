//! Startup: opens the shards of a core, and makes all cores start together.
//!
//! No core accepts a connection before every core has opened its shards. Otherwise a request could be forwarded to a
//! core that is still recovering.
//!
//! 1. Each core opens its shards, and sends `MsgKind::Opened` to core 0.
//! 2. Core 0 sends `MsgKind::Listen`. Each core binds its sockets, starts its event loop and sends
//!    `MsgKind::Connectivity`.
//! 3. Core 0 announces the node.
//!
//! At shutdown, each core tells the others that it will send them no more requests.

use std::future::poll_fn;
use std::path::Path;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use crate::base::bugs::{self, Bug};
use crate::base::version::Version;
use crate::data_dir::backup::label::{LABEL, Origin};
use crate::data_dir::epoch_file::EpochFile;
use crate::data_dir::old_members::{Context, OldMembers};
use crate::data_dir::{self, purge_file};
use crate::node::core::Core;
use crate::node::messages::mesh::{Msg, MsgKind, broadcast};
use crate::node::messages::opened_shards::OpenedShards;
use crate::node::peer::clock_bound;
use crate::node::peer::config::ClusterSettings;
use crate::node::reconfig::Reconfig;
use crate::node::repair::ReplicaRepair;
use crate::node::repair::handoff::ShardHints;
use crate::node::shards::Shards;
use crate::node::shared::error::NodeError;
use crate::rt::Rt;
use crate::store::compaction::in_flight::InFlight;
use crate::store::format::initial_current;
use crate::store::options::Options;
use crate::store::shared::Shared;
use crate::store::{OpenError, Opened, Store};

/// The delay before a shard that was found corrupt is opened a second time.
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// The number of shards that one core opens concurrently. Opening a small shard is mostly waiting for a series of
/// syncs.
const OPENING_SHARDS_MAX: usize = 8;
/// With less free space per shard, shards open one by one: a shard that frees space for its own start must not lose
/// that space to another shard.
const OPENING_FREE_BYTES_MIN: u64 = 32 << 20;

/// The outcome of opening a shard; the inner error says how the shard is damaged.
type OpenResult = Result<Result<(Rc<Store>, Opened), String>, NodeError>;

/// Loads the cluster state that an earlier run has persisted: the epoch and the clock bound. Returns the version at
/// which all clocks of this node begin.
pub(in crate::node) async fn load_cluster_state(
    rt: &Rt,
    core: &mut Core,
    reconfig: &mut Reconfig,
    options: &Options,
) -> Result<Version, NodeError> {
    let dir = &options.dir;
    let config = core.members().map(|members| Rc::clone(&members.config));
    let mut stored = EpochFile::open(rt, dir).await.map_err(|bad| match bad.kind {
        Some(_) => bad.into(),
        None => NodeError::LostVotes(bad.why),
    })?;
    let old = OldMembers::open(rt, dir).await?;
    let is_undecided = stored.epoch.is_none() && (stored.backup.is_some() || old.is_some());
    let origin = read_origin(&core.shards, dir, is_undecided).await?;
    if let Some(old) = &old {
        let n = config.as_ref().map_or(0, |config| config.configured_replication_factor());
        let settings = config.as_ref().map(|config| (&config.topology, config.own_name()));
        old.convert(&mut stored, &Context { node: options.node_uuid, n, origin: origin.as_ref(), settings });
    }
    if let Some(unsent) = origin.as_ref().and_then(|origin| origin.unsent.as_deref()) {
        stored.keep_unsent(unsent);
    }
    check_not_alone(&stored, old.as_ref(), config.as_deref())?;
    let Some(cluster) = &mut core.cluster else {
        return Ok(Version::ZERO);
    };
    stored.is_reformed &= cluster.members.config.reconfig.reforms;
    // Purge nothing until core 0 reports which tombstones all replicas have.
    core.shards.shared.limit_purging(0);
    let mut clock = clock_bound::read(rt, dir).await?;
    clock.adapt_to(&stored);
    let clock_floor = Version::at_ms(clock.bound_ms);
    core.shards.clock.observe(clock_floor);
    cluster.members.rollback_guard.restore(rt, &clock);
    cluster.peers.generations = clock.generations;
    cluster.peers.releases = clock.releases;
    cluster.members.origin = origin;
    cluster.members.restore(&mut cluster.peers, &stored, old.as_ref());
    core.shards.shared.placement.set(cluster.members.placement_id(&cluster.peers));
    reconfig.begin(&mut core.shards, cluster, stored, old.is_some());
    Ok(clock_floor)
}

/// Refuses to start a member of a cluster of several with settings that name no other node. After the loss of its
/// disk, the same settings would make it serve as a new, empty store.
fn check_not_alone(
    stored: &EpochFile,
    old: Option<&OldMembers>,
    config: Option<&ClusterSettings>,
) -> Result<(), NodeError> {
    let names: Vec<&str> = match (&stored.epoch, &stored.backup) {
        (Some(epoch), _) => epoch.members().map(|member| member.name.as_str()).collect(),
        (None, Some(backup)) => backup.list.names(),
        (None, None) => old.map(OldMembers::names_if_met).unwrap_or_default(),
    };
    let is_alone =
        config.is_none_or(|config| config.lists_only_itself() && !(config.reconfig.reforms && !stored.is_reformed));
    if is_alone && names.len() > 1 && !bugs::is_active(Bug::MemberRunsAlone) {
        let why = "this directory is that of a member, which cannot run alone";
        let mut message = format!("{why}: it needs -peers {}", names.join(","));
        if config.is_some_and(|config| config.reconfig.reforms) {
            message +=
                "; -reform is ignored, because the last start had it too: start once with those -peers and without it";
        }
        return Err(NodeError::MemberAlone(message));
    }
    Ok(())
}

/// Returns the backup from which the directory was restored. An unreadable `BACKUP` causes only a warning, unless it
/// `is_needed` to tell which rows count.
async fn read_origin(shards: &Shards, dir: &Path, is_needed: bool) -> Result<Option<Origin>, NodeError> {
    match data_dir::read_or_default(&shards.rt, &dir.join(LABEL), |bytes| Origin::decode(bytes).map(Some)).await {
        Ok(origin) => Ok(origin),
        Err(bad) if is_needed => Err(bad.into()),
        Err(bad) => {
            if shards.rt.core() == 0 {
                shards.logger.warn(&bad.why);
            }
            Ok(None)
        }
    }
}

/// Makes the metadata files durable as they were read, and records a start without `-reform`. Runs on core 0, once all
/// shards are open.
pub(in crate::node) async fn persist_startup_state(
    core: &mut Core,
    reconfig: &Reconfig,
    found: &OpenedShards,
) -> Result<(), NodeError> {
    let Some(cluster) = &mut core.cluster else {
        return Ok(());
    };
    let failed = |why| NodeError::File { why, kind: Some(std::io::ErrorKind::Other) };
    // The previous process may have replaced a file and ended before it synced the directory. If this process sent the
    // content of such a file to peers, a power loss would make the directory look rolled back.
    let rt = &core.shards.rt;
    let dir = &cluster.members.dir;
    rt.sync_dir(dir).await.map_err(|error| NodeError::File {
        why: format!("{} cannot be synced: {error}", dir.display()),
        kind: Some(error.kind()),
    })?;
    reconfig.record_start(&found.dirty).await.map_err(failed)
}

/// Loads the persisted state of tombstone purging. Runs on core 0, once all shards are open.
pub(in crate::node) async fn load_purge_state(rt: &Rt, core: &mut Core, found: &OpenedShards) -> Result<(), NodeError> {
    let Some(cluster) = &mut core.cluster else {
        return Ok(());
    };
    let stored = purge_file::read(rt, &cluster.members.dir).await?;
    let has_rows = found.may_have_rows(core.shards.owners.shards());
    let clock = clock_bound::read(rt, &cluster.members.dir).await?;
    // A time in the future stems from a wrong clock, and would keep the directory from ever counting as an old copy.
    let empty_ms = clock.empty_ms.filter(|empty_ms| *empty_ms <= rt.wall_ms()).unwrap_or_default();
    cluster.clock_writer.record_new_start(&cluster.members, clock, has_rows).await;
    let backup_ms = cluster.members.origin.as_ref().map_or(0, |origin| origin.began_ms);
    let age_ms = has_rows.then(|| found.newest.wall_ms().max(backup_ms).max(empty_ms));
    cluster.purging.start(&mut cluster.members, &mut cluster.peers, stored, age_ms, &mut core.shards.port).await;
    Ok(())
}

/// Opens the shards of this core. A corrupt shard stays closed.
pub(in crate::node) async fn open_shards(
    rt: &Rt,
    core: &mut Core,
    repair: &mut ReplicaRepair,
    options: &Options,
    clock_floor: Version,
) -> Result<Box<OpenedShards>, NodeError> {
    let mut found = Box::new(OpenedShards::NONE);
    let openings = open_in_batches(rt, &core.shards, options, &mut found).await;
    let has_other_replicas = core.replicas().has_others();
    let shards = &mut core.shards;
    for (shard_options, opening) in openings {
        let shard = shard_options.shard;
        match opening? {
            Ok((store, opened)) => {
                if opened.torn_tail {
                    shards.logger.warn(&format!(
                        "shard {shard}: dropped an unfinished write at the end of the log (it was never acknowledged)"
                    ));
                }
                found.tables += opened.tables;
                found.wal_entries += opened.wal_entries;
                shards.add_store(store, opened.max_version, clock_floor);
            }
            Err(why) => {
                let remedy = if has_other_replicas {
                    "other replicas answer for it, and rebuild it once all report that they are intact"
                } else {
                    "stop the node and run kvstore check"
                };
                shards.logger.warn(&format!(
                    "shard {shard} is closed and the others are served, because a file is damaged: {why}; {remedy}"
                ));
                shards.add_failed(why, shard_options.clone());
            }
        }
        if let Some(cluster) = &core.cluster {
            let opened = ShardHints::open(shards, cluster, &shard_options).await;
            let (hints, dirty) = opened.map_err(|error| cannot_open(shard, error))?;
            found.dirty.union(&dirty);
            repair.hints.push(hints);
        }
    }
    found.newest = shards.clock.current();
    found.open = shards.open().count();
    Ok(found)
}

/// Opens the stores of this core, several at a time, and adds the time that took to `found`. The outcomes are in the
/// order of the shards, and end with the first batch that has an error other than damage.
async fn open_in_batches(
    rt: &Rt,
    shards: &Shards,
    options: &Options,
    found: &mut OpenedShards,
) -> Vec<(Options, OpenResult)> {
    let needed = OPENING_FREE_BYTES_MIN * u64::from(shards.owners.shards());
    let batch_size = match rt.space(&options.dir) {
        Some(space) if space.free_bytes < needed => 1,
        _ => OPENING_SHARDS_MAX,
    };
    let numbers: Vec<u16> = shards.owners.shards_of(rt.core()).collect();
    let mut openings: Vec<(Options, OpenResult)> = Vec::new();
    for batch in numbers.chunks(batch_size) {
        let begin = |&shard: &u16| {
            let shard_options = Options { shard, ..options.clone() };
            let task_rt = rt.clone();
            let shared = Rc::clone(&shards.shared);
            InFlight::start(rt, async move {
                let opening = open(&task_rt, &shard_options, &shared).await;
                (shard_options, opening)
            })
        };
        let mut tables_time = Duration::ZERO;
        let mut wal_time = Duration::ZERO;
        for task in batch.iter().map(begin).collect::<Vec<_>>() {
            let (shard_options, opening) = task.join().await;
            if let Ok(Ok((_, opened))) = &opening {
                tables_time = tables_time.max(opened.tables_time);
                wal_time = wal_time.max(opened.wal_time);
            }
            openings.push((shard_options, opening));
        }
        found.tables_time += tables_time;
        found.wal_time += wal_time;
        if openings.iter().any(|(_, opening)| opening.is_err()) {
            break;
        }
    }
    openings
}

/// Opens one shard.
async fn open(rt: &Rt, options: &Options, shared: &Rc<Shared>) -> OpenResult {
    let opened = match Store::open(rt, options.clone(), shared).await {
        // Try again, because the corruption may have come from faulty memory or a cable rather than from the file.
        Err(OpenError(_, None)) => {
            rt.sleep(REOPEN_DELAY).await;
            Store::open(rt, options.clone(), shared).await
        }
        opened => opened,
    };
    match opened {
        Err(OpenError(why, None)) if has_initial_file(rt, options).await => Ok(Err(why)),
        Err(error) => Err(cannot_open(options.shard, error)),
        Ok(opened) => Ok(Ok(opened)),
    }
}

/// True if a shard has the file that was created with the data directory. If that is missing, the cause is a wrong
/// mount rather than corruption.
async fn has_initial_file(rt: &Rt, options: &Options) -> bool {
    let current = options.dir.join(initial_current(options.shard).0);
    rt.read_file(&current).await.is_ok()
}

/// The error for a node that does not start because all its shards are corrupt and no other replica has its rows.
pub(in crate::node) fn no_open_shard_error(shards: &Shards) -> NodeError {
    let why = shards.closed().next().map(|(_, failed)| failed.why);
    let why = why.unwrap_or("there is no shard").to_owned();
    cannot_open(shards.first(), OpenError(why, None))
}

fn cannot_open(shard: u16, error: OpenError) -> NodeError {
    NodeError::Open { shard, why: error.0, kind: error.1 }
}

/// Waits until all cores have opened their shards. Core 0 adds a report from each of the others to `found`, and its
/// caller must then send `MsgKind::Listen`. The other cores wait for that message.
///
/// Returns the messages that arrived early from cores that are already serving, or `None` if the node is told to stop.
pub(in crate::node) async fn wait_for_all_cores(
    rt: &Rt,
    core: &mut Core,
    found: &mut OpenedShards,
) -> Option<Vec<(usize, Msg)>> {
    let port = &mut core.shards.port;
    let mut trusted_clock = None;
    let mut early = Vec::new();
    let mut missing = if rt.core() == 0 { port.cores() - 1 } else { 1 };
    if rt.core() != 0 {
        port.send(0, Msg(MsgKind::Opened(Box::new(found.clone()))));
        port.ship();
    }
    while missing > 0 {
        let mut arrived = Vec::new();
        port.receive(&mut arrived);
        for (from, message) in arrived {
            match message.0 {
                MsgKind::Opened(theirs) => {
                    found.merge(&theirs);
                    missing -= 1;
                }
                MsgKind::Listen { clock } => {
                    trusted_clock = Some(*clock);
                    missing -= 1;
                }
                other => early.push((from, Msg(other))),
            }
        }
        if rt.stop().is_raised() {
            return None;
        }
        if missing > 0 {
            poll_fn(|cx| {
                let stopped = rt.stop().poll_raised(cx).is_ready();
                let arrived = port.poll_arrived(cx).is_ready();
                if stopped || arrived { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
    }
    if let Some(clock) = trusted_clock {
        core.trusted_time.start(&core.shards, clock);
    }
    Some(early)
}

/// Tells the other cores that this one will send them no more requests.
pub(in crate::node) fn broadcast_drained(shards: &mut Shards) {
    let reached = shards.clock.current();
    broadcast(&shards.rt, &mut shards.port, || MsgKind::Drained(reached));
}
