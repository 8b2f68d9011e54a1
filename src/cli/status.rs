//! `kvstore status [URL..]`: reports the state of nodes as a table, as JSON, or only through the exit code.
//!
//! The command uses HTTP like any client, so it also serves as the health check of a container without curl. Without a
//! URL, it queries the node that the environment and `.env` describe.
//!
//! Exit codes: 0 all nodes are healthy, 1 some are not, 2 none is reachable, or usage.

use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use clap::Arg;
use serde_json::{Value, json};

use super::args::{Args, command_of, is_on, matches, switch};
use super::bench::url;
use super::log::escape;
use super::settings::Settings;
use super::units::{show_duration, show_size};
use super::{StartError, gather, help, log, say, tls, tokens};
use crate::remote::{HTTPS, Server, once};
use crate::rt::linux::Backend;
use crate::rt::plain::wall_ms;
use crate::rt::tls::Mode;

const USAGE: &str = "kvstore status [-q] [-json] [-ready] [URL..]\n\
    \x20 -q      print nothing; report only through the exit code\n\
    \x20 -json   print the nodes' full responses as JSON\n\
    \x20 -ready  check only that these nodes serve requests, and ignore the state of their peers";

/// The exit code if no node can be queried.
const NOBODY: u8 = 2;
/// The timeout of one request.
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Default, PartialEq, Eq)]
struct Wanted {
    quiet: bool,
    json: bool,
    ready: bool,
    authorities: Vec<String>,
}

/// The response bodies of one node. A body is null if the request failed.
#[derive(Debug)]
struct Seen {
    node: String,
    health: Value,
    ready: Value,
    metrics: Value,
    /// The reason why some or all of the requests failed.
    error: Option<String>,
}

/// The overall health of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    Well,
    Troubled,
    Silent,
}

/// Runs `kvstore status` with the arguments that follow the subcommand.
pub fn status(argv: &[String], out: &mut dyn Write) -> Result<ExitCode, StartError> {
    if let Some(code) = help(argv, USAGE, out) {
        return Ok(code);
    }
    let wanted = parse(argv)?;
    let authorities = match &wanted.authorities[..] {
        [] => vec![node_of(&settings_around()?)],
        named => named.to_vec(),
    };
    tls::trust(&authorities)?;
    let authorization = tokens::of_client()?;
    let seen: Vec<Seen> = authorities
        .iter()
        .map(|node| ask(node, authorization.as_deref()))
        .collect();
    let marks: Vec<Mark> = seen.iter().map(|node| node.mark(wanted.ready)).collect();
    match (wanted.quiet, wanted.json) {
        (true, _) => {}
        (false, true) => say(out, &format!("{}\n", as_json(&seen))),
        (false, false) => say(out, &screen(&seen)),
    }
    Ok(verdict(&marks))
}

fn verdict(marks: &[Mark]) -> ExitCode {
    let all = |wanted: Mark| marks.iter().all(|mark| *mark == wanted);
    match (all(Mark::Well), all(Mark::Silent)) {
        (true, _) => ExitCode::SUCCESS,
        (false, true) => ExitCode::from(NOBODY),
        (false, false) => ExitCode::FAILURE,
    }
}

fn parse(argv: &[String]) -> Result<Wanted, StartError> {
    let names = ["q", "json", "ready"];
    let urls = Arg::new("urls").num_args(0..);
    let command = command_of(names.map(switch)).arg(urls);
    let hint = "kvstore status -help";
    let matches = matches(&command, argv, hint)?;
    let urls = matches.get_many::<String>("urls").unwrap_or_default();
    Ok(Wanted {
        quiet: is_on(&matches, "q", hint)?,
        json: is_on(&matches, "json", hint)?,
        ready: is_on(&matches, "ready", hint)?,
        authorities: urls
            .map(|text| url::authority(text, hint))
            .collect::<Result<_, _>>()?,
    })
}

/// Loads the settings with which a node would start in this environment and working directory.
pub(super) fn settings_around() -> Result<Settings, StartError> {
    let gathered = gather(&Args::default());
    gathered
        .map(|(settings, _)| settings.released)
        .map_err(|refused| StartError {
            exit: NOBODY,
            ..refused
        })
}

