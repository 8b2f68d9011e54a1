//! Tests of a standalone node whose disk has a flipped bit, or refuses to read a file.

use std::time::Duration;

use super::{SERVER, TestNode, get, put};

#[test]
#[ignore = "long run"]
fn a_corrupt_block_is_reported_and_other_keys_are_served() {
    // Each of these values is too short for a blob file, and fills a block.
    assert_a_flipped_bit_costs_one_key("sst", 280, 4000);
}

#[test]
fn a_corrupt_large_value_is_reported_and_other_keys_are_served() {
    assert_a_flipped_bit_costs_one_key("blob", 60, 40_000);
}

#[test]
fn values_that_the_disk_has_refused_to_read_are_served_once_it_works_again() {
    let node = TestNode::new(3, 1, 1);
    let request = |text: String| node.client(async |client| client.request(&text).await);
    let is_served = |at: usize| request(get(&format!("/kv/k{at}"))).starts_with("200 ");
    for at in 0..60 {
        request(put(&format!("k{at}"), &"v".repeat(40_000)));
    }
    node.stop(Duration::from_secs(5));
    let disk = node.world.disk(SERVER);
    let mut files = disk.files().into_iter().map(|(path, _)| path);
    disk.refuse_reads(&files.find(|path| path.extension() == Some("blob".as_ref())).expect("a blob file"));
    node.boot(1);
    let refused = request(get("/kv/k0"));
    assert!(refused.starts_with("500 "), "{refused:.200}");
    node.world.run_for(Duration::from_secs(180));
    assert!(node.log.borrow().iter().any(|line| line.contains("mend the disk, or salvage")));
    assert!(request(put("new", "v")).starts_with("200 "));
    let health = request(get("/health"));
    assert!(health.starts_with("503 ") && health.contains("\"damaged\""), "{health}");

    disk.heal();
    node.world.run_for(Duration::from_secs(120));
    assert!((0..60).all(is_served));
    assert!(request(get("/health")).starts_with("200 "));
}

fn assert_a_flipped_bit_costs_one_key(extension: &str, keys: usize, value_bytes: usize) {
    let node = TestNode::new(3, 1, 1);
    let read = |at: usize| node.client(async |client| client.request(&get(&format!("/kv/k{at}"))).await);
    let health = || node.client(async |client| client.request(&get("/health")).await);
    let value = "v".repeat(value_bytes);
    for at in 0..keys {
        node.client(async |client| client.request(&put(&format!("k{at}"), &value)).await);
    }
    node.world.run_for(Duration::from_secs(1));
    let disk = node.world.disk(SERVER);
    let is_wanted = |path: &&std::path::PathBuf| path.extension().is_some_and(|of| of == extension);
    let files: Vec<_> = disk.files().into_iter().map(|(path, _)| path).collect();
    let file = files.iter().find(is_wanted).expect("a file");
    assert!(disk.flip(file, 100, 1));
    assert!(health().starts_with("200 ") && health().contains("\"ok\""));
    node.stop(Duration::from_secs(5));
    node.boot(1);
    let lost: Vec<usize> = (0..keys).filter(|at| !read(*at).starts_with("200 ")).collect();
    assert!(lost.len() == 1 && read(lost[0]).starts_with("500 "), "{lost:?}");
    node.world.run_for(Duration::from_secs(30));
    assert!(health().starts_with("503 ") && health().contains("\"damaged\""));
    let ready = node.client(async |client| client.request(&get("/ready")).await);
    assert!(ready.starts_with("200 "), "{ready}");
    assert!(read(lost[0]).starts_with("500 "));
    for part in ["(key \"k0\")", "affected keys: "] {
        let log = node.log.borrow();
        assert!(log.iter().any(|line| line.contains(part) && line.contains("\"k0\"")), "{log:?}");
    }
    // A lost key becomes readable when it is written again.
    node.client(async |client| client.request(&put(&format!("k{}", lost[0]), "new")).await);
    assert!(read(lost[0]).ends_with("new"));
    assert!((0..keys).all(|at| read(at).starts_with("200 ")));
    // The range of a lost block may have held other keys, but that of a lost large value has only one.
    node.world.run_for(Duration::from_secs(15));
    let count = node.client(async |client| client.request(&get("/scan?count=true")).await);
    for response in [health(), count] {
        let is_repaired = response.starts_with("200 ");
        assert_eq!(is_repaired, extension == "blob", "{response}");
    }
}
