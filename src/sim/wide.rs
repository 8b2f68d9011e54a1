//! Scenario: a fault-free cluster with more cores or members than the test host has. It measures the cost of requests
//! by counting network operations, not by timing them.

use std::rc::Rc;
use std::time::Duration;

use super::book::Book;
use super::client::machine;
use super::line::{Line, plain_request};
use super::plan::Plan;
use super::town::{Machine, Town};
use super::{MEET_WITHIN, Violation};
use crate::http::request::Method;
use crate::judge::answer::Reply;
use crate::rt::sim::net::Traffic;

const VALUE_BYTES: usize = 100;
/// The number of sequential requests on each connection.
const TURNS: usize = 4;
const PATIENCE: Duration = Duration::from_secs(10);
/// The precision with which the end of a load is detected. It is fine, because the members' background traffic is
/// counted too.
const STEP: Duration = Duration::from_millis(1);

/// A cluster with N = 3, W = R = 2, and one shard for each core.
pub struct Wide {
    town: Town,
    book: Rc<Book>,
}

/// The mean network operations per request, summed over all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    pub sends: f64,
    pub receives: f64,
    pub bytes_sent: f64,
}

impl Wide {
    /// Starts `nodes` nodes, at least three, and gives them time to connect.
    #[must_use]
    pub fn start(nodes: u16, cores: u16) -> Wide {
        let mut plan = Plan {
            nodes,
            shards: cores,
            copies: 3,
            write_quorum: 2,
            read_quorum: 2,
            virtual_nodes: 10,
            zones: false,
            secret: false,
            timeout: PATIENCE,
            repair_every: None,
            ..Plan::draw(0, nodes)
        };
        plan.options.memtable_bytes = 1 << 20;
        plan.options.wal_records_per_group_max = 512;
        let large = Machine {
            cores: cores.into()..=cores.into(),
            request_bytes: None,
            disk_bytes: None,
        };
        let book = Rc::default();
        let town = Town::new(&Rc::new(plan), large, &book);
        town.world.run_for(MEET_WITHIN);
        Wide { town, book }
    }

    /// Returns the highest number of links of any node, counting both outbound and inbound links.
    #[must_use]
    pub fn links(&self) -> u64 {
        self.traffic().map(|it| it.sockets).max().unwrap_or(0)
    }

    fn traffic(&self) -> impl Iterator<Item = Traffic> {
        self.town.names().map(|node| self.town.world.traffic(node))
    }

    fn sums(&self) -> [u64; 3] {
        self.traffic().fold([0; 3], |[sends, receives, bytes], it| {
            [
                sends + it.sends,
                receives + it.receives,
                bytes + it.bytes_sent,
            ]
        })
    }

    /// Puts values over this many concurrent connections, or gets the values that were put. Every request must succeed.
    pub fn load(&self, method: Method, connections: usize) -> Result<Cost, Violation> {
        let (world, before) = (&self.town.world, self.sums());
        let rt = world.boot(machine(*self.town.names().end()), 1).remove(0);
        self.book.busy.set(connections);
        for (id, node) in (0..connections).zip(self.town.names().cycle()) {
            rt.spawn(ask(Line::new(&rt), id, node, method, Rc::clone(&self.book)));
        }
        while self.book.busy.get() > 0 {
            world.run_for(STEP);
        }
        let after = self.sums();
        // Gives the nodes time to close their ends of the connections.
        world.run_for(100 * STEP);
        self.book.verdict()?;
        let each = |at: usize| (after[at] - before[at]) as f64 / (connections * TURNS) as f64;
        Ok(Cost {
            sends: each(0),
            receives: each(1),
            bytes_sent: each(2),
        })
    }
}

async fn ask(mut line: Line, id: usize, node: u16, method: Method, book: Rc<Book>) {
    for turn in 0..TURNS {
        let requests = [plain_request(method, &format!("{id}-{turn}"), || {
            vec![b'v'; VALUE_BYTES]
        })];
        let (reply, _) = line.ask(node, &requests, PATIENCE).await.remove(0);
        if !matches!(reply, Reply::Answer { status: 200, .. }) {
            book.broken(format!("node {node}, {method:?}: {}", reply.show()));
        }
    }
    line.hang_up();
    book.busy.update(|busy| busy - 1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_grow_with_the_cores_and_the_sends_of_a_request_do_not() {
        let [one, many] = [1, 8].map(|cores| {
            let wide = Wide::start(3, cores);
            let load = |method| wide.load(method, 24 * usize::from(cores)).unwrap();
            (
                load(Method::Put).sends + load(Method::Get).sends,
                wide.links(),
            )
        });
        assert!(
            many.0 <= 1.5 * one.0 && many.1 <= 8 * one.1,
            "{one:?} {many:?}"
        );
    }
}
