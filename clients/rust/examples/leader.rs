//! Elects one leader among the running copies of this program. If the leader dies, another takes over.
//!
//! ```text
//! cargo run --example leader -- localhost:8081,localhost:8082,localhost:8083
//! ```
//!
//! The leader's id is the value of a key that expires, the *lease*. A leader that is paused can overrun its lease, so
//! it should send its fencing token with whatever it writes elsewhere. Each new leader's token is higher, also as text.

use std::convert::Infallible;
use std::process::ExitCode;
use std::time::Duration;

use kvstore_client::{Client, Condition, Error};
use tokio::time::{Instant, sleep, timeout_at};

const KEY: &str = "leader";
const LEASE: Duration = Duration::from_secs(5);
/// A leader stops this long before its lease expires, because the clocks of the nodes may differ.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);
const CLAIM_INTERVAL: Duration = Duration::from_millis(500);
/// This leaves time to renew the lease through another node if the first is frozen.
const TIMEOUT: Duration = Duration::from_secs(1);

struct Lease {
    version: String,
    valid_until: Instant,
}

/// Takes or renews the lease. Returns `None` if another candidate has it, or if the cluster has not confirmed it.
async fn claim(kv: &Client, id: &str) -> Result<Option<Lease>, Error> {
    // The lease may begin at any moment after this one.
    let valid_until = Instant::now() + LEASE - CLOCK_MARGIN;
    let claiming = async {
        // Reading first finds the lease of an earlier claim whose answer was lost.
        let row = kv.get(KEY).await?;
        if row.as_ref().is_some_and(|row| row.value != id.as_bytes()) {
            return Ok(None);
        }
        let version = kv.put(KEY, id).ttl(LEASE).condition(Condition::unchanged(row.as_ref())).await?;
        Ok((Instant::now() < valid_until).then_some(Lease { version, valid_until }))
    };
    match claiming.await {
        Err(Error::ConditionFailed { .. }) => Ok(None),
        Err(error @ (Error::Unavailable { .. } | Error::UnknownOutcome { .. })) => {
            eprintln!("the lease was not confirmed: {error}");
            Ok(None)
        }
        result => result,
    }
}

async fn wait_for_lease(kv: &Client, id: &str) -> Result<Lease, Error> {
    loop {
        sleep(CLAIM_INTERVAL).await;
        if let Some(lease) = claim(kv, id).await? {
            return Ok(lease);
        }
    }
}

/// Renews the lease, and returns once that has not succeeded in time.
async fn keep_lease(kv: &Client, id: &str, mut valid_until: Instant) -> Result<(), Error> {
    while let Ok(renewed) = timeout_at(valid_until, wait_for_lease(kv, id)).await {
        // After a pause of this process, another candidate may have led in between.
        if Instant::now() >= valid_until {
            break;
        }
        valid_until = renewed?.valid_until;
    }
    Ok(())
}

/// Stands for the leader's work. It is cancelled when the lease is lost.
async fn lead(fencing_token: &str) -> Infallible {
    println!("leading {fencing_token}");
    std::future::pending().await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode, Error> {
    let Some(nodes) = std::env::args().nth(1) else {
        eprintln!("usage: leader NODE,NODE,..");
        return Ok(ExitCode::from(2));
    };
    let kv = Client::new(nodes.split(','))?;
    // The service's other calls can use `kv`, which keeps its longer timeout.
    let impatient = kv.with_timeout(TIMEOUT).with_retry_for(2 * TIMEOUT);
    let id = format!("{:032x}", fastrand::u128(..));
    loop {
        println!("following");
        let lease = wait_for_lease(&impatient, &id).await?;
        tokio::select! {
            biased;
            ended = keep_lease(&impatient, &id, lease.valid_until) => ended?,
            never = lead(&lease.version) => match never {},
        }
    }
}
