//! Clusters behind nginx and haproxy, each started with its file from `deploy/proxy`.

mod clients;
mod commands;
mod leaving;
mod limits;
mod proxy;
mod resending;
mod restart;
mod routes;

use std::io;

use tempfile::TempDir;

use crate::client::{self, Answer, Connection};
use crate::process::{Node, scratch};
use crate::three_nodes::{ThreeNodes, get, wait_until};

/// The name by which clients call the service.
const HOST: &str = "kv.example";

/// Starts three nodes with the settings that docs/operating.md recommends behind a proxy.
fn cluster() -> ThreeNodes {
    let three_members =
        ThreeNodes::start(&[("CLUSTER_WRITE_QUORUM", "2"), ("CLUSTER_READ_QUORUM", "2"), ("NET_HOST_NAMES", HOST)]);
    three_members.running().for_each(wait_until_ready);
    three_members
}

fn ports_of(three_members: &ThreeNodes) -> [u16; 3] {
    [0, 1, 2].map(|at| three_members.port(at))
}

/// Starts a node that stands for all three, for tests in which the nodes need not differ.
fn single_node() -> (TempDir, Node) {
    let dir = scratch();
    let node = Node::start(dir.path(), &[], &["-cores", "1", "-host-names", HOST]);
    (dir, node)
}

/// Waits until `/ready` answers 200.
fn wait_until_ready(node: &Node) {
    wait_until("ready", || match get(node, "/ready") {
        (200, _) => Ok(()),
        (_, reasons) => Err(reasons),
    });
}

/// Sends a request on a new connection. Each of the `headers` ends with CRLF.
fn send(port: u16, request: &str, headers: &str, body: &[u8]) -> io::Result<Connection> {
    let mut connection = Connection::open(port)?;
    connection.send(&client::request(request, &format!("Host: {HOST}\n{headers}"), body))?;
    Ok(connection)
}

/// Sends a request such as `GET /kv/a`, and returns the answer.
fn send_expecting_response(port: u16, request: &str, headers: &str, body: &[u8]) -> Answer {
    let answer = send(port, request, headers, body).and_then(|mut client| client.answer());
    answer.unwrap_or_else(|error| panic!("{request:.60}: {error}"))
}
