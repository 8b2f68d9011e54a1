//! The end of a run, when all writes have stopped: reads every replica until all have converged, then deletes the keys.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use super::members::present;
use super::observations::Observations;
use super::summary::written;
use super::timed_client::TimedClient;
use super::{Node, Plan, describe_invalid};
use crate::base::consistency::ConsistencyLevel;
use crate::checker::client::Client;
use crate::checker::client_request::ClientRequest;
use crate::checker::history::{ReadKind, Record};
use crate::checker::request::Operation;
use crate::checker::response::Reply;
use crate::rt::stop::Stop;
use crate::rt::threaded::Clock;

/// The pause before replicas that differ are read again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of waiting for the replicas to converge.
#[derive(Debug, Default)]
pub struct Convergence {
    /// The number of keys whose replicas still differ.
    pub unequal: usize,
    /// The indices of the nodes that did not answer for some key.
    pub silent: BTreeSet<usize>,
    /// The indices of the nodes that were skipped because they are not members.
    pub non_members: BTreeSet<usize>,
    /// True if a signal ended the wait, so that it is unknown whether the replicas converge.
    pub interrupted: bool,
    pub took: Duration,
}

impl Convergence {
    /// True if every replica was read, and the wait was not interrupted.
    pub fn is_complete(&self) -> bool {
        self.silent.is_empty() && !self.interrupted
    }
}

/// The client that reads the replicas of one node.
struct Reader<'n> {
    /// The index of the node.
    at: usize,
    node: &'n Node,
    client: Client,
}

/// Reads every written key from each member among `nodes` separately, until all replicas are equal or `timeout` has
/// passed. The last reads of each key are added to the history only if all members answered until the end. Otherwise a
/// replica may legitimately be stale: the rows that it lacks may be in transit, or be held by the silent node.
pub fn await_convergence(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    stop: &Stop,
    timeout: Duration,
    observations: &mut Observations,
) -> io::Result<Convergence> {
    let mut http = TimedClient::new(plan, clock)?;
    let mut settled = Convergence::default();
    let start = clock.now();
    let reader = |(at, node)| {
        let id = plan.clients + u16::try_from(at).unwrap_or(u16::MAX);
        let client = Client::new(id, plan.seed, plan.client_config());
        Reader { at, node, client }
    };
    let mut readers: Vec<Reader<'_>> = nodes.iter().enumerate().map(reader).collect();
    settled.non_members = remove_non_members(&mut readers, plan, nodes);
    let mut last = Vec::new();
    for key in written(&observations.history) {
        loop {
            let (reads, silent) = read_replicas(&mut readers, &mut http, key, observations);
            let equal = reads.windows(2).all(|pair| pair[0].act == pair[1].act);
            let is_over = clock.now() - start >= timeout || stop.is_raised();
            if (equal && silent.is_empty()) || is_over {
                settled.interrupted |= stop.is_raised();
                settled.unequal += usize::from(!equal && !settled.interrupted);
                // Silent nodes are dropped, because every further key would wait for them.
                readers.retain(|reader| !silent.contains(&reader.at));
                settled.silent.extend(silent);
                last.extend(reads);
                break;
            }
            // While a member is down, a removed node cannot be told from that member, so the question is repeated.
            if !silent.is_empty() {
                settled.non_members.extend(remove_non_members(&mut readers, plan, nodes));
            }
            http.sleep(POLL_INTERVAL)?;
        }
    }
    if settled.is_complete() {
        observations.history.extend(last);
    }
    settled.took = clock.now() - start;
    Ok(settled)
}

/// Removes the readers of the nodes that are known not to be members, and returns the indices of those nodes.
fn remove_non_members(readers: &mut Vec<Reader<'_>>, plan: &Plan, nodes: &[Node]) -> BTreeSet<usize> {
    let (_, members) = present(nodes, plan.authorization.as_deref());
    let is_absent = |reader: &mut Reader<'_>| members.iter().all(|member| member.address != reader.node.address);
    readers.extract_if(.., is_absent).map(|reader| reader.at).collect()
}

