//! A lock that is held, and the task that renews and releases it.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::claim::Claim;
use super::turns::Turn;
use crate::clock::Moment;
use crate::{Error, Item};

/// A lock that is held, or one term of a leader. A task renews it until it is released or lost.
///
/// Dropping it releases it in the background, if the runtime lasts long enough. Otherwise its key expires.
#[derive(Debug)]
#[must_use = "a lease is released when it is dropped"]
pub struct Lease {
    token: String,
    guard: Item,
    /// Gets the reason for a loss. Dropping it tells the task to release the key.
    loss: watch::Receiver<Option<Error>>,
    task: JoinHandle<Result<(), Error>>,
}

impl Lease {
    /// Begins to renew a key whose write was sent at `since`, and has got the version `token`.
    pub(super) fn start(
        claim: Arc<Claim>,
        token: String,
        since: Moment,
        turn: Turn,
        closing: watch::Receiver<()>,
    ) -> Lease {
        let guard = Item::get(&claim.key).if_value(&claim.value);
        let (sender, loss) = watch::channel(None);
        let task = tokio::spawn(async move {
            if let Either::Left((error, _)) = select(pin!(keep(&claim, since, closing)), pin!(sender.closed())).await {
                sender.send_replace(Some(error));
            }
            sender.closed().await;
            let started_at = Instant::now();
            let deleted = claim.delete().await;
            if deleted.is_ok() {
                claim.client.cluster.turns.note_release(&claim.key, turn, started_at.elapsed());
            }
            sender.borrow().clone().map_or(deleted, Err)
        });
        Lease { token, guard, loss, task }
    }

    /// Returns the fencing token, which is the version of the acquisition. Later holders have greater ones, also when
    /// compared as text. A resource that refuses tokens below one that it has seen is safe from a paused holder.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns an item that lets a transaction apply only while this lease holds its key, across all renewals.
    /// Otherwise the transaction fails with [`Error::ConditionFailed`].
    pub fn guard(&self) -> Item {
        self.guard.clone()
    }

    /// Waits until the lease is lost or the client is closed, and returns an [`Error::LeaseLost`] that says why. That
    /// happens before the key can have expired, and is final. Run your work beside it in `select!`.
    pub async fn lost(&self) -> Error {
        let mut loss = self.loss.clone();
        let error = loss.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        error.unwrap_or_else(task_has_ended)
    }

    /// Deletes the key, so end your work first. Returns [`Error::LeaseLost`] if the lease was lost before.
    ///
    /// It tries for as long as the key can last, and goes on in the background if the future is dropped.
    pub async fn release(self) -> Result<(), Error> {
        drop(self.loss);
        self.task.await.unwrap_or_else(|_| Err(task_has_ended()))
    }
}

fn task_has_ended() -> Error {
    Error::lease_lost("the task that renews it has ended")
}

/// Renews a lease, and returns why that has ended.
async fn keep(claim: &Claim, mut since: Moment, mut closing: watch::Receiver<()>) -> Error {
    let renewing = async {
        loop {
            since.reach_age(claim.schedule.renew_after).await;
            since = claim.renew(since).await?;
        }
    };
    match select(pin!(renewing), pin!(closing.changed())).await {
        Either::Left((Err::<Infallible, _>(error), _)) => error,
        Either::Right(_) => Error::lease_lost("the client was closed"),
    }
}
