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
//! nodes belong to different clusters.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Arg;

use super::args::{command_of, is_on, matches, switch, valued};
use super::bench::url::authority;
use super::units::{parse_seconds, show_duration};
use super::{StartError, help, say, tls, tokens};
use crate::judge::history::Unexplained;
use crate::judge::live::{self, Node, Plan, Settled, Watched, is_telling, summary};
use crate::remote::{once, resolve};
use crate::rt::linux;
use crate::rt::plain::Clock;
use crate::rt::stop::Stop;

const USAGE: &str = "kvstore verify [-duration 60s] [-c 8] [-keys 24] [-w 2 -r 2] [-seed 1] [-settle 60s] [-conditions] URL..";
const FAREWELL: &str = "error: a second signal ends it at once\nhint: its keys were not deleted\n";

/// The maximum number of clients. Each is a thread with its own connection.
const CLIENTS_MAX: u64 = 256;
/// The maximum number of keys in use at a time.
const KEYS_MAX: u64 = 10_000;
const NODES_MAX: u64 = 64;

/// The exit code of an inconclusive run.
const UNASKED: u8 = 3;

#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    duration: Duration,
    settle: Duration,
    clients: u16,
    keys: u16,
    write_quorum: Option<u16>,
    read_quorum: Option<u16>,
    seed: Option<u64>,
    /// Whether to test compare-and-set. It is off by default, because conditional writes prevent a downgrade to
    /// versions before 0.5.0.
    conditions: bool,
    authorities: Vec<String>,
}

/// The membership of the cluster at the end of a run.
#[derive(Clone, Copy)]
struct Members {
    count: usize,
    have_changed: bool,
}

/// Runs `kvstore verify` with the arguments that follow the subcommand.
pub fn verify(argv: &[String], out: &mut dyn Write) -> Result<ExitCode, StartError> {
    if let Some(code) = help(argv, USAGE, out) {
        return Ok(code);
    }
    let wanted = parse(argv)?;
    let authorization = tokens::of_client()?;
    tls::trust(&wanted.authorities)?;
    let clock = Clock::start();
    let nodes = reachable(&wanted)?;
    let (first_count, copies) = size(&nodes, authorization.as_deref(), clock)?;
    let plan = plan(&wanted, authorization, copies)?;
    if let Some((one, other)) = live::strangers(&plan, &nodes, clock).map_err(machine)? {
        let (one, other) = (&nodes[one].host, &nodes[other].host);
        return Err(StartError {
            exit: UNASKED,
            ..StartError::new(
                format!("{other} does not find a key that {one} has just taken"),
                "are they nodes of one cluster? kvstore status -json shows the peers of each",
            )
        });
    }
    let stop = Stop::default();
    linux::raise_on_signals(&stop, || {}, FAREWELL).map_err(machine)?;
    say(
        out,
        &format!(
            "{} nodes, N={} W={} R={}, {} clients, {} keys at a time, {}, seed {}, prefix {}\n",
            nodes.len(),
            plan.copies,
            plan.write_quorum,
            plan.read_quorum,
            plan.clients,
            plan.keys,
            show_duration(plan.duration),
            plan.seed,
            plan.prefix
        ),
    );
    let (epoch, _) = live::present(&nodes, plan.authorization.as_deref());
    let mut watched = match wanted.conditions {
        true => live::work_with_conditions(&plan, &nodes, clock, &stop),
        false => live::work(&plan, &nodes, clock, &stop),
    };
    // The membership may have changed during the run.
    let (last_epoch, nodes) = live::present(&nodes, plan.authorization.as_deref());
    let members = nodes
        .iter()
        .find_map(|node| live::members_of(node, plan.authorization.as_deref()));
    let members = Members {
        count: members.unwrap_or(first_count),
        have_changed: last_epoch != epoch,
    };
    let settled = live::settle(&plan, &nodes, clock, &stop, wanted.settle, &mut watched);
    let settled = settled.map_err(machine)?;
    let code = tell(&plan, &nodes, members, &watched, &settled, out);
    let left = live::clear_up(&plan, &nodes, clock, &stop, &settled.silent, &watched);
    let left = left.map_err(machine)?;
    if left > 0 {
        let prefix = &plan.prefix;
        say(
            out,
            &format!("warning: {left} keys {prefix}.. could not be deleted\n"),
        );
    }
    Ok(code)
}

