//! `kvstore cluster`: shows the members, requests a membership change, and reports its progress until it ends.
//!
//! A change is requested with `POST /cluster`, first as a dry run that returns the plan. The command then polls
//! `GET /cluster` until a majority of the members has stored the stable epoch that follows.
//!
//! Exit codes: 0 done, 1 refused or not done, 2 usage, 3 no node reached. Ctrl-C ends the command, but not the change.

mod empty_zones;
mod flags;
mod lost_history;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::Value;

pub(in crate::cli) use self::flags::Cluster;
use self::flags::Task;
use super::shared_flags::{ADMIN_TOKEN_NOTE, NO_PROGRESS, timeout};
use super::{confirm, print, warn};
use crate::base::units::show_bytes;
use crate::cli::args::url::parse_node_list;
use crate::cli::args::{Command, Help, SharedFlag};
use crate::cli::server::log;
use crate::cli::{StartError, text_table};
use crate::cluster::change::{ChangeRequest, Transfer};
use crate::cluster::epoch::CANCEL;
use crate::cluster::ring::{Topology, ring_name};
use crate::http::Method;
use crate::remote::Request;
use crate::remote::client::{Client, Error, Kind, Options, RequestKind};
use crate::rt::threaded::Clock;

/// The pause between two polls of a running change, and between retries of a request that must wait.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of polls spent waiting for a member that is up but has not yet stored the final epoch.
const FINAL_POLLS_MAX: u32 = 40;
/// The minimum time between two progress lines: on a terminal, and elsewhere.
const PROGRESS_INTERVALS: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

impl Command for Cluster {
    const HELP: Help = Help {
        usage: &[
            ("kvstore cluster [flags] [status|list]", "show the members"),
            ("kvstore cluster [flags] add NAME..", "add nodes that were started with -join"),
            (
                "kvstore cluster [flags] remove NAME..",
                "remove members, after they have streamed their rows to the others",
            ),
            ("kvstore cluster [flags] replace NAME[,NAME..]", "refill members that have empty disks"),
            ("kvstore cluster [flags] replace NAME NEW", "replace a member with the node NEW"),
            (
                "kvstore cluster [flags] set NAME=VALUE..",
                "change n=5, replicas=east:3,west:3, virtual-nodes=128 or zone:HOST:PORT=east",
            ),
            ("kvstore cluster [flags] cancel", "cancel the change in progress"),
        ],
        about: "Shows the members, or changes them while the cluster serves. A change prints its plan, then its \
                progress until it ends. A NAME is host:port, as in -peers. Settings may also follow add and remove.",
        shared_flags: &[
            SharedFlag::new("at", "the same as -url").after("url"),
            timeout("60s", "how long to wait for an answer"),
            NO_PROGRESS,
        ],
        notes: &[ADMIN_TOKEN_NOTE, "Exit codes: 0 done, 1 refused or not done, 2 usage, 3 no node reached"],
        subcommands: &["status", "list", "add", "remove", "replace", "set", "cancel"],
        ..Help::CLIENT
    };

    fn run(self) -> Result<ExitCode, StartError> {
        let task = self.task()?;
        let mut options = self.connection.admin_options(&[])?;
        if let Some(urls) = &self.at {
            options.nodes.extend(parse_node_list(urls)?);
        }
        perform(task, &self, options)?;
        Ok(ExitCode::SUCCESS)
    }
}

fn perform(task: Task, flags: &Cluster, options: Options) -> Result<(), StartError> {
    let mut client = AdminClient { quiet: options.quiet, nodes: Client::from_settings(options)? };
    match task {
        Task::Show if flags.json => print(format!("{:#}\n", client.fetch_member_status()?).as_bytes()).map(drop),
        Task::Show => {
            let cluster = client.fetch_member_status()?;
            print(table(&cluster).as_bytes())?;
            if cluster["change"].is_null()
                && let Some(advice) =
                    Topology::of_fields(&text(&cluster["topology"])).and_then(|list| list.balance_advice())
            {
                warn(client.quiet, &advice);
            }
            Ok(())
        }
        Task::Change(change) => client.run_change(&change, flags.yes, !flags.detach),
        Task::Cancel => {
            client.fetch_member_status()?;
            let decided = client.call(Request::new(Method::Delete, "/cluster")).map_err(explain)?;
            let what = text(&decided["what"]);
            client.print_line(&format!(
                "epoch {}: \"{}\" is cancelled; the members are unchanged",
                decided["epoch"],
                what.trim_start_matches(CANCEL)
            ))
        }
    }
}

