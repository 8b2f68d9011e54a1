//! `kvstore cluster`: shows the members, requests a membership change, and reports its progress until it ends.
//!
//! A change is requested with `POST /cluster`, first as a dry run that returns the plan. The command then polls
//! `GET /cluster` until a majority of the members has stored the stable epoch that follows.
//!
//! Exit codes: 0 done, 1 refused or not done, 2 usage, 3 no node reached. Ctrl-C ends the command, but not the change.

use std::io::IsTerminal;
use std::time::Duration;

use serde_json::Value;

use super::flags::How;
use super::nodes::Nodes;
use super::{NOT_DONE, agrees, print, warn};
use crate::base::units::show_bytes;
use crate::cli::{StartError, log};
use crate::cluster::change::{Order, Transfer};
use crate::cluster::epoch::CANCEL;
use crate::http::request::Method;
use crate::remote::Request;
use crate::rt::plain::Clock;

/// The pause between two polls of a running change, and between retries of a request that must wait.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The maximum number of polls spent waiting for a member that is up but has not yet stored the final epoch.
const LOOKS_AT_END_MAX: u32 = 40;
/// The minimum time between two progress lines: on a terminal, and elsewhere.
const TELL_EVERY: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(10)];

/// The action of `kvstore cluster`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Members {
    Show {
        json: bool,
    },
    /// Changes the membership. `yes` skips the confirmation, and `waits` waits until the change is complete.
    Change {
        order: Box<Order>,
        yes: bool,
        waits: bool,
    },
    Cancel,
}

pub(super) fn members(act: Members, how: How) -> Result<(), StartError> {
    let mut talk = Talk {
        quiet: how.quiet,
        nodes: Nodes::new(how)?.for_admin()?,
    };
    match act {
        Members::Show { json: true } => {
            print(format!("{:#}\n", talk.look_at_member()?).as_bytes()).map(drop)
        }
        Members::Show { json: false } => print(table(&talk.look_at_member()?).as_bytes()).map(drop),
        Members::Change { order, yes, waits } => talk.change(&order, yes, waits),
        Members::Cancel => {
            talk.look_at_member()?;
            let decided = talk.ask(Request::new(Method::Delete, "/cluster"))?;
            let what = text(&decided["what"]);
            talk.say(&format!(
                "epoch {}: \"{}\" is cancelled; the members are those of before",
                decided["epoch"],
                what.trim_start_matches(CANCEL)
            ))
        }
    }
}

/// A client of the `/cluster` endpoint, which authenticates with the admin token.
struct Talk {
    nodes: Nodes,
    quiet: bool,
}

impl Talk {
    fn say(&self, line: &str) -> Result<(), StartError> {
        match self.quiet {
            true => Ok(()),
            false => print(format!("{line}\n").as_bytes()).map(drop),
        }
    }

    /// Sends a request and returns the JSON response. Retries for as long as the node answers `change_later`.
    fn ask(&mut self, request: Request) -> Result<Value, StartError> {
        let mut waited_for = String::new();
        loop {
            let (node, answered) = self.nodes.ask_once(request.clone())?;
            let told: Value = serde_json::from_slice(&answered.body).unwrap_or_default();
            let message = text(&told["message"]);
            let hint = match (answered.status, told["error"].as_str()) {
                (200 | 202, _) if told["epoch"].is_u64() => return Ok(told),
                (_, Some("change_later")) => {
                    if message != waited_for {
                        warn(self.quiet, &format!("{message}; waiting for that"));
                    }
                    waited_for = message;
                    self.nodes.rest(LOOK_EVERY);
                    continue;
                }
                (_, Some("bad_order")) => {
                    return Err(StartError::usage(message, "kvstore cluster -help"));
                }
                (401 | 403, Some(_)) => {
                    "ADMIN_TOKEN, or else CLIENT_TOKEN, holds the token to send"
                }
                (404 | 405, Some(_)) => {
                    "the node may be older than this program: kvstore status shows its version"
                }
                (_, Some(_)) => "kvstore cluster shows the members and what they are doing",
                (status, None) => {
                    let error = format!("{node} answers {status}, not as a node of kvstore");
                    return Err(StartError {
                        exit: NOT_DONE,
                        ..StartError::new(error, "-at or KVSTORE_URL names a node")
                    });
                }
            };
            return Err(StartError::new(message, hint));
        }
    }

    fn look(&mut self) -> Result<Value, StartError> {
        self.ask(Request::new(Method::Get, "/cluster"))
    }

    /// Like [`Talk::look`], but skips nodes that are not members as long as there are other URLs.
    fn look_at_member(&mut self) -> Result<Value, StartError> {
        for _ in 1..self.nodes.how().nodes.len() {
            let status = self.look()?;
            if !status["not_member"].is_string() {
                return Ok(status);
            }
            self.nodes.turn_to_next();
        }
        self.look()
    }