/// Reads a key from each node separately. Returns the records, and the nodes that did not answer.
fn read_replicas(
    readers: &mut [Reader<'_>],
    http: &mut TimedClient<'_>,
    key: u16,
    observations: &mut Observations,
) -> (Vec<Record>, BTreeSet<usize>) {
    let mut reads = Vec::new();
    let mut silent = BTreeSet::new();
    let op = ClientRequest { ask: Operation::get(key, ReadKind::Last), level: ConsistencyLevel::One };
    for Reader { at, node, client } in readers {
        let timed = http.execute(node, &op);
        let records = client.record(&op, timed.invoke, timed.complete, &timed.reply).unwrap_or_else(|what| {
            if timed.refusal().is_none() {
                observations.add_invalid_response(describe_invalid(node, &op, &what, &timed.reply));
            }
            Vec::new()
        });
        if records.is_empty() {
            silent.insert(*at);
        }
        reads.extend(records);
    }
    (reads, silent)
}

/// Deletes the given keys, until a signal arrives, and returns how many keys may still exist. Each deletion is sent
/// to every node that is not in `silent`. A restarted node's clock may be ahead of the others (docs/guarantees.md), and
/// their deletions would then be older than its writes.
pub(crate) fn delete_keys(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    stop: &Stop,
    silent: &BTreeSet<usize>,
    keys: BTreeSet<u16>,
) -> io::Result<usize> {
    let mut http = TimedClient::new(plan, clock)?;
    let mut left = 0;
    let nodes: Vec<&Node> = (0..nodes.len()).filter(|at| !silent.contains(at)).map(|at| &nodes[at]).collect();
    // An earlier signal has ended the run. The cleanup is not stopped by that signal.
    let was_raised = stop.is_raised();
    for key in keys {
        if stop.is_raised() && !was_raised {
            left += 1;
            continue;
        }
        let delete = plan.with_quorum(Operation::Delete { key });
        for node in &nodes {
            // The reads below show whether the deletion worked.
            http.execute(node, &delete);
        }
        let get = plan.with_quorum(Operation::get(key, ReadKind::Get));
        let is_gone = nodes.iter().any(|node| {
            let timed = http.execute(node, &get);
            matches!(timed.reply, Reply::Answer { status: 404, .. })
        });
        left += usize::from(!is_gone);
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

    use super::*;
    use crate::checker::history::{Outcome, RecordedOp};

    fn plan() -> Plan {
        Plan {
            clients: 1,
            keys: 1,
            replication_factor: 3,
            write_quorum: 2,
            read_quorum: 2,
            seed: 1,
            duration: Duration::ZERO,
            prefix: "p".to_owned(),
            authorization: None,
        }
    }

    const MISSING: &str = "HTTP/1.1 404 Not Found\r\nContent-Length: 10\r\n\r\nNot Found\n";

    /// Answers every read with `answer`. `/cluster` lists a second member until `has_read` is set by the first read.
    fn serve(mut stream: TcpStream, answer: &str, has_read: &AtomicBool) {
        let mut received = Vec::new();
        let mut buffer = [0; 4096];
        while let Ok(read @ 1..) = stream.read(&mut buffer) {
            received.extend_from_slice(&buffer[..read]);
            if received.ends_with(b"\r\n\r\n") {
                let response = if received.starts_with(b"GET /cluster ") {
                    let other = if has_read.load(SeqCst) { "" } else { r#",{"name":"g"}"# };
                    let body = format!(r#"{{"epoch":2,"me":"h","members":[{{"name":"h"}}{other}]}}"#);
                    format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())
                } else {
                    has_read.store(true, SeqCst);
                    answer.to_owned()
                };
                stream.write_all(response.as_bytes()).unwrap();
                received.clear();
            }
        }
    }

    /// Reads the replicas after one write that two of three nodes have acknowledged. The first node responds with
    /// `answer`.
    fn settled(answer: &str, others_are_silent: bool, stop: &Stop, timeout: Duration) -> (Observations, Convergence) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let node = |address| Node { host: "h".to_owned(), address };
        let mut nodes = vec![node(address)];
        if others_are_silent {
            // Nothing listens on the port of a dropped listener.
            let gone = TcpListener::bind("127.0.0.1:0").unwrap();
            nodes.push(node(gone.local_addr().unwrap()));
        }
        let write = Record {
            client: 0,
            key: 0,
            quorum: 2,
            invoke: crate::base::time::Instant(0),
            complete: crate::base::time::Instant(1),
            act: RecordedOp::Write { value: Some(1), outcome: Outcome::Acked(None) },
        };
        let mut observations = Observations { history: vec![write], ..Observations::default() };
        let has_read = AtomicBool::new(false);
        let is_done = AtomicBool::new(false);
        let settled = std::thread::scope(|scope| {
            scope.spawn(|| {
                for stream in listener.incoming().take_while(|_| !is_done.load(SeqCst)) {
                    scope.spawn(|| serve(stream.unwrap(), answer, &has_read));
                }
            });
            let settled = await_convergence(&plan(), &nodes, Clock::start(), stop, timeout, &mut observations);
            // One more connection wakes the accepting thread, which then ends.
            is_done.store(true, SeqCst);
            TcpStream::connect(address).unwrap();
            settled
        });
        (observations, settled.unwrap())
    }

    #[test]
    fn a_silent_node_that_turns_out_to_be_removed_is_not_waited_for() {
        let (_, settled) = settled(MISSING, true, &Stop::default(), Duration::from_secs(30));
        assert!(settled.is_complete(), "{settled:?}");
    }

    #[test]
    fn a_stale_replica_is_a_violation_only_if_all_nodes_answered() {
        let stopped = Stop::default();
        stopped.raise();
        for (silent, stop, is_broken) in
            [(false, Stop::default(), true), (true, Stop::default(), false), (false, stopped, false)]
        {
            let (observations, settled) = settled(MISSING, silent, &stop, Duration::ZERO);
            assert_eq!(settled.is_complete(), is_broken);
            assert_eq!(plan().check_history(&observations.history).is_err(), is_broken);
        }
    }

    #[test]
    fn a_rejected_token_or_host_is_not_an_invalid_response() {
        for (status, wrong) in [(421, 0), (401, 0), (418, 1)] {
            let answer = format!("HTTP/1.1 {status} No\r\nContent-Length: 0\r\n\r\n");
            let (observations, settled) = settled(&answer, false, &Stop::default(), Duration::ZERO);
            assert_eq!(observations.invalid_responses.len(), wrong, "{status}");
            assert!(!settled.is_complete(), "{status}");
        }
    }
}