/// Converts a failure on this host, as opposed to one of the cluster, into an inconclusive result.
fn machine(error: std::io::Error) -> StartError {
    StartError {
        exit: UNASKED,
        ..StartError::new(
            format!("cannot start clients on this machine: {error}"),
            "is there a limit of open files or threads (ulimit -n, ulimit -u)?",
        )
    }
}

fn parse(argv: &[String]) -> Result<Wanted, StartError> {
    let refused = |error: String| StartError::usage(error, USAGE);
    let names = ["duration", "settle", "c", "keys", "w", "r", "seed"];
    let urls = Arg::new("urls").num_args(0..);
    // `-z` is the name of this flag in `kvstore bench`.
    let flag = |name| match name {
        "duration" => valued(name).alias("z"),
        _ => valued(name),
    };
    let conditions = switch("conditions");
    let command = command_of(names.map(flag)).args([conditions, urls]);
    let matches = matches(&command, argv, USAGE)?;
    let given = |name: &str| matches.get_one::<String>(name).map(String::as_str);
    let time = |name: &str, default: Duration| match given(name) {
        None => Ok(default),
        Some(text) => parse_seconds(text)
            .filter(|time| !time.is_zero())
            .ok_or_else(|| refused(format!("-{name} {text:?} is not a duration such as 60s"))),
    };
    let number = |name: &str, most: u64| match given(name) {
        None => Ok(None),
        Some(text) => match text.parse::<u64>() {
            Ok(number) if (1..=most).contains(&number) => Ok(u16::try_from(number).ok()),
            _ => Err(refused(format!(
                "-{name} {text:?} is not a number from 1 to {most}"
            ))),
        },
    };
    let seed = match given("seed") {
        None => None,
        Some(text) => match text.parse() {
            Ok(seed) => Some(seed),
            Err(_) => return Err(refused(format!("-seed {text:?} is not a number"))),
        },
    };
    let minute = Duration::from_secs(60);
    let urls = matches.get_many::<String>("urls").unwrap_or_default();
    let wanted = Wanted {
        duration: time("duration", minute)?,
        settle: time("settle", minute)?,
        clients: number("c", CLIENTS_MAX)?.unwrap_or(8),
        keys: number("keys", KEYS_MAX)?.unwrap_or(24),
        write_quorum: number("w", NODES_MAX)?,
        read_quorum: number("r", NODES_MAX)?,
        seed,
        conditions: is_on(&matches, "conditions", USAGE)?,
        authorities: urls
            .map(|url| authority(url, USAGE))
            .collect::<Result<_, _>>()?,
    };
    if wanted.authorities.is_empty() {
        return Err(refused(
            "verify needs the URL of a node, preferably of all nodes".to_owned(),
        ));
    }
    Ok(wanted)
}

