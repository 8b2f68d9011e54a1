//! Evaluates the shipped alert rules and the dashboard's queries with `promtool`, on metrics of real nodes.
//!
//! A workload runs once between two scrapes. The series given to `promtool` repeat it every minute: counters rise by
//! the same amount again, and gauges keep the value of the second scrape. A pending alert counts as one that fires.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use crate::process::scratch;

const MINUTES: u32 = 5;
/// These alerts describe the machine on which the tests run.
const HOST_DEPENDENT_ALERTS: &str = "KvstoreSlowDisk|KvstoreDiskFilling|KvstoreClockOff";

/// What the rules and the dashboard must show for a workload.
#[derive(Clone, Copy, Default)]
pub(crate) struct Expected {
    pub(crate) alerts: &'static [&'static str],
    /// The highest share of failed writes, and of failed reads, on the dashboard. `None`: nothing fails.
    pub(crate) failed_share: Option<f64>,
}

pub(crate) struct Workload {
    pub(crate) name: String,
    /// The metrics of each node in Prometheus' format.
    pub(crate) before: Vec<String>,
    pub(crate) after: Vec<String>,
    pub(crate) expected: Expected,
}

impl Workload {
    /// A workload that must fire no alert.
    pub(crate) fn without_alerts(name: &str, before: Vec<String>, after: Vec<String>) -> Workload {
        Workload { name: name.to_owned(), before, after, expected: Expected::default() }
    }

    fn series(&self) -> Vec<Value> {
        let mut all = Vec::new();
        for (node, (before, after)) in self.before.iter().zip(&self.after).enumerate() {
            let target = format!("job=\"kvstore\",instance=\"node{node}\"");
            let before = samples(before);
            assert!(after.contains("kvstore_ready"), "{}: {after}", self.name);
            for (series, value) in samples(after).into_iter().chain([("up", 1.0)]) {
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                let endings = ["_total", "_bucket", "_sum", "_count"];
                let values = if endings.iter().any(|ending| name.ends_with(ending)) {
                    // A counter begins at 0 again when its node restarts.
                    let start = before.get(series).filter(|earlier| **earlier <= value);
                    format!("0+{}x{MINUTES}", value - start.unwrap_or(&0.0))
                } else {
                    format!("{value}+0x{MINUTES}")
                };
                all.push(json!({"series": format!("{name}{{{target},{labels}"), "values": values}));
            }
        }
        all
    }

    /// Returns a group of tests in the format of `promtool test rules`.
    fn tests(&self) -> Value {
        let test = |query: &str, samples: Vec<Value>| json!({"expr": query, "eval_time": format!("{MINUTES}m"), "exp_samples": samples});
        let alert = |name| json!({"labels": format!("{{alertname=\"{name}\"}}"), "value": 1});
        let alerts = format!("group by (alertname) (ALERTS{{alertname!~\"{HOST_DEPENDENT_ALERTS}\"}})");
        let mut tests = vec![test(&alerts, self.expected.alerts.iter().map(alert).collect())];
        for query in dashboard_queries() {
            tests.push(if query.contains("kvstore_failed_") {
                let share = self.expected.failed_share;
                let share = share.map(|share| json!({"labels": "{}", "value": share}));
                test(&format!("max({query}) > 0"), share.into_iter().collect())
            } else {
                // Any other query only has to be valid.
                test(&format!("count({query}) < 0"), Vec::new())
            });
        }
        json!({"name": self.name, "interval": "1m", "input_series": self.series(), "promql_expr_test": tests})
    }
}

pub(super) fn samples(page: &str) -> BTreeMap<&str, f64> {
    let lines = page.lines().filter(|line| !line.starts_with('#'));
    let pairs = lines.filter_map(|line| line.rsplit_once(' '));
    pairs.map(|(series, value)| (series, value.parse().expect("a number"))).collect()
}

/// The queries of all panels, with values for Grafana's variables.
fn dashboard_queries() -> Vec<String> {
    let text = include_str!("../../../deploy/grafana/kvstore.json");
    let text = text.replace("$instance", ".+");
    let dashboard: Value = serde_json::from_str(&text.replace("$__rate_interval", "5m")).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array());
    let queries = targets.flatten().filter_map(|target| target["expr"].as_str());
    let queries: Vec<String> = queries.map(str::to_owned).collect();
    let of_failures = queries.iter().filter(|query| query.contains("kvstore_failed_"));
    assert_eq!(of_failures.count(), 2, "one for writes and one for reads");
    queries
}

pub(super) fn shipped_file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy").join(name)
}

/// Panics unless the rules and the dashboard show what each workload expects.
pub(crate) fn check(workloads: &[Workload]) {
    let dir = scratch();
    for workload in workloads {
        let rules = shipped_file("prometheus/rules.yml");
        let tests = json!({"rule_files": [rules], "tests": [workload.tests()]});
        // JSON is valid YAML. promtool names the file when a test fails.
        let name = workload.name.replace(|c: char| !c.is_alphanumeric(), "_");
        let file = dir.path().join(name);
        std::fs::write(&file, tests.to_string()).expect("the scratch directory is writable");
        test_rules(&file);
    }
}

pub(super) fn test_rules(file: &Path) {
    let mut promtool = Command::new("promtool");
    let Ok(ran) = promtool.args(["test", "rules"]).arg(file).output() else {
        return println!("skipped: promtool is not installed");
    };
    let printed = [ran.stdout, ran.stderr].concat();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[test]
fn the_dashboard_shows_dead_members_and_the_stored_bytes() {
    let series = [
        (r#"up{instance="dead"}"#, "0"),
        (r#"kvstore_ready{instance="a"}"#, "1"),
        (r#"kvstore_peer_up{instance="a",peer="vanished"}"#, "0"),
        (r#"kvstore_sstable_bytes{instance="a"}"#, "500"),
        (r#"kvstore_memtable_bytes{instance="a"}"#, "20"),
    ];
    let series = series.map(|(series, values)| json!({"series": series, "values": values}));
    let queries = dashboard_queries();
    let lowest = [("kvstore_ready", 0), ("max by (peer)", 0), ("kvstore_sstable_bytes", 520)];
    let tests = lowest.map(|(start, value)| {
        let query = queries.iter().find(|query| query.starts_with(start)).expect(start);
        json!({"expr": format!("min({query})"), "exp_samples": [{"labels": "{}", "value": value}]})
    });
    let group = json!({"interval": "1m", "input_series": series, "promql_expr_test": tests});
    let dir = scratch();
    let file = dir.path().join("dashboard");
    std::fs::write(&file, json!({"tests": [group]}).to_string()).expect("the scratch directory is writable");
    test_rules(&file);
}
