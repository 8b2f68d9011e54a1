//! Tests of a single node in a simulated world, and their fixtures. The node has several cores and a disk. Its clients
//! send raw bytes over a slow network that fragments them.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::client::hosts::Door;
use super::{Config, NodeError, Started, run};
use crate::base::limits::{
    HEAD_TIMEOUT, IDLE_TIMEOUT, OUTPUT_BYTES_HIGH, READ_BYTES_GUESS, SHUTDOWN_GRACE, WRITE_TIMEOUT,
};
use crate::http::client::{Answers, Got};
use crate::http::request::Method;
use crate::rt::Rt;
use crate::rt::mesh::mesh;
use crate::rt::net::{Net, Token};
use crate::rt::sim::World;
use crate::rt::sim::disk::Fault;
use crate::store::format::compress::Compression;
use crate::store::format::newborn;
use crate::store::options::Options;

mod backup_tests;
mod closing_tests;
mod damage_tests;
mod many_tests;
mod pressure_tests;

const SERVER: u16 = 1;
pub(super) const CLIENT: u16 = 2;
pub(super) const PORT: u16 = 8081;
/// The shortest pause of a client that polls the network.
const SHORT: Duration = Duration::from_micros(50);
/// The longest pause of a client that polls the network.
const LONG: Duration = Duration::from_millis(20);

/// The results of the cores of a node that have exited.
pub(super) type Ended = Rc<RefCell<Vec<Result<(), NodeError>>>>;
/// The lines that a node has written to its log.
pub(super) type Log = Rc<RefCell<Vec<String>>>;

/// A running node under test, and a simulated host for its clients.
struct Town {
    world: World,
    client: Rt,
    ended: Ended,
    log: Log,
    cores: Cell<usize>,
}

pub(super) fn config(shards: u16) -> Config {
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
        door: Door::default(),
        cluster: None,
    }
}

