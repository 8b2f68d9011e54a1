//! kvstore is a distributed key-value store with an HTTP API. Its manual begins at `docs/README.md`.
//!
//! This crate is the server. **A Rust application uses the crate `kvstore-client` instead**, which is in the folder
//! `clients/rust` of the same repository.
//!
//! The supported interfaces are the command line and the HTTP API. The library shows only what the tests and benchmarks
//! use, and may change with any release.
//!
//! # The modules
//!
//! Read the modules in the order of this table. A module may use only those in its "may name" column. A pure module has
//! no `async` code and touches no clock, file, socket or thread. `tests/tidy` checks the code against this table.
//!
//! ```text
//! | module  | may name                    | pure | what it is
//! | base    |                             | yes  | shared types: versions, hashes, limits and byte codecs
//! | rt      | base                        |      | cores, clocks, files and sockets, real or simulated
//! | http    | base                        | yes  | the encoding of HTTP/1.1 requests and responses
//! | wire    | base                        | yes  | the encoding of messages between nodes
//! | store   | base rt                     |      | one LSM tree, owned by one core
//! | cluster | base wire                   | yes  | replication as state machines: ring, quorums, hints, Paxos
//! | data_dir | base rt http store cluster |      | the small files, hints and backups of a data directory
//! | node    | base rt http wire store cluster data_dir | | the server: joins connections, state machines and stores
//! | remote  | base rt http                |      | an HTTP client for the commands
//! | checker | base rt http remote         |      | checks the responses that clients got against the guarantees
//! | load    | base rt http remote checker |      | the load generator, which knows a server only through HTTP
//! | sim     | base rt http wire store cluster data_dir node checker | | whole clusters in one thread, with seeded faults
//! | cli     | base rt http wire store cluster data_dir node remote checker load sim | | flags, settings and commands
//! ```
//!
//! Only `rt` uses glommio, `std::fs`, `std::net`, `std::thread` or a clock, and only `rt` shares memory between cores.
//! `store` knows nothing of HTTP, and `http` never asserts on its input.
//!
//! # Starting a node from a test
//!
//! A node is a process. This test starts the installed `kvstore` program, waits until it serves, and writes and reads
//! a key. It needs only the standard library; an application would use `kvstore-client` in place of `send`.
//!
//! ```no_run
//! use std::io::{self, BufRead, BufReader, Write};
//! use std::net::{TcpListener, TcpStream};
//! use std::path::PathBuf;
//! use std::process::{Child, Command, Stdio};
//!
//! #[test]
//! fn a_value_can_be_read_back() -> io::Result<()> {
//!     let node = Node::start()?;
//!     assert_eq!(node.send("PUT", "/kv/greeting", "hello")?, "OK");
//!     assert_eq!(node.send("GET", "/kv/greeting", "")?, "hello");
//!     Ok(())
//! }
//!
//! struct Node {
//!     process: Child,
//!     port: u16,
//!     dir: PathBuf,
//! }
//!
//! impl Node {
//!     /// Starts a node on a free port, and waits until it accepts clients.
//!     fn start() -> io::Result<Node> {
//!         let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
//!         let dir = std::env::temp_dir().join(format!("kvstore-test-{port}"));
//!         std::fs::create_dir(&dir)?;
//!         let process = Command::new("kvstore")
//!             .args(["-port", &port.to_string(), "-dir", "data", "-cores", "1"])
//!             .current_dir(&dir)
//!             .stdout(Stdio::piped())
//!             .spawn()?;
//!         let mut node = Node { process, port, dir };
//!
//!         let output = node.process.stdout.as_mut().expect("it is piped");
//!         for line in BufReader::new(output).lines() {
//!             if line?.contains("Node running on port") {
//!                 return Ok(node);
//!             }
//!         }
//!         Err(io::Error::other("the node did not start"))
//!     }
//!
//!     /// Sends a request, and returns the body of a successful response.
//!     fn send(&self, method: &str, path: &str, body: &str) -> io::Result<String> {
//!         let mut socket = TcpStream::connect(("127.0.0.1", self.port))?;
//!         write!(socket, "{method} {path} HTTP/1.0\r\n")?;
//!         write!(socket, "Content-Length: {}\r\n\r\n{body}", body.len())?;
//!
//!         let response = io::read_to_string(socket)?;
//!         match response.split_once("\r\n\r\n") {
//!             Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
//!             _ => Err(io::Error::other(response)),
//!         }
//!     }
//! }
//!
//! impl Drop for Node {
//!     fn drop(&mut self) {
//!         self.process.kill().expect("the node is our child");
//!         self.process.wait().expect("the node ends");
//!         std::fs::remove_dir_all(&self.dir).expect("the directory is ours");
//!     }
//! }
//! ```

#![allow(rustdoc::private_intra_doc_links, reason = "these pages are for developers, and include private items")]

pub mod base;
pub mod checker;
pub mod cli;
pub mod cluster;
pub(crate) mod data_dir;
pub mod http;
pub(crate) mod load;
pub mod node;
pub(crate) mod remote;
pub mod rt;
pub mod sim;
pub mod store;
pub(crate) mod wire;
