//! Tests of the worker against a mock server, with simulated time.

use super::*;
use crate::load::keys::{Distribution, Keys};
use crate::load::phases::Phase;
use crate::load::plan::{KeySpace, Target};
use crate::load::template::Template;
use crate::load::values::{Sizes, Values};

pub(in crate::load) fn plan() -> LoadPlan {
    plan_of(Workload::Custom {
        method: "GET".to_string(),
        fields: Template::default(),
        body: None,
        space: KeySpace {
            keys: Keys::new(Distribution::Uniform, 10),
            format: "{seq}".parse().unwrap(),
            values: Values::new(Sizes::Fixed(10)),
            batch_items: 1,
            scan_rows: 1,
            scan_rows_vary: false,
        },
    })
}

pub(in crate::load) fn plan_of(work: Workload) -> LoadPlan {
    LoadPlan {
        targets: vec![Target {
            host: "h:1".to_string(),
            address: ([127, 0, 0, 1], 1).into(),
            path: Template::parse("/{{seq}}").unwrap(),
        }],
        work,
        requests: Some(7),
        duration: None,
        connections: 2,
        threads: 1,
        pipeline: 1,
        rate: None,
        warmup: Duration::ZERO,
        timeout: Duration::from_secs(1),
        keep_alive: true,
        seed: 1,
        awake: false,
        verify: false,
        loaded: false,
        fields: String::new(),
        query: String::new(),
        ttl: None,
    }
}

const OK: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi";

pub(in crate::load) fn ms(at: u64) -> Instant {
    Instant(at * 1_000_000)
}

/// A server that answers at once, unless `silent` is set. Records what it was sent.
struct MockServer {
    sent: Vec<String>,
    opened: usize,
    silent: bool,
    refuse: bool,
}

impl MockServer {
    fn new() -> MockServer {
        MockServer { sent: Vec::new(), opened: 0, silent: false, refuse: false }
    }

    /// Performs all socket actions that are pending at `now`.
    fn step(&mut self, worker: &mut Worker<'_>, now: Instant) {
        worker.tick(now);
        while let Some(todo) = worker.todo.pop_front() {
            match todo {
                SocketAction::Open(at, _) if self.refuse => worker.broken(at, now, Failure::Connect),
                SocketAction::Open(at, _) => {
                    self.opened += 1;
                    worker.opened(at, now);
                }
                SocketAction::Close(_) => {}
                SocketAction::Write(at) => {
                    let text = String::from_utf8(worker.output(at).to_vec()).unwrap();
                    worker.wrote(at, text.len());
                    let heads: Vec<_> = text.split("\r\n\r\n").map(str::to_string).collect();
                    let count = heads.len() - 1;
                    self.sent.extend(heads.into_iter().take(count));
                    if !self.silent {
                        worker.received(at, now, &OK.repeat(count));
                    }
                }
            }
        }
    }
}

/// A worker that has begun, and a server that does not answer yet.
fn unanswered(plan: &LoadPlan) -> (Worker<'_>, MockServer) {
    let mut worker = Worker::for_thread(Cow::Borrowed(plan), 0, ms(0));
    let mut server = MockServer::new();
    server.silent = true;
    server.step(&mut worker, ms(0));
    (worker, server)
}

fn numbers(sent: &[String]) -> Vec<u64> {
    let number = |head: &String| {
        let path = head.split(' ').nth(1).unwrap();
        path[1..].parse().unwrap()
    };
    sent.iter().map(number).collect()
}

#[test]
fn exactly_the_requested_number_is_sent_and_each_is_numbered() {
    for (connections, pipeline, keep_alive) in [(1, 1, true), (2, 3, true), (7, 1, false)] {
        let plan = LoadPlan { connections, pipeline, keep_alive, ..plan() };
        let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(20));
        let mut server = MockServer::new();
        server.step(&mut worker, ms(1));
        assert_eq!(server.sent.len(), 0, "connections first");
        assert_eq!(server.opened, connections);
        server.step(&mut worker, ms(20));
        assert!(worker.is_done(ms(20)));
        assert_eq!(numbers(&server.sent), [0, 1, 2, 3, 4, 5, 6]);
        let (_, stats, last, unsent) = worker.finish(ms(21));
        assert_eq!((stats.ended(), stats.failed(), last, unsent), (7, 0, ms(20), 0));
        assert_eq!(stats.bytes_in, 7 * OK.len() as u64);
    }
}

