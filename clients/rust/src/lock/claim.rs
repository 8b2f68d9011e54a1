//! Renews or deletes a key for as long as it holds the value of one acquisition.
//!
//! These requests wait in no queue. Each write names a version, so several may be under way, and at most one of them
//! finds it.

use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep, sleep_until};

use super::schedule::Schedule;
use crate::clock::Moment;
use crate::node::{Node, lock};
use crate::request::{Answer, Request};
use crate::retry::{FIRST_BACKOFF, LONGEST_BACKOFF};
use crate::row::row_of;
use crate::write::put_body;
use crate::{Client, Condition, Error, Ttl};

pub(super) struct Claim {
    pub(super) client: Client,
    pub(super) key: String,
    pub(super) value: String,
    pub(super) schedule: Schedule,
    /// The version with which the key was last written or read, or `None` if that is in doubt.
    pub(super) version: Mutex<Option<String>>,
}

impl Claim {
    /// Renews the lease whose last write was sent at `since`, and returns when the new one was.
    pub(super) async fn renew(&self, since: Moment) -> Result<Moment, Error> {
        let late = |reason: &str| Error::lease_lost(format!("{:?} was not renewed in time: {reason}", self.key));
        if since.age() >= self.schedule.lost_after {
            return Err(late("this process was stopped, or its clock has jumped"));
        }
        match self.repeat(|node| self.renew_at(node), since.reach_age(self.schedule.lost_after)).await {
            Ok(sent_at) if since.age() < self.schedule.lost_after => Ok(sent_at),
            Ok(_) => Err(late("the answer came too late")),
            Err(lost @ Error::LeaseLost { .. }) => Err(lost),
            Err(error) => Err(late(&error.to_string())),
        }
    }

    async fn renew_at(&self, node: Arc<Node>) -> Result<Moment, Error> {
        let body = put_body(&self.key, self.value.as_bytes());
        let request = self.client.write("/put").with("ttl", Ttl::For(self.schedule.ttl).encode()).with_body(body);
        let request = request.with("if", self.condition(&node).await?.encode());
        let sent_at = Moment::now();
        let version = self.send(node, &request).await?.version()?;
        *lock(&self.version) = Some(version);
        Ok(sent_at)
    }

    /// Tries to delete the key until it has expired.
    pub(super) async fn delete(&self) -> Result<(), Error> {
        let in_doubt = AtomicUsize::new(0);
        match self.repeat(|node| self.delete_at(node, &in_doubt), sleep(self.schedule.ttl)).await {
            Err(Error::LeaseLost { .. }) if in_doubt.load(Relaxed) > 0 => Ok(()),
            Err(error) if in_doubt.load(Relaxed) > 0 => Err(Error::unknown_outcome(error)),
            result => result,
        }
    }

    /// `in_doubt` counts the deletions that may have been applied.
    async fn delete_at(&self, node: Arc<Node>, in_doubt: &AtomicUsize) -> Result<(), Error> {
        let request = self.client.write("/delete").with("key", &self.key);
        let request = request.with("if", self.condition(&node).await?.encode());
        in_doubt.fetch_add(1, Relaxed);
        let result = self.send(node, &request).await;
        if !matches!(result, Ok(_) | Err(Error::UnknownOutcome { .. })) {
            in_doubt.fetch_sub(1, Relaxed);
        }
        result.map(drop)
    }

    /// Returns the condition that the key is unchanged. It reads the key if its version is in doubt.
    async fn condition(&self, node: &Arc<Node>) -> Result<Condition, Error> {
        if let Some(version) = lock(&self.version).clone() {
            return Ok(Condition::PresentWithVersion(version));
        }
        let request = self.client.read("/get").with("key", &self.key);
        match row_of(&self.key, self.send(Arc::clone(node), &request).await)? {
            Some(row) if row.value == self.value.as_bytes() => Ok(Condition::PresentWithVersion(row.version)),
            _ => Err(Error::lease_lost(format!("{:?} has expired, or somebody else has written it", self.key))),
        }
    }

    async fn send(&self, node: Arc<Node>, request: &Request) -> Result<Answer, Error> {
        self.client.cluster.ask(node, request, self.client.timeouts.timeout, || ()).await?.into_answer(request)
    }

    /// Makes attempts until one succeeds or the key is somebody else's. While they are slow, it asks further nodes. If
    /// the deadline comes first, it returns the last error.
    async fn repeat<T, F>(&self, attempt: impl Fn(Arc<Node>) -> F, deadline: impl Future) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (cluster, hedge_after) = (&self.client.cluster, self.schedule.hedge_after);
        let mut deadline = pin!(deadline);
        let mut attempts = FuturesUnordered::new();
        let mut busy: Vec<Arc<Node>> = Vec::new();
        let mut last_error = Error::unavailable("no node has answered");
        let mut backoff = FIRST_BACKOFF;
        let mut next_at = Instant::now();
        loop {
            if next_at <= Instant::now() {
                // A single address may be that of a proxy, or only the connection may be broken.
                let idle = cluster.best_node_among(|node| !busy.iter().any(|other| Arc::ptr_eq(node, other)));
                let node = idle.unwrap_or_else(|| cluster.best_node());
                busy.push(Arc::clone(&node));
                attempts.push(attempt(Arc::clone(&node)).map(|result| (node, result)));
                next_at = Instant::now() + hedge_after;
            }
            let next_ended = async {
                match attempts.next().await {
                    Some(ended) => ended,
                    None => std::future::pending().await,
                }
            };
            let (node, error) = match select(pin!(next_ended), select(&mut deadline, pin!(sleep_until(next_at)))).await
            {
                Either::Left(((_, result @ (Ok(_) | Err(Error::LeaseLost { .. }))), _)) => return result,
                Either::Left(((node, Err(error)), _)) => (node, error),
                Either::Right((Either::Left(_deadline), _)) => return Err(last_error),
                Either::Right((Either::Right(_next_is_due), _)) => continue,
            };
            busy.retain(|other| !Arc::ptr_eq(other, &node));
            if matches!(error, Error::ConditionFailed { .. }) {
                // An earlier write whose outcome is unknown may have given the key another version.
                *lock(&self.version) = None;
            } else {
                node.mark_failed();
            }
            last_error = error;
            next_at = next_at.min(Instant::now() + backoff.mul_f64(fastrand::f64()));
            backoff = LONGEST_BACKOFF.min(2 * backoff);
        }
    }
}
