//! A simulated client that deletes prefixes, pages through listings in both directions and sends multi-gets. It has
//! directories of its own, and checks every response against a [`model`] of them.

mod model;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use self::model::{Directory, Entry, KEYS, listed_as};
use super::cluster::SimCluster;
use super::conditional_client::ConditionalClient;
use super::connection::json_request;
use super::plan::Plan;
use super::recorder::Recorder;
use crate::checker::encoding::{value_in, value_text};
use crate::checker::response::Reply;
use crate::http::Method;

const FIRST_ID: u16 = 650;
/// The prefixes that are listed and deleted within a directory.
const PREFIXES: [&str; 5] = ["", "a", "a/", "a/b", "c"];
/// The number of directories is limited, because every key slows down anti-entropy.
const DIRECTORIES_MAX: usize = 2;
/// A listing or deletion that needs more requests makes no progress.
const PAGES_MAX: usize = 4 * KEYS.len();
/// A value with `ttl=100ms` has expired on every node this long after its write was answered.
const EXPIRED_AFTER: Duration = Duration::from_millis(110);

/// The directories that the client has finished with.
pub(super) type Directories = Rc<RefCell<Vec<Directory>>>;

/// The work of one client.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    /// Distinguishes the clients of one cluster.
    pub number: u16,
    /// How many numbered keys stand for each of the model's.
    pub scale: usize,
    /// True if the client only puts, without pauses.
    pub only_puts: bool,
}

impl Workload {
    pub(super) const SMALL: Workload = Workload { number: 0, scale: 1, only_puts: false };
}

struct PrefixClient {
    workload: Workload,
    client: ConditionalClient,
    rng: fastrand::Rng,
    must_succeed: bool,
}

/// A request that has failed.
struct Failed {
    may_have_written: bool,
    /// True if it was sent, and got no response.
    is_unanswered: bool,
}

pub(super) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>, workload: Workload) -> Directories {
    let client = PrefixClient::new(cluster, plan, recorder, workload, plan.faults.are_none());
    let directories = Directories::default();
    client.client.rt.clone().spawn(client.work(Rc::clone(&directories)));
    directories
}

/// Starts a client that lists each directory once more. All faults are healed, but a flipped bit may be undetected.
pub(super) fn audit(
    cluster: &SimCluster,
    plan: &Rc<Plan>,
    recorder: &Rc<Recorder>,
    workload: Workload,
    directories: Directories,
) {
    let mut client = PrefixClient::new(cluster, plan, recorder, workload, !plan.faults.flip);
    client.client.rt.clone().spawn(async move {
        for directory in directories.take() {
            client.list(&directory, &directory.path, "").await.ok();
        }
        client.client.finish();
    });
}

impl PrefixClient {
    fn new(
        cluster: &SimCluster,
        plan: &Rc<Plan>,
        recorder: &Rc<Recorder>,
        workload: Workload,
        must_succeed: bool,
    ) -> PrefixClient {
        PrefixClient {
            workload,
            client: ConditionalClient::new(cluster, FIRST_ID + workload.number, plan, recorder),
            rng: fastrand::Rng::with_seed(plan.seed ^ 0x7072_6566 ^ u64::from(workload.number) << 32),
            must_succeed,
        }
    }

