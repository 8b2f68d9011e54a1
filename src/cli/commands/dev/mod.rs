//! `kvstore dev`: runs a cluster on this machine, for trying things out. Each node is a process of its own, so that a
//! user can kill it.

mod layout;
mod supervisor;

use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use self::layout::Layout;
use crate::base::budget::{Budget, machine_limit};
use crate::cli::args::{ArgError, Command, Help};
use crate::cli::config::Settings;
use crate::cli::config::names::check_environment;
use crate::cli::config::parse::{integer, path};
use crate::cli::config::settings::{Setting, Source, groups};
use crate::cli::{StartError, invalid_setting};
use crate::data_dir::member_list::MemberList;
use crate::rt::linux;

const NODES_MAX: u64 = 16;
/// The most cores that a node gets by default. Each has a shard, whose log takes disk space.
const CORES_MAX: usize = 2;
/// How long to wait for a port, which a node of the previous run may still hold.
const PORT_TIMEOUT: Duration = Duration::from_secs(1);
const OTHER_CLUSTER_HINT: &str =
    "stop what uses it, or choose other ports and another directory, as in kvstore dev -port 9081 -dir ./data/dev2";

#[derive(clap::Args)]
pub(in crate::cli) struct Dev {
    /// number of nodes
    #[arg(long, value_name = "number", default_value = "3")]
    #[arg(value_parser = |text: &str| integer::<u16>(text, 1..=NODES_MAX))]
    nodes: u16,
    /// port of the first node; the others take the next ones
    #[arg(long, value_name = "port", default_value = "8081")]
    port: String,
    /// directory for the data directories of the nodes
    #[arg(long, value_name = "path", default_value = "./data/dev", value_parser = path)]
    dir: String,
    /// cores of each node; default: its share of the CPUs, at most 2
    #[arg(long, value_name = "number")]
    cores: Option<String>,
    /// memory limit of each node; default: its share of the memory
    #[arg(long, value_name = "size")]
    memory_limit: Option<String>,
}

impl Command for Dev {
    const HELP: Help = Help {
        usage: &[("kvstore dev [flags]", "")],
        about: "Runs a cluster on this machine, with an hour of history. If you kill a node, the others go on. \
                Ctrl-C stops all of them, and keeps their data.",
        notes: &[
            "The nodes take settings from the environment, except addresses, members, tokens and TLS. They ignore \
             .env.",
            "Exit codes: 0 stopped as asked, 1 a node did not start or stop properly, or none is left, 2 usage",
        ],
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        // The highest port depends on `-nodes`.
        let others = self.nodes - 1;
        let port: u16 = integer(&self.port, 1..=u64::from(u16::MAX - others)).map_err(|allowed| {
            ArgError::InvalidValue { flag: "-port".to_owned(), value: self.port.clone(), allowed }
        })?;
        let layout = Layout {
            program: std::env::args_os().next().unwrap_or_default().to_string_lossy().into_owned(),
            ports: port..=port + others,
            variables: node_variables(&self)?,
            dir: self.dir,
            ignored: ignored_variables(),
        };
        check_members(&layout)?;
        check_ports(&layout)?;
        supervisor::run(&layout, &mut std::io::stdout())?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the variables of the environment that describe some other cluster.
fn ignored_variables() -> Vec<&'static str> {
    let mut names =
        [groups::MEMBERS, groups::SECURITY, &["NET_LISTEN", "NET_PORT", "KVSTORE_DIR", "KVSTORE_URL"]].concat();
    names.retain(|name| std::env::var_os(name).is_some());
    names
}

/// Returns the settings of the flags and the environment, and the defaults of this command for the others.
fn node_variables(dev: &Dev) -> Result<Vec<(&'static str, String)>, StartError> {
    check_environment(std::env::vars_os())?;
    let ignored = ignored_variables();
    let inherited = std::env::vars_os().filter(|(name, _)| ignored.iter().all(|other| name != other));
    let mut settings = Settings::defaults();
    settings.apply_environment(inherited).map_err(invalid_setting)?;
    for (flag, variable, text) in
        [("cores", "KVSTORE_CORES", &dev.cores), ("memory-limit", "MEMORY_LIMIT", &dev.memory_limit)]
    {
        if let Some(text) = text.as_deref().filter(|text| !text.is_empty()) {
            let setting = Setting::named(variable).expect("the setting exists");
            settings.apply(setting, text, Source::Flag(flag)).map_err(invalid_setting)?;
        }
    }
    let cpus_per_node = linux::available_cpus()?.len() / usize::from(dev.nodes);
    let cores = settings.cores.unwrap_or(cpus_per_node.clamp(1, CORES_MAX));
    // The nodes together take as much memory as a single node on a shared machine.
    let share = machine_limit(linux::memory().bytes) / u64::from(dev.nodes);
    let memory = share.max(Budget::min_limit(cores, settings.shards.unwrap_or(cores as u16)));

    let mut variables = settings.texts;
    variables.entry("HISTORY").or_insert("1h".to_owned());
    variables.entry("KVSTORE_CORES").or_insert(cores.to_string());
    variables.entry("MEMORY_LIMIT").or_insert(format!("{}MB", memory.div_ceil(1 << 20)));
    Ok(variables.into_iter().collect())
}

/// Refuses the directory of a cluster with other members, because the keys of those left out would be missing.
fn check_members(layout: &Layout) -> Result<(), StartError> {
    // The node itself reports a damaged file.
    let Ok(Some(list)) = MemberList::read(Path::new(&layout.dir_of(*layout.ports.start()))) else {
        return Ok(());
    };
    let stored = list.names();
    let mut wanted = layout.addresses();
    wanted.sort();
    if stored == wanted {
        return Ok(());
    }
    let port = list.me.as_deref().unwrap_or_default().rsplit(':').next().unwrap_or_default();
    Err(StartError::new(
        format!("{} has the data of a cluster of {}", layout.dir, stored.join(", ")),
        format!("run it with -nodes {} -port {port}, or name another -dir", stored.len()),
    ))
}

/// Fails if a port is taken. No node must start then, because it would record these ports in its directory.
fn check_ports(layout: &Layout) -> Result<(), StartError> {
    let loopback = Settings::defaults().listen;
    for port in layout.ports.clone() {
        let addresses: Vec<_> = loopback.iter().map(|address| SocketAddr::new(*address, port)).collect();
        linux::await_port(&addresses, PORT_TIMEOUT).map_err(|error| match error {
            linux::StartError::PortTaken { .. } => StartError::new(error.to_string(), OTHER_CLUSTER_HINT),
            _ => error.into(),
        })?;
    }
    Ok(())
}
