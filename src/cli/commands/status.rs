//! `kvstore status [URL..]`: reports the state of nodes as a table, as JSON, or only through the exit code.
//!
//! The command uses HTTP like any client, so it also serves as the health check of a container without curl. Without a
//! URL, it queries the nodes in `KVSTORE_URL`, or else the node that the environment and `.env` describe.
//!
//! Exit codes: 0 all nodes are healthy, 1 some are not, 2 none is reachable, or usage.

mod cpu;
mod members;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};

use self::cpu::CpuShortage;
use crate::base::time::show_time;
use crate::base::units::{parse_duration, show_bytes, show_duration, show_size};
use crate::cli::args::{Command, Help, url, usage_error};
use crate::cli::config::{local_node, tls, tokens};
use crate::cli::server::log;
use crate::cli::server::log::escape;
use crate::cli::{StartError, print_to, text_table};
use crate::data_dir::backup::folder::BackupInfo;
use crate::remote::{Server, once};
use crate::rt::linux::Backend;
use crate::rt::threaded::{Clock, sleep, wall_ms};
use crate::rt::usage::MemoryBound;

/// The exit code if no node can be queried.
const EXIT_UNREACHABLE: u8 = 2;
/// The timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two rounds of requests with `-wait`.
const WAIT_INTERVAL: Duration = Duration::from_millis(500);
/// The progress of a routine repair is shown once it has taken this long.
const LONG_PASS_SECONDS: u64 = 10;
/// The headings of the wide table.
const HEADINGS: [&str; 12] =
    ["NODE", "STATE", "PEERS", "HINTS", "L0", "OPS", "ERRORS", "UPTIME", "VERSION", "IO", "MEMORY", "BUSY"];
/// The number of columns that a pipe gets without `-wide`. It must not change, because scripts count the columns from
/// both ends.
const NARROW_COLUMNS: usize = 10;

#[derive(Default, clap::Args)]
pub(in crate::cli) struct Status {
    operands: Vec<String>,
    /// nodes to ask, separated by commas
    #[arg(long = "url", value_name = "urls")]
    urls: Vec<String>,
    /// also show memory and the load of the busiest core, as on a terminal
    #[arg(long, default_value = if std::io::stdout().is_terminal() { "true" } else { "false" })]
    wide: bool,
    /// print the nodes' full responses as JSON
    #[arg(long)]
    json: bool,
    /// check only that these nodes serve requests, and ignore the state of their peers
    #[arg(long)]
    ready: bool,
    /// wait up to this long until all nodes are healthy, warm and without hints
    #[arg(long, value_name = "duration", value_parser = wait_limit)]
    wait: Option<Duration>,
    /// print nothing; report only through the exit code
    #[arg(long = "q")]
    quiet: bool,
}

impl Command for Status {
    const HELP: Help = Help {
        usage: &[("kvstore status [flags] [URL..]", "")],
        about: "Shows the state of nodes. Without a URL, it asks those in KVSTORE_URL, or the node that is configured \
                here.",
        notes: &[
            "With -ready, KVSTORE_URL is ignored, so that a health check asks its own node.",
            "With -wait, a node counts as healthy only once its cache is warm and, without -ready, it has no hints.",
            "Exit codes: 0 all nodes are healthy, 1 some are not, 2 none is reachable, or usage",
        ],
        ..Help::PLAIN
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let out = &mut std::io::stdout();
        let authorities = self.authorities()?;
        tls::install_trust(&authorities)?;
        let authorization = tokens::client_authorization()?;
        let clock = Clock::start();
        let deadline = clock.now() + self.wait.unwrap_or_default();
        let (reports, states) = loop {
            let reports: Vec<NodeReport> =
                authorities.iter().map(|node| query_node(node, authorization.as_deref(), self.ready)).collect();
            let states: Vec<Health> = reports.iter().map(|node| node.classify_for(&self)).collect();
            if states.iter().all(|state| *state == Health::Healthy) || clock.now() >= deadline {
                break (reports, states);
            }
            sleep(WAIT_INTERVAL.min(deadline - clock.now()));
        };
        match (self.quiet, self.json) {
            (true, _) => {}
            (false, true) => print_to(out, &format!("{}\n", as_json(&reports))),
            (false, false) => print_to(out, &format_table(&reports, self.wide)),
        }
        Ok(exit_code(&states))
    }
}

