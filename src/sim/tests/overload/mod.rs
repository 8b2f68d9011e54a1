//! Tests of nodes with slow disks that are asked for more than they can do. All times are simulated.

mod cluster;
mod holders;
mod search;
mod single;

use std::ops::RangeBounds;
use std::rc::Rc;
use std::time::Duration;

use crate::base::time::Instant;
use crate::checker::response::Reply;
use crate::node::NodeConfig;
use crate::node::tests::client::{get, post, put, put_all};
use crate::node::tests::cluster::fixture::{A, TestCluster, ip_of};
use crate::rt::sim::World;
use crate::rt::sim::throttle::Limits;
use crate::sim::rush::{Patience, Rush, is_overloaded};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_millis(500);
const COLD_KEYS: u64 = 3000;
const SLOW_DISK: Limits = Limits { operations_per_second: 200, bytes_per_second: 1 << 30 };

/// What has become of the requests that were sent in some period.
#[derive(Debug, Default)]
struct Tally {
    answered: usize,
    refused: usize,
    given_up: usize,
    failed: usize,
    /// The refusals that took longer than 100 ms.
    slow_refusals: usize,
    longest_answer: Duration,
}

/// Lets every put, and every read of a key in a table, take an operation of the disk.
fn without_sharing(config: &mut NodeConfig) {
    config.cache_bytes = 0;
    config.cache_growth.bytes_max = 0;
    config.store.keys_per_block_max = 1;
    config.store.wal_records_per_group_max = 1;
}

fn cold_key(number: u64) -> String {
    format!("cold{:04}", number * 7919 % COLD_KEYS)
}

fn cold_get(number: u64) -> String {
    get(&format!("/kv/{}", cold_key(number)))
}

fn cold_mget(number: u64) -> String {
    let keys: Vec<String> = (0..4).map(|part| format!("key={}", cold_key(4 * number + part))).collect();
    get(&format!("/mget?{}", keys.join("&")))
}

fn cold_scan(number: u64) -> String {
    get(&format!("/scan?start={}&limit=2", cold_key(number)))
}

fn new_put(number: u64) -> String {
    put(&format!("new{number}"), "v")
}

fn order(product: &str, number: u64) -> String {
    post("/txn", &format!(r#"{{"items":[{{"key":"{product}","by":1}},{{"key":"{product}/{number}","value":"v"}}]}}"#))
}

/// Begins to send requests that are given up after `timeout`.
fn offer(
    rush: &Rc<Rush>,
    per_second: u32,
    span: Duration,
    timeout: Duration,
    request: impl Fn(u64) -> String + 'static,
) {
    rush.offer(per_second, span, move |number| (vec![request(number).into_bytes()], Patience::Closes(timeout)));
}

/// Returns the requests per second that a few patient clients get answered.
fn capacity(world: &World, rush: &Rc<Rush>, request: fn(u64) -> String) -> u32 {
    let began = world.now();
    rush.repeat(4, 2 * SECOND, request);
    count_outcomes(world, rush, began + SECOND..).answered as u32
}

/// Waits for the end of all requests, and counts those that were sent in `period`.
fn count_outcomes(world: &World, rush: &Rush, period: impl RangeBounds<Instant>) -> Tally {
    while !rush.is_done() {
        world.run_for(SECOND / 100);
    }
    let mut count_outcomes = Tally::default();
    for exchange in rush.exchanges.borrow().iter().filter(|exchange| period.contains(&exchange.sent_at)) {
        for (reply, at) in &exchange.replies {
            let took = at.since(exchange.sent_at);
            match reply {
                Reply::Answer { status: 200, .. } => {
                    count_outcomes.answered += 1;
                    count_outcomes.longest_answer = count_outcomes.longest_answer.max(took);
                }
                Reply::Lost => count_outcomes.given_up += 1,
                _ if is_overloaded(reply) => {
                    count_outcomes.refused += 1;
                    count_outcomes.slow_refusals += usize::from(took > SECOND / 10);
                }
                _ => count_outcomes.failed += 1,
            }
        }
    }
    count_outcomes
}
