//! Tests of a single node in a simulated world, and their fixtures. The node has several cores and a disk. Its clients
//! send raw bytes over a slow network that fragments them.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use crate::base::limits::{
    HEAD_TIMEOUT, IDLE_TIMEOUT, OUTPUT_BYTES_HIGH, READ_BYTES_GUESS, SHUTDOWN_GRACE, WRITE_TIMEOUT,
};
use crate::http::client::{ParsedResponse, ResponseParser};
use crate::http::request::Method;
use crate::node::api::auth::access_policy::AccessPolicy;
use crate::node::{Config, NodeError, Started, run};
use crate::rt::Rt;
use crate::rt::mesh::mesh;
use crate::rt::net::{Net, Token};
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::format::compress::Compression;
use crate::store::format::initial_current;
use crate::store::options::Options;

mod backpressure;
mod backup;
mod connection_close;
mod corruption;
mod multi_key;

const SERVER: u16 = 1;
pub(super) const CLIENT: u16 = 2;
pub(super) const PORT: u16 = 8081;
/// The shortest pause of a client that polls the network.
const POLL_PAUSE_MIN: Duration = Duration::from_micros(50);
/// The longest pause of a client that polls the network.
const POLL_PAUSE_MAX: Duration = Duration::from_millis(20);

/// The results of the cores of a node that have exited.
pub(in crate::node) type CoreResults = Rc<RefCell<Vec<Result<(), NodeError>>>>;
/// The lines that a node has written to its log.
pub(in crate::node) type Log = Rc<RefCell<Vec<String>>>;

/// A running node under test, and a simulated host for its clients.
struct TestNode {
    world: World,
    client: Rt,
    exited_cores: CoreResults,
    log: Log,
    cores: Cell<usize>,
}

pub(in crate::node) fn config(shards: u16) -> Config {
    Config {
        store: Options {
            dir: PathBuf::from("/data"),
            shard: 0,
            node_uuid: 7,
            memtable_bytes: 1 << 20,
            l0_files_max: 4,
            keys_per_block_max: 128,
            bloom_l0: 10,
            bloom_l1: 10,
            wal_records_per_group_max: 512,
            wal_segment_bytes: 1 << 20,
            gc_grace: Duration::from_secs(3600),
        },
        shards,
        cache_bytes: 1 << 20,
        table_bytes: 1 << 30,
        compression: Compression::Off,
        listen: vec![SocketAddr::new(World::ip(SERVER), PORT)],
        credentials: None,
        door: AccessPolicy::default(),
        cluster: None,
    }
}

/// Starts a node on these cores. The returned flag is set when the node announces that it has started.
pub(super) fn start(
    cores: Vec<Rt>,
    config: impl Fn() -> Config,
    log: &Log,
    core_results: &CoreResults,
) -> Rc<Cell<bool>> {
    let announced = Rc::new(Cell::new(false));
    core_results.borrow_mut().clear();
    let ports = mesh(cores.len());
    for (rt, port) in cores.into_iter().zip(ports) {
        let (log, core_results) = (Rc::clone(log), Rc::clone(core_results));
        let flag = Rc::clone(&announced);
        let announce = move |_: &Started| assert!(!flag.replace(true), "announced once");
        let log = Rc::new(move |text: &str| log.borrow_mut().push(text.to_owned()));
        let node = run(rt.clone(), port, config(), Box::new(announce), log);
        rt.spawn(async move {
            let result = node.await;
            core_results.borrow_mut().push(result);
        });
    }
    announced
}

pub(super) fn until_announced(world: &World, announced: &Cell<bool>) {
    for _ in 0..10_000 {
        world.run_for(Duration::from_millis(1));
        if announced.get() {
            return;
        }
    }
    panic!("SEED={}: a node did not start", world.seed());
}

impl TestNode {
    /// Boots the node, and waits until it announces that it has started.
    fn new(seed: u64, cores: usize, shards: u16) -> TestNode {
        let world = World::new(seed);
        let client = world.boot(CLIENT, 1).remove(0);
        let node = TestNode {
            world,
            client,
            exited_cores: Rc::default(),
            log: Rc::default(),
            cores: Cell::new(cores),
        };
        let disk = node.world.disk(SERVER);
        for (path, bytes) in (0..shards).map(initial_current) {
            disk.write(&config(shards).store.dir.join(path), &bytes);
        }
        node.boot(shards);
        node
    }

