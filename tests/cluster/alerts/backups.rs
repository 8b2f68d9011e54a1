//! `KvstoreBackupOld` with the metrics of nodes whose nightly backups fail. Each night begins in another second.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::promtool::{samples, shipped_file, test_rules};
use super::scrape;
use crate::process::{Node, command, command_of, output, scratch};
use crate::three_nodes::wait_until;

const NIGHTS: usize = 3;
const SAMPLES_PER_DAY: usize = 24 * 12;

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970").as_secs()
}

/// Runs a backup that either succeeds, or cannot write its files.
fn back_up(node: &Node, succeeds: bool) {
    let limit = if succeeds { "unlimited" } else { "0" };
    let script = format!("ulimit -f {limit} && exec \"$0\" backup -into all {}", node.port);
    let run = output(command_of("bash", &node.cwd).args(["-c", &script]).arg(command(&node.cwd).get_program()));
    assert_eq!(run.status.code(), Some(if succeeds { 0 } else { 3 }), "{run:?}");
}

/// Returns the series of the backup metrics, in which each of the `pages` lasts a day. A time becomes the first second
/// of the day of its night.
fn series(job: &str, pages: &[String], night_starts: &[u64]) -> Vec<Value> {
    let simulated = |time: f64| match night_starts.iter().rposition(|start| *start as f64 <= time) {
        Some(night) => night * 86_400 + 1,
        None => 0,
    };
    let names = samples(&pages[0]).into_keys();
    let times = names.filter(|name| name.starts_with("kvstore_backup_") && name.contains("_seconds"));
    let one = |series: &str| {
        let day = |page: &String| format!("{}x{}", simulated(samples(page)[series]), SAMPLES_PER_DAY - 1);
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        let values: Vec<String> = pages.iter().map(day).collect();
        json!({"series": format!("{name}{{job=\"{job}\",{labels}"), "values": values.join(" ")})
    };
    times.map(one).collect()
}

#[test]
#[ignore = "long run"]
fn the_alert_fires_after_failed_nights_even_if_no_backup_has_ever_succeeded() {
    let jobs: [(&str, [bool; NIGHTS]); 3] =
        [("broke", [true, false, false]), ("never", [false; NIGHTS]), ("mended", [false, false, true])];
    let dir = scratch();
    let nodes = jobs.map(|(job, _)| {
        std::fs::create_dir(dir.path().join(job)).expect("scratch is writable");
        Node::start(&dir.path().join(job), &[], &["-cores", "1"])
    });
    let mut night_starts = Vec::new();
    let mut pages = jobs.map(|_| Vec::new());
    for night in 0..NIGHTS {
        let evening = now();
        wait_until("the next second", || (now() > evening).then_some(()).ok_or_else(String::new));
        night_starts.push(now());
        for ((node, (_, nights)), pages) in nodes.iter().zip(&jobs).zip(&mut pages) {
            back_up(node, nights[night]);
            pages.extend(scrape([node]));
        }
    }
    let all = jobs.iter().zip(&pages).flat_map(|((job, _), pages)| series(job, pages, &night_starts));
    let firing = |time: &str, jobs: &[&str]| {
        let samples = jobs.iter().map(|job| json!({"labels": format!("{{job=\"{job}\"}}"), "value": 1}));
        let query = r#"group by (job) (ALERTS{alertname="KvstoreBackupOld",alertstate="firing"})"#;
        json!({"expr": query, "eval_time": time, "exp_samples": samples.collect::<Value>()})
    };
    let tests = [firing("35h", &[]), firing("37h", &["broke", "mended", "never"]), firing("49h", &["broke", "never"])];
    let group = json!({"interval": "5m", "input_series": all.collect::<Value>(), "promql_expr_test": tests});
    let rules = shipped_file("prometheus/rules.yml");
    let file = dir.path().join("nights");
    let text = json!({"rule_files": [rules], "evaluation_interval": "5m", "tests": [group]}).to_string();
    std::fs::write(&file, text).expect("scratch is writable");
    test_rules(&file);
}
