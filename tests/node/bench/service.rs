//! Tests how `kvstore bench` imitates a service, and the figures of the nodes at the end of its report.

use serde_json::Value;

use super::json;
use crate::process::{Node, Run, command, scratch};

#[test]
fn mgets_read_the_expiring_json_values_that_were_written() {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1"]);
    let bench = |flags: &str| -> Value {
        let common = "-workload mget -keys 40 -batch-size 8 -values json -value-size 300 -c 2 -o json";
        json(&command(dir.path()).run(&format!("bench {common} {flags} localhost:{}", node.port)).exits(0).out())
    };
    let expiring = || node.run("scan").exits(0).out().matches("\"ends\"").count();

    let report = bench("-n 5");
    assert_eq!((&report["totals"]["missing"], &report["totals"]["items"]), (&5.into(), &0.into()));
    bench("-n 10 -read-ratio 0 -dist sequential -cpus 1 -ttl 1h");
    assert_eq!(expiring(), 10);
    for flags in ["-load -ttl 1h", "-verify -dist zipfian"] {
        let report = bench(&format!("-n 20 {flags}"));
        assert_eq!((&report["totals"]["missing"], &report["totals"]["items"]), (&0.into(), &160.into()), "{flags}");
        assert_eq!(expiring(), 40);
    }
}

#[test]
fn only_a_workload_with_access_to_the_metrics_ends_with_the_figures_of_the_nodes() {
    let dir = scratch();
    let token = "a-token-of-these-clients";
    let node = Node::start(dir.path(), &[("CLIENT_TOKEN", token)], &["-cores", "1"]);
    let url = format!("localhost:{}", node.port);
    let bench = |flags: &str| command(dir.path()).env("CLIENT_TOKEN", token).run(&format!("bench -n 20 -c 2 {flags}"));

    for flags in [format!("-workload put {url} {url}"), format!("-workload put -warmup 50ms -a me:{token} {url}")] {
        let text = bench(&flags).exits(0).out();
        let (_, closing) = text.split_once("\nNodes (1 of 1):\n").unwrap_or_else(|| panic!("{text}"));
        for line in ["  CPU time:\t", "  Cache misses:\t0.000 per request\n", "  Disk transfers:\t", "\nLimit:\t"] {
            assert!(closing.contains(line), "{text}");
        }
    }
    let plain = bench(&format!("{url}/scan")).exits(0).out();
    let refused = bench(&format!("-workload put -a me:wrong {url}")).exits(3).out();
    for text in [plain, refused] {
        assert!(!text.contains("Nodes") && !text.contains("Limit"), "{text}");
    }
}