    fn boot(&self, shards: u16) {
        let cores = self.world.boot(SERVER, self.cores.get());
        let announced = start(cores, || config(shards), &self.log, &self.exited_cores);
        until_announced(&self.world, &announced);
    }

    fn server(&self) -> SocketAddr {
        SocketAddr::new(World::ip(SERVER), PORT)
    }

    /// Runs `body` to completion on a new connection to the node.
    fn client<T>(&self, body: impl AsyncFnOnce(&mut Client) -> T) -> T {
        let (rt, server) = (self.client.clone(), self.server());
        let seed = self.world.seed();
        self.world.run(&self.client, async move {
            let mut client = Client::connect(&rt, server, seed);
            body(&mut client).await
        })
    }

    /// Requests a graceful shutdown, and waits for `timeout`. Returns true if every core has returned `Ok` and nothing
    /// was logged.
    fn stop(&self, timeout: Duration) -> bool {
        self.world.stop(SERVER);
        self.world.run_for(timeout);
        let core_results = self.exited_cores.borrow();
        let is_log_empty = self.log.borrow().is_empty();
        is_log_empty
            && core_results.len() == self.cores.get()
            && core_results.iter().all(Result::is_ok)
    }
}

/// A client connection that sends raw bytes.
pub(in crate::node) struct Client {
    pub(super) rt: Rt,
    net: Net,
    token: Token,
    seed: u64,
    /// The bytes that have been received but not yet consumed.
    input: Vec<u8>,
    /// Set once the server has closed the connection: `Some(true)` for a reset, `Some(false)` for an orderly close.
    closed: Option<bool>,
    /// The `X-Kv-Next` header of the last response.
    next: Option<String>,
}

impl Client {
    pub(super) fn connect(rt: &Rt, server: SocketAddr, seed: u64) -> Client {
        let mut net = rt.net(&[]).expect("a client");
        let token = net.connect(server).expect("a socket");
        Client {
            rt: rt.clone(),
            net,
            token,
            seed,
            input: Vec::new(),
            closed: None,
            next: None,
        }
    }

