//! The connections on which a revert handles its keys in parallel.

use std::time::Duration;

use super::change::Change;
use crate::base::limits::REVERT_CONNECTIONS;
use crate::base::quote::quoted;
use crate::cli::StartError;
use crate::cli::client::failure::explain;
use crate::remote::client::{Client, Error, Kind, Options};
use crate::rt::threaded::threads;

pub(super) struct Writers {
    options: Options,
    clients: Vec<Client>,
}

impl Writers {
    pub(super) fn new(options: &Options) -> Writers {
        // A stale version from a single replica would look like a conflict.
        let r = options.r.filter(|replicas| *replicas > 1);
        let consistency = options.consistency.clone().filter(|level| level != "one");
        Writers { options: Options { r, consistency, ..options.clone() }, clients: Vec::new() }
    }

    /// Runs `work` for each change, and passes the results to `take` in order. Each connection gets a share of the
    /// changes, and stops at its first failure.
    pub(super) fn run<T: Send>(
        &mut self,
        changes: Vec<Change>,
        work: impl Fn(&Change, &mut Client) -> Result<T, Error> + Sync,
        mut take: impl FnMut(Change, T) -> Result<(), StartError>,
    ) -> Result<(), StartError> {
        let shares = changes.chunks(changes.len().div_ceil(REVERT_CONNECTIONS).max(1));
        while self.clients.len() < shares.len() {
            self.clients.push(Client::from_settings(self.options.clone())?.for_bulk());
        }
        let run_share = |(nodes, share): (&mut Client, &[Change])| {
            let mut results = Vec::new();
            let mut has_failed = false;
            for change in share {
                let result = (!has_failed).then(|| work(change, nodes));
                has_failed |= matches!(result, Some(Err(_)));
                results.push(result);
            }
            results
        };
        let results = threads::each(self.clients.iter_mut().zip(shares), run_share, || ());
        let mut failures = Vec::new();
        let mut keys_in_doubt = Vec::new();
        for (change, result) in changes.into_iter().zip(results.into_iter().flatten()) {
            match result {
                Some(Ok(value)) => take(change, value)?,
                Some(Err(error)) => {
                    if error.kind == Kind::Unknown {
                        keys_in_doubt.push(quoted(change.key.as_bytes()));
                    }
                    failures.push(error);
                }
                None => {}
            }
        }
        let Some(worst) = failures.into_iter().max_by_key(|error| error.kind) else { return Ok(()) };
        Err(explain(worst, &format!("these keys may have been reverted or not: {}", keys_in_doubt.join(", "))))
    }

    pub(super) fn sleep(&mut self, pause: Duration) {
        if let Some(client) = self.clients.first_mut() {
            client.sleep(pause);
        }
    }
}