/// Returns the address at which a node with these settings is reached from its own host.
pub(super) fn node_of(settings: &Settings) -> String {
    let address = match settings.listen.first() {
        Some(address) if !address.is_unspecified() => *address,
        // A node that listens on all addresses of a family also listens on its loopback address.
        Some(IpAddr::V6(_)) => Ipv6Addr::LOCALHOST.into(),
        _ => Ipv4Addr::LOCALHOST.into(),
    };
    let scheme = if settings.tls.mode == Mode::Require {
        HTTPS
    } else {
        ""
    };
    format!("{scheme}{}", SocketAddr::new(address, settings.port))
}

/// Requests `/health`, `/ready` and `/metrics` from one node.
fn ask(node: &str, authorization: Option<&str>) -> Seen {
    let mut seen = Seen {
        node: node.to_owned(),
        health: Value::Null,
        ready: Value::Null,
        metrics: Value::Null,
        error: None,
    };
    let server = match Server::find(node) {
        Ok(server) => server,
        Err(error) => {
            seen.error = Some(error.to_string());
            return seen;
        }
    };
    for (path, body) in [
        ("/health", &mut seen.health),
        ("/ready", &mut seen.ready),
        ("/metrics", &mut seen.metrics),
    ] {
        match once::get(&server, path, authorization, PATIENCE) {
            Ok((200 | 503, answer)) => *body = serde_json::from_slice(&answer).unwrap_or_default(),
            Ok((401 | 403, _)) => seen.error = Some(format!("{path} needs a token: CLIENT_TOKEN")),
            Ok((400, why)) if why.starts_with(b"this port speaks TLS") => {
                seen.error = Some("it speaks TLS: use https://".to_owned())
            }
            Ok((code, _)) => seen.error = Some(format!("it answers {path} with {code}")),
            Err(error) => seen.error = Some(format!("{path}: {error}")),
        }
    }
    if seen.error.is_none() {
        let why = match (seen.health.is_null(), seen.metrics.is_null()) {
            (true, _) => Some("this is not a kvstore node"),
            (false, true) => Some("it is too busy to say whether others lack data"),
            (false, false) => None,
        };
        seen.error = why.map(str::to_owned);
    }
    seen
}

impl Seen {
    fn status(&self) -> &str {
        self.health["status"].as_str().unwrap_or("unreachable")
    }

    /// Classifies the node. If `ready` is true, only its readiness counts, and the state of its peers is ignored.
    fn mark(&self, ready: bool) -> Mark {
        let serves = self.ready["status"] == "ready";
        // Without a response from /metrics, it is unknown whether the node has dirty slices to send.
        let is_well = self.status() == "ok" && self.count("dirty_slices") == Some(0);
        match self.health.is_null() {
            true => Mark::Silent,
            false if serves && (ready || is_well) => Mark::Well,
            false => Mark::Troubled,
        }
    }

    fn count(&self, name: &str) -> Option<u64> {
        self.metrics[name].as_u64()
    }

    /// The expiry of the node's certificate, in Unix seconds. `None` if the node has no TLS or does not report it.
    fn certificate_end(&self) -> Option<u64> {
        self.count("certificate_end").filter(|end| *end > 0)
    }

    /// The number of slices that this node must still send to other members, which lack data until then.
    fn owed_slices(&self) -> u64 {
        self.count("dirty_slices").unwrap_or(0)
    }

    /// Returns the cells of the columns NODE, STATE, PEERS, HINTS, L0, OPS, ERRORS, UPTIME, VERSION and IO.
    fn row(&self) -> [String; 10] {
        let count = |name: &str| self.count(name).map(|count| count.to_string());
        let peers = self.health["peers"].as_array().map(|peers| {
            let up = peers.iter().filter(|peer| peer["state"] == "up").count();
            format!("{up}/{}", peers.len())
        });
        let ops = ["reads", "writes", "deletes", "batches", "scans"];
        let ops: Option<u64> = ops.iter().map(|name| self.count(name)).sum();
        let uptime = self.count("uptime_seconds").map(Duration::from_secs);
        let cells = [
            peers,
            self.count("hint_bytes").map(show_size),
            count("l0_files"),
            ops.map(|ops| ops.to_string()),
            count("errors"),
            uptime.map(show_duration),
            self.health["version"].as_str().map(str::to_owned),
            self.count("io_uring").map(|it| match it {
                0 => Backend::Epoll.to_string(),
                _ => Backend::IoUring.to_string(),
            }),
        ];
        let [peers, hints, l0, ops, errors, uptime, version, io] =
            cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
        let (node, state) = (self.node.clone(), self.status().to_owned());
        [
            node, state, peers, hints, l0, ops, errors, uptime, version, io,
        ]
    }