    /// Writes all of `bytes`, in as many calls as that takes.
    pub(super) async fn send(&mut self, bytes: &[u8]) {
        let (mut sent, mut pause) = (0, POLL_PAUSE_MIN);
        while sent < bytes.len() {
            match self.net.write(self.token, &bytes[sent..]) {
                Ok(taken) => sent += taken,
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    // Read meanwhile, or both sides would deadlock with full buffers.
                    self.receive();
                    self.wait(&mut pause).await;
                }
                Err(_) => return,
            }
        }
    }

    /// Sleeps, and doubles the pause. Single responses are thus seen soon, while bulk data moves in large pieces.
    async fn wait(&mut self, pause: &mut Duration) {
        self.rt.sleep(*pause).await;
        *pause = (*pause * 2).min(POLL_PAUSE_MAX);
    }

    /// Reads from the socket into `input`. Returns false if nothing has arrived.
    fn receive(&mut self) -> bool {
        let mut buf = [0; 64 << 10];
        match self.net.read(self.token, &mut buf) {
            Ok(0) => self.closed = Some(false),
            Ok(read) => {
                self.input.extend_from_slice(&buf[..read]);
                return true;
            }
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(_) => self.closed = Some(true),
        }
        false
    }

    /// Receives at least `bytes` more bytes of a response, and leaves the rest in the socket.
    pub(super) async fn receive_more(&mut self, bytes: usize) {
        let (target_len, mut pause) = (self.input.len() + bytes, POLL_PAUSE_MIN);
        while self.input.len() < target_len && self.closed.is_none() {
            if !self.receive() {
                self.wait(&mut pause).await;
            }
        }
    }

    /// Receives for this duration, and returns all unconsumed bytes.
    pub(super) async fn receive_for(&mut self, span: Duration) -> Vec<u8> {
        let (until, mut pause) = (self.rt.now() + span, POLL_PAUSE_MIN);
        while self.rt.now() < until {
            match self.receive() {
                true => pause = POLL_PAUSE_MIN,
                false => self.wait(&mut pause).await,
            }
        }
        std::mem::take(&mut self.input)
    }

    /// Waits until the server closes the connection. Returns true if it was reset.
    pub(super) async fn until_closed(&mut self) -> bool {
        let mut pause = POLL_PAUSE_MIN;
        loop {
            if !self.receive() {
                if let Some(reset) = self.closed {
                    return reset;
                }
                self.wait(&mut pause).await;
            }
        }
    }

    /// Returns the next response as `status body`, with ` close` after the status if it ends the connection. Returns
    /// `closed` or `reset` if the connection ends before the response is complete.
    pub(super) async fn read_response(&mut self, method: Method) -> String {
        let mut parser = ResponseParser::new(64 << 20);
        let mut pause = POLL_PAUSE_MIN;
        loop {
            match parser.next(&self.input, method) {
                ParsedResponse::NeedMore { consumed } => {
                    self.input.drain(..consumed);
                }
                ParsedResponse::Interim { consumed } => {
                    self.input.drain(..consumed);
                    return "100".to_owned();
                }
                ParsedResponse::Answer {
                    answer: response,
                    consumed,
                } => {
                    let body = String::from_utf8_lossy(response.body);
                    let close = if response.keep_alive { "" } else { " close" };
                    let text = format!("{}{close} {body}", response.status);
                    let next = response.field("X-Kv-Next");
                    self.next = next.map(|next| String::from_utf8_lossy(next).into_owned());
                    self.input.drain(..consumed);
                    return text;
                }
                ParsedResponse::Bad { text } => panic!("SEED={}: {text}", self.seed),
            }
            if !self.receive() {
                match self.closed {
                    Some(true) => return "reset".to_owned(),
                    Some(false) => return "closed".to_owned(),
                    None => self.wait(&mut pause).await,
                }
            }
        }
    }

    /// Sends a request, and returns its response in the format of [`Client::read_response`].
    pub(super) async fn request(&mut self, request: &str) -> String {
        self.send(request.as_bytes()).await;
        let method = if request.starts_with("HEAD") {
            Method::Head
        } else {
            Method::Get
        };
        self.read_response(method).await
    }
}

pub(super) fn get(target: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: node\r\n\r\n")
}

pub(super) fn post(target: &str, body: &str) -> String {
    let length = body.len();
    format!("POST {target} HTTP/1.1\r\nHost: node\r\nContent-Length: {length}\r\n\r\n{body}")
}

pub(super) fn put(key: &str, value: &str) -> String {
    post(
        "/put",
        &format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"),
    )
}

