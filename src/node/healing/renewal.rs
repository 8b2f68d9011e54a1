//! Recovers the shards of this core that could not be opened because a file is corrupt.
//!
//! 1. The core tries to open a closed shard again at intervals. If that succeeds, the shard is back.
//! 2. If the wrong bytes differ from the last attempt, the fault may lie in a cable or the memory, and the attempts go
//!    on.
//! 3. If the same wrong bytes are found `LOOKS` times in a row, the core asks every other replica whether it is intact.
//! 4. If all are intact, the shard is replaced with an empty one, which range repair then fills.
//!
//! A fault that hits all replicas must not wipe them all. A member that has a gap or a closed shard itself therefore
//! does not report itself as intact. In that case nothing is discarded, and an operator has to decide which data to
//! keep. A gap on the other member does not cause a deadlock, though: once the rows here count as lost, that member can
//! close its gap without waiting for them. Until a shard is back, it neither answers reads nor stores writes. The other
//! replicas do that, and keep hints for it.
//!
//! `healing::refill` fetches the rows, and `store::anew` replaces the directories.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use super::refill::sources;
use super::{Arrival, Healing};
use crate::base::limits::CLOCK_SKEW_MAX;
use crate::base::member::NodeId;
use crate::base::planted::{self, Bug};
use crate::base::time::Instant;
use crate::base::version::Version;
use crate::node::peer::links::{Heard, What};
use crate::node::peer::membership::Membership;
use crate::node::shards::{Shards, Shut};
use crate::store::anew::{Closed, begin_anew};
use crate::store::{Opened, Store};
use crate::wire::message::{Message, Scan};

/// The pause between two attempts to open a shard.
const REST: Duration = Duration::from_secs(5);
/// The number of consecutive attempts that must find the same wrong bytes before a shard counts as lost.
const LOOKS: u32 = 3;
/// A replica that does not respond within this time counts as not intact.
const PATIENCE: Duration = Duration::from_secs(10);

/// The recovery of one core's closed shards, one shard at a time.
pub(crate) struct Renewal {
    due: Instant,
    /// The index of the shard that was handled last.
    at: usize,
    /// For each shard index, the checksum of the wrong bytes and the number of consecutive attempts that have found
    /// them.
    seen: Vec<(u32, u32)>,
    /// The number of the latest request. Responses to earlier requests are ignored.
    asked: u64,
    state: State,
}

enum State {
    /// Waiting for the next attempt.
    Resting,
    /// A background task is trying to open the shard.
    Opening,
    /// The members, and their shards, that still have to confirm that they are intact. The first entry is being asked.
    Asking(VecDeque<(NodeId, u16)>),
}

/// The result of an attempt to open a shard.
pub(super) type Looked = Result<(Rc<Store>, Opened), Closed>;

impl Renewal {
    pub(crate) fn new(now: Instant) -> Renewal {
        Renewal {
            due: now + REST,
            at: 0,
            seen: Vec::new(),
            asked: 0,
            state: State::Resting,
        }
    }

    /// Returns when [`Healing::look_at_closed`] is next due.
    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    fn rest(&mut self, now: Instant) {
        self.state = State::Resting;
        self.due = now + REST;
    }

    /// Returns the checksum of the wrong bytes of the shard with index `at`, and the number of consecutive attempts
    /// that have found them.
    fn looks(&mut self, at: usize) -> &mut (u32, u32) {
        if self.seen.len() <= at {
            self.seen.resize(at + 1, (0, 0));
        }
        &mut self.seen[at]
    }
}

impl Healing {
    /// Takes the next step for the next closed shard, if one is due.
    pub(crate) fn look_at_closed(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        if self.renewal.due > now {
            return;
        }
        // If a request was outstanding, it has timed out.
        self.renewal.rest(now);
        if members.copies() == 1 || shards.rt.stop().is_raised() {
            return;
        }
        let last = self.renewal.at;
        let next = shards.closed().find(|(at, _)| *at > last);
        let Some((at, shut)) = next.or_else(|| shards.closed().next()) else {
            return;
        };
        self.renewal.at = at;
        if self.renewal.looks(at).1 < LOOKS {
            return self.open_again(shards, at, shut);
        }
        if let Some(from) = sources(shards, members, at) {
            self.renewal.state = State::Asking(from);
            self.ask_if_whole(shards, members);
        }
    }

    /// Tries to open a closed shard in a background task.
    fn open_again(&mut self, shards: &Shards, at: usize, shut: &Shut) {
        let (rt, shared) = (shards.rt.clone(), Rc::clone(&shards.shared));
        let (options, mailbox) = (shut.options.clone(), Rc::clone(&self.mailbox));
        self.renewal.state = State::Opening;
        self.renewal.due = Instant(u64::MAX);
        shards.rt.spawn(async move {
            let looked = Store::open_again(&rt, options, &shared).await;
            mailbox.push(Arrival::Looked { at, looked });
        });
    }