    async fn work(mut self, directories: Directories) {
        let mut bursts = 0..self.client.plan.bursts;
        let first = DIRECTORIES_MAX * usize::from(self.workload.number);
        for number in 1..=DIRECTORIES_MAX {
            // With the group separator `k`, all directories are in one group.
            let mut directory = Directory::new(format!("pk{}/", first + number));
            while (number == DIRECTORIES_MAX || !directory.is_mostly_in_doubt()) && bursts.next().is_some() {
                let prefix = directory.path.clone() + self.pick(&PREFIXES);
                let delimiter = self.pick(&["/", "/", "/b", ""]);
                let result = match self.rng.u8(..10) {
                    roll if roll < 2 || self.workload.only_puts || directory.is_empty() => {
                        self.put(&mut directory).await
                    }
                    2..4 => self.delete(&mut directory, &prefix).await,
                    4..8 => self.list(&directory, &prefix, delimiter).await,
                    _ => self.multi_get(&directory).await,
                };
                if result.is_err() {
                    let pause = Duration::from_millis(self.rng.u64(1..400));
                    self.client.rt.sleep(pause).await;
                }
                if !self.workload.only_puts {
                    self.client.await_next_burst().await;
                }
            }
            self.client.recorder.count(|counts| counts.excused_late_deletion += directory.excused_keys);
            directories.borrow_mut().push(directory);
        }
        self.client.finish();
    }

    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices[self.rng.usize(..choices.len())]
    }

    /// Draws some keys of the directory, possibly with duplicates.
    fn draw_keys(&mut self, directory: &Directory) -> Vec<String> {
        let scale = self.workload.scale;
        let count = self.rng.usize(1..=2 * KEYS.len() * scale);
        (0..count)
            .map(|_| match directory.path.clone() + self.pick(&KEYS) {
                key if scale == 1 => key,
                key => format!("{key}-{}", self.rng.usize(..scale)),
            })
            .collect()
    }

    async fn put(&mut self, directory: &mut Directory) -> Result<(), Failed> {
        let keys = self.draw_keys(directory);
        let value = self.client.recorder.next_value();
        let text = value_text(value, self.client.plan.value_bytes_max);
        let expires = self.rng.u8(..5) == 0 && !self.client.plan.faults.skews && !self.workload.only_puts;
        let items: Value = keys.iter().map(|key| json!({ "key": key, "value": text })).collect();
        let result = self
            .send(
                Method::Post,
                "/batch?",
                Some(json!({ "items": items, "ttl": if expires { "100ms" } else { "none" } })),
            )
            .await;
        if result.as_ref().err().is_none_or(|failed| failed.may_have_written) {
            for key in keys {
                directory.put(&key, Some(value), result.is_ok());
                if expires {
                    directory.put(&key, None, result.is_ok());
                }
            }
        }
        if expires {
            self.client.rt.sleep(EXPIRED_AFTER).await;
        }
        result.map(drop)
    }

    async fn delete(&mut self, directory: &mut Directory, prefix: &str) -> Result<(), Failed> {
        let target = format!("/delete?prefix={prefix}");
        let result = self.send_paged(Method::Post, &target).await;
        if result.as_ref().is_err_and(|failed| !failed.may_have_written) {
            return result.map(drop);
        }
        if result.as_ref().is_err_and(|failed| failed.is_unanswered) {
            directory.unanswered_deletions.push(prefix.to_owned());
        }
        let expected = directory.delete(prefix, result.is_ok());
        let deleted: u64 = result?.iter().filter_map(|page| page["deleted"].as_u64()).sum();
        if !expected.contains(&(deleted as usize)) {
            self.report(&target, &format!("it counts {deleted} keys instead of {expected:?}"));
        }
        self.client.recorder.count(|counts| counts.prefix_deletions += 1);
        Ok(())
    }

    async fn list(&mut self, directory: &Directory, prefix: &str, delimiter: &str) -> Result<(), Failed> {
        let reverse = self.rng.bool();
        let projection = self.pick(&["", "", "&keys=true", "&sizes=true"]);
        let is_object = projection.is_empty() && !delimiter.is_empty() && self.rng.bool();
        let format = if is_object { "" } else { "&format=ndjson" };
        let target = format!("/scan?prefix={prefix}&delimiter={delimiter}&reverse={reverse}{projection}{format}");
        let mut lines = self.send_paged(Method::Get, &target).await?;
        if is_object {
            lines = lines_of_objects(&lines);
        } else if reverse {
            lines.reverse();
        }
        self.check(&target, directory, &lines, |key| listed_as(key, prefix, delimiter));
        self.client.recorder.count(|counts| counts.listings += 1);
        Ok(())
    }

    async fn multi_get(&mut self, directory: &Directory) -> Result<(), Failed> {
        let target = "/mget?format=ndjson";
        let keys = self.draw_keys(directory);
        let lines = self.send(Method::Post, target, Some(json!({ "keys": keys }))).await?;
        self.check(target, directory, &lines, |key| keys.iter().any(|known| known == key).then_some((key, false)));
        self.client.recorder.count(|counts| counts.multi_gets += 1);
        Ok(())
    }

    /// Checks the lines of a response with [`Directory::check`].
    fn check(
        &self,
        target: &str,
        directory: &Directory,
        lines: &[Value],
        entry_of: impl Fn(&str) -> Option<(&str, bool)>,
    ) {
        let entries = lines.iter().filter(|line| line["end"] != true).map(|line| {
            let name = line["key"].as_str().or(line["prefix"].as_str());
            let number = |text: &str| value_in(text.as_bytes(), self.client.plan.value_bytes_max);
            Ok(Entry {
                name: name.ok_or("a line has no name")?.to_owned(),
                is_prefix: line["prefix"].is_string(),
                value: line["value"].as_str().map(number).transpose()?,
            })
        });
        let entries: Result<Vec<Entry>, String> = entries.collect();
        if let Err(what) = entries.and_then(|entries| directory.check(&entries, entry_of)) {
            self.report(target, &what);
        }
    }

    fn report(&self, target: &str, what: &str) {
        self.client.recorder.report_violation(format!("{target}: {what}"));
    }

    /// Sends a request with a random limit, follows its cursors, and returns the lines of all responses.
    async fn send_paged(&mut self, method: Method, target: &str) -> Result<Vec<Value>, Failed> {
        let limit = match [0, 0, 1, 3][self.rng.usize(..4)] * self.workload.scale {
            0 => String::new(),
            limit => format!("&limit={limit}"),
        };
        let mut lines = Vec::new();
        let mut cursor = String::new();
        for page in 0..PAGES_MAX {
            let result = self.send(method, &format!("{target}{limit}{cursor}"), None).await;
            lines.extend(
                result.map_err(|failed| Failed { may_have_written: failed.may_have_written || page > 0, ..failed })?,
            );
            match self.client.cursor() {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return Ok(lines),
            }
        }
        self.report(target, "the pages do not end");
        Ok(lines)
    }

    /// Sends a `quorum` request to a random node, and returns the lines of JSON in the response.
    async fn send(&mut self, method: Method, target: &str, body: Option<Value>) -> Result<Vec<Value>, Failed> {
        let plan = &self.client.plan;
        let recorder = Rc::clone(&self.client.recorder);
        let node = recorder.target_node(plan, self.rng.u16(1..=plan.nodes));
        let body = body.map(|body| body.to_string().into_bytes());
        let request = json_request(method, &format!("{target}&consistency=quorum"), body.as_deref());
        let interpret = |(_, complete), reply: &Reply| {
            let shown = reply.show().replace('\n', " ");
            recorder.step(complete, &format!("node {node}, {target}: {shown:.200}"));
            lines_of(reply).map(Some)
        };
        let (_, result) = self.client.execute(node, (&target, request), self.must_succeed, interpret).await;
        result.unwrap_or(Err(Failed { may_have_written: true, is_unanswered: false }))
    }
}