#[test]
fn thread_shares_add_up_to_the_request_count() {
    let plan = LoadPlan { threads: 2, connections: 3, ..plan() };
    let mut server = MockServer::new();
    for index in 0..2 {
        let mut worker = Worker::for_thread(Cow::Borrowed(&plan), index, ms(0));
        server.step(&mut worker, ms(0));
        assert!(worker.is_done(ms(0)));
    }
    assert_eq!(numbers(&server.sent), [0, 1, 2, 3, 4, 5, 6]);
}

/// As many for each connection, so that all threads are done at about the same time.
#[test]
fn threads_with_more_connections_send_more() {
    let plan = LoadPlan { threads: 32, connections: 50, requests: Some(1_000), ..plan() };
    for index in 0..32 {
        let worker = Worker::for_thread(Cow::Borrowed(&plan), index, ms(0));
        assert_eq!(worker.schedule.left, Some(20 * worker.sessions.len() as u64));
    }
}

#[test]
fn a_request_that_is_lost_after_the_end_does_not_make_the_run_longer() {
    let plan = LoadPlan { connections: 1, requests: None, duration: Some(Duration::from_millis(100)), ..plan() };
    let (mut worker, mut server) = unanswered(&plan);
    worker.received(0, ms(90), OK);
    server.step(&mut worker, ms(90));
    server.step(&mut worker, ms(1_100));
    assert!(worker.is_done(ms(1_100)));
    let (_, stats, last, _) = worker.finish(ms(1_100));
    assert_eq!((stats.failures.len(), last), (1, ms(90)));
}

#[test]
fn a_new_connection_for_each_request_is_part_of_its_latency() {
    let mut plan = LoadPlan { connections: 1, keep_alive: false, requests: Some(1), ..plan() };
    for (rate, latency) in [(None, 30), (Some(1.0), 5)] {
        plan.rate = rate;
        let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(20));
        worker.tick(ms(1));
        assert_eq!(worker.todo.pop_front(), Some(SocketAction::Open(0, 0)));
        worker.tick(ms(20));
        worker.opened(0, ms(45));
        worker.received(0, ms(50), OK);
        let (_, stats, _, _) = worker.finish(ms(50));
        let found = stats.service().max() / 1_000_000;
        assert_eq!(found, latency, "at a rate the schedule shows it");
    }
}

#[test]
fn the_time_of_a_request_is_divided_among_its_phases() {
    let plan = LoadPlan { connections: 1, requests: Some(1), ..plan() };
    let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(0));
    worker.tick(ms(0));
    worker.opened(0, ms(3));
    let bytes = worker.output(0).len();
    worker.wrote(0, bytes);
    worker.written(0, ms(4));
    worker.received(0, ms(9), &OK[..10]);
    worker.received(0, ms(11), &OK[10..]);
    let (_, stats, _, _) = worker.finish(ms(11));
    let took = Phase::ALL.map(|phase| stats.phases.span(phase).expect("answered").most);
    assert_eq!(took.map(|of| of.as_millis()), [3, 1, 5, 2]);
}

#[test]
fn the_put_that_follows_a_get_outlives_the_connection() {
    let mut plan = plan();
    plan.work = Workload::Mix {
        ops: vec![(crate::load::plan::WorkloadOp::ReadModifyWrite, 1)],
        space: plan.work.space().clone(),
    };
    plan.connections = 1;
    plan.keep_alive = false;
    plan.requests = Some(4);
    let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(0));
    let mut server = MockServer::new();
    server.step(&mut worker, ms(0));
    let methods = server.sent.iter().map(|head| &head[..4]);
    assert_eq!(methods.collect::<Vec<_>>(), ["GET ", "POST", "GET ", "POST"]);
}

