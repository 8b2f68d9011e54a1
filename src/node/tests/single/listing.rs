//! Tests of scans with a delimiter.

use super::*;
use crate::base::limits::SCAN_BUFFER_BYTES;
use crate::base::test_size::seeds;

#[test]
fn one_level_of_keys_is_listed_in_every_format() {
    let keys = ["a/", "a/b/", "a/b/1", "a/b/c/2", "a/gone/1", "a/x", "a/y::1", "b"];
    let list = |query: &str| get(&format!("/scan?prefix=a/&delimiter=/{query}"));
    let cases = [
        (put_all("", keys), "200 "),
        (post("/delete?key=a/gone/1", ""), "200 "),
        (put_all("?ends=1000000000000", ["a/expired/1"]), "200 "),
        (list("&keys=true"), "200 {\"prefixes\":[\"a/b/\"],\"keys\":[\"a/\",\"a/x\",\"a/y::1\"]}\n"),
        (list("&start=a/b/2&end=a/x"), "200 {\"prefixes\":[\"a/b/\"],\"rows\":{\"a/x\":\"v\"}}\n"),
        (list("&start=a/b/d&end=a/w"), "200 {\"prefixes\":[],\"rows\":{}}\n"),
        (list("&keys&start=a/z"), "200 {\"prefixes\":[],\"keys\":[]}\n"),
        (list("&keys&reverse&limit=3"), r#"200 {"prefixes":["a/b/"],"keys":["a/y::1","a/x"]}"#),
        (
            list("&sizes&format=ndjson&start=a/b"),
            "200 {\"prefix\":\"a/b/\"}\n{\"key\":\"a/x\",\"bytes\":1,\"version\":",
        ),
        (list("&sizes"), "400 sizes needs format=ndjson"),
        (list("&sizes=9&format=ndjson"), "400 sizes is true or false"),
        (list("&count"), r#"200 {"count":4}"#),
        (list("&format=ndjson&start=a/a&end=a/c"), "200 {\"prefix\":\"a/b/\"}\n{\"end\":true,\"rows\":1}\n"),
        (get("/scan?delimiter=/&keys"), r#"200 {"prefixes":["a/"],"keys":["b"]}"#),
        (get("/scan?delimiter=::&keys&start=a/y"), r#"200 {"prefixes":["a/y::"],"keys":["b"]}"#),
        (get("/scan?delimiter=&keys&start=b"), r#"200 ["b"]"#),
        (get("/scan?delimiter=%ff"), "400 delimiter must be UTF-8"),
    ];
    for seed in seeds(6) {
        TestNode::new(seed, 1 + seed as usize % 3, 1 + seed as u16 % 4).assert_pipelined(&cases);
    }
}

#[test]
fn a_listing_without_a_limit_is_complete_although_its_rows_exceed_the_buffer() {
    let value = "v".repeat(SCAN_BUFFER_BYTES / 8);
    let node = TestNode::new(1, 2, 3);
    node.world.widen_sockets();
    node.client(async |client: &mut Client| {
        let mut prefixes = Vec::new();
        let mut rows = Vec::new();
        for n in 10..30 {
            client.request(&put(&format!("{n}"), &value)).await;
            client.request(&put(&format!("{n}/k"), "v")).await;
            prefixes.push(format!("\"{n}/\""));
            rows.push(format!("\"{n}\":\"{value}\""));
        }
        let prefixes = prefixes.join(",");
        let rows = rows.join(",");
        let want = format!("200 {{\"prefixes\":[{prefixes}],\"rows\":{{{rows}}}}}\n");
        assert!(client.request(&get("/scan?delimiter=/")).await == want);
    });
}