    /// Asks the next replica whether all its rows are readable. Once all replicas have confirmed that, it resets the
    /// shard.
    fn ask_if_whole(&mut self, shards: &Shards, members: &mut Membership) {
        let now = shards.rt.now();
        let renewal = &mut self.renewal;
        let State::Asking(from) = &renewal.state else {
            return;
        };
        let Some((node, shard)) = from.front() else {
            return self.begin_anew(shards);
        };
        renewal.due = now + PATIENCE;
        renewal.asked += 1;
        let message = Message::Scan(Scan {
            shard: *shard,
            rows_max: Scan::NONE,
            from: None,
            after: None,
            to: None,
            slices: Some(Box::new(members.shared_slices(*node))),
        });
        let request = (renewal.asked, What::Whole);
        let sent = members.peers.send(*node, None, request, &message);
        if sent.is_err() {
            renewal.rest(now);
        }
    }

    /// Handles a member's response to the integrity check with the number `asked`.
    pub(crate) fn on_whole(
        &mut self,
        shards: &Shards,
        members: &mut Membership,
        asked: u64,
        heard: &Heard,
    ) {
        let renewal = &mut self.renewal;
        let State::Asking(from) = &mut renewal.state else {
            return;
        };
        if renewal.asked != asked {
            return;
        }
        if !vouches(heard) && !planted::is(Bug::EmptiedUnasked) {
            return renewal.rest(shards.rt.now());
        }
        from.pop_front();
        self.ask_if_whole(shards, members);
    }

    /// Moves the corrupt shard aside, and opens an empty one in its place, in a background task.
    fn begin_anew(&mut self, shards: &Shards) {
        let at = self.renewal.at;
        let Some((_, shut)) = shards.closed().find(|(place, _)| *place == at) else {
            return self.renewal.rest(shards.rt.now());
        };
        let (rt, shared) = (shards.rt.clone(), Rc::clone(&shards.shared));
        let (options, mailbox) = (shut.options.clone(), Rc::clone(&self.mailbox));
        let logger = shards.logger.clone();
        // This is an upper bound for the versions of the lost rows, because no member follows a clock that is further
        // ahead.
        let latest_ms = shards.wall_ms + 2 * CLOCK_SKEW_MAX.as_millis() as u64;
        let lost = shards.clock.reached().max(Version::at_ms(latest_ms));
        self.renewal.state = State::Opening;
        self.renewal.due = Instant(u64::MAX);
        shards.rt.spawn(async move {
            let shard = options.shard;
            match begin_anew(&rt, &options, lost).await {
                Ok(aside) => logger.warn(&format!(
                    "shard {shard}: all other replicas are intact, and fill it again; what was here is kept as {}",
                    aside.display()
                )),
                Err(error) => {
                    let line = format!("shard {shard} cannot be given an empty folder: {error}");
                    logger.warn_once_a_minute(&line, &line);
                }
            }
            let looked = Store::open_again(&rt, options, &shared).await;
            mailbox.push(Arrival::Looked { at, looked });
        });
    }

    /// Handles the result of an attempt to open a shard.
    pub(super) fn on_looked(&mut self, shards: &mut Shards, at: usize, looked: Looked) {
        self.renewal.rest(shards.rt.now());
        let seen = self.renewal.looks(at);
        match looked {
            Ok((store, opened)) => {
                *seen = (0, 0);
                shards.reopen(at, store, opened.max_version);
                let shard = shards.first() + at as u16;
                shards.logger.warn(&format!("shard {shard} is open again"));
            }
            Err(Closed { sign: None, .. }) => *seen = (0, 0),
            Err(Closed {
                sign: Some(sum), ..
            }) if seen.0 == sum => seen.1 += 1,
            Err(Closed {
                sign: Some(sum), ..
            }) => *seen = (sum, 1),
        }
        let is_lost = seen.1 >= LOOKS;
        if let Some((_, shut)) = shards.closed().find(|(place, _)| *place == at) {
            shut.is_lost.set(is_lost);
        }
    }
}

/// True if the response confirms that the member's replica is intact. Versions before 0.4.0 do not know this check and
/// send a row instead, which says nothing about their other rows.
fn vouches(heard: &Heard) -> bool {
    matches!(heard, Heard::Page { rows, resume: None } if rows.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::record::{Entry, Row, State};
    use crate::wire::message::Why;

    #[test]
    fn a_member_that_only_sends_a_row_does_not_vouch_for_the_others() {
        let entry = Entry {
            version: Version::ZERO,
            state: State::Deleted,
        };
        let page = |rows: &[Row<'_>], resume: Option<&[u8]>| Heard::Page {
            rows: rows.iter().copied().collect(),
            resume: resume.map(Box::from),
        };
        let row = Row { key: b"a", entry };
        assert!(vouches(&page(&[], None)));
        assert!(!vouches(&page(&[row], Some(b"a"))));
        assert!(!vouches(&page(&[row], None)));
        assert!(!vouches(&page(&[], Some(b"a"))));
        assert!(!vouches(&Heard::Refused(Why::Unreadable)));
    }
}