impl Status {
    /// Returns the `host:port` of each node to ask.
    fn authorities(&self) -> Result<Vec<String>, StartError> {
        self.operands.iter().try_for_each(|operand| url::check_address_list(operand))?;
        let mut named = Vec::new();
        for list in self.urls.iter().chain(&self.operands) {
            named.extend(url::parse_node_list(list)?);
        }
        match named[..] {
            // A health check must report on its own node, even if that shares its environment with clients.
            [] if self.ready => Ok(vec![local_node::address(&local_node::settings()?)]),
            [] => local_node::default_nodes(),
            _ => Ok(named),
        }
    }
}

fn wait_limit(text: &str) -> Result<Duration, StartError> {
    parse_duration(text).ok_or_else(|| usage_error(format!("-wait: {text:?} is not a duration, such as 10m")))
}

/// The response bodies of one node. A body is null if the request failed.
#[derive(Debug)]
struct NodeReport {
    node: String,
    health: Value,
    ready: Value,
    metrics: Value,
    /// Why the node serves no data, and what to do about it.
    refusal: Option<String>,
    /// The warning of `/cluster` about members from different backups.
    restore_warning: Option<String>,
    /// The members that differ or are slow, according to `/cluster`.
    member_findings: Vec<String>,
    /// The nodes that are short of CPU, by name: the members according to `/cluster`, or else only this node.
    cpu_shortages: BTreeMap<String, CpuShortage>,
    /// The backups on the node. They are requested only if its disk is full, or nearly so.
    backups: Vec<BackupInfo>,
    /// The reason why some or all of the requests failed.
    error: Option<String>,
}

/// The overall health of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Healthy,
    Degraded,
    Unreachable,
}

fn exit_code(states: &[Health]) -> ExitCode {
    let all = |expected: Health| states.iter().all(|state| *state == expected);
    match (all(Health::Healthy), all(Health::Unreachable)) {
        (true, _) => ExitCode::SUCCESS,
        (false, true) => ExitCode::from(EXIT_UNREACHABLE),
        (false, false) => ExitCode::FAILURE,
    }
}

/// Requests `/health`, `/ready` and `/metrics` from one node. Unless only its readiness counts, a member that
/// serves is also asked for `/cluster`.
fn query_node(node: &str, authorization: Option<&str>, ready: bool) -> NodeReport {
    let mut report = NodeReport {
        node: node.to_owned(),
        health: Value::Null,
        ready: Value::Null,
        metrics: Value::Null,
        refusal: None,
        restore_warning: None,
        member_findings: Vec::new(),
        cpu_shortages: BTreeMap::new(),
        backups: Vec::new(),
        error: None,
    };
    let server = match Server::find(node) {
        Ok(server) => server,
        Err(error) => {
            report.error = Some(error.to_string());
            return report;
        }
    };
    for (path, body) in
        [("/health", &mut report.health), ("/ready", &mut report.ready), ("/metrics", &mut report.metrics)]
    {
        match once::get(&server, path, authorization, REQUEST_TIMEOUT) {
            Ok((200 | 503, answer)) => *body = serde_json::from_slice(&answer).unwrap_or_default(),
            Ok((401 | 403, _)) => report.error = Some(format!("{path} needs a token: CLIENT_TOKEN")),
            Ok((400, why)) if why.starts_with(b"this port speaks TLS") => {
                report.error = Some("it speaks TLS: use https://".to_owned())
            }
            Ok((code, _)) => report.error = Some(format!("it answers {path} with {code}")),
            Err(error) => report.error = Some(format!("{path}: {error}")),
        }
    }
    if report.error.is_none() {
        let why = match (report.health.is_null(), report.metrics.is_null()) {
            (true, _) => Some("this is not a kvstore node"),
            (false, true) => Some("it is too busy to report whether other members lack data"),
            (false, false) => None,
        };
        report.error = why.map(str::to_owned);
    }
    if !ready
        && report.error.is_none()
        && ["ok", "degraded", "access_warning"].contains(&report.status())
        && report.health["peers"][0].is_object()
        && let Ok((200, answer)) = once::get(&server, "/cluster", authorization, REQUEST_TIMEOUT)
    {
        let cluster: Value = serde_json::from_slice(&answer).unwrap_or_default();
        report.member_findings = members::findings(&cluster);
        report.cpu_shortages = members::cpu_shortages(&cluster);
        report.restore_warning = cluster["restore_warning"].as_str().map(str::to_owned);
    } else if let Some(shortage) = CpuShortage::of(&report.metrics) {
        report.cpu_shortages.insert(node.to_owned(), shortage);
    }
    // The response to a read names the cause and the cure, for which `/health` has only one word.
    if ["mismatch", "joining", "not_member"].contains(&report.status())
        && let Ok((503, why)) = once::get(&server, "/get?key=status", authorization, REQUEST_TIMEOUT)
    {
        report.refusal = Some(String::from_utf8_lossy(&why).trim().replace("nothing was done; ", ""));
    }
    if report.lacks_space()
        && let Ok((200, answer)) = once::get(&server, "/backup", authorization, REQUEST_TIMEOUT)
    {
        report.backups = serde_json::from_slice(&answer).unwrap_or_default();
    }
    report
}

