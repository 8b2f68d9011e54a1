//! Starts a node from its settings, runs it until it stops, and converts the result into an exit code.
//!
//! Startup has these steps:
//!
//! 1. Validate the settings, and check the resource limits.
//! 2. Reserve the port and lock the data directory. Both are held until the process ends.
//! 3. Open the log file, and read or create the directory's identity.
//! 4. Start the cores, print the banner, and run the node.
//!
//! Checks come before anything is written, so that a node that cannot start leaves the directory unchanged.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use super::identity::{describe_origin, has_members, open_identity};
use super::log::Log;
use super::reload::{Reloaded, Reloader};
use super::retained::Retained;
use super::{banner, monitoring};
use crate::base::budget::countable_bytes;
use crate::base::limits::SHUTDOWN_GRACE;
use crate::base::limits::tunables::Tunables;
use crate::cli::config::Settings;
use crate::cli::config::cluster::MemberSetup;
use crate::cli::config::{cluster, cpus, memory, report};
use crate::cli::{StartError, VERSION};
use crate::data_dir::identity;
use crate::node;
use crate::node::NodeConfig;
use crate::node::api::auth::access_policy::{AccessPolicy, Origin};
use crate::node::api::monitor::MonitorConfig;
use crate::node::peer::config::ClusterSettings;
use crate::node::shared::error::NodeError;
use crate::node::shared::settings_report::SettingsReport;
use crate::rt::dir_guard::EXIT_IO;
use crate::rt::disk::DiskSettings;
use crate::rt::linux::{Backend, Cores, RunError};
use crate::rt::notify::{ServiceState, notify};
use crate::rt::stop::Stop;
use crate::rt::{Rt, blocking_fs, linux, log, mesh, resolve, tree};
use crate::store::CacheGrowth;
use crate::store::options::{Options, WAL_SEGMENT_BYTES};

/// The exit code if `IO_BACKEND=io_uring` is set and the host does not provide io_uring (EX_CONFIG).
const EXIT_NO_IO_URING: u8 = 78;

/// How long to wait for the port to become free, unless its holder is known to be exiting.
const PORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The message that is printed when a second signal ends the process.
const SECOND_SIGNAL_MESSAGE: &str = "error: a second signal ends the node at once and cuts off requests in flight\n\
    hint: everything answered OK is on disk; the next start reads the log again\n";

/// Startup warns if the limit on open files is below this, because connections and tables would soon exhaust it.
const LOW_FD_LIMIT: u64 = 1024;
/// The disk space of one shard's write-ahead log under load: preallocated segments of 4, 16 and 64 MiB.
const BUSY_SHARD_LOG_BYTES: u64 = 84 << 20;
/// The file systems that keep their data only in memory.
const IN_MEMORY: [&str; 2] = ["tmpfs", "ramfs"];

/// Runs a node until it is asked to stop. `warnings` are written to its log at startup.
pub(crate) fn run_node(settings: &Settings, warnings: &[String]) -> Result<ExitCode, StartError> {
    let dir = Path::new(&settings.dir);
    let mut setup = cluster::validate_member(settings, has_members(dir)).map_err(StartError::caused_by_settings)?;
    let reloader = Reloader::new(settings, setup.cluster.as_mut())?;
    linux::prepare_process();
    if settings.io_backend == Some(Backend::IoUring) {
        linux::check_io_uring()?;
    }
    let member = setup.cluster.as_ref().map_or(0, |cluster| cluster.me.index());
    let plan = plan_cores(settings, member)?;
    let cores = plan.cores;
    let listen_addrs: Vec<SocketAddr> =
        settings.listen.iter().map(|&address| SocketAddr::new(address, settings.port)).collect();
    // Check the memory early with a lower bound for the shard count. `run` repeats the check with the real count.
    plan_memory(settings, cores, settings.shards.unwrap_or(1))?;
    let descriptors = linux::check_descriptors(cores)?;
    // The port and the directory lock are held until the process ends.
    let (port, waited_for) = linux::await_port(&listen_addrs, PORT_TIMEOUT)?;
    let (lock, waited_for_lock) = linux::await_dir(dir)?;
    let _lock = lock.guard(dir);
    let mut claims = Vec::new();
    let cpus = cpus::choose(plan.order, cores, |cpu| {
        let claim = linux::claim_cpu(cpu);
        let is_claimed = claim.is_some();
        claims.extend(claim);
        is_claimed
    });

    let (sink, writer) = log::start(&dir.join("node.log")).map_err(|error| {
        StartError::new(format!("cannot keep {}/node.log: {error}", settings.dir), linux::remedy(error.kind()))
    })?;
    let log = Log::new(sink);
    let host_warnings = environment_warnings(dir, descriptors);
    for warning in warnings.iter().chain(&host_warnings).chain(&plan.warning) {
        log.warn(warning);
    }
    for taken in waited_for.iter().chain(&waited_for_lock) {
        log.info(&format!("{taken}: waited until it was free"));
    }
    let mut settings = settings.clone();
    let retained = Retained::open(&mut settings, &log);
    if let Some(cluster) = &mut setup.cluster {
        cluster.gc_grace = settings.gc_grace;
    }
    let result = monitoring::start(&settings, &log).and_then(|(monitor, thread)| {
        let listen = port.addrs();
        let result = run(&settings, setup, (reloader, retained), monitor, &cpus, listen, &log);
        if let Some(thread) = thread {
            thread.finish();
        }
        result
    });
    match &result {
        Ok(()) => log.info("stopped as asked"),
        Err(failure) => log.failure(failure),
    }
    writer.finish();
    result.map(|()| ExitCode::SUCCESS)
}

