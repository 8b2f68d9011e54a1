//! The end of a run, when all writes have stopped: reads every replica until all have converged, then deletes the keys.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use super::caller::Caller;
use super::summary::written;
use super::{Node, Plan, Watched, wrong};
use crate::base::level::Level;
use crate::judge::answer::Reply;
use crate::judge::ask::{Ask, Asking};
use crate::judge::client::Client;
use crate::judge::history::{How, Record};
use crate::rt::plain::Clock;
use crate::rt::stop::Stop;

/// The pause before replicas that differ are read again.
const LOOK: Duration = Duration::from_millis(100);

/// The result of waiting for the replicas to converge.
#[derive(Debug, Default)]
pub struct Settled {
    /// The number of keys whose replicas still differ.
    pub unequal: usize,
    /// The indices of the nodes that did not answer for some key.
    pub silent: BTreeSet<usize>,
    /// True if a signal ended the wait, so that it is unknown whether the replicas converge.
    pub interrupted: bool,
    pub took: Duration,
}

impl Settled {
    /// True if every replica was read, and the wait was not interrupted.
    #[must_use]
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

/// Reads every written key from each node separately, until all replicas are equal or `patience` has passed. The last
/// reads of each key are added to the history only if all nodes answered until the end. Otherwise a replica may
/// legitimately be stale: the rows that it lacks may be in transit, or be held by the silent node.
pub fn settle(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    stop: &Stop,
    patience: Duration,
    watched: &mut Watched,
) -> io::Result<Settled> {
    let mut caller = Caller::new(plan, clock)?;
    let mut settled = Settled::default();
    let start = clock.now();
    let reader = |(at, node)| {
        let id = plan.clients + u16::try_from(at).unwrap_or(u16::MAX);
        let client = Client::new(id, plan.seed, plan.terms());
        Reader { at, node, client }
    };
    let mut readers: Vec<Reader<'_>> = nodes.iter().enumerate().map(reader).collect();
    let mut last = Vec::new();
    for key in written(&watched.history) {
        loop {
            let (copies, silent) = copies(&mut readers, &mut caller, key, watched);
            let equal = copies.windows(2).all(|pair| pair[0].act == pair[1].act);
            let over = clock.now() - start >= patience || stop.is_raised();
            if (equal && silent.is_empty()) || over {
                settled.interrupted |= stop.is_raised();
                settled.unequal += usize::from(!equal && !settled.interrupted);
                // Silent nodes are dropped, because every further key would wait for them.
                readers.retain(|reader| !silent.contains(&reader.at));
                settled.silent.extend(silent);
                last.extend(copies);
                break;
            }
            caller.rest(LOOK)?;
        }
    }
    if settled.is_complete() {
        watched.history.extend(last);
    }
    settled.took = clock.now() - start;
    Ok(settled)
}

/// Reads a key from each node separately. Returns the records, and the nodes that did not answer.
fn copies(
    readers: &mut [Reader<'_>],
    caller: &mut Caller<'_>,
    key: u16,
    watched: &mut Watched,
) -> (Vec<Record>, BTreeSet<usize>) {
    let mut copies = Vec::new();
    let mut silent = BTreeSet::new();
    let asking = Asking {
        ask: Ask::get(key, How::Last),
        level: Level::One,
    };
    for Reader { at, node, client } in readers {
        let heard = caller.ask(node, &asking);
        let records = client
            .note(&asking, heard.invoke, heard.complete, &heard.reply)
            .unwrap_or_else(|what| {
                if heard.refusal().is_none() {
                    watched.lie(wrong(node, &asking, &what, &heard.reply));
                }
                Vec::new()
            });
        if records.is_empty() {
            silent.insert(*at);
        }
        copies.extend(records);
    }
    (copies, silent)
}

/// Deletes every written key, until a signal arrives, and returns how many keys may still exist. Each deletion is sent
/// to every node that is not in `silent`. A restarted node's clock may be ahead of the others (docs/guarantees.md), and
/// their deletions would then be older than its writes.
pub fn clear_up(
    plan: &Plan,
    nodes: &[Node],
    clock: Clock,
    stop: &Stop,
    silent: &BTreeSet<usize>,
    watched: &Watched,
) -> io::Result<usize> {
    let mut caller = Caller::new(plan, clock)?;
    let mut left = 0;
    let nodes: Vec<&Node> = (0..nodes.len())
        .filter(|at| !silent.contains(at))
        .map(|at| &nodes[at])
        .collect();
    // An earlier signal has ended the run. The cleanup is not stopped by that signal.
    let was_raised = stop.is_raised();
    let mut keys = written(&watched.history);
    keys.extend(watched.calls.iter().map(|call| call.key));
    for key in keys {
        if stop.is_raised() && !was_raised {
            left += 1;
            continue;
        }
        let delete = plan.asking(Ask::Delete { key });
        for node in &nodes {
            // The reads below show whether the deletion worked.
            caller.ask(node, &delete);
        }
        let get = plan.asking(Ask::get(key, How::Get));
        let is_gone = nodes.iter().any(|node| {
            let heard = caller.ask(node, &get);
            matches!(heard.reply, Reply::Answer { status: 404, .. })
        });
        left += usize::from(!is_gone);
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::judge::history::{Act, Outcome};

    fn plan() -> Plan {
        Plan {
            clients: 1,
            keys: 1,
            copies: 3,
            write_quorum: 2,
            read_quorum: 2,
            seed: 1,
            duration: Duration::ZERO,
            prefix: "p".to_owned(),
            authorization: None,
        }
    }

    /// Gives the same response to every request on one connection.
    fn serve(listener: &TcpListener, answer: &str) {
        let (mut stream, _): (TcpStream, _) = listener.accept().unwrap();
        let mut heard = Vec::new();
        let mut buffer = [0; 4096];
        while let Ok(read @ 1..) = stream.read(&mut buffer) {
            heard.extend_from_slice(&buffer[..read]);
            if heard.ends_with(b"\r\n\r\n") {
                heard.clear();
                stream.write_all(answer.as_bytes()).unwrap();
            }
        }
    }

    /// Reads the replicas after one write that two of three nodes have acknowledged. The first node responds with
    /// `answer`.
    fn settled(answer: &str, others_are_silent: bool, stop: &Stop) -> (Watched, Settled) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let node = |address| Node {
            host: "h".to_owned(),
            address,
        };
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
            act: Act::Write {
                value: Some(1),
                outcome: Outcome::Acked(None),
            },
        };
        let mut watched = Watched {
            history: vec![write],
            ..Watched::default()
        };
        let clock = Clock::start();
        let settled = std::thread::scope(|scope| {
            scope.spawn(|| serve(&listener, answer));
            settle(&plan(), &nodes, clock, stop, Duration::ZERO, &mut watched)
        });
        (watched, settled.unwrap())
    }

    const MISSING: &str = "HTTP/1.1 404 Not Found\r\nContent-Length: 10\r\n\r\nNot Found\n";

    #[test]
    fn a_copy_that_is_behind_breaks_a_promise_only_if_all_nodes_were_heard_to_the_end() {
        let stopped = Stop::default();
        stopped.raise();
        for (silent, stop, is_broken) in [
            (false, Stop::default(), true),
            (true, Stop::default(), false),
            (false, stopped, false),
        ] {
            let (watched, settled) = settled(MISSING, silent, &stop);
            assert_eq!(settled.is_complete(), is_broken);
            assert_eq!(plan().judge(&watched.history).is_err(), is_broken);
        }
    }

    #[test]
    fn a_refusal_is_no_wrong_answer() {
        for (status, wrong) in [(421, 0), (401, 0), (418, 1)] {
            let answer = format!("HTTP/1.1 {status} No\r\nContent-Length: 0\r\n\r\n");
            let (watched, settled) = settled(&answer, false, &Stop::default());
            assert_eq!(watched.wrong.len(), wrong, "{status}");
            assert!(!settled.is_complete(), "{status}");
        }
    }
}
