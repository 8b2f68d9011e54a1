//! A simulated client that reads at random times, in all forms that take `at=`.

use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;

use super::retention::Retention;
use super::{KEY_PREFIX, keys, weak_writes};
use crate::base::history::read_time::{ReadTime, show_read_time};
use crate::base::limits::CLOCK_SPREAD_MS;
use crate::base::time::millis;
use crate::base::version::Version;
use crate::checker::past::workload::KEYS;
use crate::checker::past::{Shown, Snapshot};
use crate::checker::response::Reply;
use crate::checker::transactions::call::CallResult;
use crate::http::Method;
use crate::rt::sim::wall_ms_at;
use crate::sim::cluster::SimCluster;
use crate::sim::conditional_client::ConditionalClient;
use crate::sim::connection::json_request;
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;

const AUDIT_READS: usize = 12;
/// A time must be this far within its window, or else it may leave the window during the read.
const WINDOW_MARGIN_MS: u64 = 4_000;

#[derive(Clone, Copy)]
pub(super) enum Form {
    Get(u16),
    MultiGet,
    Scan { limit: usize, reverse: bool, thorough: bool },
}

pub(super) struct Reader {
    pub client: ConditionalClient,
    rng: fastrand::Rng,
    window_ms: u64,
    are_hints_delivered: bool,
}

impl Reader {
    pub(super) fn new(
        cluster: &SimCluster,
        id: u16,
        plan: &Plan,
        recorder: &Rc<Recorder>,
        retention: Retention,
    ) -> Reader {
        // A read first waits for its time to pass.
        let patient = Plan { timeout: plan.timeout + Duration::from_millis(CLOCK_SPREAD_MS), ..plan.clone() };
        Reader {
            client: ConditionalClient::new(cluster, id, &Rc::new(patient), recorder),
            rng: fastrand::Rng::with_seed(plan.seed ^ cluster.world.now().0 ^ u64::from(id) << 32),
            window_ms: millis(retention.window),
            are_hints_delivered: false,
        }
    }

    pub(super) async fn work(mut self) {
        let plan = Rc::clone(&self.client.plan);
        for _ in 0..plan.bursts / 2 {
            self.client.rt.sleep(Duration::from_millis(self.rng.u64(1..=plan.think_ms_max))).await;
            let time = self.draw_time();
            if !self.read_any_form(time, plan.faults.are_none()).await {
                self.client.rt.sleep(Duration::from_millis(self.rng.u64(1..400))).await;
            }
        }
        self.client.finish();
    }

    /// History must have lasted, unless a disk fault or a wrong clock may have shortened it.
    pub(super) async fn audit(mut self) {
        let faults = self.client.plan.faults;
        let is_readable = self.client.plan.clocks().is_some() && !faults.flip;
        let has_disk_faults = faults.full_disks || faults.failing_disks || faults.rot;
        let has_lasted = is_readable && !has_disk_faults;
        self.are_hints_delivered = weak_writes::are_hints_delivered(&mut self.client).await;
        for _ in 0..AUDIT_READS {
            let time = self.draw_earlier_time();
            self.read_any_form(time, has_lasted).await;
        }
        self.read_any_form(ReadTime::Now, is_readable).await;
        self.client.finish();
    }

    fn now_ms(&self) -> u64 {
        wall_ms_at(self.client.rt.now())
    }

    fn draw_time(&mut self) -> ReadTime {
        match self.rng.u8(..12) {
            0 => ReadTime::Now,
            1 => ReadTime::Ago(Duration::from_millis(self.rng.u64(1..2_000))),
            _ => self.draw_earlier_time(),
        }
    }

    /// Draws a time at or just before a change. Most of those outside the window are replaced.
    fn draw_earlier_time(&mut self) -> ReadTime {
        let now_ms = self.now_ms();
        let Some(change) = self.draw_change().filter(|change| change.wall_ms() <= now_ms + CLOCK_SPREAD_MS) else {
            return ReadTime::Fixed(Version::end_of_ms(now_ms));
        };
        if change.wall_ms() + self.window_ms < now_ms && self.rng.u8(..8) > 0 {
            return ReadTime::Ago(Duration::from_millis(self.rng.u64(CLOCK_SPREAD_MS..self.window_ms)));
        }
        ReadTime::Fixed(if self.rng.u8(..4) == 0 { change.predecessor() } else { change })
    }

    /// Draws a version or an expiry of a write, or a moment at which it was under way.
    fn draw_change(&mut self) -> Option<Version> {
        let calls = self.client.recorder.past_calls.borrow();
        let call = self.rng.choice(&calls.writes)?;
        let mut times = vec![Version::end_of_ms(self.rng.u64(wall_ms_at(call.invoke)..=wall_ms_at(call.complete)))];
        times.extend(call.operation.items().iter().filter_map(|item| item.expiry_ms).map(Version::at_ms));
        if let CallResult::Done(states) = &call.result {
            times.extend(states.iter().filter_map(|state| state.version).filter(|version| version.hlc > 0));
        }
        self.rng.choice(times)
    }

    /// Returns true if the read was answered. With `is_healthy`, it must be if its time is well within the window.
    async fn read_any_form(&mut self, time: ReadTime, is_healthy: bool) -> bool {
        let form = match self.rng.u8(..6) {
            0 => Form::Get(self.rng.u16(KEYS)),
            1 | 2 => Form::MultiGet,
            _ => Form::Scan {
                limit: [2, 3, 100][self.rng.usize(..3)],
                reverse: self.rng.bool(),
                thorough: self.rng.bool(),
            },
        };
        let now_ms = self.now_ms();
        let is_kept = time.fixed(now_ms).is_none_or(|at| at.wall_ms() + self.window_ms > now_ms + WINDOW_MARGIN_MS);
        let nodes: Vec<u16> = (1..=self.client.plan.nodes).collect();
        self.read(&nodes, form, time, is_healthy && is_kept).await.is_some()
    }

