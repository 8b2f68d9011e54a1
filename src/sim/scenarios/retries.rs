//! Scenario: a client replaces its own values with `If-Match`, and repeats each request with its `Idempotency-Key`. No
//! retry may find the condition false, or write again.

use std::rc::Rc;
use std::time::Duration;

use serde_json::{Value, json};

use crate::base::version::Version;
use crate::checker::response::Reply;
use crate::http::Method;
use crate::http::client;
use crate::sim::cluster::SimCluster;
use crate::sim::conditional_client::ConditionalClient;
use crate::sim::plan::Plan;
use crate::sim::recorder::Recorder;

const ID: u16 = 970;
const KEYS: usize = 2;
const ATTEMPTS: usize = 4;

struct Client {
    client: ConditionalClient,
    rng: fastrand::Rng,
}

pub(in crate::sim) fn start(cluster: &SimCluster, plan: &Rc<Plan>, recorder: &Rc<Recorder>) {
    let mut client = Client {
        client: ConditionalClient::new(cluster, ID, plan, recorder),
        rng: fastrand::Rng::with_seed(plan.seed ^ 0x7265_7472),
    };
    client.client.rt.clone().spawn(async move {
        for number in 0..KEYS {
            client.replace(&format!("c-retried{number}")).await;
        }
        client.client.finish();
    });
}

impl Client {
    /// Returns `None` if failures have left nothing more to check.
    async fn replace(&mut self, key: &str) -> Option<()> {
        let target = format!("/kv/{key}?consistency=quorum");
        let put = |value: &str, fields: &[(&str, &str)]| encode(Method::Put, &target, fields, value);
        let (old, _) = self.send(&put("old", &[]), 200).await?;
        let tags = |offsets: &[i64]| {
            let version = |offset: &i64| Version { hlc: old.hlc.saturating_add_signed(*offset), ..old };
            let tags = offsets.iter().map(|offset| format!("\"{}\"", version(offset)));
            tags.collect::<Vec<_>>().join(", ")
        };
        self.send(&put("wrong", &[("If-Match", &tags(&[-2, -1]))]), 412).await;
        let request = put("new", &[("If-Match", &tags(&[-2, 0, -1])), ("Idempotency-Key", key)]);
        let mut versions = Vec::new();
        for _ in 0..ATTEMPTS {
            versions.extend(self.send(&request, 200).await.map(|answer| answer.0.to_string()));
        }
        versions.first()?;
        let items = json!({ "items": [{ "key": key }] }).to_string();
        let snapshot = encode(Method::Post, "/txn", &[], &items);
        let (_, body) = self.send(&snapshot, 200).await?;
        let item = &body["items"][0];
        if item["value"] != "new" || versions.iter().any(|version| item["version"] != *version) {
            let text = format!("{item} was read after one write had the versions {versions:?}");
            self.client.recorder.report_violation(text);
        }
        self.client.recorder.count(|counts| counts.deduplicated += 1);
        Some(())
    }

    /// Sends a request that must either fail or get the status `expected`. Returns the version and any JSON.
    async fn send(&mut self, request: &[u8], expected: u16) -> Option<(Version, Value)> {
        let plan = &self.client.plan;
        // The node that only pretends to run the previous release would write receipts, as that release cannot.
        let node = if plan.mixes_releases() { 1 } else { self.rng.u16(1..=plan.nodes) };
        let pause_ms = self.rng.u64(1..=plan.think_ms_max);
        self.client.rt.sleep(Duration::from_millis(pause_ms)).await;
        let interpret = |_, reply: &Reply| match reply {
            Reply::Answer { status, version, body } if *status == expected => {
                let body = serde_json::from_slice(body).unwrap_or_default();
                Ok(Some((version.unwrap_or_default(), body)))
            }
            Reply::Answer { status: 500.., .. } | Reply::Lost | Reply::Unasked => Ok(None),
            _ => Err(format!("the status is not {expected}")),
        };
        let request = (&String::from_utf8_lossy(request), request.to_vec());
        self.client.execute(node, request, false, interpret).await.1
    }
}

fn encode(method: Method, target: &str, fields: &[(&str, &str)], body: &str) -> Vec<u8> {
    let mut out = Vec::new();
    client::request(&mut out, method, target, "node", fields, Some(body.as_bytes()));
    out
}
