//! Pure. The backups for which one core holds its transactions (docs/internals/backups.md).
//!
//! Each core keeps its own leases, so that it confirms only what it has done itself.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::base::limits::{BACKUP_HOLD_LEASE, BACKUP_HOLDS_MAX};
use crate::base::time::Instant;
use crate::data_dir::backup::BackupName;
use crate::data_dir::backup::folder::BackupError;
use crate::node::messages::backup::{HoldStep, Holder};

#[derive(Default)]
pub(crate) struct Holds(Vec<Hold>);

struct Hold {
    holder: Holder,
    began: Instant,
    until: Instant,
    /// The members that have sent requests since the hold began.
    heard: BTreeSet<String>,
}

impl Holds {
    /// Takes a step, which also renews the lease. Returns the members that have sent requests since the hold began.
    pub(super) fn step(
        &mut self,
        holder: Holder,
        step: HoldStep,
        now: Instant,
    ) -> Result<BTreeSet<String>, BackupError> {
        self.0.retain(|hold| now < hold.until);
        let (until, has_room) = match holder {
            Holder::Client(_) => (now + BACKUP_HOLD_LEASE, self.0.len() < BACKUP_HOLDS_MAX),
            Holder::Node => (now + Duration::MAX, true),
        };
        match (self.0.iter().position(|hold| hold.holder == holder), step) {
            (Some(at), HoldStep::End) => Ok(self.0.remove(at).heard),
            (Some(at), _) => {
                self.0[at].until = until;
                Ok(self.0[at].heard.clone())
            }
            (None, HoldStep::Begin) if has_room => {
                self.0.push(Hold { holder, began: now, until, heard: BTreeSet::new() });
                Ok(BTreeSet::new())
            }
            (None, HoldStep::Begin) => Err(BackupError::Busy),
            (None, _) => Err(BackupError::NotHeld),
        }
    }

    /// True if the backup `name` has a hold that has not lapsed.
    pub(crate) fn includes(&self, name: &BackupName, now: Instant) -> bool {
        self.0.iter().any(|hold| now < hold.until && matches!(&hold.holder, Holder::Client(held) if held == name))
    }

    /// Returns when the last hold lapses.
    pub(super) fn until(&self) -> Option<Instant> {
        self.0.iter().map(|hold| hold.until).max()
    }

    /// Records that a request of `member` has arrived at the time `at`.
    #[inline]
    pub(crate) fn on_request(&mut self, member: &str, at: Instant) {
        for hold in &mut self.0 {
            if (hold.began..hold.until).contains(&at) && !hold.heard.contains(member) {
                hold.heard.insert(member.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use HoldStep::{Begin, End, Renew};

    fn client(number: usize) -> Holder {
        Holder::Client(BackupName::new(number.to_string().as_bytes()).unwrap())
    }

    #[test]
    fn a_lapsed_lease_is_neither_renewed_nor_confirmed() {
        let mut holds = Holds::default();
        let renewed = Instant(0) + BACKUP_HOLD_LEASE / 2;
        holds.step(client(1), Begin, Instant(0)).unwrap();
        holds.step(client(1), Renew, renewed).unwrap();
        let lapsed = renewed + BACKUP_HOLD_LEASE;
        assert_eq!(holds.until(), Some(lapsed));
        for step in [Renew, End] {
            assert_eq!(holds.step(client(1), step, lapsed), Err(BackupError::NotHeld));
        }
    }

    #[test]
    fn overlapping_backups_hold_until_the_last_ends_and_each_reports_its_own_time() {
        let mut holds = Holds::default();
        holds.step(client(1), Begin, Instant(1)).unwrap();
        holds.step(client(2), Begin, Instant(3)).unwrap();
        holds.on_request("a", Instant(2));
        assert_eq!(holds.step(client(2), End, Instant(4)), Ok([].into()));
        assert_eq!(holds.until(), Some(Instant(1) + BACKUP_HOLD_LEASE));
        assert_eq!(holds.step(client(1), End, Instant(5)), Ok(["a".to_owned()].into()));
        assert_eq!(holds.until(), None);
    }

    #[test]
    fn only_the_holds_of_clients_are_limited_in_number_and_time() {
        let mut holds = Holds::default();
        for number in 0..=BACKUP_HOLDS_MAX {
            let begun = holds.step(client(number), Begin, Instant(0));
            assert_eq!(begun.is_ok(), number < BACKUP_HOLDS_MAX);
        }
        holds.step(Holder::Node, Begin, Instant(0)).unwrap();
        assert!(holds.step(Holder::Node, End, Instant(0) + BACKUP_HOLD_LEASE * 100).is_ok());
    }
}