fn plan_cores(settings: &Settings, member: usize) -> Result<cpus::CpuPlan, StartError> {
    let machine = cpus::HostCpus {
        cpus: linux::available_cpus()?,
        physical_core: linux::physical_core,
        quota: linux::cpu_quota(),
        random: linux::random_u64() as usize,
    };
    // A directory that cannot be read is reported when it is opened.
    let node_files = identity::inspect(Path::new(&settings.dir)).ok();
    let shards = node_files.and_then(|files| files.identity).map(|identity| identity.shards);
    cpus::plan(settings, machine, member, shards).map_err(StartError::caused_by_settings)
}

fn plan_memory(settings: &Settings, cores: usize, shards: u16) -> Result<memory::MemoryPlan, StartError> {
    let plan =
        memory::plan_memory(settings, &linux::memory(), cores, shards).map_err(StartError::caused_by_settings)?;
    Ok(plan.below_high(settings, linux::memory_high()))
}

/// Returns the host names under which clients may address this node: those in `-host-names`, and its advertised name.
fn host_names(settings: &Settings) -> Vec<String> {
    let advertised = settings.advertise.iter().filter_map(|address| address.rsplit_once(':'));
    let advertised = advertised.map(|(host, _)| host.to_owned());
    settings.host_names.iter().cloned().chain(advertised).collect()
}

/// Returns warnings about the data directory and the limit on open files.
fn environment_warnings(dir: &Path, descriptors: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    let file_system = linux::file_system(dir);
    if IN_MEMORY.contains(&file_system.as_str()) {
        warnings.push(format!("{} is in memory ({file_system}): nothing in it survives a reboot", dir.display()));
    }
    if blocking_fs::is_open_to_all(dir) {
        warnings.push(format!(
            "every user of this machine can read the data in {0}, whatever tokens are set: chmod o-rwx {0}",
            dir.display()
        ));
    }
    if let Some((user, group)) = tree::other_owner_if_root(dir) {
        warnings.push(format!(
            "this node runs as root in {0}, whose owner cannot open the files that root creates; before the owner \
             serves it again, stop this node and run: chown -R {user}:{group} {0}",
            dir.display()
        ));
    }
    if descriptors < LOW_FD_LIMIT {
        warnings.push(format!(
            "only {descriptors} files may be open, clients' connections included: raise the hard limit (ulimit -Hn, \
             LimitNOFILE=)"
        ));
    }
    warnings
}

/// Returns a warning if the `free` bytes do not suffice for the write-ahead logs of a new directory under load.
fn low_space_warning(dir: &Path, shards: u16, free: u64) -> Option<String> {
    let needed = u64::from(shards) * BUSY_SHARD_LOG_BYTES;
    (free < needed).then(|| {
        format!(
            "{} has {} MiB free, and under load the logs of {shards} shards take {} MiB, before any table; a new \
             directory with fewer -shards needs less",
            dir.display(),
            free >> 20,
            needed >> 20
        )
    })
}

