//! `kvstore verify URL..`: checks the consistency guarantees of a live cluster from the clients' point of view.
//!
//! 1. Concurrent clients send requests for `-duration`, and record the responses.
//! 2. Every replica is read until all have converged.
//! 3. The recorded history is checked.
//! 4. The keys are deleted.
//!
//! The command writes only keys with a unique prefix. It is meant to run while nodes are killed, stopped or
//! partitioned.
//!
//! Exit codes: 0 no guarantee was violated, 1 one was, 2 usage, 3 inconclusive. A run is inconclusive if no node is
//! reachable, if some are unreachable at the end, if too few requests were answered, if it was interrupted, or if the
//! nodes belong to different clusters. With `local_quorum`, it is also inconclusive if the membership has changed, or
//! if too few requests were answered in one of the zones.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use crate::base::consistency::ConsistencyLevel;
use crate::base::units::{parse_seconds, show_duration};
use crate::checker::history::Anomaly;
use crate::checker::live;
use crate::checker::live::observations::Observations;
use crate::checker::live::{Convergence, Node, Plan, Workloads, Zones, is_checkable, summary};
use crate::cli::args::url::{check_address_list, parse_node_list};
use crate::cli::args::{ArgError, Command, Help, usage_error};
use crate::cli::config::parse::consistency;
use crate::cli::config::{tls, tokens};
use crate::cli::server::log::escape;
use crate::cli::{StartError, print_to};
use crate::remote::{once, resolve};
use crate::rt::linux;
use crate::rt::stop::Stop;
use crate::rt::threaded::Clock;

/// The hint of a usage error.
const USAGE: &str = "kvstore verify [-duration 60s] [-c 8] [-keys 24] [-w 2 -r 2] [-consistency LEVEL] [-seed 1] \
    [-settle 60s] [-conditions] [-transactions] URL..";
const SECOND_SIGNAL_MESSAGE: &str =
    "error: a second signal ends the run at once\nhint: the keys of the run were not deleted\n";

/// The maximum number of clients. Each is a thread with its own connection.
const CLIENTS_MAX: u16 = 256;
/// The maximum number of keys in use at a time.
const KEYS_MAX: u16 = 10_000;
const NODES_MAX: u16 = 64;

/// The exit code of an inconclusive run.
const EXIT_INCONCLUSIVE: u8 = 3;

#[derive(clap::Args)]
pub(in crate::cli) struct Verify {
    operands: Vec<String>,
    /// the same as URL..
    #[arg(long = "url", value_name = "url,..")]
    urls: Vec<String>,
    /// how long the clients send requests; also -z
    #[arg(long, alias = "z", value_name = "duration", default_value = "60s", value_parser = length)]
    duration: Duration,
    /// how long to wait afterwards for the replicas to converge
    #[arg(long, value_name = "duration", default_value = "60s", value_parser = length)]
    settle: Duration,
    /// number of clients
    #[arg(long = "c", value_name = "number", default_value = "8", value_parser = up_to(CLIENTS_MAX))]
    clients: u16,
    /// number of keys in use at a time
    #[arg(long, value_name = "number", default_value = "24", value_parser = up_to(KEYS_MAX))]
    keys: u16,
    /// number of replicas that must store a write [a majority]
    #[arg(long = "w", value_name = "number", value_parser = up_to(NODES_MAX))]
    write_quorum: Option<u16>,
    /// number of replicas that must answer a read [a majority]
    #[arg(long = "r", value_name = "number", value_parser = up_to(NODES_MAX))]
    read_quorum: Option<u16>,
    /// instead of -w and -r: one, quorum, all, or local_quorum to check each zone's guarantee
    #[arg(long = "consistency", value_name = "level", value_parser = consistency)]
    level: Option<ConsistencyLevel>,
    #[arg(long, value_name = "number", value_parser = |text: &str| text.parse::<u64>().map_err(|_| "a number"))]
    #[arg(help = "seed of the random numbers [random]")]
    seed: Option<u64>,
    /// also check compare-and-set
    #[arg(long)]
    conditions: bool,
    /// also check transfers between accounts
    #[arg(long)]
    transactions: bool,
}

