//! A map that a watch keeps current.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{Stream, StreamExt};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::clock::Moment;
use crate::retry::LONGEST_BACKOFF;
use crate::{Client, Error, Event, Row, Watch};

/// The rows with a prefix, which a task keeps current until the last clone is dropped. [`Client::mirror`] returns it.
#[derive(Clone, Debug)]
pub struct Mirror {
    state: watch::Receiver<State>,
}

#[derive(Debug, Default)]
struct State {
    rows: BTreeMap<String, Row>,
    /// Is `None` until the first rows have arrived.
    confirmed_at: Option<Moment>,
    /// Why the last watch has ended, unless a later one has been confirmed.
    error: Option<Error>,
}

impl Client {
    /// Waits for the rows with a prefix, also while the nodes are unavailable, and then follows their changes.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(kv: kvstore_client::Client) -> Result<(), kvstore_client::Error> {
    /// let prices = kv.mirror("prices/").await?;
    /// let is_fresh = prices.age() < Duration::from_secs(5);
    /// let book = if is_fresh { prices.get("prices/book") } else { kv.get("prices/book").await? };
    /// # Ok(()) }
    /// ```
    pub async fn mirror(&self, prefix: impl AsRef<str>) -> Result<Mirror, Error> {
        let (sender, state) = watch::channel(State::default());
        let (options, mut closing) = (self.watch(prefix), self.cluster.closing());
        tokio::spawn(async move {
            let (is_closed, is_dropped) = (pin!(closing.changed()), pin!(sender.closed()));
            let error = match select(select(is_closed, is_dropped), pin!(keep(options, &sender))).await {
                Either::Left(_) => closed(),
                Either::Right((error, _)) => error,
            };
            sender.send_modify(|state| state.error = Some(error));
        });
        let mut mirror = Mirror { state };
        let is_filled = mirror.state.wait_for(|state| state.confirmed_at.is_some()).await.is_ok();
        match mirror.error() {
            Some(error) if !is_filled => Err(error),
            _ => Ok(mirror),
        }
    }
}

impl Mirror {
    /// Returns the row of a key, if it has a value. Its `ttl` is that of when it has arrived.
    pub fn get(&self, key: impl AsRef<str>) -> Option<Row> {
        self.state.borrow().rows.get(key.as_ref()).cloned()
    }

    /// Returns a copy of the map.
    pub fn rows(&self) -> BTreeMap<String, Row> {
        self.state.borrow().rows.clone()
    }

    /// Returns the time since a node has last confirmed the watch, which it does every second. While none does, the
    /// mirror keeps its rows, and its age grows. After such a gap, the missed changes may still be on their way.
    pub fn age(&self) -> Duration {
        self.state.borrow().confirmed_at.map_or(Duration::MAX, Moment::age)
    }

    /// Returns why the mirror has stopped, as after [`Client::close`]. If its watch is refused, as for a revoked token,
    /// it tries again every second, and this returns that error until the rows are current again.
    pub fn error(&self) -> Option<Error> {
        let has_ended = self.state.has_changed().is_err();
        let error = self.state.borrow().error.clone();
        error.or_else(|| has_ended.then(|| Error::unavailable("the runtime of the mirror has ended")))
    }
}

/// Starts one watch after the other, and returns only an error that comes before the first rows. Once the mirror is in
/// use, any error may pass, as when a token is replaced.
async fn keep(options: Watch, state: &watch::Sender<State>) -> Error {
    loop {
        let error = follow(options.clone().stream(), state).await;
        if state.borrow().confirmed_at.is_none() {
            return error;
        }
        state.send_modify(|state| state.error = Some(error));
        sleep(LONGEST_BACKOFF).await;
    }
}

/// Applies the events, and returns why they have ended.
async fn follow(mut events: impl Stream<Item = Result<Event, Error>> + Unpin, state: &watch::Sender<State>) -> Error {
    // Readers see a new state only when it is whole.
    let mut arriving = None;
    loop {
        match events.next().await {
            Some(Ok(event)) => state.send_modify(|state| state.apply(event, &mut arriving)),
            Some(Err(error)) => return error,
            None => return closed(),
        }
    }
}

fn closed() -> Error {
    Error::unavailable("the client was closed")
}

impl State {
    fn apply(&mut self, event: Event, arriving: &mut Option<BTreeMap<String, Row>>) {
        let rows = arriving.as_mut().unwrap_or(&mut self.rows);
        match event {
            Event::Put(row) => drop(rows.insert(row.key.clone(), row)),
            Event::Delete { key, .. } => drop(rows.remove(&key)),
            Event::StateBegin { .. } => *arriving = Some(BTreeMap::new()),
            Event::StateEnd => self.rows = arriving.take().unwrap_or_default(),
            Event::Checkpoint { waiting_for: None, .. } if arriving.is_none() => {
                self.confirmed_at = Some(Moment::now());
                self.error = None;
            }
            Event::Checkpoint { .. } | Event::Interrupted(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rows_stay_and_are_not_confirmed_until_a_new_state_is_whole() {
        let put = |key| Event::Put(Row::new(key, "", "1"));
        let checkpoint = |waiting_for| Event::Checkpoint { token: String::new(), waiting_for };
        let begin = || Event::StateBegin { reason: String::new() };
        let mut state = State::default();
        let mut arriving = None;
        for (events, key, is_confirmed) in [
            (vec![begin(), put("old"), Event::StateEnd, checkpoint(None)], "old", true),
            (vec![checkpoint(Some("db2".into()))], "old", false),
            (vec![begin(), put("new"), checkpoint(None)], "old", false),
            (vec![Event::StateEnd, checkpoint(None)], "new", true),
        ] {
            for event in events {
                state.apply(event, &mut arriving);
            }
            assert!(state.rows.keys().eq([key]));
            assert_eq!(state.confirmed_at.take().is_some(), is_confirmed);
        }
    }
}