/// Turns the pages of a listing in JSON into the lines of NDJSON, in ascending order.
fn lines_of_objects(pages: &[Value]) -> Vec<Value> {
    let prefixes = pages.iter().filter_map(|page| page["prefixes"].as_array()).flatten();
    let prefixes = prefixes.map(|prefix| (prefix.as_str(), json!({ "prefix": prefix })));
    let rows = pages.iter().filter_map(|page| page["rows"].as_object()).flatten();
    let rows = rows.map(|(key, value)| (Some(key.as_str()), json!({ "key": key, "value": value })));
    let mut lines: Vec<_> = prefixes.chain(rows).collect();
    lines.sort_by_key(|(name, _)| *name);
    lines.into_iter().map(|(_, line)| line).collect()
}

/// Returns the result of a request. Fails if no correct server can give this reply.
fn lines_of(reply: &Reply) -> Result<Result<Vec<Value>, Failed>, String> {
    let may_have_written = match reply {
        Reply::Answer { status: 200, body, .. } => {
            let lines = serde_json::Deserializer::from_slice(body).into_iter();
            return Ok(Ok(lines.map_while(Result::ok).collect()));
        }
        Reply::Answer { status: 500.., body, .. } => {
            let error: Value = serde_json::from_slice(body).unwrap_or_default();
            let is_partial = error["deleted"].as_u64() > Some(0) || error["failed_items"].is_array();
            is_partial || error["outcome"] != "not_applied"
        }
        Reply::Lost => true,
        Reply::Unasked => false,
        _ => return Err("the response does not fit the request".to_owned()),
    };
    Ok(Err(Failed { may_have_written, is_unanswered: matches!(reply, Reply::Lost) }))
}