impl Command for Verify {
    const HELP: Help = Help {
        usage: &[("kvstore verify [flags] URL..", "")],
        about: "Checks the consistency guarantees of a running cluster. Concurrent clients write and read keys with a \
                unique prefix, then the responses are checked, the replicas are compared and the keys are deleted. \
                Name all nodes. They may be stopped or restarted during the run.",
        notes: &["Exit codes: 0 no guarantee was violated, 1 one was, 2 usage, 3 inconclusive"],
        hint: USAGE,
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        if self.level.is_some() && self.write_quorum.or(self.read_quorum).is_some() {
            return Err(usage_error("-consistency cannot be combined with -w or -r"));
        }
        verify(&self, &self.authorities()?, &mut std::io::stdout())
    }

    fn explain(error: ArgError) -> StartError {
        error.with_usage_as_hint()
    }
}

impl Verify {
    /// Returns the `host:port` of each node.
    fn authorities(&self) -> Result<Vec<String>, StartError> {
        self.operands.iter().try_for_each(|operand| check_address_list(operand))?;
        let mut authorities = Vec::new();
        for list in self.operands.iter().chain(&self.urls) {
            authorities.extend(parse_node_list(list).map_err(|bad| usage_error(bad.error))?);
        }
        if authorities.is_empty() {
            return Err(usage_error("verify needs the URL of a node, preferably of all nodes"));
        }
        Ok(authorities)
    }
}

fn length(text: &str) -> Result<Duration, &'static str> {
    parse_seconds(text).filter(|time| !time.is_zero()).ok_or("a duration such as 60s")
}

fn up_to(max: u16) -> impl Fn(&str) -> Result<u16, String> + Clone {
    move |text| text.parse().ok().filter(|number| (1..=max).contains(number)).ok_or(format!("a number from 1 to {max}"))
}

/// The membership of the cluster at the end of a run.
struct Members {
    count: usize,
    have_changed: bool,
    /// The zones as they were at the start, if the run uses `local_quorum`.
    zones: Option<Zones>,
}

fn verify(options: &Verify, authorities: &[String], out: &mut dyn Write) -> Result<ExitCode, StartError> {
    let authorization = tokens::client_authorization()?;
    tls::install_trust(authorities)?;
    let clock = Clock::start();
    let nodes = resolve_nodes(authorities)?;
    let (first_count, replication_factor) = cluster_size(&nodes, authorization.as_deref(), clock)?;
    let plan = plan(options, authorization, replication_factor)?;
    check_one_cluster(&plan, &nodes, clock)?;
    let is_local = options.level == Some(ConsistencyLevel::LocalQuorum);
    let zones = is_local.then(|| find_zones(&plan, &nodes, out)).transpose()?;
    let stop = Stop::default();
    linux::raise_on_signals(&stop, || {}, SECOND_SIGNAL_MESSAGE).map_err(local_error)?;
    print_plan(&plan, &nodes, zones.as_ref(), out);
    let (epoch, _) = live::present(&nodes, plan.authorization.as_deref());
    let Verify { conditions, transactions, .. } = *options;
    let workloads = Workloads { conditions, counters: conditions, transactions };
    let mut observations = live::run_clients(&plan, &nodes, clock, &stop, workloads, zones.as_ref());
    let settled = live::await_convergence(&plan, &nodes, clock, &stop, options.settle, &mut observations);
    let settled = settled.map_err(local_error)?;
    // The membership may have changed during the run.
    let (last_epoch, present) = live::present(&nodes, plan.authorization.as_deref());
    let count = present.iter().find_map(|node| live::members_of(node, plan.authorization.as_deref()));
    let members = Members {
        count: count.unwrap_or(first_count),
        have_changed: last_epoch != zones.as_ref().map_or(epoch, |zones| zones.epoch),
        zones,
    };
    let code = report_results(&plan, &nodes, &members, &observations, &settled, out);
    let skipped = &settled.silent | &settled.non_members;
    let left = live::delete_keys(&plan, &nodes, clock, &stop, &skipped, observations.keys());
    let left = left.map_err(local_error)?;
    if left > 0 {
        let text = format!("warning: {left} keys {}.. could not be deleted\n", plan.prefix);
        print_to(out, &text);
    }
    Ok(code)
}

