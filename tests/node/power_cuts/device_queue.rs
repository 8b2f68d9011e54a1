//! A disk that stops answering: the node leaves room in its queue, and serves what it has in memory.

use std::fs;
use std::path::{Path, PathBuf};

use super::disk::{Disk, cut_power, restore_power, with_disks};
use super::on_both_backends;
use crate::client::{Connection, request};
use crate::process::{Node, command, output};
use crate::three_nodes::wait_until;

/// Makes the kernel split a device's transfers into single pages, until it is dropped. A loop device would keep the
/// setting after it is detached.
struct SmallRequests {
    setting: PathBuf,
    before: String,
}

impl SmallRequests {
    fn set(device: &Path) -> SmallRequests {
        let setting = device.join("queue/max_sectors_kb");
        let before = fs::read_to_string(&setting).expect("the limit");
        fs::write(&setting, "4").expect("a lower limit");
        SmallRequests { setting, before }
    }
}

impl Drop for SmallRequests {
    fn drop(&mut self) {
        // Newer kernels take 0 for their default.
        fs::write(&self.setting, "0").or_else(|_| fs::write(&self.setting, &self.before)).unwrap_or_default();
    }
}

fn numbers(path: &Path) -> Vec<usize> {
    let text = fs::read_to_string(path).expect("an attribute");
    text.split_whitespace().map(|number| number.parse().expect("a number")).collect()
}

/// Starts a node whose cache holds few of the values, so that reads reach the disk.
fn start(disk: &Disk) -> Node {
    Node::start(
        disk.root(),
        &[("BLOB_THRESHOLD", "off"), ("CACHE_SIZE", "1MB"), ("COMPRESSION", "off")],
        &["-cores", "2"],
    )
}

fn send(node: &Node, method: &str, key: &str, body: &str) -> Connection {
    let mut connection = node.connect();
    connection.send(&request(&format!("{method} /kv/{key}"), "", body)).expect("sent");
    connection
}

fn metric(client: &mut Connection, name: &str) -> u64 {
    let answer = client.get("/metrics").expect("no core is blocked");
    let metrics: serde_json::Value = serde_json::from_slice(&answer.body).expect("JSON");
    metrics[name].as_u64().expect("a number")
}

/// Reads `count` values of about `len` bytes at once from a stalled disk.
fn read_from_stalled_disk(disk: &Disk, count: usize, len: usize) {
    let value = |key: usize| (key..).take(len / 8).map(|number| format!("{number:08}")).collect::<String>();
    let device = disk.device();
    let depth = numbers(&device.join("queue/nr_requests"))[0];
    let in_flight = || numbers(&device.join("inflight"));
    let _small_requests = SmallRequests::set(&device);
    let node = start(disk);
    let mut client = node.connect();
    for key in 0..count {
        assert_eq!(client.put(&key.to_string(), &value(key)).expect("an answer").status, 200);
    }
    output(command(disk.cwd()).args(["compact", &format!("localhost:{}", node.port)])).exits(0);
    let in_memory = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for key in in_memory {
        assert_eq!(client.put(key, key).expect("an answer").status, 200);
    }

    // A read that warms the cache needs half of a core's share, and would hold back the reads that wait behind it.
    wait_until("warm", || (metric(&mut client, "cache_warming_bytes") == 0).then_some(()).ok_or_else(String::new));

    let stall = disk.stall_at_next_write();
    let mut writer = send(&node, "PUT", "late", &value(count));
    wait_until("stalled", || (in_flight()[1] > 0).then_some(()).ok_or_else(String::new));
    let readers: Vec<_> = (0..count).map(|key| send(&node, "GET", &key.to_string(), "")).collect();
    wait_until("holding all reads, in half of the queue", || {
        let taken = metric(&mut client, "reads");
        let reads = in_flight()[0];
        let is_loaded = taken == count as u64 && reads >= depth / 2;
        is_loaded.then_some(()).ok_or_else(|| format!("{taken} reads, and {reads} of {depth} requests"))
    });
    let assert_has_room = || assert!(in_flight().iter().sum::<usize>() < depth, "{:?} of {depth}", in_flight());
    for key in in_memory {
        assert_has_room();
        assert_eq!(client.get(&format!("/kv/{key}")).expect("no core is blocked").text(), key);
    }
    assert_has_room();
    drop(stall);

    for (key, mut reader) in readers.into_iter().enumerate() {
        assert!(reader.answer().expect("an answer").text() == value(key), "key {key}");
    }
    assert_eq!(writer.answer().expect("an answer").status, 200);
}

#[test]
#[ignore = "long run"]
fn short_reads_do_not_fill_the_queue() {
    on_both_backends(|| with_disks(1, |disks| read_from_stalled_disk(&disks[0], 300, 3000)));
}

#[test]
#[ignore = "long run"]
fn long_reads_and_writes_do_not_fill_the_queue() {
    on_both_backends(|| with_disks(1, |disks| read_from_stalled_disk(&disks[0], 16, 300_000)));
}

#[test]
#[ignore = "long run"]
fn a_write_in_parts_survives_a_cut() {
    let value: String = (0..40_000).map(|number| format!("{number:08}")).collect();
    on_both_backends(|| {
        with_disks(1, |disks| {
            let small_requests = SmallRequests::set(&disks[0].device());
            let node = start(&disks[0]);
            assert_eq!(node.connect().put("long", &value).expect("an answer").status, 200);
            cut_power(disks);
            node.kill();
            drop(small_requests);
            restore_power(disks);
            assert!(start(&disks[0]).connect().get("/kv/long").expect("an answer").text() == value);
        });
    });
}
