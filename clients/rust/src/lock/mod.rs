//! Locks and elections.

mod acquisition;
mod claim;
mod lease;
mod schedule;
mod turns;

use std::time::Duration;

use self::acquisition::Acquisition;
pub use self::lease::Lease;
pub(crate) use self::turns::Turns;
use crate::{Client, Error};

/// The value of a lock's key is the name of its holder, a space, and this many random hexadecimal digits.
const HOLDER_ID_DIGITS: usize = 32;

impl Client {
    /// Waits until nobody else holds the key, and takes it. If the process dies, the key is free again after `ttl`,
    /// which is at least 2 s.
    ///
    /// It also waits while the nodes are unavailable. If it fails or is dropped after a write that may take the key, a
    /// task waits for the end of that write, and deletes the key.
    ///
    /// ```no_run
    /// # use kvstore_client::{Client, Error, Item};
    /// # use std::time::Duration;
    /// # async fn compute_report() -> String { String::new() }
    /// # async fn example(kv: Client) -> Result<(), Error> {
    /// let lease = kv.lock("locks/report", Duration::from_secs(15)).await?;
    /// let report = tokio::select! {
    ///     error = lease.lost() => return Err(error),
    ///     report = compute_report() => report,
    /// };
    /// kv.transaction([lease.guard(), Item::put("report", report)]).await?;
    /// lease.release().await
    /// # }
    /// ```
    pub async fn lock(&self, key: impl AsRef<str>, ttl: Duration) -> Result<Lease, Error> {
        self.campaign(key, process_name(), ttl).await
    }

    /// Like [`Client::lock`], but returns `None` if somebody else holds the key.
    pub async fn try_lock(&self, key: impl AsRef<str>, ttl: Duration) -> Result<Option<Lease>, Error> {
        match Acquisition::new(self, key.as_ref(), &process_name(), ttl, false)?.run().await {
            Err(Error::ConditionFailed { .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Like [`Client::lock`], and publishes a name for [`Client::leader`], such as the candidate's address. The lease
    /// is one term. To lead again after it has ended, release it and campaign again.
    pub async fn campaign(&self, key: impl AsRef<str>, name: impl AsRef<str>, ttl: Duration) -> Result<Lease, Error> {
        Acquisition::new(self, key.as_ref(), name.as_ref(), ttl, true)?.run().await
    }

    /// Returns the name of the candidate that holds the key, if any does.
    pub async fn leader(&self, key: impl AsRef<str>) -> Result<Option<String>, Error> {
        let row = self.with_consistency(self.consistency.at_least_quorum()).get(key).await?;
        Ok(row.map(|row| holder_name(&String::from_utf8_lossy(&row.value)).to_owned()))
    }
}

fn process_name() -> String {
    format!("{}:{}", gethostname::gethostname().display(), std::process::id())
}

fn holder_name(value: &str) -> &str {
    match value.rsplit_once(' ') {
        Some((name, id)) if id.len() == HOLDER_ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit()) => name,
        _ => value,
    }
}