#[test]
fn server_stall_counts_for_all_due_requests() {
    let plan = LoadPlan {
        rate: Some(100.0),
        requests: None,
        duration: Some(Duration::from_millis(500)),
        connections: 1,
        ..plan()
    };
    let (mut worker, mut server) = unanswered(&plan);
    server.step(&mut worker, ms(300));
    assert_eq!(server.sent.len(), 1, "the only connection waits");
    server.silent = false;
    worker.received(0, ms(300), OK);
    server.step(&mut worker, ms(300));
    assert_eq!(server.sent.len(), 31, "0 to 300 ms were due");
    assert_eq!(worker.due(ms(300)), ms(310));
    let (_, stats, _, unsent) = worker.finish(ms(400));
    let of = stats.op(Op::Request).unwrap();
    let response = of.response.as_ref().unwrap();
    // All but the first were sent and answered at 300 ms: no service time, 0 to 290 ms too late.
    assert!(of.service.value_at_quantile(0.9) < 2_000);
    assert!((145_000_000..155_000_000).contains(&response.value_at_quantile(0.5)));
    assert_eq!(unsent, 9, "due from 310 ms to 390 ms, and nobody sent them");
    assert!(stats.waited.unwrap().max() >= 290_000_000);
    assert!(stats.held_up.is_none_or(|lag| lag.max() < 1_000));
}

/// A thread that was stopped finds a second's requests due at once. Those that then wait for a connection are late
/// because of that too, whether or not a connection was free when it stopped.
#[test]
fn client_stall_is_not_attributed_to_the_server() {
    for is_busy in [false, true] {
        let plan = LoadPlan {
            rate: Some(500.0),
            requests: None,
            duration: Some(Duration::from_secs(3)),
            connections: 1,
            ..plan()
        };
        let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(0));
        let mut server = MockServer::new();
        for at in (0..100).step_by(2) {
            server.step(&mut worker, ms(at));
        }
        server.silent = is_busy;
        server.step(&mut worker, ms(100));
        server.silent = false;
        worker.woken(ms(900) - worker.due(ms(100)));
        if is_busy {
            worker.received(0, ms(900), OK);
        }
        server.step(&mut worker, ms(900));
        assert_eq!(server.sent.len(), 451);
        // From here on it is the server that is slow.
        server.silent = true;
        server.step(&mut worker, ms(902));
        worker.received(0, ms(910), OK);
        worker.received(0, ms(911), OK);
        let (_, stats, _, _) = worker.finish(ms(911));
        let held_up = stats.held_up.unwrap();
        let waited = stats.waited.unwrap();
        assert!(held_up.max() > 790_000_000);
        assert!((5_900_000..6_100_000).contains(&waited.max()), "{is_busy}");
    }
}

#[test]
fn unanswered_requests_fail_and_the_connection_reopens() {
    let plan = LoadPlan { connections: 1, pipeline: 3, ..plan() };
    let (mut worker, mut server) = unanswered(&plan);
    server.step(&mut worker, ms(900));
    assert_eq!((server.sent.len(), server.opened), (3, 1));
    server.step(&mut worker, ms(1000));
    assert_eq!((server.sent.len(), server.opened), (6, 2));
    worker.ended(0, ms(1001));
    server.silent = false;
    server.step(&mut worker, ms(1001));
    assert!(worker.is_done(ms(1001)));
    let (second, stats, _, _) = worker.finish(ms(1002));
    assert_eq!(second, 1);
    let failures = [(Failure::Closed, 3), (Failure::TimedOut, 3)];
    assert_eq!(stats.failures, failures.into());
    assert_eq!((stats.ended(), stats.failed()), (7, 6));
}

#[test]
fn a_closing_connection_gets_no_further_request() {
    let plan = LoadPlan { connections: 1, pipeline: 2, ..plan() };
    let (mut worker, mut server) = unanswered(&plan);
    let last = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nhi";
    worker.received(0, ms(1), last);
    assert!(worker.is_open(0));
    server.step(&mut worker, ms(1));
    assert_eq!((server.sent.len(), server.opened), (2, 1));
    worker.received(0, ms(2), OK);
    assert!(!worker.is_open(0));
    server.step(&mut worker, ms(2));
    assert_eq!((server.sent.len(), server.opened), (4, 2), "opened once");
    // A server that closes a connection before any request is reconnected only after a pause.
    let plan = LoadPlan { rate: Some(1.0), ..plan };
    let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(1000));
    let mut server = MockServer::new();
    server.step(&mut worker, ms(0));
    worker.ended(0, ms(1));
    server.step(&mut worker, ms(1));
    assert_eq!(server.opened, 1);
    server.step(&mut worker, ms(200));
    assert_eq!(server.opened, 2);
}