    fn order(&mut self, order: &Order) -> Result<Value, StartError> {
        let mut request = Request::new(Method::Post, "/cluster");
        request.body = serde_json::to_vec(order).ok();
        self.ask(request)
    }

    fn change(&mut self, order: &Order, yes: bool, waits: bool) -> Result<(), StartError> {
        let before = self.look_at_member()?;
        let plan = self.order(&Order {
            dry_run: true,
            ..order.clone()
        })?;
        plan_lines(&plan)
            .iter()
            .try_for_each(|line| self.say(line))?;
        if order.dry_run {
            return Ok(());
        }
        let question = format!(
            "writes that only {} has are lost. Go on",
            order.lost.join(" and ")
        );
        if !order.lost.is_empty() && !yes && std::io::stdin().is_terminal() && !agrees(&question) {
            return Err(StartError::new(
                "nothing was changed",
                "answer y to continue, or use -yes to skip the question",
            ));
        }
        let decided = self.order(order)?;
        let epoch = decided["epoch"].as_u64().unwrap_or(0);
        self.say(&format!(
            "epoch {epoch}: moving. kvstore cluster shows it, kvstore cluster cancel ends it; Ctrl-C does not"
        ))?;
        if !waits {
            return Ok(());
        }
        let clock = Clock::start();
        let calm = self.follow(epoch, clock)?;
        let (number, last) = (&calm["epoch"], text(&calm["last_change"]));
        let is_member = |name: &String| {
            names(&calm).any(|member| member == crate::cluster::ring::ring_name(name))
        };
        let is_done = order.newcomers().all(is_member) && !order.remove.iter().any(is_member);
        if !is_done || *number == epoch + 1 && last.starts_with(CANCEL) {
            return Err(StartError::new(
                format!(
                    "epoch {number}: \"{}\" was cancelled",
                    text(&decided["what"])
                ),
                "the members are those of before",
            ));
        }
        let gone = names(&before).filter(|name| !is_member(name) && !order.lost.contains(name));
        let gone: String = gone
            .map(|name| format!("; {name} may be stopped"))
            .collect();
        self.say(&format!(
            "epoch {number}: done after {}{gone}",
            span(Duration::from_nanos(clock.now().0))
        ))
    }

    /// Prints the progress of a change. Returns the cluster status once a majority of the members, and all that are up,
    /// have stored an epoch after `epoch`. Until then the previous members may still be needed for votes or requests.
    fn follow(&mut self, epoch: u64, clock: Clock) -> Result<Value, StartError> {
        let (every, mut told_at) = (
            TELL_EVERY[usize::from(!std::io::stdout().is_terminal())],
            clock.now(),
        );
        let mut looks_at_end = 0;
        loop {
            self.nodes.rest(LOOK_EVERY);
            let now = match self.look() {
                Ok(now) => now,
                Err(failure) if failure.exit == NOT_DONE => {
                    return Err(StartError {
                        hint: "the move goes on: kvstore cluster -at another member shows it"
                            .to_owned(),
                        ..failure
                    });
                }
                Err(failure) => return Err(failure),
            };
            // The polled node may crash or leave the cluster, so the other members are added as fallbacks.
            self.nodes.know(names(&now), now["not_member"].is_string());
            let has_it = |member: &&Value| member["epoch"].as_u64() > Some(epoch);
            let members = all(&now["members"]);
            let lags = |member: &Value| member["state"] == "up" && !has_it(&member);
            let is_known = 2 * members.iter().filter(has_it).count() > members.len();
            looks_at_end += u32::from(has_it(&&now) && is_known);
            if looks_at_end > 0 && !members.iter().any(lags) || looks_at_end > LOOKS_AT_END_MAX {
                // Gives requests that were routed by the joint epoch time to finish.
                self.nodes.rest(LOOK_EVERY);
                return Ok(now);
            }
            if now["change"].is_object() && clock.now() >= told_at + every {
                told_at = clock.now();
                self.say(&format!(
                    " {}",
                    progress(&now, Some(Duration::from_nanos(told_at.0)))
                ))?;
            }
        }
    }
}

/// Returns a JSON string with its control characters escaped, so that a node's text cannot control the terminal.
fn text(value: &Value) -> String {
    log::escape(value.as_str().unwrap_or_default()).to_string()
}

