//! Scenario: a cluster starts under load, and is then restarted node by node, as an orchestrator does it. The next node
//! is stopped only when `/ready` of all nodes returns 200.
//!
//! No faults are injected meanwhile. As behind a load balancer, clients use only nodes that report themselves ready,
//! and no request may fail.

use std::rc::Rc;
use std::time::Duration;

use super::book::Book;
use super::client::{Client, machine};
use super::line::Line;
use super::plan::{Faults, Plan};
use super::town::Town;
use super::{STARTS_WITHIN, Violation, pass, until_idle};
use crate::judge::answer::Reply;

/// The interval at which the orchestrator probes the nodes' readiness.
const PROBE_EVERY: Duration = Duration::from_millis(200);
/// The timeout of a readiness probe.
const PROBE_PATIENCE: Duration = Duration::from_secs(1);
/// The percentage of scans. A scan needs several nodes until it ends, so a restart affects it most.
const SCAN_PERCENT: u8 = 20;
/// The maximum pause of a client between requests.
const THINK_MS_MAX: u64 = 200;

/// True if the node reports itself ready.
pub(super) async fn is_ready(line: &mut Line, node: u16) -> bool {
    let probe = b"GET /ready HTTP/1.1\r\nHost: localhost\r\n\r\n".to_vec();
    let replies = line.ask(node, &[probe], PROBE_PATIENCE).await;
    matches!(replies[..], [(Reply::Answer { status: 200, .. }, _)])
}

/// Restarts all nodes at once and then one by one, while clients check that no request fails.
pub(super) fn roll(town: &mut Town, plan: &Plan, book: &Rc<Book>) -> Result<(), Violation> {
    let mut calm = Plan {
        // In a plan without faults, a refused request is a violation.
        faults: Faults::default(),
        victim: None,
        // A response that closes its connection would leave the requests pipelined behind it unanswered.
        burst_max: 1,
        think_ms_max: THINK_MS_MAX,
        ..plan.clone()
    };
    // An explicit consistency level could fail, because one replica is down at times.
    calm.odds.explicit = 0;
    calm.odds.scan = SCAN_PERCENT;
    let calm = Rc::new(calm);
    town.restart_all()?;
    book.rolling.set(true);
    for id in 0..plan.clients {
        // The ids up to that of the auditor are in use.
        let id = id + plan.clients + 1;
        let rt = town.world.boot(machine(id), 1).remove(0);
        rt.spawn(Client::new(&rt, id, &calm, book).follow_ready());
    }
    book.busy.set(usize::from(plan.clients));
    let rolled = town.names().try_for_each(|node| {
        until_ready(town, book)?;
        town.step(&format!("node {node} is restarted in its turn"));
        town.stop(node);
        book.count(|sums| sums.rolled += 1);
        Ok(())
    });
    rolled.and_then(|()| until_ready(town, book))?;
    book.rolling.set(false);
    until_idle(town, book, |_| {})
}

/// Waits until all nodes run and report themselves ready.
fn until_ready(town: &mut Town, book: &Book) -> Result<(), Violation> {
    let until = town.world.now() + STARTS_WITHIN;
    let rt = town.world.boot(machine(u16::from(u8::MAX)), 1).remove(0);
    let mut line = Line::new(&rt);
    let mut ready = false;
    while !ready {
        if town.world.now() > until {
            return Err(Violation("not all nodes get ready".to_owned()));
        }
        pass(town, PROBE_EVERY)?;
        book.verdict()?;
        ready = town.is_whole();
        for node in town.names() {
            ready = ready && town.world.run(&rt, is_ready(&mut line, node));
        }
    }
    line.hang_up();
    Ok(())
}