#[test]
fn a_refused_connection_costs_a_request_and_a_pause() {
    let mut plan = plan();
    plan.connections = 1;
    let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(0));
    let mut server = MockServer::new();
    server.refuse = true;
    for at in 0..20 {
        server.step(&mut worker, ms(at * 100));
    }
    assert!(worker.is_done(ms(2000)));
    let failures: u64 = worker.complete().map(|(_, stats)| stats.failures[&Failure::Connect]).sum();
    assert_eq!(failures, 7);
}

#[test]
fn warmup_is_not_counted_and_a_stop_ends_the_run() {
    let plan = LoadPlan {
        warmup: Duration::from_millis(100),
        requests: None,
        duration: Some(Duration::from_secs(100)),
        rate: Some(1000.0),
        ..plan()
    };
    let mut worker = Worker::for_thread(Cow::Borrowed(&plan), 0, ms(0));
    let mut server = MockServer::new();
    for at in 0..150 {
        server.step(&mut worker, ms(at));
    }
    assert_eq!(server.sent.len(), 150);
    server.silent = true;
    server.step(&mut worker, ms(150));
    worker.stop(ms(150));
    assert!(!worker.is_done(ms(1150)) && worker.is_done(ms(1151)));
    // Warm-up requests have numbers of their own, and are in no sum.
    assert_eq!(numbers(&server.sent[99..103]), [99, 0, 1, 2]);
    let (_, stats, _, _) = worker.finish(ms(1151));
    assert_eq!(stats.ended(), 50);
    assert_eq!(stats.bytes_in, 50 * OK.len() as u64);
}

fn plan_with_method(method: &str) -> LoadPlan {
    let mut plan = LoadPlan { connections: 1, ..plan() };
    if let Workload::Custom { method: own, .. } = &mut plan.work {
        *own = method.to_owned();
    }
    plan
}

/// Servers close idle connections without notice, and some after every response.
#[test]
fn only_a_read_is_sent_again_after_a_close() {
    for (method, repeats) in [("GET", true), ("PUT", false), ("DELETE", false), ("POST", false)] {
        let plan = LoadPlan { requests: Some(3), ..plan_with_method(method) };
        let (mut worker, mut server) = unanswered(&plan);
        worker.received(0, ms(1), OK);
        server.step(&mut worker, ms(1));
        assert_eq!(numbers(&server.sent), [0, 1]);
        worker.ended(0, ms(2));
        // Late events of the old socket.
        worker.broken(0, ms(2), Failure::Closed);
        worker.received(0, ms(2), OK);
        server.step(&mut worker, ms(2));
        let next = if repeats { 1 } else { 2 };
        assert_eq!(numbers(&server.sent), [0, 1, next], "{method}");
        // There is no second retry, because this connection has had no response.
        worker.ended(0, ms(3));
        server.silent = false;
        server.step(&mut worker, ms(3));
        assert!(worker.is_done(ms(3)));
        let (_, stats, _, _) = worker.finish(ms(4));
        let failed = if repeats { 1 } else { 2 };
        assert_eq!((stats.ended(), stats.failed()), (3, failed), "{method}");
    }
}

#[test]
fn writes_that_a_closed_connection_has_not_taken_go_to_the_next() {
    for pipeline in [1, 3] {
        let plan = LoadPlan { pipeline, ..plan_with_method("PUT") };
        let (mut worker, mut server) = unanswered(&plan);
        // The responses make the worker queue further requests, but it sees the close before it writes them.
        worker.received(0, ms(1), &OK.repeat(pipeline));
        worker.ended(0, ms(1));
        server.silent = false;
        server.step(&mut worker, ms(1));
        assert_eq!(numbers(&server.sent), [0, 1, 2, 3, 4, 5, 6]);
        let (_, stats, _, _) = worker.finish(ms(2));
        assert_eq!((stats.ended(), stats.failed()), (7, 0));
    }
}

#[test]
fn no_request_is_resent_once_its_response_has_begun() {
    let plan = LoadPlan { connections: 1, ..plan() };
    let (mut worker, mut server) = unanswered(&plan);
    worker.received(0, ms(1), OK);
    server.step(&mut worker, ms(1));
    worker.received(0, ms(1), &OK[..10]);
    worker.ended(0, ms(2));
    server.step(&mut worker, ms(2));
    assert_eq!(numbers(&server.sent), [0, 1, 2]);
}