/// Runs the node, once the port, the directory lock and the log are in place.
fn run(
    settings: &Settings,
    setup: MemberSetup,
    (reloader, retained): (Reloader, Retained),
    monitor: MonitorConfig,
    cpus: &[usize],
    listen: &[SocketAddr],
    log: &Log,
) -> Result<(), StartError> {
    let dir = Path::new(&settings.dir);
    let found = open_identity(settings, cpus.len())?;
    let identity = found.identity;
    // If the free space is unknown, there is no warning.
    let free = linux::known_space(dir).map_or(u64::MAX, |space| space.free_bytes);
    let space_warning = low_space_warning(dir, identity.shards, free).filter(|_| found.created);
    let memory = plan_memory(settings, cpus.len(), identity.shards)?;
    let mismatch = cpus::shard_mismatch(identity.shards, cpus.len());
    for warning in [&found.warning, &space_warning, &memory.warning, &mismatch] {
        warning.iter().for_each(|warning| log.warn(warning));
    }
    let cores = Cores::start(settings.io_backend, cpus, dir)?;
    warn_of_fallbacks(&cores, dir, log);
    log.info(&format!(
        "kvstore {VERSION} starts: pid {}, directory {}, shards {}, cores {}",
        std::process::id(),
        settings.dir,
        identity.shards,
        cpus.len()
    ));
    for note in [describe_origin(dir), identity.describe_groups(dir)].iter().flatten() {
        log.notice(note);
    }
    let reloaded = reloader.start(retained, log)?;
    let mut config = config(settings, identity, &memory, listen, reloaded, setup.cluster, monitor);
    config.settings = report::at_start(settings, &config, &memory, cores.backend);
    let listen_text: Vec<String> = listen.iter().map(SocketAddr::to_string).collect();
    log.plain(banner::starting_on(
        Some(cores.backend),
        settings,
        has_members(dir),
        &banner::Facts {
            replication: setup.replication,
            shards: identity.shards,
            cores: cpus.len(),
            memtable_bytes: config.store.memtable_bytes,
            memory: &memory::show(&memory),
            listen: &listen_text.join(","),
        },
    ));
    let stop = install_signal_handlers(log.clone())?;
    for note in &setup.notes {
        log.info(note);
    }
    if let Some(cluster) = &config.cluster {
        start_peer_resolver(cluster, log)?;
    }
    serve_on(cores, &stop, settings, (config, &memory), log)
}

/// Warns if io_uring or direct I/O is unavailable, and names the fallback.
fn warn_of_fallbacks(cores: &Cores, dir: &Path, log: &Log) {
    if let Some(why) = &cores.io_uring_refusal {
        log.warn(&format!(
            "io_uring cannot be used ({why}), so the node runs on the epoll backend, which is as durable but can be \
             slower at reading from disk; IO_BACKEND=epoll turns this warning off; to allow io_uring: {}",
            why.hint()
        ));
    }
    if let Some(why) = &cores.direct_io_refusal {
        log.warn(&format!(
            "{} is on {} without direct I/O ({why}), so the node uses buffered I/O with the same syncs",
            dir.display(),
            linux::file_system(dir)
        ));
    }
}

/// Runs the node on `cores` until it stops.
fn serve_on(
    cores: Cores,
    stop: &Stop,
    settings: &Settings,
    (config, memory): (NodeConfig, &memory::MemoryPlan),
    log: &Log,
) -> Result<(), StartError> {
    let budget = memory.budget;
    let port = settings.port;
    if memory.storage.is_small() {
        linux::keep_little();
    } else {
        linux::keep_buffers();
    }
    let shared_log = log.clone();
    linux::shut_down_sockets_on_abort();
    let _watchdog = cores.start_watchdog()?;
    let outcome = cores.run(stop, mesh::mesh(budget.cores), move |rt, mesh_end| {
        let log = shared_log.clone();
        let warn_log = shared_log.clone();
        let info_log = shared_log.clone();
        warn_of_slow_writes(&rt, &log);
        rt.memory_pool().resize(budget.request_bytes());
        let announce = move |started: &node::Started| {
            log.plain(banner::running(port, started));
            notify(ServiceState::Ready);
        };
        let log_handler = node::LogHandler {
            warn: Rc::new(move |text: &str| warn_log.warn(text)),
            info: Rc::new(move |text: &str| info_log.notice(text)),
        };
        node::run_core(rt, mesh_end, config.clone(), Box::new(announce), log_handler)
    });
    outcome.map_err(|failure| match failure {
        RunError::Start(error) => error.into(),
        RunError::Body { core, error } => describe_node_error(core, &error),
    })
}

