//! Follows a watch from node to node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::{Stream, StreamExt, stream};
use hyper::body::Incoming;
use serde::Deserialize;

use crate::cluster::Cluster;
use crate::connection::{Connection, within};
use crate::node::{Node, Reply};
use crate::options::encode_duration;
use crate::request::Request;
use crate::retry::{LONGEST_BACKOFF, pause_after};
use crate::row::RowFields;
use crate::{Client, Error, Row};

/// A watch asks for a line every second, so a silence of this length means that its connection is broken.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// What a watch reports. A change may be reported twice, and one that was soon overwritten may be left out.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// All present values follow, and replace what came before. This may come at any time.
    #[non_exhaustive]
    StateBegin {
        /// Why they are sent, such as `start` or `other_replica`.
        reason: String,
    },
    /// All present values have been sent, and changes follow.
    StateEnd,
    /// A key has this value.
    Put(Row),
    /// A key was deleted or has expired.
    #[non_exhaustive]
    Delete {
        /// The key.
        key: String,
        /// The version of the deletion, unless its tombstone has been purged.
        version: Option<String>,
    },
    /// A later watch can resume here. Store the token together with the changes before it.
    #[non_exhaustive]
    Checkpoint {
        /// The token for [`Watch::after`].
        token: String,
        /// The replica for which the watch is waiting, if [`Watch::failover`] lets it wait.
        waiting_for: Option<String>,
    },
    /// The connection has failed. The watch connects again, and goes back to its last checkpoint.
    Interrupted(Error),
}

/// The options of [`Client::watch`]. [`Watch::stream`] returns the events.
#[derive(Clone, Debug)]
#[must_use = "a watch does nothing unless its stream is read"]
pub struct Watch {
    cluster: Arc<Cluster>,
    request: Request,
}

impl Watch {
    /// `parameter` is `prefix` or `key`.
    pub(crate) fn new(client: &Client, parameter: &'static str, keys: &str) -> Self {
        Self { cluster: Arc::clone(&client.cluster), request: Request::read("/watch").with(parameter, keys) }
    }

    /// Resumes an earlier watch at the token of an [`Event::Checkpoint`].
    pub fn after(mut self, token: impl AsRef<str>) -> Self {
        self.request.set("after", token.as_ref());
        self
    }

    /// Stays this long with a node that reaches too few replicas, before it tries another.
    pub fn failover(mut self, wait: Duration) -> Self {
        self.request.set("failover", encode_duration(wait));
        self
    }

    /// Returns the events. The stream ends with [`Client::close`], or after an error that no retry can cure, such as a
    /// wrong token.
    #[must_use = "a watch does nothing unless its stream is read"]
    pub fn stream(self) -> impl Stream<Item = Result<Event, Error>> + Send + Unpin {
        let Watch { cluster, request } = self;
        let mut closing = cluster.closing();
        let follower = Follower { cluster, request, lines: None, events: VecDeque::new(), pause: Duration::ZERO };
        let events = stream::try_unfold(follower, |mut follower| async {
            let event = follower.next_event().await?;
            Ok(Some((event, follower)))
        });
        Box::pin(events.take_until(async move { closing.changed().await }))
    }
}

/// A running watch.
struct Follower {
    cluster: Arc<Cluster>,
    /// The request that resumes at the last checkpoint.
    request: Request,
    lines: Option<Lines>,
    /// The remaining events of the last line.
    events: VecDeque<Event>,
    /// The time to wait before connecting.
    pause: Duration,
}

#[derive(Deserialize)]
struct Line {
    #[serde(flatten)]
    row: RowFields,
    #[serde(default)]
    deleted: bool,
    state: Option<String>,
    #[serde(default)]
    reason: String,
    next: Option<String>,
    waiting_for: Option<String>,
    error: Option<String>,
    #[serde(default)]
    message: String,
}

impl Follower {
    async fn next_event(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            match self.read_line().await {
                Ok(line) => self.queue_events(line)?,
                Err(error) if error.is_unavailable() => {
                    self.cluster.check_certificates()?;
                    self.cluster.probe_silent_nodes();
                    self.pause = pause_after(&error, &self.cluster.best_node(), LONGEST_BACKOFF);
                    return Ok(Event::Interrupted(error));
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn connect(&mut self) -> Result<Lines, Error> {
        tokio::time::sleep(self.pause).await;
        if let Some(task) = self.cluster.rebalance() {
            // If the task is cancelled, the client stays with its node.
            task.await.ok();
        }
        let request = self.request.clone().with("heartbeat", "1s");
        let reply = self.cluster.ask(self.cluster.best_node(), &request, SILENCE_MAX, || ()).await?;
        if reply.answer.status != 200 {
            return Err(reply.into_answer(&request).err().expect("any other status is an error"));
        }
        let Reply { node, connection, rest, .. } = reply;
        Ok(Lines { node, connection, body: rest, buffer: Vec::new(), start: 0 })
    }

    /// Connects if necessary, and drops the connection after an error.
    async fn read_line(&mut self) -> Result<Line, Error> {
        let mut lines = match self.lines.take() {
            Some(lines) => lines,
            None => self.connect().await?,
        };
        let line: Line = serde_json::from_slice(lines.next().await?).map_err(Error::decode)?;
        if line.error.is_some() {
            lines.node.mark_failed();
            let message = format!("{}: {}", lines.node.name(), line.message);
            return Err(Error::Unavailable { code: line.error, message, retry_after: None });
        }
        self.lines = Some(lines);
        Ok(line)
    }

    fn queue_events(&mut self, line: Line) -> Result<(), Error> {
        match line.state.as_deref() {
            Some("begin") => self.events.push_back(Event::StateBegin { reason: line.reason }),
            Some("end") => self.events.push_back(Event::StateEnd),
            _ => {}
        }
        if line.deleted {
            let key = line.row.key.ok_or_else(|| Error::decode("a deletion has no key"))?;
            self.events.push_back(Event::Delete { key, version: line.row.version });
        } else if let Some(row) = line.row.into_row(SystemTime::now())? {
            self.events.push_back(Event::Put(row));
        }
        if let Some(token) = line.next {
            self.request.set("after", &token);
            self.events.push_back(Event::Checkpoint { token, waiting_for: line.waiting_for });
        }
        Ok(())
    }
}

/// The lines of one connection.
struct Lines {
    node: Arc<Node>,
    connection: Connection,
    body: Incoming,
    buffer: Vec<u8>,
    /// The offset of the next line in `buffer`.
    start: usize,
}

impl Lines {
    /// Returns the next whole line, or an error when the stream ends.
    async fn next(&mut self) -> Result<&[u8], Error> {
        let mut searched = self.start;
        loop {
            if let Some(offset) = self.buffer[searched..].iter().position(|byte| *byte == b'\n') {
                let line = self.start..searched + offset;
                self.start = line.end + 1;
                return Ok(&self.buffer[line]);
            }
            self.buffer.drain(..self.start);
            self.start = 0;
            searched = self.buffer.len();
            let reading = within(SILENCE_MAX, self.connection.read(&mut self.body, &mut self.buffer));
            let has_more = reading.await.map_err(|cause| self.node.no_answer(cause, false, None))?;
            if !has_more {
                self.node.mark_failed();
                return Err(Error::unavailable(format!("the stream from {} has ended", self.node.name())));
            }
        }
    }
}