/// Fails if the nodes belong to different clusters.
fn check_one_cluster(plan: &Plan, nodes: &[Node], clock: Clock) -> Result<(), StartError> {
    let mismatch = live::find_cluster_mismatch(plan, nodes, clock).map_err(local_error)?;
    let Some((one, other)) = mismatch else {
        return Ok(());
    };
    let (one, other) = (&nodes[one].host, &nodes[other].host);
    Err(StartError {
        exit: EXIT_INCONCLUSIVE,
        ..StartError::new(
            format!("{other} does not find a key that {one} has just taken"),
            "are they nodes of one cluster? kvstore status -json shows the peers of each",
        )
    })
}

/// Finds the zones for a run with `local_quorum`, and prints which nodes cannot take such requests.
fn find_zones(plan: &Plan, nodes: &[Node], out: &mut dyn Write) -> Result<Zones, StartError> {
    let (zones, unused) = Zones::discover(plan, nodes);
    for line in unused {
        print_to(out, &format!("{}\n", escape(&line)));
    }
    let zones = zones.ok_or_else(|| StartError {
        exit: EXIT_INCONCLUSIVE,
        ..StartError::new(
            "no node takes local_quorum requests",
            "name nodes whose zone has a replica of every key; kvstore cluster shows the zones",
        )
    })?;
    let clients = plan.clients;
    let count = zones.names().len();
    if usize::from(clients) < count {
        let error = format!("-c {clients} is too few: each of the {count} zones needs a client");
        return Err(StartError::usage(error, USAGE));
    }
    Ok(zones)
}

/// Prints the line that describes the run.
fn print_plan(plan: &Plan, nodes: &[Node], zones: Option<&Zones>, out: &mut dyn Write) {
    let level = match zones {
        Some(zones) => format!("local_quorum in {}", escape(&zones.names().join(" and "))),
        None => format!("W={} R={}", plan.write_quorum, plan.read_quorum),
    };
    print_to(
        out,
        &format!(
            "{} nodes, N={} {level}, {} clients, {} keys at a time, {}, seed {}, prefix {}\n",
            nodes.len(),
            plan.replication_factor,
            plan.clients,
            plan.keys,
            show_duration(plan.duration),
            plan.seed,
            plan.prefix
        ),
    );
}

/// Converts a failure on this host, as opposed to one of the cluster, into an inconclusive result.
fn local_error(error: std::io::Error) -> StartError {
    StartError {
        exit: EXIT_INCONCLUSIVE,
        ..StartError::new(
            format!("cannot start clients on this machine: {error}"),
            "is there a limit of open files or threads (ulimit -n, ulimit -u)?",
        )
    }
}

/// Resolves the nodes. At least one must accept connections; the others may have been stopped on purpose.
fn resolve_nodes(authorities: &[String]) -> Result<Vec<Node>, StartError> {
    let mut nodes = Vec::new();
    let mut why = String::new();
    let mut answering = 0;
    for host in authorities {
        // A node without an address could never be queried, so its replicas would silently go unchecked.
        let found = resolve(host).map_err(|error| StartError {
            exit: EXIT_INCONCLUSIVE,
            ..StartError::new(format!("{host}: {error}"), "is the name right? Omit a node that is permanently gone")
        })?;
        let answers = match once::reachable(host, &found) {
            Ok(address) => Some(address),
            Err(error) => {
                why = format!("no answer from {host}: {error}");
                if let Some(hint) = tls::hint(&error) {
                    return Err(StartError { exit: EXIT_INCONCLUSIVE, ..StartError::new(why, hint) });
                }
                None
            }
        };
        answering += usize::from(answers.is_some());
        if let Some(address) = answers.or(found.first().copied()) {
            let host = host.clone();
            nodes.push(Node { host, address });
        }
    }
    if answering == 0 {
        return Err(StartError {
            exit: EXIT_INCONCLUSIVE,
            ..StartError::new(why, "are the nodes running, and are these their ports?")
        });
    }
    Ok(nodes)
}