#[test]
fn the_readme_examples_work() {
    for seed in 0..30 {
        let node = TestNode::new(seed, 1 + seed as usize % 3, 1 + seed as u16 % 5);
        node.client(async |client: &mut Client| {
            let batch = "{\"items\":[{\"key\":\"product:101\",\"value\":\"Laptop\"},\
                {\"key\":\"product:103\",\"value\":\"Keyboard\"},{\"key\":\"product:102\",\"value\":\"x\"},\
                {\"key\":\"product:102\",\"value\":\"Mouse\"}]}";
            for (request, want) in [
                (put("user:1001", "Alice Smith"), "200 OK"),
                (get("/get?key=user:1001"), "200 Alice Smith"),
                (get("/get?key=nobody"), "404 Not Found\n"),
                (post("/batch", batch), "200 Batch Processed"),
                (
                    get("/scan?start=product:101&end=product:199"),
                    "200 {\"product:101\":\"Laptop\",\"product:102\":\"Mouse\",\"product:103\":\"Keyboard\"}\n",
                ),
                (get("/scan?start=b&end=a"), "200 {}\n"),
                (get("/scan?start=product:102&limit=1"), "200 {\"product:102\":\"Mouse\"}\n"),
                (post("/delete?key=user:1001", ""), "200 Deleted"),
                (get("/get?key=user:1001"), "404 Not Found\n"),
                (post("/batch", "{\"items\":[]}"), "200 Batch Processed"),
                (
                    get("/health"),
                    concat!(
                        "200 {\"status\":\"ok\",\"version\":\"",
                        env!("CARGO_PKG_VERSION"),
                        "\"}\n"
                    ),
                ),
                ("HEAD /get?key=product:101 HTTP/1.1\r\nHost: h\r\n\r\n".to_owned(), "200 "),
                (put("", "x"), "400 key must be a non-empty string\n"),
            ] {
                assert_eq!(client.request(&request).await, want, "SEED={seed}: {request}");
            }
            let metrics = client.request(&get("/metrics")).await;
            let want = "200 {\"writes\":1,\"reads\":4,\"batches\":2,\"scans\":3,\"deletes\":1,\"errors\":0,";
            assert!(metrics.starts_with(want), "SEED={seed}: {metrics}");
        });
        assert!(node.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}

/// A standalone node may have been restored from a backup. It must not return an older version than the one that
/// `X-KV-After` requires.
#[test]
fn a_read_that_requires_a_newer_version_fails() {
    let node = TestNode::new(1, 2, 3);
    let after = |key: &str, version: &str| {
        format!("GET /get?key={key} HTTP/1.1\r\nHost: node\r\nX-KV-After: {version}\r\n\r\n")
    };
    node.client(async |client: &mut Client| {
        for key in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(client.request(&put(key, "1")).await, "200 OK");
            let past = after(key, "0000000000010000.00000000");
            assert_eq!(client.request(&past).await, "200 1", "{key}");
            let future = after(key, "7fffffffffff0000.00000000");
            assert!(client.request(&future).await.starts_with("504 "), "{key}");
            let future = after("none", "7fffffffffff0000.00000000");
            assert_eq!(client.request(&future).await, "404 Not Found\n");
        }
    });
    assert!(node.stop(Duration::from_secs(3)));
}

/// Random requests are pipelined, and fragmented at arbitrary points. Their responses must arrive in order, and every
/// read must see the writes that precede it.
#[test]
fn pipelined_requests_are_answered_in_order_and_reads_see_earlier_writes() {
    for seed in 0..60 {
        let node = TestNode::new(seed, 2, 3);
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut model = std::collections::BTreeMap::new();
        let (mut requests, mut wants) = (Vec::new(), Vec::new());
        for n in 0..300 {
            let key = format!("k{}", rng.u8(..12));
            match rng.u8(..10) {
                0..4 => {
                    requests.push(put(&key, &n.to_string()));
                    wants.push("200 OK".to_owned());
                    model.insert(key, n.to_string());
                }
                4 => {
                    requests.push(post(&format!("/delete?key={key}"), ""));
                    wants.push("200 Deleted".to_owned());
                    model.remove(&key);
                }
                5 => {
                    requests.push(get("/scan?start=k&end=l"));
                    let rows: Vec<_> = model.iter().map(|(k, v)| format!("{k:?}:{v:?}")).collect();
                    wants.push(format!("200 {{{}}}\n", rows.join(",")));
                }
                _ => {
                    requests.push(get(&format!("/get?key={key}")));
                    let value = model.get(&key);
                    wants.push(
                        value.map_or("404 Not Found\n".into(), |value| format!("200 {value}")),
                    );
                }
            }
        }
        node.client(async |client: &mut Client| {
            client.send(requests.concat().as_bytes()).await;
            for (n, want) in wants.iter().enumerate() {
                let response = client.read_response(Method::Get).await;
                assert_eq!(&response, want, "SEED={seed} request {n}: {}", requests[n]);
            }
        });
        assert!(node.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}

#[test]
fn requests_split_at_any_byte_get_the_same_responses() {
    let node = TestNode::new(5, 2, 2);
    let bytes = [put("a", "1"), get("/get?key=a"), get("/nowhere")].concat();
    for cut in 1..bytes.len() {
        node.client(async |client: &mut Client| {
            let (head, tail) = bytes.as_bytes().split_at(cut);
            client.send(head).await;
            client.rt.sleep(Duration::from_millis(40)).await;
            client.send(tail).await;
            assert_eq!(
                client.read_response(Method::Get).await,
                "200 OK",
                "cut at {cut}"
            );
            assert_eq!(
                client.read_response(Method::Get).await,
                "200 1",
                "cut at {cut}"
            );
            let last = client.read_response(Method::Get).await;
            assert!(
                last.starts_with("404 no such endpoint"),
                "cut at {cut}: {last}"
            );
        });
    }
}

#[test]
fn bad_framing_gets_one_error_and_later_requests_are_ignored() {
    for seed in 0..20 {
        let node = TestNode::new(seed, 2, 2);
        node.client(async |client: &mut Client| {
            let bytes = [
                put("a", "1"),
                "GET /get?key=a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n".into(),
                put("a", "2"),
            ]
            .concat();
            client.send(bytes.as_bytes()).await;
            assert_eq!(client.read_response(Method::Get).await, "200 OK", "SEED={seed}");
            let bad = client.read_response(Method::Get).await;
            assert!(bad.starts_with("400 close "), "SEED={seed}: {bad}");
            assert!(!client.until_closed().await, "SEED={seed}: a reset may discard the response");
            assert_eq!(client.input, b"", "SEED={seed}");
        });
        let after =
            node.client(async |client: &mut Client| client.request(&get("/get?key=a")).await);
        assert_eq!(after, "200 1", "SEED={seed}");
    }
}

#[test]
fn data_survives_a_restart_with_another_number_of_cores() {
    for seed in 0..5 {
        let node = TestNode::new(seed, 2, 3);
        for (round, cores) in [1, 4, 2].into_iter().enumerate() {
            node.client(async |client: &mut Client| {
                for n in 0..20 {
                    let put = put(&format!("k{n:02}"), &format!("{round}"));
                    assert_eq!(client.request(&put).await, "200 OK", "SEED={seed}");
                }
            });
            assert!(
                node.stop(Duration::from_secs(3)),
                "SEED={seed} round {round}"
            );
            node.cores.set(cores);
            node.boot(3);
            let rows: Vec<String> = (0..20)
                .map(|n| format!("\"k{n:02}\":\"{round}\""))
                .collect();
            let want = format!("200 {{{}}}\n", rows.join(","));
            let scan = node.client(async |client: &mut Client| client.request(&get("/scan")).await);
            assert_eq!(scan, want, "SEED={seed} round {round}");
        }
    }
}

/// A WAL write fails. The client gets the outcome `unknown`, the failure is logged, and the node exits.
#[test]
fn a_wal_failure_stops_the_node_and_reports_an_unknown_outcome() {
    for seed in 0..40 {
        let node = TestNode::new(seed, 2, 2);
        let response = node.client(async |client: &mut Client| {
            assert_eq!(
                client.request(&put("a", "1")).await,
                "200 OK",
                "SEED={seed}"
            );
            // After this pause the WAL is sealed and its next segment is ready, so the next write is the first to hit
            // the fault.
            client.rt.sleep(Duration::from_secs(1)).await;
            let disk = node.world.disk(SERVER);
            disk.fail_from(disk.ops(), Fault::Io);
            client.request(&put("a", "2")).await
        });
        let outcomes = ["503 outcome: unknown;", "503 close outcome: unknown;"];
        let is_unknown = outcomes.iter().any(|text| response.starts_with(text));
        assert!(is_unknown, "SEED={seed}: {response}");
        node.world.run_for(Duration::from_secs(5));
        let core_results = node.exited_cores.borrow();
        assert_eq!(core_results.len(), 2, "SEED={seed}");
        let faults = core_results
            .iter()
            .filter(|result| matches!(result, Err(NodeError::Log(_))));
        assert_eq!(faults.count(), 1, "SEED={seed}: {core_results:?}");
        let log = node.log.borrow();
        assert!(
            log.iter().any(|line| line.contains("WAL write")),
            "SEED={seed}: the failure is logged, {log:?}"
        );
    }
}
