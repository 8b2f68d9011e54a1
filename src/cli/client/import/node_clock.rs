//! The time of the nodes. They decide when a key expires, and this machine's clock may be wrong.

use std::time::Duration;

use crate::base::time::Instant;
use crate::http::Method;
use crate::remote::Request;
use crate::remote::client::{Client, DATE_RESOLUTION_MS, Error, RequestKind};
use crate::rt::threaded::{Clock, wall_ms};

/// Runs on from one reading, so a step of this machine's clock does not move it.
#[derive(Clone, Copy)]
pub(super) struct NodeClock {
    since_reading: Clock,
    reading_ms: u64,
}

impl NodeClock {
    /// Returns this machine's clock, for a dry run, which contacts no node.
    pub(super) fn local() -> NodeClock {
        NodeClock { since_reading: Clock::start(), reading_ms: wall_ms() }
    }

    pub(super) fn ask(nodes: &mut Client) -> Result<NodeClock, Error> {
        let asked_ms = wall_ms();
        let date_ms = ask_date_ms(nodes)?;
        let local = NodeClock::local();
        Ok(NodeClock { reading_ms: best_estimate_ms(date_ms, asked_ms, local.reading_ms), ..local })
    }

    pub(super) fn now_ms(self) -> u64 {
        self.reading_ms + self.age().as_millis() as u64
    }

    pub(super) fn age(self) -> Duration {
        self.since_reading.now().since(Instant(0))
    }
}

/// Returns a time that a node's clock has reached.
pub(super) fn ask_date_ms(nodes: &mut Client) -> Result<u64, Error> {
    nodes.send_once(Request::new(Method::Get, "/ready"), RequestKind::Read)?;
    Ok(last_date_ms(nodes))
}

/// Returns the time of the last response. A proxy may have removed it, and then this machine's clock must do.
pub(super) fn last_date_ms(nodes: &Client) -> u64 {
    nodes.last_fields().date_ms.unwrap_or_else(wall_ms)
}

/// Returns a node's time when its answer arrived. This machine's clock is more precise than `Date`, so it is used if
/// the two agree. Otherwise the end of that second is, with which no key expires early.
fn best_estimate_ms(date_ms: u64, asked_ms: u64, answered_ms: u64) -> u64 {
    let end_ms = date_ms + DATE_RESOLUTION_MS;
    if date_ms <= answered_ms && asked_ms <= end_ms { answered_ms } else { end_ms }
}