/// Converts an error for this command, whose exit codes differ from those of the others.
fn explain(error: Error) -> StartError {
    let message = text(&error.body["message"]);
    let if_unknown = "the request may or may not have taken effect; kvstore cluster shows whether it has";
    let hint = match (error.code(), error.status()) {
        ("", _) if error.kind == Kind::Unknown => return StartError::new(error.message, if_unknown),
        ("", _) => return error.into(),
        ("bad_order", _) => return StartError::usage(message, "kvstore cluster -help"),
        (_, Some(401 | 403)) => {
            "a change needs ADMIN_TOKEN, both here and on the nodes; CLIENT_TOKEN only shows the members"
        }
        _ => "kvstore cluster shows the members and what they are doing",
    };
    StartError::new(message, hint)
}

/// A client of the `/cluster` endpoint, which authenticates with the admin token.
struct AdminClient {
    nodes: Client,
    quiet: bool,
}

impl AdminClient {
    fn print_line(&self, line: &str) -> Result<(), StartError> {
        if self.quiet { Ok(()) } else { print(format!("{line}\n").as_bytes()).map(drop) }
    }

    /// Sends a request and returns the JSON response. Retries for as long as the node answers `change_later`.
    fn call(&mut self, request: Request) -> Result<Value, Error> {
        let kind = if request.method == Method::Get { RequestKind::Read } else { RequestKind::Write };
        let mut waited_for = String::new();
        loop {
            let response = self.nodes.send_once(request.clone(), kind)?;
            let json: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            if matches!(response.status, 200 | 202) && json["epoch"].is_u64() {
                return Ok(json);
            }
            if json["error"] != "change_later" {
                return Err(Error::of_response(&response, kind, self.nodes.current()));
            }
            let message = text(&json["message"]);
            if message != waited_for {
                warn(self.quiet, &format!("{message}; waiting for that"));
            }
            waited_for = message;
            self.nodes.sleep(POLL_INTERVAL);
        }
    }

    fn fetch_status(&mut self) -> Result<Value, Error> {
        self.call(Request::new(Method::Get, "/cluster"))
    }

    /// Like [`AdminClient::fetch_status`], but skips nodes that are not members as long as there are other URLs.
    fn fetch_member_status(&mut self) -> Result<Value, StartError> {
        for _ in 1..self.nodes.options().nodes.len() {
            let status = self.fetch_status().map_err(explain)?;
            if !status["not_member"].is_string() {
                return Ok(status);
            }
            self.nodes.switch_to_next();
        }
        self.fetch_status().map_err(explain)
    }

    fn post_change(&mut self, change: &ChangeRequest) -> Result<Value, StartError> {
        let mut request = Request::new(Method::Post, "/cluster");
        request.body = serde_json::to_vec(change).ok();
        self.call(request).map_err(explain)
    }

    fn run_change(&mut self, change: &ChangeRequest, yes: bool, waits: bool) -> Result<(), StartError> {
        let before = self.fetch_member_status()?;
        let plan = self.post_change(&ChangeRequest { dry_run: true, ..change.clone() })?;
        plan_lines(&plan).iter().try_for_each(|line| self.print_line(line))?;
        for name in elements(&plan["full_members"]).iter().map(text) {
            self.print_line(&format!(
                "plan: the disk of {name} will be full afterwards, so it needs a further change"
            ))?;
        }
        for warning in [empty_zones::warnings(&before, change, &plan), lost_history::warnings(&before, &plan)].concat()
        {
            warn(self.quiet, &warning);
        }
        if !change.lost.is_empty() {
            self.print_line("a transaction in progress can stay half applied if its record is lost, as with N = 1")?;
        }
        if change.dry_run {
            return Ok(());
        }
        let question = format!("writes that are stored only on {} will be lost. Continue", change.lost.join(" and "));
        if !change.lost.is_empty() && !yes && std::io::stdin().is_terminal() && !confirm(&question) {
            return Err(StartError::new(
                "nothing was changed",
                "answer y to continue, or use -yes to skip the question",
            ));
        }
        let decided = self.post_change(change)?;
        let epoch = decided["epoch"].as_u64().unwrap_or(0);
        self.print_line(&format!(
            "epoch {epoch}: moving. kvstore cluster shows it, kvstore cluster cancel ends it; Ctrl-C does not"
        ))?;
        if !waits {
            return Ok(());
        }
        let clock = Clock::start();
        let stable = self.await_change(epoch, clock)?;
        let number = &stable["epoch"];
        let last = text(&stable["last_change"]);
        let is_member = |name: &String| names(&stable).any(|member| member == ring_name(name));
        let is_done = change.joining_nodes().all(is_member) && !change.remove.iter().any(is_member);
        if !is_done || *number == epoch + 1 && last.starts_with(CANCEL) {
            return Err(StartError::new(
                format!("epoch {number}: \"{}\" was cancelled", text(&decided["what"])),
                "the members are unchanged",
            ));
        }
        let gone = names(&before).filter(|name| !is_member(name) && !change.lost.contains(name));
        let gone: String = gone.map(|name| format!("; {name} may be stopped")).collect();
        self.print_line(&format!(
            "epoch {number}: done after {}{gone}",
            format_duration(Duration::from_nanos(clock.now().0))
        ))
    }

