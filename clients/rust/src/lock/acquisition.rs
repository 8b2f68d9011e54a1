//! The work of taking a lock.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::{Either, select};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Lease;
use super::claim::Claim;
use super::schedule::Schedule;
use super::turns::Turn;
use crate::clock::Moment;
use crate::node::lock;
use crate::repeats::random_id;
use crate::retry::{FIRST_BACKOFF, LONGEST_BACKOFF};
use crate::{Client, Condition, Error, Event, Watch};

/// An acquisition fails after this many writes in a row that were confirmed too late to be of use.
const LATE_GRANTS_MAX: u32 = 5;

/// If it is dropped without having returned a lease, it frees the key in the background.
pub(super) struct Acquisition {
    claim: Arc<Claim>,
    waits: bool,
    turn: Turn,
    /// The version of the key, if that is known to hold the value of this acquisition.
    own_version: Option<String>,
    /// The last version that was found with the value of somebody else.
    other_version: String,
    /// True once a write may have been applied.
    may_hold: bool,
    /// The write that is under way. Only after its answer can a read tell whether the key was taken.
    writing: Option<JoinHandle<Result<String, Error>>>,
    /// Bounds the pause before the next write. It grows while the writes make no progress.
    backoff: Duration,
    late_grants: u32,
    runtime: Handle,
}

impl Acquisition {
    pub(super) fn new(client: &Client, key: &str, name: &str, ttl: Duration, waits: bool) -> Result<Self, Error> {
        let claim = Claim {
            client: client.with_consistency(client.consistency.at_least_quorum()),
            key: key.to_owned(),
            value: format!("{name} {}", random_id()),
            schedule: Schedule::of(ttl)?,
            version: Mutex::default(),
        };
        Ok(Acquisition {
            claim: Arc::new(claim),
            waits,
            turn: client.cluster.turns.next(key),
            own_version: None,
            other_version: String::new(),
            may_hold: false,
            writing: None,
            backoff: Duration::ZERO,
            late_grants: 0,
            runtime: Handle::current(),
        })
    }

    /// Takes the lock. Unless it waits, it fails with [`Error::ConditionFailed`] if somebody else holds the key.
    pub(super) async fn run(mut self) -> Result<Lease, Error> {
        let mut closing = self.claim.client.cluster.closing();
        let (token, sent_at) = match select(pin!(closing.changed()), pin!(self.take())).await {
            Either::Left(_) => return Err(Error::unavailable("the client was closed")),
            Either::Right((taken, _)) => taken?,
        };
        // From here on, the lease frees the key.
        self.may_hold = false;
        *lock(&self.claim.version) = Some(token.clone());
        Ok(Lease::start(Arc::clone(&self.claim), token, sent_at, self.turn, closing))
    }

    /// Returns the version of the write that has taken the lock, and when it was sent.
    async fn take(&mut self) -> Result<(String, Moment), Error> {
        while self.late_grants < LATE_GRANTS_MAX {
            let yields = self.waits && self.own_version.is_none();
            let pause = self.backoff.mul_f64(fastrand::f64()) + if yields { self.turn.pause } else { Duration::ZERO };
            if !pause.is_zero() {
                sleep(pause).await;
            }
            self.backoff = (2 * self.backoff).clamp(FIRST_BACKOFF, LONGEST_BACKOFF);
            let sent_at = Moment::now();
            match self.write().await {
                Ok(version) if sent_at.age() < self.claim.schedule.renew_after => return Ok((version, sent_at)),
                Ok(version) => {
                    self.own_version = Some(version);
                    self.late_grants += 1;
                }
                Err(failure) => {
                    self.late_grants = 0;
                    match self.recover_from(failure).await {
                        Err(Error::Unavailable { .. }) if self.waits => {
                            self.claim.client.cluster.check_certificates()?
                        }
                        result => result?,
                    }
                }
            }
        }
        Err(Error::unavailable("the nodes answer too slowly for the lease; use a longer one"))
    }

    async fn write(&mut self) -> Result<String, Error> {
        let Claim { client, key, value, schedule, .. } = &*self.claim;
        let condition = self.own_version.clone().map_or(Condition::Absent, Condition::PresentWithVersion);
        let put = client.put(key, value).condition(condition).ttl(schedule.ttl);
        let result = self.writing.insert(tokio::spawn(put.into_future())).await;
        self.writing = None;
        let result = result.unwrap_or_else(|cause| Err(Error::unknown_outcome(cause)));
        self.may_hold |= may_be_applied(&result);
        result
    }

    /// Finds out who holds the key, and waits if that is somebody else. If it is an earlier write of this acquisition,
    /// its time is unknown, so the key must be written again.
    async fn recover_from(&mut self, failure: Error) -> Result<(), Error> {
        match failure {
            Error::ConditionFailed { .. } if !self.waits && !self.may_hold => return Err(failure),
            Error::ConditionFailed { .. } | Error::UnknownOutcome { .. } => self.own_version = None,
            _ => return Err(failure),
        }
        match self.claim.client.get(&self.claim.key).await? {
            Some(row) if row.value == self.claim.value.as_bytes() => self.own_version = Some(row.version),
            Some(_) if !self.waits => return Err(Error::condition_failed("somebody else holds the key", Vec::new())),
            Some(row) => self.wait_for(row.version).await?,
            None => {}
        }
        Ok(())
    }

    /// Waits for the release by another holder, whose value has this version.
    async fn wait_for(&mut self, version: String) -> Result<(), Error> {
        // A watch ends at once on a replica that has missed the holder's write. Only then is there a reason to pause.
        if version != self.other_version {
            (self.other_version, self.backoff) = (version, Duration::ZERO);
        }
        self.turn = self.turn.after_wait();
        let mut events = Watch::new(&self.claim.client, "key", &self.claim.key).stream();
        let mut is_present = false;
        while let Some(event) = events.try_next().await? {
            match event {
                Event::StateBegin { .. } => is_present = false,
                Event::Put(_) => is_present = true,
                Event::StateEnd if !is_present => break,
                Event::Delete { .. } => break,
                _ => {}
            }
        }
        Ok(())
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        let (claim, writing, mut may_hold) = (Arc::clone(&self.claim), self.writing.take(), self.may_hold);
        if !may_hold && writing.is_none() {
            return;
        }
        self.runtime.spawn(async move {
            if let Some(writing) = writing {
                may_hold |= writing.await.as_ref().map_or(true, may_be_applied);
            }
            if may_hold {
                // If this fails, the key expires.
                claim.delete().await.ok();
            }
        });
    }
}

fn may_be_applied(write: &Result<String, Error>) -> bool {
    matches!(write, Ok(_) | Err(Error::UnknownOutcome { .. }))
}
