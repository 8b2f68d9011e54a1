//! Pure. Finds the keys of a multi-read on which a majority of the replicas agrees.
//!
//! Each key is asked of just enough replicas. One returns its row, and the others only their versions. If all have the
//! same version, the row is what a [`Read`](super::Read) would return without any repair. Every other key needs such a
//! read.

use crate::base::bugs::{self, Bug};
use crate::base::entries::{Entries, NO_ENTRY};
use crate::base::record::Entry;
use crate::base::version::Version;
use crate::cluster::quorum::{Quorum, ReplicaMask};
use crate::cluster::{PeerState, Target};

/// What the replicas have said about each key so far. Keys are numbered from 0.
#[derive(Default)]
pub(crate) struct Agreement {
    keys: Vec<KeyState>,
    /// The rows that have come with their values.
    rows: Entries,
}

struct KeyState {
    /// The number of replies that are missing. It is 0 once the key has its verdict.
    missing: u32,
    /// The version in the first reply, and whether that was a tombstone's.
    seen: Option<(Version, bool)>,
    /// The index in `rows`.
    row: Option<usize>,
}

/// What a reply means for its key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict<'a> {
    /// Further replies are needed, or the key has had its verdict.
    Nothing,
    Agreed(Option<Entry<'a>>),
    /// The key needs a read of its own.
    Unsettled,
}

/// Returns the first replicas that are up and make a quorum, or `None` if there are too few.
#[inline]
pub(crate) fn choose_readers(targets: &[Target], quorum: Quorum) -> Option<ReplicaMask> {
    let mut chosen = 0;
    for (at, target) in targets.iter().enumerate() {
        if target.state == PeerState::Up {
            chosen |= 1 << at;
            if quorum.is_met(chosen) {
                return Some(chosen);
            }
        }
    }
    None
}

impl Agreement {
    /// Adds a key that is asked of `peers` other replicas. `local` is the row of this node's, if that takes part.
    #[inline]
    pub(crate) fn add_key(&mut self, peers: u32, local: Option<Entry<'_>>) {
        assert!(peers > 0, "a key gets its verdict with a reply");
        let row = local.map(|_| self.rows.len());
        self.keys.push(KeyState { missing: peers, seen: local.map(summary), row });
        if local.is_some() {
            self.rows.push(local);
        }
    }

    pub(crate) fn is_open(&self, key: usize) -> bool {
        self.keys[key].missing > 0
    }

    /// Handles what one replica has said about a key. `entry` is `None` if it has failed or declined, and [`NO_ENTRY`]
    /// if it has no row.
    #[inline]
    pub(crate) fn on_reply(&mut self, key: usize, entry: Option<Entry<'_>>, has_value: bool) -> Verdict<'_> {
        let state = &mut self.keys[key];
        if state.missing == 0 {
            return Verdict::Nothing;
        }
        let agrees = entry.is_some_and(|entry| {
            *state.seen.get_or_insert(summary(entry)) == summary(entry) || bugs::is_active(Bug::MultiReadUncompared)
        });
        if !agrees {
            state.missing = 0;
            return Verdict::Unsettled;
        }
        if has_value {
            state.row = Some(self.rows.len());
            self.rows.push(entry);
        }
        state.missing -= 1;
        if state.missing > 0 {
            return Verdict::Nothing;
        }
        let row = self.rows.get(state.row.expect("one replica of each key is asked for the value"));
        Verdict::Agreed(row.filter(|row| *row != NO_ENTRY))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.keys.capacity() * size_of::<KeyState>() + self.rows.memory_bytes()
    }

    /// Removes all keys, and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.rows.clear();
    }
}

/// An expired value becomes a tombstone with the same version, so the version alone does not identify a row.
#[inline]
fn summary(entry: Entry<'_>) -> (Version, bool) {
    (entry.version, entry.value().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::member::NodeId;
    use crate::base::record::State;

    fn row(hlc: u64, value: &str) -> Entry<'_> {
        Entry { version: Version { hlc, origin: 1 }, state: State::text(value) }
    }

    #[test]
    fn the_value_may_come_before_or_after_the_versions() {
        let mut agreement = Agreement::default();
        agreement.add_key(1, Some(row(5, "local")));
        agreement.add_key(2, None);
        agreement.add_key(2, None);
        assert_eq!(agreement.on_reply(1, Some(row(6, "")), false), Verdict::Nothing);
        assert_eq!(agreement.on_reply(2, Some(row(7, "early")), true), Verdict::Nothing);
        assert_eq!(agreement.on_reply(1, Some(row(6, "late")), true), Verdict::Agreed(Some(row(6, "late"))));
        assert_eq!(agreement.on_reply(2, Some(row(7, "")), false), Verdict::Agreed(Some(row(7, "early"))));
        assert_eq!(agreement.on_reply(0, Some(row(5, "")), false), Verdict::Agreed(Some(row(5, "local"))));
    }

    #[test]
    fn replicas_without_a_row_agree_on_its_absence() {
        let mut agreement = Agreement::default();
        agreement.add_key(1, Some(NO_ENTRY));
        assert_eq!(agreement.on_reply(0, Some(NO_ENTRY), false), Verdict::Agreed(None));
    }

    #[test]
    fn any_other_reply_unsettles_the_key_once() {
        let expired = Entry { state: State::Deleted, ..row(5, "") };
        for reply in [Some(row(4, "")), Some(row(6, "")), Some(NO_ENTRY), Some(expired), None] {
            let mut agreement = Agreement::default();
            agreement.add_key(2, Some(row(5, "value")));
            assert_eq!(agreement.on_reply(0, reply, false), Verdict::Unsettled);
            assert!(!agreement.is_open(0));
            assert_eq!(agreement.on_reply(0, Some(row(5, "")), false), Verdict::Nothing);
        }
    }

    #[test]
    fn only_replicas_that_are_up_are_chosen() {
        use PeerState::{Down, Suspect, Up};
        let choose = |states: [PeerState; 3]| {
            let targets = [0, 1, 2].map(|at| Target { node: NodeId(at), state: states[usize::from(at)] });
            choose_readers(&targets, Quorum::stable(3, 2))
        };
        assert_eq!(choose([Up, Up, Up]), Some(0b011));
        assert_eq!(choose([Up, Suspect, Up]), Some(0b101));
        assert_eq!(choose([Up, Suspect, Down]), None);
    }
}