    /// Prints the progress of a change. Returns the cluster status once a majority of the members, and all that are up,
    /// have stored an epoch after `epoch`. Until then the previous members may still be needed for votes or requests.
    fn await_change(&mut self, epoch: u64, clock: Clock) -> Result<Value, StartError> {
        let interval = PROGRESS_INTERVALS[usize::from(!std::io::stdout().is_terminal())];
        let mut printed_at = clock.now();
        let mut printed_bytes = 0;
        let mut final_polls = 0;
        loop {
            self.nodes.sleep(POLL_INTERVAL);
            let hint = "the change continues: run kvstore cluster -url with another member to see its progress";
            let now = match self.fetch_status() {
                Err(error) if error.code().is_empty() => return Err(StartError { hint: hint.into(), ..error.into() }),
                status => status.map_err(explain)?,
            };
            // The polled node may crash or leave the cluster, so the other members are added as fallbacks.
            self.nodes.add_nodes(names(&now), now["not_member"].is_string());
            let has_later_epoch = |member: &&Value| member["epoch"].as_u64() > Some(epoch);
            let members = elements(&now["members"]);
            let lags = |member: &Value| member["state"] == "up" && !has_later_epoch(&member);
            let has_majority = 2 * members.iter().filter(has_later_epoch).count() > members.len();
            final_polls += u32::from(has_later_epoch(&&now) && has_majority);
            if final_polls > 0 && !members.iter().any(lags) || final_polls > FINAL_POLLS_MAX {
                // Gives requests that were routed by the joint epoch time to finish.
                self.nodes.sleep(POLL_INTERVAL);
                return Ok(now);
            }
            if now["change"].is_object() && clock.now() >= printed_at + interval {
                printed_at = clock.now();
                let elapsed = Duration::from_nanos(printed_at.0);
                self.print_line(&format!(" {}", progress(&now, Some((elapsed, printed_bytes)))))?;
                printed_bytes = moved_bytes(&now["change"]);
            }
        }
    }
}

/// Returns a JSON string with its control characters escaped, so that a node's text cannot control the terminal.
fn text(value: &Value) -> String {
    log::escape(value.as_str().unwrap_or_default()).to_string()
}

fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn names(cluster: &Value) -> impl Iterator<Item = String> {
    elements(&cluster["members"]).iter().map(|member| text(&member["name"]))
}