/// Returns the number of members and the replication factor, as reported by the first node that answers.
fn cluster_size(nodes: &[Node], authorization: Option<&str>, clock: Clock) -> Result<(usize, u16), StartError> {
    for node in nodes {
        let replication_factor = live::replication_factor_of(node, authorization, clock).map_err(local_error)?;
        if let (Some(replication_factor), Some(members)) = (replication_factor, live::members_of(node, authorization)) {
            return Ok((members, replication_factor));
        }
    }
    Err(StartError {
        exit: EXIT_INCONCLUSIVE,
        ..StartError::new(
            "no node reports the replication factor",
            "are these nodes of kvstore, and do they need a token (CLIENT_TOKEN)?",
        )
    })
}

fn plan(options: &Verify, authorization: Option<String>, replication_factor: u16) -> Result<Plan, StartError> {
    // A run with `local_quorum` uses majorities to delete its keys.
    let majority = replication_factor / 2 + 1;
    let (by_level, _) =
        options.level.unwrap_or(ConsistencyLevel::Default).quorums((majority, majority), replication_factor);
    let quorum = |flag: &str, given: Option<u16>| match given {
        None => Ok(by_level),
        Some(given) if given <= replication_factor => Ok(given),
        Some(given) => Err(StartError::usage(
            format!("-{flag} {given} is more than the {replication_factor} replicas there are of a key"),
            USAGE,
        )),
    };
    Ok(Plan {
        clients: options.clients,
        keys: options.keys,
        replication_factor,
        write_quorum: quorum("w", options.write_quorum)?,
        read_quorum: quorum("r", options.read_quorum)?,
        seed: options.seed.unwrap_or_else(|| fastrand::u64(..)),
        duration: options.duration,
        prefix: format!("kvstore-verify:{:016x}:", fastrand::u64(..)),
        authorization,
    })
}

/// Checks the recorded history, prints the results, and returns the exit code.
fn report_results(
    plan: &Plan,
    nodes: &[Node],
    members: &Members,
    observations: &Observations,
    settled: &Convergence,
    out: &mut dyn Write,
) -> ExitCode {
    print_to(out, &format!("{}\n", summary(&observations.history, observations.unanswered)));
    if observations.is_full {
        print_to(out, "the run ended early: the limit of recorded observations was reached\n");
    }
    if plan.write_quorum + plan.read_quorum <= plan.replication_factor {
        print_to(out, "W + R is not more than N, so reads may miss writes; that is not checked\n");
    }
    let is_consistent = report_violations(plan, observations, members, out);
    report_convergence(members, nodes, settled, out);
    if let Some(why) = &observations.refusal {
        print_to(out, &format!("{}\n", escape(why)));
    }
    let is_conclusive = observations.refusal.is_none() && is_checkable(&observations.history);
    if !is_conclusive {
        print_to(out, "no write or no read was answered: nothing is verified\n");
    }
    let are_zones_checked = report_unchecked_zones(plan, members, observations, out);
    let is_bank_checked = observations.bank.iter().all(|bank| bank.is_conclusive());
    let complete = settled.is_complete();
    // Replicas that differ are not a violation while a node is unreachable, because that node may hold the missing
    // writes.
    match (
        is_consistent && (settled.unequal == 0 || !complete),
        is_conclusive && complete && are_zones_checked && is_bank_checked,
    ) {
        (false, _) => ExitCode::FAILURE,
        (true, false) => ExitCode::from(EXIT_INCONCLUSIVE),
        (true, true) => {
            print_to(out, "all promises kept\n");
            ExitCode::SUCCESS
        }
    }
}