    /// Reads each page through any of `nodes`, and records the result.
    pub(super) async fn read(
        &mut self,
        nodes: &[u16],
        form: Form,
        time: ReadTime,
        must_succeed: bool,
    ) -> Option<Snapshot> {
        let recorder = Rc::clone(&self.client.recorder);
        let invoke = self.client.rt.now();
        let first_page = form.target(time);
        let mut found = self.page(nodes, form, &first_page, must_succeed).await?;
        let mut times = vec![self.client.read_time()];
        let mut has_asked_all =
            matches!(form, Form::Scan { thorough: true, .. }) && !self.client.has_skipped_replicas();
        while let Some(cursor) = self.client.cursor() {
            let target = format!("{first_page}&cursor={cursor}");
            found.extend(self.page(nodes, form, &target, must_succeed).await?);
            times.push(self.client.read_time());
            has_asked_all &= !self.client.has_skipped_replicas();
        }
        if let ReadTime::Fixed(_) = time {
            times.push(Some(time));
        }
        times.dedup();
        let is_reversed = matches!(form, Form::Scan { reverse: true, .. });
        let is_sorted = found.is_sorted_by(|one, next| if is_reversed { one.0 > next.0 } else { one.0 < next.0 });
        let (&[Some(ReadTime::Fixed(at))], true) = (&times[..], is_sorted) else {
            recorder.report_violation(format!("{first_page} has the times {times:?} and the rows {found:?}"));
            return None;
        };
        let covered = if let Form::Get(key) = form { key..key + 1 } else { KEYS };
        let rows = covered.map(|key| (key, found.iter().find(|row| row.0 == key).map(|row| row.1))).collect();
        let has_weak_writes = self.are_hints_delivered || has_asked_all && weak_writes::suits(&self.client.plan);
        let is_now = time == ReadTime::Now;
        let snapshot = Snapshot { invoke, complete: self.client.rt.now(), at, is_now, has_weak_writes, rows };
        recorder.add_step(snapshot.complete, Some(KEYS.start), format!("{first_page}: {snapshot}"));
        recorder.count(|counts| {
            counts.past_answered += 1;
            counts.past_with_weak_writes += u64::from(has_weak_writes);
        });
        recorder.past_calls.borrow_mut().snapshots.push(snapshot.clone());
        Some(snapshot)
    }

    async fn page(&mut self, nodes: &[u16], form: Form, target: &str, must_succeed: bool) -> Option<Vec<(u16, Shown)>> {
        let recorder = Rc::clone(&self.client.recorder);
        let node = recorder.target_node(&self.client.plan, *self.rng.choice(nodes)?);
        let has_wrong_clocks = self.client.plan.clocks().is_none();
        let interpret = |(_, complete), reply: &Reply| {
            match reply {
                Reply::Answer { status: 410, .. } => recorder.count(|counts| counts.past_refused += 1),
                // The time is too far ahead, or a key has a version from the future.
                Reply::Answer { status: 400 | 409, .. } if has_wrong_clocks => {
                    recorder.count(|counts| counts.past_refused += 1);
                }
                Reply::Answer { status: 500.., .. } | Reply::Lost | Reply::Unasked => {
                    recorder.count(|counts| counts.past_failed += 1);
                }
                _ => return form.rows(reply).map(Some).ok_or("the response does not fit the request".to_owned()),
            }
            recorder.add_step(complete, Some(KEYS.start), format!("node {node}, {target}: {}", reply.show()));
            Ok(None)
        };
        let request = (&target, json_request(Method::Get, target, None));
        self.client.execute(node, request, must_succeed, interpret).await.1
    }
}

impl Form {
    fn target(self, time: ReadTime) -> String {
        let at = match time {
            ReadTime::Now => "now".to_owned(),
            ReadTime::Ago(age) => format!("-{}ms", age.as_millis()),
            ReadTime::Fixed(at) => show_read_time(at),
        };
        match self {
            Form::Get(key) => format!("/kv/{}?at={at}", keys().name(key)),
            Form::MultiGet => {
                let names: Vec<String> = KEYS.map(|key| keys().name(key)).collect();
                format!("/mget?key={}&format=ndjson&at={at}", names.join("&key="))
            }
            Form::Scan { limit, reverse, thorough } => {
                let options = format!("limit={limit}&reverse={reverse}&thorough={thorough}");
                format!("/scan?prefix={KEY_PREFIX}&{options}&format=ndjson&at={at}")
            }
        }
    }

    /// Returns the keys that have a value, or `None` if the reply is not an answer to this form.
    fn rows(self, reply: &Reply) -> Option<Vec<(u16, Shown)>> {
        let Reply::Answer { status, version, body } = reply else {
            return None;
        };
        let body = str::from_utf8(body).ok()?;
        match (self, status) {
            (Form::Get(_), 404) => Some(Vec::new()),
            (Form::Get(key), 200) => Some(vec![(key, Shown { value: body.parse().ok()?, version: (*version)? })]),
            (_, 200) => body.lines().filter(|line| line.contains("\"value\"")).map(parse_row).collect(),
            _ => None,
        }
    }
}

fn parse_row(line: &str) -> Option<(u16, Shown)> {
    let row: Value = serde_json::from_str(line).ok()?;
    let key = KEYS.into_iter().find(|key| row["key"] == keys().name(*key))?;
    let version = Version::parse(row["version"].as_str()?.as_bytes())?;
    Some((key, Shown { value: row["value"].as_str()?.parse().ok()?, version }))
}
