//! One client for kvstore (HTTP) and Kvrocks (RESP), so that `benches/compare.sh` sends both the same keys and values.
//!
//! It loads records, or runs YCSB's mix of reads and updates, and prints one line of JSON. Every response is checked,
//! and the first wrong one ends the run with an error. It uses only the standard library, so plain `rustc` builds it.

#![expect(unsafe_code, reason = "the standard library cannot wait for several sockets")]
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "it prints its results and its usage")]
#![expect(clippy::disallowed_methods, reason = "it measures real time")]

use std::collections::VecDeque;
use std::error::Error;
use std::ffi::{c_int, c_long, c_short, c_ulong, c_void};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::num::{NonZeroU32, NonZeroU64};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const USAGE: &str = "usage: ycsb http|resp PORT RECORDS TIMEOUT_S (load | run READ_PERCENT SECONDS SEED [RATE])";
const KEY_BYTES: usize = 20;
const VALUE_BYTES: usize = 1000;
const BATCH_RECORDS: u64 = 100;
const LOAD_CONNECTIONS: usize = 16;
const RUN_CONNECTIONS: usize = 64;
/// Values are cut from a random text of this length. Two values of one block then hardly ever overlap.
const TEXT_BYTES: u64 = 4 << 20;

fn main() -> Result<()> {
    // `cargo bench` adds the argument `--bench`, and passes no other when it runs all benchmarks.
    let arguments: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if words.is_empty() {
        eprintln!("skipped: the YCSB client needs a server: benches/compare.sh -only ycsb");
        return Ok(());
    }
    let [protocol, port, records, timeout, work @ ..] = &words[..] else { return Err(USAGE.into()) };
    let protocol = match *protocol {
        "http" => Protocol::Http,
        "resp" => Protocol::Resp,
        _ => return Err(USAGE.into()),
    };
    let (work, seed, connections) = match work {
        ["load"] => (Work::Load, 0, LOAD_CONNECTIONS),
        ["run", read_percent, seconds, seed, rate @ ..] if rate.len() <= 1 => {
            let length = Duration::from_secs(seconds.parse()?);
            let rate = rate.first().map(|rate| rate.parse()).transpose()?;
            (Work::Run { read_percent: read_percent.parse()?, length, rate }, seed.parse()?, RUN_CONNECTIONS)
        }
        _ => return Err(USAGE.into()),
    };
    let port = port.parse()?;
    let mut connections = (0..connections).map(|_| Connection::open(port)).collect::<io::Result<Vec<_>>>()?;
    let mut workload = Workload { protocol, work, records: Records::new(records.parse()?, seed), sent: 0 };

    let began = Instant::now();
    let mut latencies = drive(&mut workload, &mut connections, Duration::from_secs(timeout.parse()?))?;
    let seconds = began.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let requests = latencies.len();
    if requests == 0 {
        return Err("no request was sent".into());
    }
    let [p50, p99] = [50, 99].map(|percent| latencies[requests * percent / 100].as_secs_f64() * 1000.0);
    println!(r#"{{"requests":{requests},"seconds":{seconds},"p50_ms":{p50},"p99_ms":{p99}}}"#);
    Ok(())
}

/// Sends all requests of the workload, and returns the time from when each was due until its response.
fn drive(workload: &mut Workload, connections: &mut [Connection], timeout: Duration) -> Result<Vec<Duration>> {
    let mut sockets: Vec<PollFd> = connections.iter().map(|connection| PollFd::new(&connection.stream)).collect();
    let mut idle: VecDeque<usize> = (0..connections.len()).collect();
    let mut latencies = Vec::new();
    let mut request = Vec::new();
    let began = Instant::now();
    loop {
        let mut until_due = None;
        while let Some(&index) = idle.front() {
            let now = began.elapsed();
            let Some(due) = workload.next_due(now) else { break };
            if due > now {
                until_due = Some(due - now);
                break;
            }
            request.clear();
            let read_key = workload.next_request(&mut request)?;
            connections[index].stream.write_all(&request)?;
            connections[index].pending = Some(Pending { due, read_key });
            idle.pop_front();
        }
        if idle.len() == connections.len() && until_due.is_none() {
            return Ok(latencies);
        }
        let any_ready = wait_for_input(&mut sockets, until_due.unwrap_or(timeout))?;
        if !any_ready && until_due.is_none() {
            return Err(format!("no response within {timeout:?}").into());
        }
        for (index, socket) in sockets.iter().enumerate() {
            if socket.revents != 0
                && let Some(answered) = connections[index].receive(workload.protocol)?
            {
                latencies.push(began.elapsed() - answered.due);
                idle.push_back(index);
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Work {
    /// Writes each record once, in batches.
    Load,
    /// Reads and updates single records, at `rate` requests a second or else as fast as the server answers.
    Run { read_percent: u64, length: Duration, rate: Option<NonZeroU32> },
}

struct Workload {
    protocol: Protocol,
    work: Work,
    records: Records,
    sent: u64,
}

impl Workload {
    /// Returns when the next request is due, counted from the start, or `None` after the last one.
    fn next_due(&self, now: Duration) -> Option<Duration> {
        match self.work {
            Work::Load => (self.sent * BATCH_RECORDS < self.records.count).then_some(now),
            Work::Run { length, rate, .. } => {
                let due = rate.map_or(now, |rate| Duration::from_secs(self.sent) / rate.get());
                (due < length).then_some(due)
            }
        }
    }

    /// Appends the next request to `out`. Returns its key if it is a read.
    fn next_request(&mut self, out: &mut Vec<u8>) -> io::Result<Option<String>> {
        let number = self.sent;
        self.sent += 1;
        let Work::Run { read_percent, .. } = self.work else {
            let first = number * BATCH_RECORDS;
            let end = self.records.count.min(first + BATCH_RECORDS);
            let mut batch = Vec::new();
            for key in (first..end).map(key_of) {
                let value = self.records.new_value(&key);
                batch.push((key, value));
            }
            self.protocol.batch(&batch, out)?;
            return Ok(None);
        };
        let key = self.records.popular_key();
        if self.records.random() % 100 < read_percent {
            self.protocol.get(&key, out)?;
            return Ok(Some(key));
        }
        self.protocol.put(&key, &self.records.new_value(&key), out)?;
        Ok(None)
    }
}

/// Generates keys and values from a seed.
struct Records {
    count: u64,
    state: u64,
    text: String,
}

impl Records {
    fn new(count: NonZeroU64, seed: u64) -> Self {
        let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
        let text = (0..TEXT_BYTES).map(|at| char::from(letters[hash(at) as usize % letters.len()])).collect();
        Self { count: count.get(), state: hash(seed), text }
    }

    fn random(&mut self) -> u64 {
        self.state = self.state.wrapping_add(1);
        hash(self.state)
    }

    /// Draws a key from YCSB's scrambled Zipfian distribution: a rank among ten billion is hashed to a record.
    fn popular_key(&mut self) -> String {
        const RANKS: f64 = 1e10;
        const THETA: f64 = 0.99;
        /// The sum of the weights `1 / rank ^ THETA` of all ranks.
        const ZETA: f64 = 26.469;
        let uniform = self.random() as f64 / u64::MAX as f64;
        let first_two = 1.0 + 0.5f64.powf(THETA);
        // The first two ranks are exact, and the others follow a continuous approximation.
        let rank = if uniform * ZETA < first_two {
            uniform * ZETA
        } else {
            let eta = (1.0 - (2.0 / RANKS).powf(1.0 - THETA)) / (1.0 - first_two / ZETA);
            RANKS * (eta * uniform - eta + 1.0).powf(1.0 / (1.0 - THETA))
        };
        key_of(hash(rank as u64) % self.count)
    }

    /// Returns the key, by which a read is checked, and then a random text twice, so that LZ4 about halves the value.
    fn new_value(&mut self, key: &str) -> String {
        let length = (VALUE_BYTES - KEY_BYTES) / 2;
        let start = self.random() as usize % (self.text.len() - length);
        let half = &self.text[start..start + length];
        [key, half, half].concat()
    }
}

/// Returns the key of a record. Keys are hashed, as in YCSB, so that the load is not sorted.
fn key_of(record: u64) -> String {
    format!("user{:016x}", hash(record))
}

/// Scatters numbers as SplitMix64 does. No two numbers have the same hash.
fn hash(number: u64) -> u64 {
    let mut bits = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[derive(Clone, Copy)]
enum Protocol {
    Http,
    Resp,
}

impl Protocol {
    fn get(self, key: &str, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Http => write!(out, "GET /kv/{key} HTTP/1.1\r\nHost: localhost\r\n\r\n"),
            Self::Resp => resp_command(&["GET", key], out),
        }
    }

    fn put(self, key: &str, value: &str, out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Http => http_request(&format!("PUT /kv/{key}"), value, out),
            Self::Resp => resp_command(&["SET", key, value], out),
        }
    }

    fn batch(self, records: &[(String, String)], out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Self::Http => {
                let items: Vec<String> =
                    records.iter().map(|(key, value)| format!(r#"{{"key":"{key}","value":"{value}"}}"#)).collect();
                http_request("POST /batch", &format!(r#"{{"items":[{}]}}"#, items.join(",")), out)
            }
            Self::Resp => {
                let mut words = vec!["MSET"];
                for (key, value) in records {
                    words.extend([key.as_str(), value.as_str()]);
                }
                resp_command(&words, out)
            }
        }
    }

    /// Returns the body of a successful response, or `None` while the response is incomplete.
    fn body(self, response: &str) -> Result<Option<&str>> {
        let end_of_head = match self {
            Self::Http => "\r\n\r\n",
            Self::Resp => "\r\n",
        };
        let Some((head, rest)) = response.split_once(end_of_head) else { return Ok(None) };
        match self {
            Self::Http if head.starts_with("HTTP/1.1 200") => {
                let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
                let length: usize = length.ok_or("a response has no Content-Length")?.parse()?;
                Ok(rest.get(..length))
            }
            Self::Resp if head == "+OK" => Ok(Some("")),
            // No value contains a line end.
            Self::Resp if head.starts_with('$') && head != "$-1" => Ok(rest.strip_suffix("\r\n")),
            _ => Err(format!("a request has failed: {response}").into()),
        }
    }
}

fn http_request(method_and_path: &str, body: &str, out: &mut Vec<u8>) -> io::Result<()> {
    write!(out, "{method_and_path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

fn resp_command(words: &[&str], out: &mut Vec<u8>) -> io::Result<()> {
    write!(out, "*{}\r\n", words.len())?;
    for word in words {
        write!(out, "${}\r\n{word}\r\n", word.len())?;
    }
    Ok(())
}

/// A request that awaits its response.
struct Pending {
    due: Duration,
    read_key: Option<String>,
}

struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
    pending: Option<Pending>,
}

impl Connection {
    fn open(port: u16) -> io::Result<Self> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        stream.set_nodelay(true)?;
        Ok(Self { stream, received: Vec::new(), pending: None })
    }

    /// Reads from the socket once. Returns the request if that completes its response.
    fn receive(&mut self, protocol: Protocol) -> Result<Option<Pending>> {
        let mut buffer = [0; 2 * VALUE_BYTES];
        let length = self.stream.read(&mut buffer)?;
        if length == 0 {
            return Err("the server has closed a connection".into());
        }
        self.received.extend_from_slice(&buffer[..length]);
        let Some(body) = protocol.body(str::from_utf8(&self.received)?)? else { return Ok(None) };
        let request = self.pending.take().ok_or("a response has no request")?;
        if let Some(key) = &request.read_key
            && (body.len() != VALUE_BYTES || !body.starts_with(key))
        {
            return Err(format!("{key} has the wrong value: {body}").into());
        }
        self.received.clear();
        Ok(Some(request))
    }
}

/// The `struct pollfd` of the C library.
#[repr(C)]
struct PollFd {
    fd: c_int,
    events: c_short,
    revents: c_short,
}

impl PollFd {
    fn new(stream: &TcpStream) -> Self {
        const POLLIN: c_short = 1;
        Self { fd: stream.as_raw_fd(), events: POLLIN, revents: 0 }
    }
}

/// The `struct timespec` of the C library on 64-bit Linux.
#[repr(C)]
struct Timespec {
    seconds: c_long,
    nanoseconds: c_long,
}

// SAFETY: this is the function's signature in the C library.
unsafe extern "C" {
    fn ppoll(sockets: *mut PollFd, count: c_ulong, timeout: *const Timespec, signals: *const c_void) -> c_int;
}

/// Waits until a socket is readable, and sets `revents` of those that are. Returns false after the timeout.
fn wait_for_input(sockets: &mut [PollFd], timeout: Duration) -> io::Result<bool> {
    let timeout = Timespec { seconds: timeout.as_secs() as c_long, nanoseconds: timeout.subsec_nanos().into() };
    // SAFETY: the pointers are valid during the call, the count is that of the slice, and the signal mask may be null.
    match unsafe { ppoll(sockets.as_mut_ptr(), sockets.len() as c_ulong, &raw const timeout, std::ptr::null()) } {
        -1 => Err(io::Error::last_os_error()),
        ready => Ok(ready > 0),
    }
}