fn format_duration(duration: Duration) -> String {
    match duration.as_secs() {
        0..10 => format!("{:.1} s", duration.as_secs_f64()),
        seconds @ 10..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// Formats the plan, with one line for each member that receives rows.
fn plan_lines(plan: &Value) -> Vec<String> {
    let mut transfers: Vec<Transfer> = serde_json::from_value(plan["transfers"].clone()).unwrap_or_default();
    if transfers.is_empty() {
        return vec!["plan: no rows move".to_owned()];
    }
    transfers.sort_by(|a, b| a.to.cmp(&b.to));
    let line = |to: &[Transfer]| {
        let from: Vec<String> =
            to.iter().map(|transfer| format!("{} from {}", show_bytes(transfer.bytes), transfer.from)).collect();
        let (slices, bytes) = to.iter().fold((0, 0), |sum, transfer| (sum.0 + transfer.slices, sum.1 + transfer.bytes));
        let line = format!(
            "plan: {} is sent {slices} copies of slices, about {}: {}",
            to[0].to,
            show_bytes(bytes),
            from.join(", ")
        );
        log::escape(&line).to_string()
    };
    transfers.chunk_by(|a, b| a.to == b.to).map(line).collect()
}

fn moved_bytes(change: &Value) -> u64 {
    change["bytes"].as_u64().unwrap_or(0).saturating_sub(change["bytes_left"].as_u64().unwrap_or(0))
}

/// Formats the progress of the running change. A command that follows it passes how long it has been running, and the
/// bytes that had moved at its previous line. The time left is estimated only if more have moved since.
fn progress(cluster: &Value, followed: Option<(Duration, u64)>) -> String {
    let change = &cluster["change"];
    let bytes = change["bytes"].as_u64().unwrap_or(0);
    let left = change["bytes_left"].as_u64().unwrap_or(0);
    let moved = moved_bytes(change);
    let percent = if left == 0 { 100.0 } else { (100.0 * moved as f64 / bytes as f64).floor() };
    let mut parts = vec![format!("{percent} %"), format!("{} of {}", show_bytes(moved), show_bytes(bytes))];
    if let Some((elapsed, _)) = followed.filter(|(_, moved_before)| moved > *moved_before) {
        let rate = moved as f64 / elapsed.as_secs_f64();
        parts.push(format!("{}/s", show_bytes(rate as u64)));
        parts.extend(
            Duration::try_from_secs_f64(left as f64 / rate)
                .map(|remaining| format!("{} left", format_duration(remaining))),
        );
    }
    let waits: Vec<String> = elements(&change["waits_for"]).iter().map(text).collect();
    parts.extend((!waits.is_empty()).then(|| format!("still to come from {}", waits.join(", "))));
    for member in elements(&cluster["members"]) {
        match (text(&member["state"]), text(&member["status"])) {
            (state, _) if state != "up" => parts.push(format!("{} is {state}", text(&member["name"]))),
            _ if member["gaps"].as_u64() > Some(0) => {
                parts.push(format!("{} cannot read some rows", text(&member["name"])))
            }
            (_, status) if status == "disk_full" => parts.push(format!("{} has a full disk", text(&member["name"]))),
            _ => {}
        }
    }
    parts.join("  ")
}

fn table(cluster: &Value) -> String {
    let members = elements(&cluster["members"]);
    let activity = if cluster["change"].is_object() {
        format!("moving: {}\n {}", text(&cluster["change"]["what"]), progress(cluster, None))
    } else {
        "nothing moves".to_owned()
    };
    let count = |count: u64, one: &str, many: &str| format!("{count} {}", if count == 1 { one } else { many });
    let zones =
        if cluster["replicas"].is_string() { format!(" ({})", text(&cluster["replicas"])) } else { String::new() };
    let quorums = if cluster["local_quorum"]["default"] == true {
        "local_quorum".to_owned()
    } else {
        format!("W={} R={}", cluster["w"], cluster["r"])
    };
    let mut out = match (cluster["not_member"].is_string(), text(&cluster["me"]).is_empty()) {
        (true, _) => return format!("{}\n", text(&cluster["not_member"])),
        (_, true) => {
            return "this node runs alone; to add others, restart it with -join and no -peers\n".to_owned();
        }
        _ => format!(
            "epoch {}: {}, {} of each key{zones}, {quorums}, {} virtual nodes; {activity}\n",
            cluster["epoch"],
            count(members.len() as u64, "member", "members"),
            count(cluster["n"].as_u64().unwrap_or(0), "copy", "copies"),
            cluster["virtual_nodes"]
        ),
    };
    let headings = ["MEMBER", "STATE", "COPIES", "DATA", "ZONE", "LATENCY", "CROSS-ZONE", ""];
    let mut rows = vec![headings.map(str::to_owned)];
    rows.extend(members.iter().map(|member| member_row(member, members)));
    // The minimum widths keep the columns in place while states and sizes change.
    for line in text_table::align(&rows, [0, 8, 0, 9, 8, 8, 0, 0]) {
        out.push_str(&line);
        out.push('\n');
    }
    out
}

/// Returns the cells of the columns MEMBER, STATE, COPIES, DATA, ZONE, LATENCY and CROSS-ZONE, and the remark.
fn member_row(member: &Value, members: &[Value]) -> [String; 8] {
    let latency = member["latency_us"].as_u64().map(show_latency);
    let cross_zone = member["cross_zone_bytes"].as_u64().filter(|bytes| *bytes > 0).map(show_bytes);
    let data = member["data_bytes"].as_u64().map(show_bytes);
    let zone = Some(text(&member["zone"])).filter(|zone| !zone.is_empty());
    [
        text(&member["name"]),
        text(&member["state"]),
        member["copies"].to_string(),
        data.unwrap_or_else(|| "-".to_owned()),
        zone.unwrap_or_else(|| "-".to_owned()),
        latency.unwrap_or_else(|| "-".to_owned()),
        cross_zone.unwrap_or_else(|| "-".to_owned()),
        note(member, members),
    ]
}

fn show_latency(micros: u64) -> String {
    format!("{:.1} ms", micros as f64 / 1e3)
}

/// Returns the highest latency for which a member that is up reports `member` as slow, in microseconds. If all of a
/// zone's several members are reported, the cause is taken to be distance, and only reports from that zone count.
fn slow_latency(member: &Value, members: &[Value]) -> Option<u64> {
    let up = || members.iter().filter(|other| other["state"] == "up");
    let zone: Vec<&Value> = up().filter(|other| other["zone"] == member["zone"]).collect();
    if zone.len() > 1 && zone.iter().all(|peer| reported_latency(peer, up()).is_some()) {
        reported_latency(member, zone.into_iter())
    } else {
        reported_latency(member, up())
    }
}

/// Returns the highest latency for which one of `reporters` reports `member` as slow, in microseconds.
fn reported_latency<'a>(member: &Value, reporters: impl Iterator<Item = &'a Value>) -> Option<u64> {
    let reports = reporters.flat_map(|reporter| elements(&reporter["slow_peers"]));
    let reports = reports.filter(|report| report["name"] == member["name"]);
    reports.filter_map(|report| report["latency_us"].as_u64()).max()
}

/// Returns the remark in the last column of a member's table row.
fn note(member: &Value, members: &[Value]) -> String {
    match (text(&member["role"]), text(&member["why"])) {
        (_, why) if member["state"] != "up" && !why.is_empty() => why,
        (role, _) if role != "member" => role,
        _ if member["cleaning_bytes"].as_u64() > Some(0) => "removes rows that it no longer keeps".to_owned(),
        _ if member["copies"] == 0 => "keeps no keys".to_owned(),
        _ => slow_latency(member, members).map_or_else(String::new, |micros| {
            format!("is avoided by members that wait {} for it", show_latency(micros))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a member that is up, and reports the members `slow` as slow.
    fn member(name: &str, zone: &str, slow: &[&str]) -> Value {
        let report = |name| serde_json::json!({"name": name, "latency_us": 40_000});
        let slow: Value = slow.iter().map(report).collect();
        serde_json::json!({"name": name, "zone": zone, "state": "up", "slow_peers": slow})
    }

    #[test]
    fn the_time_left_is_estimated_only_while_rows_move() {
        let cluster = serde_json::json!({"change": {"bytes": 1000, "bytes_left": 200}});
        let line = |moved_before| progress(&cluster, Some((Duration::from_secs(80), moved_before)));
        assert_eq!(line(700), "80 %  800 B of 1000 B  10 B/s  20 s left");
        assert_eq!(line(800), "80 %  800 B of 1000 B");
    }

    #[test]
    fn the_distance_between_sites_makes_no_member_slow() {
        let members = [
            member("a:1", "east", &["b:1", "c:1", "d:1"]),
            member("b:1", "east", &["c:1", "d:1"]),
            member("c:1", "west", &["a:1", "b:1"]),
            member("d:1", "west", &["a:1", "b:1"]),
        ];
        let slow = members.each_ref().map(|member| slow_latency(member, &members));
        assert_eq!(slow, [None, Some(40_000), None, None]);
    }

    #[test]
    fn the_table_shows_latencies_and_the_member_that_others_avoid() {
        let cluster = serde_json::json!({"me": "a:1", "members": [
            {"name": "a:1", "state": "up", "role": "member", "copies": 4096, "zone": "east",
             "latency_us": null, "cross_zone_bytes": 45_000_000, "slow_peers": [{"name": "c:1", "latency_us": 52_000}]},
            {"name": "c:1", "state": "up", "role": "member", "copies": 4096, "latency_us": 40_210},
        ]});
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            table(&cluster).lines().skip(1).map(words).collect::<Vec<_>>(),
            [
                "MEMBER STATE COPIES DATA ZONE LATENCY CROSS-ZONE",
                &format!("a:1 up 4096 - east - {}", show_bytes(45_000_000)),
                "c:1 up 4096 - - 40.2 ms - is avoided by members that wait 52.0 ms for it",
            ]
        );
    }
}