/// Installs the signal handlers. The first signal raises the returned `Stop`, and a second one ends the process.
fn install_signal_handlers(log: Log) -> Result<Stop, StartError> {
    let stop = Stop::default();
    let signal_log = log.clone();
    let ignore = move |name: &str| signal_log.notice(&format!("{name} is ignored; SIGTERM stops the node"));
    let announce = move || {
        let grace = SHUTDOWN_GRACE.as_secs();
        log.notice(&format!(
            "stopping: requests in flight have {grace} s to finish; another Ctrl-C or SIGTERM ends the node at once"
        ));
    };
    linux::handle_signals(&stop, announce, SECOND_SIGNAL_MESSAGE, Some(ignore)).map_err(|error| {
        StartError::new(
            format!("cannot watch for signals: {error}"),
            "check the limits of threads and open files (ulimit -a)",
        )
    })?;
    Ok(stop)
}

fn warn_of_slow_writes(rt: &Rt, log: &Log) {
    if let Some(why) = rt.ring_error() {
        log.warn(&format!(
            "the kernel gives no second io_uring for reads and writes ({why}), so they run on threads and take longer; \
             check the limits of open files and locked memory (ulimit -n, ulimit -l)"
        ));
    }
}

/// Starts resolving the names of the other members, now and whenever one is unreachable. A member without an address
/// counts as down.
fn start_peer_resolver(cluster: &ClusterSettings, log: &Log) -> Result<(), StartError> {
    let members = cluster.topology.members().iter().enumerate();
    let names = members.map(|(at, member)| (at != cluster.me.index()).then(|| member.name.clone()));
    let log = log.clone();
    let started = resolve::start(&cluster.addresses, names.collect(), move |line| log.warn(line));
    started.map_err(|error| {
        StartError::new(format!("cannot start the name resolver: {error}"), "check the limit of threads (ulimit -u)")
    })
}

fn config(
    settings: &Settings,
    identity: identity::NodeIdentity,
    memory: &memory::MemoryPlan,
    listen: &[SocketAddr],
    reloaded: Reloaded,
    cluster: Option<ClusterSettings>,
    monitor: MonitorConfig,
) -> NodeConfig {
    let budget = memory.storage;
    let node_bytes = countable_bytes(memory.target, budget.cores, identity.shards);
    NodeConfig {
        store: Options {
            dir: settings.dir.clone().into(),
            shard: 0,
            node_uuid: identity.node_uuid,
            memtable_bytes: settings.memtable_bytes.min(budget.memtable_bytes()),
            l0_files_max: settings.l0_files_max,
            keys_per_block_max: settings.keys_per_block_max,
            bloom_l0: settings.bloom_l0,
            bloom_l1: settings.bloom_l1,
            wal_segment_bytes: WAL_SEGMENT_BYTES,
            wal_records_per_group_max: settings.wal_records_per_group_max,
            gc_grace: settings.gc_grace,
        },
        shards: identity.shards,
        partitioner: identity.partitioner,
        cache_bytes: budget.cache_bytes(settings.cache_bytes),
        cache_growth: CacheGrowth {
            bytes_max: settings.cache_bytes.map_or(u64::MAX, |bytes| bytes / budget.cores as u64),
            node_bytes,
        },
        disk: settings
            .schedules_disk
            .then_some(DiskSettings { limits: settings.disk_limits, commit_interval: settings.wal_commit_interval }),
        table_bytes: budget.table_bytes(),
        compression: settings.compression,
        blob_threshold: settings.blob_threshold,
        default_level: settings.default_level,
        controls_overload: settings.controls_overload,
        repair_full_interval: Some(settings.repair_full_interval).filter(|interval| !interval.is_zero()),
        listen: listen.to_vec(),
        access_policy: AccessPolicy {
            host_names: host_names(settings),
            origins: settings.origins.iter().map(|origin| Origin::new(origin)).collect(),
            tokens: reloaded.credentials.get().tokens,
        },
        credentials: Some(reloaded.credentials),
        settings: SettingsReport::default(),
        prefix_rules: reloaded.prefix_rules,
        tunables: Tunables::default(),
        monitor,
        cluster,
    }
}

