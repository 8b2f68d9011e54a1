//! Pure. The digests of the rows that the replicas of a read hold, according to their replies and to the repairs that
//! they have acknowledged.

use super::Digest;
use crate::cluster::quorum::ReplicaMask;

/// At most one digest for each replica. Replicas usually agree, and nothing is allocated then.
#[derive(Debug)]
pub(super) struct Digests {
    /// The digest of the newest row that has been received in full.
    newest: Digest,
    /// The replicas that hold that row.
    current: ReplicaMask,
    /// The other digests, each with replicas that hold it.
    others: Vec<(ReplicaMask, Digest)>,
}

impl Digests {
    pub(super) const NONE: Digests = Digests { newest: Digest::ABSENT, current: 0, others: Vec::new() };

    pub(super) fn newest(&self) -> Digest {
        self.newest
    }

    /// Returns the replicas that hold the newest row received.
    pub(super) fn current(&self) -> ReplicaMask {
        self.current
    }

    /// Returns the digest of one replica.
    pub(super) fn of(&self, replica: ReplicaMask) -> Option<Digest> {
        let mut all = self.others.iter().copied().chain([(self.current, self.newest)]);
        all.find_map(|(holders, digest)| (holders & replica != 0).then_some(digest))
    }

    #[inline]
    pub(super) fn set(&mut self, replica: ReplicaMask, digest: Digest) {
        self.forget(replica);
        if digest == self.newest {
            self.current |= replica;
        } else {
            self.others.push((replica, digest))
        }
    }

    #[inline]
    pub(super) fn forget(&mut self, replica: ReplicaMask) {
        self.current &= !replica;
        for (holders, _) in &mut self.others {
            *holders &= !replica;
        }
    }

    /// Records that a newer row has been received in full.
    pub(super) fn set_newest(&mut self, newest: Digest) {
        if self.current != 0 {
            self.others.push((self.current, self.newest));
        }
        self.newest = newest;
        self.current = 0;
        for (holders, _) in self.others.iter_mut().filter(|other| other.1 == newest) {
            self.current |= std::mem::take(holders);
        }
    }

    /// Returns those of `among` whose row must be fetched before the newest row is known. They have the highest version
    /// among the digests that are newer than the row received, or that differ from it only in the checksum.
    #[inline]
    pub(super) fn to_fetch(&self, among: ReplicaMask) -> ReplicaMask {
        let mut found = 0;
        let mut highest = self.newest.version;
        for (holders, digest) in self.others.iter().filter(|other| other.0 & among != 0) {
            if digest.version > highest {
                found = 0;
                highest = digest.version;
            }
            if digest.version == highest {
                found |= holders & among;
            }
        }
        found
    }
}
