//! The local replica's part in a fast transaction: it validates the keys of a commit, and tells the requests that wait
//! for an intent about its apply.

use super::Shards;
use crate::base::hash::KeyHash;
use crate::base::record::{OwnedRow, RESERVED_KEY_BYTE, Row};
use crate::base::version::Version;
use crate::node::messages::address::ReplyTo;
use crate::node::messages::mesh::{CoreRequest, LocalRequest, Reply, ValidatedKey};
use crate::node::shared::failure::Failure;

impl Shards {
    /// Checks on the core of each key that it has no row above its version, and then stores the `commit`, which belongs
    /// to this core. The reply is delivered later. It is `Contended` if the check has failed, and nothing was stored.
    pub(crate) fn check_unchanged(&mut self, versions: Vec<ValidatedKey>, commit: Option<OwnedRow>, reply_to: ReplyTo) {
        let mut result = Ok(());
        let mut remote = Vec::new();
        for (key, version) in versions {
            let shard = self.partitioner().hash(&key).shard(self.owners.shards());
            if self.owns(shard) {
                result = result.and_then(|()| self.check_version(&key, version));
                continue;
            }
            match self.remote_owner(shard) {
                Ok(core) => remote.push((core, LocalRequest::CheckVersion { key, version })),
                Err(_) => result = Err(Failure::Contended),
            }
        }
        let gather = self.gather_before_commit(reply_to, remote.len() + 1, commit);
        for (core, request) in remote {
            self.send_request(core, gather, CoreRequest::Local(request));
        }
        self.reply_soon(gather, Reply::Applied(result));
    }

    /// Fails unless a key of this core is known to have no row above `version`.
    pub(super) fn check_version(&self, key: &[u8], version: Version) -> Result<(), Failure> {
        let store = self.local(self.partitioner().hash(key).shard(self.owners.shards()));
        match store.filter(|store| !store.is_wiped()).and_then(|store| store.version_in_memory(key)) {
            Some(found) if found <= version => Ok(()),
            _ => Err(Failure::Contended),
        }
    }

    /// Handles a row with a reserved version that has just been queued. Unless it is a commit, it is the apply of a
    /// transaction whose client may have its answer, and it has not passed through the queue of the key's proposer.
    #[inline(never)]
    pub(super) fn on_fast_apply(&self, shard: u16, row: &Row<'_>, is_own: bool) {
        let Some(store) = self.local(shard).filter(|_| row.key.first() != Some(&RESERVED_KEY_BYTE)) else {
            return;
        };
        store.hold_reads(row.key);
        if is_own {
            store.hold_scans();
        }
        if let Some(waiter) = self.intent_waiters.get(&KeyHash::of(row.key).fingerprint()) {
            self.reply_soon(*waiter, Reply::Done);
        }
    }
}