impl From<linux::StartError> for StartError {
    fn from(error: linux::StartError) -> StartError {
        use crate::rt::linux::StartError as E;
        let exit = match error {
            E::IoUringMissing { .. } | E::IoUringDisabled { .. } | E::IoUringForbidden { .. } | E::IoUringFailed(_) => {
                EXIT_NO_IO_URING
            }
            _ => 1,
        };
        StartError { exit, ..StartError::new(error.to_string(), error.hint()) }
    }
}

/// Converts the failure of a running core into an error message, a hint and an exit code.
fn describe_node_error(core: usize, error: &NodeError) -> StartError {
    let hint = match error {
        NodeError::Open { kind, .. } => open_hint(*kind),
        NodeError::File { kind, .. } => file_hint(*kind),
        NodeError::LostVotes(_) => {
            "keep this directory; only if the other members serve without this node, start it with a new, empty -dir, then: kvstore cluster replace with its name"
        }
        NodeError::MemberAlone(_) => {
            "start it with those -peers, or with -join and no -peers, and change the members with kvstore cluster; if \
             the others are lost for good, start once with -reform, giving up the keys that only they have"
        }
        NodeError::Listen(_) => {
            "use addresses of this machine for -listen, and check the limit of open files (ulimit -n)"
        }
        NodeError::Net(_) => "check the kernel log, then start again; everything answered OK is on disk",
        NodeError::Log(_) => "check free space and the kernel log, then start again; everything answered OK is on disk",
    };
    let message = match error {
        NodeError::Listen(_) | NodeError::Net(_) => format!("core {core} {error}"),
        _ => error.to_string(),
    };
    let exit = if matches!(error, NodeError::Net(_) | NodeError::Log(_)) { EXIT_IO } else { 1 };
    StartError { exit, ..StartError::new(message, hint) }
}

/// Returns the hint for an unusable metadata file. `kind` is the I/O error, or `None` if the content is invalid.
fn file_hint(kind: Option<io::ErrorKind>) -> &'static str {
    match kind {
        None => {
            "restore it, or move it away and keep it: MEMBERS is rebuilt by the next handshakes, CLOCK from the wall clock, which must be right, and PURGE by anti-entropy, but an old copy of a directory may then go unnoticed, and deleted keys may come back"
        }
        Some(kind) => linux::remedy(kind),
    }
}

/// Returns the hint for a shard that cannot be opened. It suggests a backup only for corrupt files: restoring one
/// because of a full disk would needlessly lose all later writes.
fn open_hint(kind: Option<io::ErrorKind>) -> &'static str {
    use io::ErrorKind as Kind;
    match kind {
        // A missing or truncated file counts as corruption, whichever layer detected it.
        None | Some(Kind::NotFound | Kind::UnexpectedEof | Kind::InvalidData) => {
            "the files are left as they are; kvstore check names all that is damaged, and kvstore salvage copies the rest; or restore a backup"
        }
        Some(Kind::Unsupported) => "the files are left as they are: start the version that wrote them, or a later one",
        Some(kind) => linux::remedy(kind),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_suggested_only_for_corruption() {
        use io::ErrorKind as Kind;
        for kind in [None, Some(Kind::NotFound), Some(Kind::UnexpectedEof)] {
            assert!(open_hint(kind).contains("backup"), "{kind:?}");
        }
        for (errno, expected) in [
            (28, "make room"),
            (122, "make room"),
            (13, "chown"),
            (30, "mount it writable"),
            (27, "ulimit -f"),
            (12, "memory"),
            (11, "ulimit -u"),
            (24, "ulimit -n"),
            (5, "kernel log"),
            (95, "the version that wrote them"),
        ] {
            let kind = io::Error::from_raw_os_error(errno).kind();
            let hint = open_hint(Some(kind));
            assert!(hint.contains(expected), "{errno}: {hint}");
            assert!(!hint.contains("backup"), "{errno}: {hint}");
        }
    }

    #[test]
    fn low_disk_space_causes_a_warning() {
        let dir = Path::new("d");
        assert_eq!(low_space_warning(dir, 2, 168 << 20), None);
        let warning = low_space_warning(dir, 2, (168 << 20) - 1).expect("it is short");
        assert!(warning.contains("167 MiB free") && warning.contains("168 MiB"));
    }

    #[test]
    fn missing_io_uring_has_its_own_exit_code() {
        let missing: StartError = linux::StartError::IoUringForbidden { seccomp: 2 }.into();
        assert_eq!(missing.exit, 78);
        let taken: StartError = linux::StartError::PortTaken { port: 1, holder: None }.into();
        assert_eq!(taken.exit, 1);
    }
}