/// Resolves the nodes. At least one must accept connections; the others may have been stopped on purpose.
fn reachable(wanted: &Wanted) -> Result<Vec<Node>, StartError> {
    let mut nodes = Vec::new();
    let mut why = String::new();
    let mut answering = 0;
    for host in &wanted.authorities {
        // A node without an address could never be queried, so its replicas would silently go unchecked.
        let found = resolve(host).map_err(|error| StartError {
            exit: UNASKED,
            ..StartError::new(
                format!("{host}: {error}"),
                "is the name right? Omit a node that is permanently gone",
            )
        })?;
        let answers = match once::reachable_as(host, &found) {
            Ok(address) => Some(address),
            Err(error) => {
                why = format!("no answer from {host}: {error}");
                if let Some(hint) = tls::hint(&error) {
                    return Err(StartError {
                        exit: UNASKED,
                        ..StartError::new(why, hint)
                    });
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
            exit: UNASKED,
            ..StartError::new(why, "are the nodes running, and are these their ports?")
        });
    }
    Ok(nodes)
}

/// Returns the number of members and the replication factor, as reported by the first node that answers.
fn size(
    nodes: &[Node],
    authorization: Option<&str>,
    clock: Clock,
) -> Result<(usize, u16), StartError> {
    for node in nodes {
        let copies = live::copies_of(node, authorization, clock).map_err(machine)?;
        if let (Some(copies), Some(members)) = (copies, live::members_of(node, authorization)) {
            return Ok((members, copies));
        }
    }
    Err(StartError {
        exit: UNASKED,
        ..StartError::new(
            "no node says how many replicas it keeps",
            "are these nodes of kvstore, and do they need a token (CLIENT_TOKEN)?",
        )
    })
}

fn plan(wanted: &Wanted, authorization: Option<String>, copies: u16) -> Result<Plan, StartError> {
    let quorum = |flag: &str, given: Option<u16>| match given {
        None => Ok(copies / 2 + 1),
        Some(given) if given <= copies => Ok(given),
        Some(given) => Err(StartError::usage(
            format!("-{flag} {given} is more than the {copies} replicas there are of a key"),
            USAGE,
        )),
    };
    Ok(Plan {
        clients: wanted.clients,
        keys: wanted.keys,
        copies,
        write_quorum: quorum("w", wanted.write_quorum)?,
        read_quorum: quorum("r", wanted.read_quorum)?,
        seed: wanted.seed.unwrap_or_else(|| fastrand::u64(..)),
        duration: wanted.duration,
        prefix: format!("kvstore-verify:{:016x}:", fastrand::u64(..)),
        authorization,
    })
}

/// Checks the recorded history, prints the results, and returns the exit code.
fn tell(
    plan: &Plan,
    nodes: &[Node],
    members: Members,
    watched: &Watched,
    settled: &Settled,
    out: &mut dyn Write,
) -> ExitCode {
    say(
        out,
        &format!("{}\n", summary(&watched.history, watched.unanswered)),
    );
    if watched.full {
        say(
            out,
            "it ended early: the limit of recorded observations was reached\n",
        );
    }
    if plan.write_quorum + plan.read_quorum <= plan.copies {
        say(
            out,
            "W + R is not more than N, so reads may miss writes; that is not checked\n",
        );
    }
    let mut kept = true;
    for what in &watched.wrong {
        kept = false;
        say(
            out,
            &format!("a wrong answer: {}\n", super::log::escape(what)),
        );
    }
    let judged = plan.judge_across(&watched.history, members.have_changed);
    if let Err(unexplained) = judge_calls(plan, watched, out).and(judged) {
        kept = false;
        let (key, text) = (unexplained.key, unexplained.text);
        say(
            out,
            &format!(
                "a promise was broken, key {}{key:05}:\n{text}\n",
                plan.prefix
            ),
        );
    }
    tell_copies(members.count, nodes, settled, out);
    if let Some(why) = &watched.refused {
        say(out, &format!("{}\n", super::log::escape(why)));
    }
    let told = watched.refused.is_none() && is_telling(&watched.history);
    if !told {
        say(
            out,
            "no write or no read was answered: nothing is verified\n",
        );
    }
    let complete = settled.is_complete();
    // Replicas that differ are not a violation while a node is unreachable, because that node may hold the missing
    // writes.
    match (
        kept && (settled.unequal == 0 || !complete),
        told && complete,
    ) {
        (false, _) => ExitCode::FAILURE,
        (true, false) => ExitCode::from(UNASKED),
        (true, true) => {
            say(out, "all promises kept\n");
            ExitCode::SUCCESS
        }
    }
}

/// Checks the history of the keys with conditional writes for linearizability, and prints the number of requests
/// checked.
fn judge_calls(plan: &Plan, watched: &Watched, out: &mut dyn Write) -> Result<(), Unexplained> {
    if watched.refused.is_some() {
        // Members of an earlier version do not guarantee linearizability.
        return Ok(());
    }
    if !watched.calls.is_empty() {
        let count = watched.calls.len();
        say(
            out,
            &format!(
                "{count} requests for keys with conditional writes, checked for linearizability\n"
            ),
        );
    }
    plan.judge_calls(&watched.calls)
}

/// Prints whether the replicas have converged, and which nodes could not be compared.
fn tell_copies(members: usize, nodes: &[Node], settled: &Settled, out: &mut dyn Write) {
    let took = show_duration(settled.took);
    // The same node may have been given twice.
    let compared: BTreeSet<SocketAddr> = nodes.iter().map(|node| node.address).collect();
    let compared = compared.len();
    match settled.unequal {
        0 if settled.interrupted => say(
            out,
            "interrupted: the copies were not compared to the end\n",
        ),
        0 if !settled.silent.is_empty() => say(out, "all copies that were seen are equal\n"),
        0 if compared < members => say(
            out,
            &format!(
                "the copies on {compared} of {members} nodes were equal after {took}; name all nodes to compare all copies\n"
            ),
        ),
        0 => say(out, &format!("all copies were equal after {took}\n")),
        unequal => say(
            out,
            &format!("{unequal} keys had different copies after {took}\n"),
        ),
    }
    for at in &settled.silent {
        let host = &nodes[*at].host;
        say(
            out,
            &format!("{host} did not answer at the end, so its copies were not checked\n"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Wanted, StartError> {
        let argv: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        parse(&argv)
    }

    #[test]
    fn flags_and_defaults() {
        let wanted = parsed("http://localhost:8081/ localhost:8082").unwrap();
        assert_eq!(wanted.authorities, ["localhost:8081", "localhost:8082"]);
        assert_eq!(
            (wanted.duration.as_secs(), wanted.clients, wanted.keys),
            (60, 8, 24)
        );
        assert_eq!(
            (wanted.write_quorum, wanted.read_quorum, wanted.seed),
            (None, None, None)
        );
        let wanted = parsed("-z 3 -settle 4 h:1").unwrap();
        assert_eq!((wanted.duration.as_secs(), wanted.settle.as_secs()), (3, 4));
        let wanted = parsed("-duration 3s --c=2 -w 3 -r=1 -seed 7 [::1]:1").unwrap();
        assert_eq!((wanted.duration.as_secs(), wanted.clients), (3, 2));
        assert_eq!(
            (wanted.write_quorum, wanted.read_quorum),
            (Some(3), Some(1))
        );
        assert_eq!((wanted.seed, &*wanted.authorities[0]), (Some(7), "[::1]:1"));
    }

    #[test]
    fn mistakes_get_one_line_and_a_hint() {
        for (line, error) in [
            ("", "verify needs the URL of a node"),
            (
                "-duration 3x localhost:1",
                "-duration \"3x\" is not a duration",
            ),
            ("-c 0 localhost:1", "-c \"0\" is not a number from 1 to 256"),
            ("-seed x localhost:1", "-seed \"x\" is not a number"),
            ("-zzz localhost:1", "unknown flag -zzz"),
            ("http://localhost:1/get", "the URL must not have a path"),
        ] {
            let found = parsed(line).unwrap_err();
            assert!(found.error.contains(error), "{line}: {found:?}");
            assert_eq!((found.exit, &*found.hint), (2, USAGE), "{line}");
        }
        assert_eq!(parsed("ftp://localhost:1").unwrap_err().exit, 2);
    }

    #[test]
    fn nobody_there_is_exit_3() {
        // The listener is dropped at once, so nothing listens on its port.
        let port = std::net::TcpListener::bind("127.0.0.1:0")
            .and_then(|listener| listener.local_addr())
            .unwrap()
            .port();
        let argv = [format!("127.0.0.1:{port}")];
        let found = verify(&argv, &mut Vec::new()).unwrap_err();
        assert_eq!(found.exit, 3, "{found:?}");
        assert!(found.error.contains("no answer"), "{found:?}");
    }
}