/// Starts a node on these cores. The returned flag is set when the node announces that it has started.
pub(super) fn start(
    cores: Vec<Rt>,
    config: impl Fn() -> Config,
    log: &Log,
    ended: &Ended,
) -> Rc<Cell<bool>> {
    let announced = Rc::new(Cell::new(false));
    ended.borrow_mut().clear();
    let ports = mesh(cores.len());
    for (rt, port) in cores.into_iter().zip(ports) {
        let (log, ended) = (Rc::clone(log), Rc::clone(ended));
        let flag = Rc::clone(&announced);
        let announce = move |_: &Started| assert!(!flag.replace(true), "announced once");
        let log = Rc::new(move |text: &str| log.borrow_mut().push(text.to_owned()));
        let node = run(rt.clone(), port, config(), Box::new(announce), log);
        rt.spawn(async move {
            let end = node.await;
            ended.borrow_mut().push(end);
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

impl Town {
    /// Boots the node, and waits until it announces that it has started.
    fn new(seed: u64, cores: usize, shards: u16) -> Town {
        let world = World::new(seed);
        let client = world.boot(CLIENT, 1).remove(0);
        let town = Town {
            world,
            client,
            ended: Rc::default(),
            log: Rc::default(),
            cores: Cell::new(cores),
        };
        let disk = town.world.disk(SERVER);
        for (path, bytes) in (0..shards).map(newborn) {
            disk.write(&config(shards).store.dir.join(path), &bytes);
        }
        town.boot(shards);
        town
    }

    fn boot(&self, shards: u16) {
        let cores = self.world.boot(SERVER, self.cores.get());
        let announced = start(cores, || config(shards), &self.log, &self.ended);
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

    /// Requests a graceful shutdown, and waits for `patience`. Returns true if every core has returned `Ok` and nothing
    /// was logged.
    fn stop(&self, patience: Duration) -> bool {
        self.world.stop(SERVER);
        self.world.run_for(patience);
        let ended = self.ended.borrow();
        let quiet = self.log.borrow().is_empty();
        quiet && ended.len() == self.cores.get() && ended.iter().all(Result::is_ok)
    }
}

/// A client connection that sends raw bytes.
pub(super) struct Client {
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
        let (mut sent, mut pause) = (0, SHORT);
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
        *pause = (*pause * 2).min(LONG);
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
    pub(super) async fn take_more(&mut self, bytes: usize) {
        let (wanted, mut pause) = (self.input.len() + bytes, SHORT);
        while self.input.len() < wanted && self.closed.is_none() {
            if !self.receive() {
                self.wait(&mut pause).await;
            }
        }
    }

    /// Receives for this duration, and returns all unconsumed bytes.
    pub(super) async fn take_for(&mut self, span: Duration) -> Vec<u8> {
        let (until, mut pause) = (self.rt.now() + span, SHORT);
        while self.rt.now() < until {
            match self.receive() {
                true => pause = SHORT,
                false => self.wait(&mut pause).await,
            }
        }
        std::mem::take(&mut self.input)
    }

    /// Waits until the server closes the connection. Returns true if it was reset.
    pub(super) async fn until_closed(&mut self) -> bool {
        let mut pause = SHORT;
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
    pub(super) async fn answer(&mut self, method: Method) -> String {
        let mut answers = Answers::new(64 << 20);
        let mut pause = SHORT;
        loop {
            match answers.next(&self.input, method) {
                Got::NeedMore { consumed } => {
                    self.input.drain(..consumed);
                }
                Got::Interim { consumed } => {
                    self.input.drain(..consumed);
                    return "100".to_owned();
                }
                Got::Answer { answer, consumed } => {
                    let body = String::from_utf8_lossy(answer.body);
                    let close = if answer.keep_alive { "" } else { " close" };
                    let text = format!("{}{close} {body}", answer.status);
                    let next = answer.field("X-Kv-Next");
                    self.next = next.map(|next| String::from_utf8_lossy(next).into_owned());
                    self.input.drain(..consumed);
                    return text;
                }
                Got::Bad { text } => panic!("SEED={}: {text}", self.seed),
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

    /// Sends a request, and returns its response in the format of [`Client::answer`].
    pub(super) async fn ask(&mut self, request: &str) -> String {
        self.send(request.as_bytes()).await;
        let method = if request.starts_with("HEAD") {
            Method::Head
        } else {
            Method::Get
        };
        self.answer(method).await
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
fn the_conversation_of_the_readme() {
    for seed in 0..30 {
        let town = Town::new(seed, 1 + seed as usize % 3, 1 + seed as u16 % 5);
        town.client(async |client: &mut Client| {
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
                assert_eq!(client.ask(&request).await, want, "SEED={seed}: {request}");
            }
            let metrics = client.ask(&get("/metrics")).await;
            let want = "200 {\"writes\":1,\"reads\":4,\"batches\":2,\"scans\":3,\"deletes\":1,\"errors\":0,";
            assert!(metrics.starts_with(want), "SEED={seed}: {metrics}");
        });
        assert!(town.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}

/// A standalone node may have been restored from a backup. It must not return an older version than the one that
/// `X-KV-After` requires.
#[test]
fn a_version_it_does_not_have_is_no_answer() {
    let town = Town::new(1, 2, 3);
    let after = |key: &str, version: &str| {
        format!("GET /get?key={key} HTTP/1.1\r\nHost: node\r\nX-KV-After: {version}\r\n\r\n")
    };
    town.client(async |client: &mut Client| {
        for key in ["a", "b", "c", "d", "e", "f"] {
            assert_eq!(client.ask(&put(key, "1")).await, "200 OK");
            let past = after(key, "0000000000010000.00000000");
            assert_eq!(client.ask(&past).await, "200 1", "{key}");
            let future = after(key, "7fffffffffff0000.00000000");
            assert!(client.ask(&future).await.starts_with("504 "), "{key}");
            let future = after("none", "7fffffffffff0000.00000000");
            assert_eq!(client.ask(&future).await, "404 Not Found\n");
        }
    });
    assert!(town.stop(Duration::from_secs(3)));
}

/// Random requests are pipelined, and fragmented at arbitrary points. Their responses must arrive in order, and every
/// read must see the writes that precede it.
#[test]
fn pipelined_requests_are_answered_in_order_and_reads_see_earlier_writes() {
    for seed in 0..60 {
        let town = Town::new(seed, 2, 3);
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
        town.client(async |client: &mut Client| {
            client.send(requests.concat().as_bytes()).await;
            for (n, want) in wants.iter().enumerate() {
                let answer = client.answer(Method::Get).await;
                assert_eq!(&answer, want, "SEED={seed} request {n}: {}", requests[n]);
            }
        });
        assert!(town.stop(Duration::from_secs(3)), "SEED={seed}");
    }
}

#[test]
fn every_cut_of_the_bytes_gives_the_same_answers() {
    let town = Town::new(5, 2, 2);
    let bytes = [put("a", "1"), get("/get?key=a"), get("/nowhere")].concat();
    for cut in 1..bytes.len() {
        town.client(async |client: &mut Client| {
            let (head, tail) = bytes.as_bytes().split_at(cut);
            client.send(head).await;
            client.rt.sleep(Duration::from_millis(40)).await;
            client.send(tail).await;
            assert_eq!(client.answer(Method::Get).await, "200 OK", "cut at {cut}");
            assert_eq!(client.answer(Method::Get).await, "200 1", "cut at {cut}");
            let last = client.answer(Method::Get).await;
            assert!(
                last.starts_with("404 no such endpoint"),
                "cut at {cut}: {last}"
            );
        });
    }
}

#[test]
fn bad_framing_is_answered_once_and_nothing_after_it_is_done() {
    for seed in 0..20 {
        let town = Town::new(seed, 2, 2);
        town.client(async |client: &mut Client| {
            let bytes = [
                put("a", "1"),
                "GET /get?key=a HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n".into(),
                put("a", "2"),
            ]
            .concat();
            client.send(bytes.as_bytes()).await;
            assert_eq!(client.answer(Method::Get).await, "200 OK", "SEED={seed}");
            let bad = client.answer(Method::Get).await;
            assert!(bad.starts_with("400 close "), "SEED={seed}: {bad}");
            assert!(!client.until_closed().await, "SEED={seed}: a reset may discard the response");
            assert_eq!(client.input, b"", "SEED={seed}");
        });
        let after = town.client(async |client: &mut Client| client.ask(&get("/get?key=a")).await);
        assert_eq!(after, "200 1", "SEED={seed}");
    }
}

#[test]
fn shards_survive_another_number_of_cores() {
    for seed in 0..5 {
        let town = Town::new(seed, 2, 3);
        for (round, cores) in [1, 4, 2].into_iter().enumerate() {
            town.client(async |client: &mut Client| {
                for n in 0..20 {
                    let put = put(&format!("k{n:02}"), &format!("{round}"));
                    assert_eq!(client.ask(&put).await, "200 OK", "SEED={seed}");
                }
            });
            assert!(
                town.stop(Duration::from_secs(3)),
                "SEED={seed} round {round}"
            );
            town.cores.set(cores);
            town.boot(3);
            let rows: Vec<String> = (0..20)
                .map(|n| format!("\"k{n:02}\":\"{round}\""))
                .collect();
            let want = format!("200 {{{}}}\n", rows.join(","));
            let scan = town.client(async |client: &mut Client| client.ask(&get("/scan")).await);
            assert_eq!(scan, want, "SEED={seed} round {round}");
        }
    }
}

/// A WAL write fails. The client gets the outcome `unknown`, the failure is logged, and the node exits.
#[test]
fn a_failed_log_ends_the_node_and_promises_nothing() {
    for seed in 0..40 {
        let town = Town::new(seed, 2, 2);
        let answer = town.client(async |client: &mut Client| {
            assert_eq!(client.ask(&put("a", "1")).await, "200 OK", "SEED={seed}");
            // After this pause the WAL is sealed and its next segment is ready, so the next write is the first to hit
            // the fault.
            client.rt.sleep(Duration::from_secs(1)).await;
            let disk = town.world.disk(SERVER);
            disk.fail_from(disk.ops(), Fault::Io);
            client.ask(&put("a", "2")).await
        });
        let outcomes = ["503 outcome: unknown;", "503 close outcome: unknown;"];
        let told = outcomes.iter().any(|text| answer.starts_with(text));
        assert!(told, "SEED={seed}: {answer}");
        town.world.run_for(Duration::from_secs(5));
        let ended = town.ended.borrow();
        assert_eq!(ended.len(), 2, "SEED={seed}");
        let faults = ended
            .iter()
            .filter(|end| matches!(end, Err(NodeError::Log(_))));
        assert_eq!(faults.count(), 1, "SEED={seed}: {ended:?}");
        let log = town.log.borrow();
        assert!(
            log.iter().any(|line| line.contains("WAL write")),
            "SEED={seed}: the failure is logged, {log:?}"
        );
    }
}