impl NodeReport {
    fn status(&self) -> &str {
        self.health["status"].as_str().unwrap_or("unreachable")
    }

    /// Returns the warnings that `/health` has as sentences.
    fn health_warnings(&self) -> Vec<String> {
        let plain = ["upgrade_warning", "connection_warning", "overload_warning"].map(|name| &self.health[name]);
        let of_access = self.health["access_warnings"].as_array().into_iter().flatten();
        let all = plain.into_iter().chain(of_access.map(|warning| &warning["message"]));
        all.filter_map(|text| text.as_str()).map(str::to_owned).collect()
    }

    /// Classifies the node. If `ready` is true, only its readiness counts, and the state of its peers is ignored.
    fn classify(&self, ready: bool) -> Health {
        // A member that is being filled serves, and a health check must not have it restarted.
        let serves = self.ready["status"] == "ready" || ready && self.is_filling();
        // Without a response from /metrics, it is unknown whether the node has dirty slices to send.
        let is_healthy =
            self.status() == "ok" && self.count("dirty_slices") == Some(0) && self.restore_warning.is_none();
        if self.health.is_null() {
            Health::Unreachable
        } else if serves && (ready || is_healthy) {
            Health::Healthy
        } else {
            Health::Degraded
        }
    }

    /// Like [`NodeReport::classify`], but with `-wait` a healthy node must also be warm and without hints.
    fn classify_for(&self, options: &Status) -> Health {
        let has_hints = !options.ready && self.count("hint_bytes") > Some(0);
        let is_catching_up = has_hints || self.count("cache_warming_bytes") > Some(0) || self.is_filling();
        match self.classify(options.ready) {
            Health::Healthy if options.wait.is_some() && is_catching_up => Health::Degraded,
            health => health,
        }
    }

    /// True if the node is not ready only because it is being filled.
    fn is_filling(&self) -> bool {
        self.ready["reasons"] == json!(["filling"])
    }

    fn count(&self, name: &str) -> Option<u64> {
        self.metrics[name].as_u64()
    }

    fn lacks_space(&self) -> bool {
        self.count("shards_full") > Some(0) || self.count("shards_low") > Some(0)
    }

    /// The expiry of the node's certificate, in Unix seconds. `None` if the node has no TLS.
    fn certificate_expiry(&self) -> Option<u64> {
        self.count("certificate_end").filter(|expires_at| *expires_at > 0)
    }

    /// The number of slices that this node must still send to other members, which lack data until then.
    fn dirty_slices(&self) -> u64 {
        self.count("dirty_slices").unwrap_or(0)
    }