/// Prints where the guarantee of `local_quorum` could not be checked. Returns true if the run does not use that level,
/// or has checked it in every zone.
fn report_unchecked_zones(plan: &Plan, members: &Members, observations: &Observations, out: &mut dyn Write) -> bool {
    let Some(zones) = &members.zones else {
        return true;
    };
    if members.have_changed {
        print_to(out, "the membership has changed, so the guarantee of local_quorum is not checked\n");
        return false;
    }
    let unchecked = zones.unchecked(plan, &observations.history);
    for zone in &unchecked {
        let zone = escape(zone);
        print_to(out, &format!("the zone {zone} is not checked: no write or no read was answered there\n"));
    }
    unchecked.is_empty()
}

/// Prints every wrong response and the first violated guarantee. Returns true if there is none.
fn report_violations(plan: &Plan, observations: &Observations, members: &Members, out: &mut dyn Write) -> bool {
    let mut is_consistent = true;
    for what in &observations.invalid_responses {
        is_consistent = false;
        print_to(out, &format!("invalid response: {}\n", escape(what)));
    }
    let history_result = match &members.zones {
        Some(zones) if !members.have_changed => zones.check_history(plan, &observations.history),
        _ => plan.check_history_across_changes(&observations.history, members.have_changed),
    };
    let calls_result = check_linearizability(plan, observations, out);
    let counters_result = check_counters(plan, observations, out);
    if let Err(unexplained) = calls_result.and(counters_result).and(history_result) {
        is_consistent = false;
        let key = unexplained.key;
        let text = unexplained.text;
        print_to(out, &format!("a guarantee was violated, key {}{key:05}:\n{text}\n", plan.prefix));
    }
    if let Some(bank) = &observations.bank {
        is_consistent &= bank.violation.is_none();
        print_to(out, &bank.to_string());
    }
    is_consistent
}

/// Checks the history of the keys with conditional writes for linearizability, and prints the number of requests
/// checked.
fn check_linearizability(plan: &Plan, observations: &Observations, out: &mut dyn Write) -> Result<(), Anomaly> {
    if !observations.calls.is_empty() {
        let count = observations.calls.len();
        print_to(out, &format!("{count} requests for keys with conditional writes, checked for linearizability\n"));
    }
    plan.check_calls(&observations.calls)
}

/// Checks the history of the keys with increments, and prints the number of requests checked.
fn check_counters(plan: &Plan, observations: &Observations, out: &mut dyn Write) -> Result<(), Anomaly> {
    let count = observations.counter_calls.len();
    if count > 0 {
        print_to(out, &format!("{count} requests for counters and their expiry, checked\n"));
    }
    plan.check_counters(&observations.counter_calls)
}

/// Prints whether the replicas have converged, and which nodes could not be compared.
fn report_convergence(members: &Members, nodes: &[Node], settled: &Convergence, out: &mut dyn Write) {
    let took = show_duration(settled.took);
    // The same node may have been given twice.
    let remaining = (0..nodes.len()).filter(|at| !settled.non_members.contains(at));
    let compared: BTreeSet<SocketAddr> = remaining.map(|at| nodes[at].address).collect();
    let compared = compared.len();
    let members = members.count;
    match settled.unequal {
        0 if settled.interrupted => print_to(out, "interrupted: the comparison of the replicas is incomplete\n"),
        0 if !settled.silent.is_empty() => print_to(out, "the replicas on all nodes that answered are equal\n"),
        0 if compared < members => print_to(
            out,
            &format!(
                "the copies on {compared} of {members} nodes were equal after {took}; name all nodes to compare all copies\n"
            ),
        ),
        0 => print_to(out, &format!("all copies were equal after {took}\n")),
        unequal => print_to(out, &format!("{unequal} keys still differed between replicas after {took}\n")),
    }
    for at in &settled.silent {
        let host = &nodes[*at].host;
        print_to(out, &format!("{host} did not answer at the end, so its replicas were not checked\n"));
    }
}

#[cfg(test)]
mod tests;