    /// Returns one sentence for each problem of the node.
    fn troubles(&self) -> Vec<String> {
        let reasons = self.ready["reasons"].as_array().into_iter().flatten();
        let reasons = reasons.filter_map(Value::as_str);
        let mut troubles: Vec<String> = reasons.map(|why| format!("not ready: {why}")).collect();
        for peer in self.health["peers"].as_array().into_iter().flatten() {
            if let (Some(name), Some(state)) = (peer["name"].as_str(), peer["state"].as_str())
                && state != "up"
            {
                troubles.push(format!("peer {name} is {state}"));
            }
        }
        let purge_warning = self.health["purge_warning"]["message"].as_str();
        troubles.extend(purge_warning.map(str::to_owned));
        let full = self.count("shards_full").unwrap_or(0);
        if full > 0 {
            let why = "the disk is full or fails";
            troubles.push(format!(
                "{why}: shards that take only deletions, or nothing: {full}"
            ));
        } else if self.count("shards_low").unwrap_or(0) > 0 {
            let why = "the disk is nearly full: puts will soon be refused";
            troubles.push(why.to_owned());
        }
        if self.owed_slices() > 0 {
            let slices = self.owed_slices();
            troubles.push(format!(
                "{slices} slices are still to be sent to other members"
            ));
        }
        if self.count("reload_failed") == Some(1) {
            troubles.push(
                "a file of tokens or certificates cannot be used: its log says why".to_owned(),
            );
        }
        troubles.extend(
            self.certificate_end()
                .and_then(|end| tls::ending(end, wall_ms() / 1000)),
        );
        troubles.extend(self.error.clone());
        troubles
    }
}

/// Formats the table of nodes, followed by their problems.
fn screen(seen: &[Seen]) -> String {
    let heads = [
        "NODE", "STATE", "PEERS", "HINTS", "L0", "OPS", "ERRORS", "UPTIME", "VERSION", "IO",
    ];
    let mut rows = vec![heads.map(str::to_owned)];
    rows.extend(seen.iter().map(Seen::row));
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths = std::array::from_fn::<_, 10, _>(|column| width(column).unwrap_or(0));
    let mut lines = Vec::new();
    for row in &rows {
        let cells = row.iter().zip(widths);
        let cells: Vec<String> = cells
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        lines.push(cells.join("  ").trim_end().to_owned());
    }
    for node in seen {
        let end = node
            .certificate_end()
            .map(|end| log::time(end.saturating_mul(1000)));
        lines.extend(end.map(|end| format!("{}: certificate valid until {end}", node.node)));
        let troubles = node.troubles().into_iter();
        lines.extend(troubles.map(|trouble| format!("{}: {trouble}", node.node)));
    }
    lines.iter().map(|line| escape(line) + "\n").collect()
}

fn as_json(seen: &[Seen]) -> Value {
    let nodes = seen.iter().map(|node| {
        json!({
            "node": node.node,
            "error": node.error,
            "health": node.health,
            "ready": node.ready,
            "metrics": node.metrics,
        })
    });
    json!({ "nodes": nodes.collect::<Vec<Value>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An operator who continues an upgrade or wipes the next disk while members lack data could lose that data.
    #[test]
    fn a_node_that_owes_others_data_is_not_well() {
        let mut seen = Seen {
            node: "a:1".to_owned(),
            health: json!({"status": "ok"}),
            ready: json!({"status": "ready", "reasons": []}),
            metrics: json!({"dirty_slices": 0}),
            error: None,
        };
        assert_eq!(seen.mark(false), Mark::Well);
        seen.metrics = json!({"dirty_slices": 7});
        assert_eq!(seen.mark(false), Mark::Troubled);
        assert_eq!(seen.mark(true), Mark::Well, "it serves");
        assert_eq!(
            seen.troubles(),
            ["7 slices are still to be sent to other members"]
        );
    }
}