    /// Returns the cells of the columns in [`HEADINGS`].
    fn row(&self) -> [String; HEADINGS.len()] {
        let count = |name: &str| self.count(name).map(|count| count.to_string());
        let peers = self.health["peers"].as_array().map(|peers| {
            let up = peers.iter().filter(|peer| peer["state"] == "up").count();
            format!("{up}/{}", peers.len())
        });
        let ops = ["reads", "writes", "deletes", "batches", "scans", "transactions"];
        let ops: Option<u64> = ops.iter().map(|name| self.count(name)).sum();
        let uptime = self.count("uptime_seconds").map(Duration::from_secs);
        let cells = [
            Some(self.node.clone()),
            Some(self.status().to_owned()),
            peers,
            self.count("hint_bytes").map(show_size),
            count("l0_files"),
            ops.map(|ops| ops.to_string()),
            count("failures"),
            uptime.map(show_duration),
            self.health["version"].as_str().map(str::to_owned),
            self.count("io_uring").map(|flag| match flag {
                0 => Backend::Epoll.to_string(),
                _ => Backend::IoUring.to_string(),
            }),
            self.count("resident_bytes").map(show_bytes),
            self.count("core_busy_percent").map(|percent| format!("{percent}%")),
        ];
        cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }

    /// Says when each kind of anti-entropy pass last ended. Returns `None` until there is something to say.
    fn repair_summary(&self) -> Option<String> {
        let ended = |kind: &str| {
            let ended_at = self.count(&format!("repair_{kind}_ended_at")).filter(|ended_at| *ended_at > 0)?;
            Some(format!("last {kind} repair ended {}", log::format_time(ended_at.saturating_mul(1000))))
        };
        let remaining = self.count("repair_remaining_bytes").filter(|bytes| *bytes > 0);
        let remaining = remaining.map(|bytes| format!("a full repair has {} to go", show_bytes(bytes)));
        let parts: Vec<String> =
            [ended("routine"), ended("full"), self.routine_progress(), remaining].into_iter().flatten().collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    fn routine_progress(&self) -> Option<String> {
        let seconds = self.count("repair_routine_seconds").filter(|seconds| *seconds >= LONG_PASS_SECONDS)?;
        let taken = show_duration(Duration::from_secs(seconds));
        let remaining = show_bytes(self.count("repair_routine_remaining_bytes")?);
        Some(format!("a routine repair has run for {taken} and has {remaining} to go"))
    }

    /// Says how far the cache has been filled. Returns `None` once less than a megabyte is left.
    fn warming_summary(&self) -> Option<String> {
        let remaining = show_bytes(self.count("cache_warming_bytes").filter(|bytes| *bytes >= 1 << 20)?);
        let cached = show_bytes(self.count("memory_cache_bytes")?);
        Some(format!("the cache is warming: it has {cached}, with {remaining} to go"))
    }

    /// Says how much memory the cache lacks because its machine or container is short of it.
    fn cache_shortage(&self) -> Option<String> {
        let causes = [
            ("cache_withheld_machine_bytes", MemoryBound::Machine),
            ("cache_withheld_container_bytes", MemoryBound::Container),
            ("cache_withheld_unknown_bytes", MemoryBound::Unknown),
        ];
        causes.into_iter().find_map(|(name, bound)| {
            let size = show_bytes(self.count(name).filter(|bytes| *bytes > 0)?);
            Some(format!("the cache is held down by {size}, because {}", bound.reason()))
        })
    }

    /// Says that requests wait for the disk, and what would help. Returns `None` if they do not.
    fn disk_saturation(&self) -> Option<String> {
        let advice = if self.count("cache_warming_bytes") > Some(0) {
            "the cache is still warming"
        } else if self.count("disk_saturated_by_reads") == Some(1) {
            "reads miss the cache, so more memory would help"
        } else {
            "it is busy with writes and background work, so a faster disk would help more than memory"
        };
        let is_saturated = self.count("disk_saturated") == Some(1);
        is_saturated.then(|| format!("requests wait for the disk most of the time: {advice}"))
    }

    /// Says how large history is and how far back it reaches. Returns `None` if the node keeps none.
    fn history_summary(&self) -> Option<String> {
        let since = self.count("history_since").filter(|since| *since > 0)?;
        let size = show_bytes(self.count("history_bytes")?);
        Some(format!("history takes {size} and reaches back to {}", show_time(since.saturating_mul(1000))))
    }

    /// Names the tombstones of a node that is short of space, because no listing shows them.
    fn tombstone_problem(&self) -> Option<String> {
        let is_short = ["shards_full", "shards_low"].iter().any(|name| self.count(name) > Some(0));
        let count = self.count("tombstones").filter(|count| is_short && *count > 0)?;
        Some(format!("{count} tombstones of deleted or expired keys take space until GC_GRACE has passed"))
    }

    /// Returns one sentence for each problem of the node.
    fn problems(&self) -> Vec<String> {
        let reasons = self.ready["reasons"].as_array().into_iter().flatten();
        let reasons = reasons.filter_map(Value::as_str);
        let mut problems: Vec<String> = reasons.map(|why| format!("not ready: {why}")).collect();
        problems.extend(self.refusal.clone());
        for peer in self.health["peers"].as_array().into_iter().flatten() {
            if let (Some(name), Some(state)) = (peer["name"].as_str(), peer["state"].as_str())
                && state != "up"
            {
                problems.push(format!("peer {name} is {state}"));
            }
        }
        problems.extend(self.health_warnings());
        let purge_warning = &self.health["purge_warning"];
        if purge_warning["needs_attention"] != false {
            problems.extend(purge_warning["message"].as_str().map(str::to_owned));
        }
        let full = self.count("shards_full").unwrap_or(0);
        if full > 0 {
            let why = "the disk is full or fails, or is read-only";
            problems.push(format!("{why}: shards that accept only deletions, or no writes: {full}"));
        } else if self.count("shards_low").unwrap_or(0) > 0 {
            let why = "the disk is nearly full: puts will soon be refused";
            problems.push(why.to_owned());
        }
        problems.extend(self.tombstone_problem());
        if !self.backups.is_empty() {
            let describe = |backup: &BackupInfo| format!("{} (up to {})", backup.name, show_size(backup.bytes));
            let backups: Vec<String> = self.backups.iter().map(describe).collect();
            problems.push(format!("backups take space, which kvstore backup -rm NAME frees: {}", backups.join(", ")));
        }
        if self.dirty_slices() > 0 {
            let slices = self.dirty_slices();
            problems.push(format!("{slices} slices are still to be sent to other members"));
        }
        if let Some(bytes @ 1..) = self.count("unpinned_index_bytes") {
            let size = show_size(bytes.next_multiple_of(1 << 20));
            problems.push(format!(
                "{size} of indexes and filters do not fit in memory: a higher MEMORY_LIMIT would speed up reads"
            ));
        }
        problems.extend(self.cache_shortage());
        problems.extend(self.disk_saturation());
        if self.count("shards_throttled") > Some(0) {
            problems.push("compaction limits the rate of writes: more cores or a faster disk would help".to_owned());
        }
        if let Some(seconds @ 1..) = self.count("history_grace_seconds") {
            let left = show_duration(Duration::from_secs(seconds));
            let size = show_bytes(self.count("history_bytes").unwrap_or(0));
            problems.push(format!(
                "the history beyond a removed or shortened window (up to {size}) will be erased in {left}, unless the \
                 setting is put back: its log names the keys"
            ));
        }
        if let Some(seconds @ 1..) = self.count("history_shortfall_seconds") {
            let missing = show_duration(Duration::from_secs(seconds));
            problems.push(format!("history lacks {missing} of its window, because of damage, a full disk or a clock"));
        }
        if self.count("reload_failed") == Some(1) {
            problems.push(
                "a file of tokens, secrets, certificates or prefix rules cannot be used: its log says why".to_owned(),
            );
        }
        problems
            .extend(self.certificate_expiry().and_then(|expires_at| tls::expiry_warning(expires_at, wall_ms() / 1000)));
        problems.extend(self.restore_warning.clone());
        problems.extend(self.error.clone());
        problems
    }
}

/// Formats the table of nodes, followed by their problems.
fn format_table(reports: &[NodeReport], is_wide: bool) -> String {
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    rows.extend(reports.iter().map(NodeReport::row));
    if !is_wide {
        for row in &mut rows {
            row[NARROW_COLUMNS..].fill(String::new());
        }
    }
    let mut lines = text_table::align(&rows, [0; HEADINGS.len()]);
    for node in reports {
        let expires_at = node.certificate_expiry().map(|expires_at| log::format_time(expires_at.saturating_mul(1000)));
        lines.extend(expires_at.map(|expires_at| format!("{}: certificate valid until {expires_at}", node.node)));
        let tombstone_note = node.health["tombstone_note"].as_str().map(str::to_owned);
        let summaries = [node.repair_summary(), tombstone_note, node.history_summary(), node.warming_summary()];
        for text in summaries.into_iter().flatten().chain(node.problems()) {
            lines.push(format!("{}: {text}", node.node));
        }
    }
    lines.extend(cpu::sentences(&reports.iter().flat_map(|node| node.cpu_shortages.clone()).collect()));
    // The members of a cluster have the same findings, apart from the figures in parentheses.
    let mut subjects = BTreeSet::new();
    for finding in reports.iter().flat_map(|node| &node.member_findings) {
        if subjects.insert(finding.split('(').next()) {
            lines.push(finding.clone());
        }
    }
    lines.iter().map(|line| escape(line) + "\n").collect()
}

fn as_json(reports: &[NodeReport]) -> Value {
    let nodes = reports.iter().map(|node| {
        json!({
            "node": node.node,
            "error": node.error,
            "health": node.health,
            "ready": node.ready,
            "metrics": node.metrics,
            "member_findings": node.member_findings,
            "restore_warning": node.restore_warning,
        })
    });
    json!({ "nodes": nodes.collect::<Vec<Value>>() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the report of a node that serves.
    fn report_with(metrics: Value) -> NodeReport {
        NodeReport {
            node: "a:1".to_owned(),
            health: json!({"status": "ok"}),
            ready: json!({"status": "ready", "reasons": []}),
            metrics,
            refusal: None,
            restore_warning: None,
            member_findings: Vec::new(),
            cpu_shortages: BTreeMap::new(),
            backups: Vec::new(),
            error: None,
        }
    }

    #[test]
    fn a_node_that_reads_indexes_on_demand_is_healthy_but_asks_for_memory() {
        let report = report_with(json!({"dirty_slices": 0, "unpinned_index_bytes": 5_000_000}));
        assert_eq!(report.classify(false), Health::Healthy);
        assert!(report.problems()[0].starts_with("5 MB of indexes"), "{:?}", report.problems());
    }

    #[test]
    fn a_node_whose_cache_is_held_down_is_healthy_but_says_why() {
        for cause in ["machine", "container"] {
            let report = report_with(json!({"dirty_slices": 0, format!("cache_withheld_{cause}_bytes"): 5 << 20}));
            assert_eq!(report.classify(false), Health::Healthy);
            assert!(report.problems()[0].ends_with(&format!("because the {cause} has little memory available")));
        }
    }

    /// An operator who continues an upgrade or wipes the next disk while members lack data could lose that data.
    #[test]
    fn a_node_with_dirty_slices_is_degraded() {
        assert_eq!(report_with(json!({"dirty_slices": 0})).classify(false), Health::Healthy);
        let mut report = report_with(json!({"dirty_slices": 7}));
        assert_eq!(report.classify(false), Health::Degraded);
        assert_eq!(report.classify(true), Health::Healthy, "it serves");
        assert_eq!(report.problems(), ["7 slices are still to be sent to other members"]);
        report.metrics = json!({"shards_full": 1, "tombstones": 9});
        assert!(report.problems()[1].starts_with("9 tombstones"), "{:?}", report.problems());
    }

    #[test]
    fn a_node_with_a_saturated_disk_is_healthy_and_says_what_would_help() {
        for (by_reads, advice) in [(1, "more memory would help"), (0, "a faster disk")] {
            let report =
                report_with(json!({"dirty_slices": 0, "disk_saturated": 1, "disk_saturated_by_reads": by_reads}));
            assert_eq!(report.classify(false), Health::Healthy);
            assert!(report.problems()[0].contains(advice), "{:?}", report.problems());
        }
    }

    #[test]
    fn an_overloaded_node_is_healthy_and_names_what_it_refuses() {
        let mut report = report_with(json!({"dirty_slices": 0}));
        report.health["overload_warning"] = json!("`get` requests are refused");
        assert_eq!(report.classify(false), Health::Healthy);
        assert_eq!(report.problems(), ["`get` requests are refused"]);
    }

    #[test]
    fn a_node_whose_writes_are_throttled_is_healthy_and_names_compaction() {
        assert_eq!(report_with(json!({"dirty_slices": 0, "shards_throttled": 0})).problems(), [""; 0]);
        let report = report_with(json!({"dirty_slices": 0, "shards_throttled": 1}));
        assert_eq!(report.classify(false), Health::Healthy);
        let table = format_table(&[report], false);
        assert!(table.contains("\na:1: compaction limits the rate of writes: "), "{table}");
    }

    #[test]
    fn only_waiting_counts_hints_and_a_cold_cache() {
        let waiting = Status { wait: Some(Duration::from_mins(1)), ..Status::default() };
        assert_eq!(report_with(json!({"dirty_slices": 0})).classify_for(&waiting), Health::Healthy);
        for name in ["hint_bytes", "cache_warming_bytes"] {
            let report = report_with(json!({"dirty_slices": 0, name: 1}));
            assert_eq!(report.classify_for(&waiting), Health::Degraded);
            assert_eq!(report.classify_for(&Status::default()), Health::Healthy);
        }
    }

    #[test]
    fn a_node_that_is_short_of_cpu_is_healthy_and_an_older_one_has_no_figures() {
        let metrics = json!({"dirty_slices": 0, "resident_bytes": 3 << 29, "core_busy_percent": 97, "cores_full": 1});
        let report = report_with(metrics);
        assert_eq!(report.classify(false), Health::Healthy);
        assert_eq!(report.row()[10..], ["1.5 GB", "97%"]);
        assert_eq!(report_with(json!({})).row()[10..], ["-", "-"]);
    }

    #[test]
    fn the_narrow_table_has_exactly_the_released_columns() {
        let reports = [report_with(json!({"io_uring": 0, "resident_bytes": 1}))];
        let narrow = "NODE  STATE  PEERS  HINTS  L0  OPS  ERRORS  UPTIME  VERSION  IO\n\
                      a:1   ok     -      -      -   -    -       -       -        epoll\n";
        assert_eq!(format_table(&reports, false), narrow);
        let wide = format_table(&reports, true);
        assert!(wide.contains("  IO     MEMORY  BUSY\n") && wide.ends_with("  epoll  1 B     -\n"), "{wide}");
    }

    #[test]
    fn a_long_pass_and_many_tombstones_are_shown_on_a_healthy_node() {
        let metrics =
            json!({"dirty_slices": 0, "repair_routine_seconds": 9, "repair_routine_remaining_bytes": 3 << 29});
        let mut report = report_with(metrics);
        assert_eq!(report.repair_summary(), None);
        report.metrics["repair_routine_seconds"] = 40.into();
        report.health["tombstone_note"] = "the note".into();
        assert_eq!(report.classify(false), Health::Healthy);
        let table = format_table(&[report], false);
        assert!(table.ends_with("has run for 40s and has 1.5 GB to go\na:1: the note\n"), "{table}");
    }

    #[test]
    fn answers_to_probes_are_no_errors() {
        assert_eq!(report_with(json!({"errors": 22, "failures": 2})).row()[6], "2");
    }
}