fn all(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn names(cluster: &Value) -> impl Iterator<Item = String> {
    all(&cluster["members"])
        .iter()
        .map(|member| text(&member["name"]))
}

fn span(span: Duration) -> String {
    match span.as_secs() {
        0..10 => format!("{:.1} s", span.as_secs_f64()),
        seconds @ 10..60 => format!("{seconds} s"),
        seconds @ 60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// Formats the plan, with one line for each member that receives rows.
fn plan_lines(plan: &Value) -> Vec<String> {
    let mut transfers: Vec<Transfer> =
        serde_json::from_value(plan["transfers"].clone()).unwrap_or_default();
    if transfers.is_empty() {
        return vec!["plan: no rows move".to_owned()];
    }
    transfers.sort_by(|a, b| a.to.cmp(&b.to));
    let line = |to: &[Transfer]| {
        let from: Vec<String> = to
            .iter()
            .map(|it| format!("{} from {}", show_bytes(it.bytes), it.from))
            .collect();
        let (slices, bytes) = to
            .iter()
            .fold((0, 0), |sum, it| (sum.0 + it.slices, sum.1 + it.bytes));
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

/// Formats the progress of the running change. `took` is how long it has been running, if that is known.
fn progress(cluster: &Value, took: Option<Duration>) -> String {
    let change = &cluster["change"];
    let (bytes, left) = (
        change["bytes"].as_u64().unwrap_or(0),
        change["bytes_left"].as_u64().unwrap_or(0),
    );
    let moved = bytes.saturating_sub(left);
    let percent = if left == 0 {
        100.0
    } else {
        (100.0 * moved as f64 / bytes as f64).floor()
    };
    let mut parts = vec![
        format!("{percent} %"),
        format!("{} of {}", show_bytes(moved), show_bytes(bytes)),
    ];
    if let Some(took) = took.filter(|_| moved > 0) {
        let rate = moved as f64 / took.as_secs_f64();
        parts.push(format!("{}/s", show_bytes(rate as u64)));
        parts.extend(
            Duration::try_from_secs_f64(left as f64 / rate)
                .map(|rest| format!("{} left", span(rest))),
        );
    }
    let waits: Vec<String> = all(&change["waits_for"]).iter().map(text).collect();
    parts.extend((!waits.is_empty()).then(|| format!("still to come from {}", waits.join(", "))));
    for member in all(&cluster["members"]) {
        match (text(&member["state"]), text(&member["status"])) {
            (state, _) if state != "up" => {
                parts.push(format!("{} is {state}", text(&member["name"])))
            }
            _ if member["gaps"].as_u64() > Some(0) => {
                parts.push(format!("{} cannot read some rows", text(&member["name"])))
            }
            (_, status) if status == "disk_full" => {
                parts.push(format!("{} has a full disk", text(&member["name"])))
            }
            _ => {}
        }
    }
    parts.join("  ")
}

fn table(cluster: &Value) -> String {
    let members = all(&cluster["members"]);
    let doing = match cluster["change"].is_object() {
        true => format!(
            "moving: {}\n {}",
            text(&cluster["change"]["what"]),
            progress(cluster, None)
        ),
        false => "nothing moves".to_owned(),
    };
    let count = |count: u64, one: &str, many: &str| {
        format!("{count} {}", if count == 1 { one } else { many })
    };
    let mut out = match (cluster["not_member"].is_string(), text(&cluster["me"]).is_empty()) {
        (true, _) => return format!("{}\n", text(&cluster["not_member"])),
        (_, true) => return "this node runs alone; to add others, start it with -join, and -peers naming itself\n".to_owned(),
        _ => format!(
            "epoch {}: {}, {} of each key, W={} R={}, {} virtual nodes; {doing}\n",
            cluster["epoch"],
            count(members.len() as u64, "member", "members"),
            count(cluster["n"].as_u64().unwrap_or(0), "copy", "copies"),
            cluster["w"], cluster["r"], cluster["virtual_nodes"]
        ),
    };
    let width = names(cluster)
        .map(|name| name.len())
        .max()
        .unwrap_or(0)
        .max(6);
    let mut row = |[name, state, copies, data, zone, note]: [&str; 6]| {
        out.push_str(
            format!("{name:width$}  {state:8}  {copies:6}  {data:9}  {zone:8}  {note}").trim_end(),
        );
        out.push('\n');
    };
    row(["MEMBER", "STATE", "COPIES", "DATA", "ZONE", ""]);
    for member in members {
        let data = member["data_bytes"]
            .as_u64()
            .map_or("-".to_owned(), show_bytes);
        let zone = Some(text(&member["zone"])).filter(|zone| !zone.is_empty());
        row([
            &text(&member["name"]),
            &text(&member["state"]),
            &member["copies"].to_string(),
            &data,
            zone.as_deref().unwrap_or("-"),
            &note(member),
        ]);
    }
    out
}

/// Returns the remark in the last column of a member's table row.
fn note(member: &Value) -> String {
    match (text(&member["role"]), text(&member["why"])) {
        (_, why) if member["state"] != "up" && !why.is_empty() => why,
        (role, _) if role != "member" => role,
        _ if member["state"] == "up" && member["knows_epochs"] != true => {
            "its program is too old for changes of members".to_owned()
        }
        _ if member["cleaning_bytes"].as_u64() > Some(0) => {
            "removes rows that it no longer keeps".to_owned()
        }
        _ => String::new(),
    }
}
