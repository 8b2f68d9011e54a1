//! Keeps a client that takes a lock in a loop from starving the waiters. It would always be the first to write, because
//! they have yet to learn of its release. So it *yields*: it waits a moment before it writes.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::lock;

/// A waiter needs a notification and a write to take a lock. It is given twice the duration of the release for them,
/// and this much besides.
const YIELD_MIN: Duration = Duration::from_millis(20);
const YIELD_MAX: Duration = Duration::from_secs(1);
/// A client that has not had to wait for a lock yields only once in this many times the length of the yield.
const YIELDS_PER_RUN: u32 = 10;

#[derive(Default)]
pub(crate) struct Turns {
    /// The releases that the waiters may not have noticed yet, each with its time.
    by_key: Mutex<HashMap<String, (Turn, Instant)>>,
}

/// How an acquisition begins.
#[derive(Clone, Copy)]
pub(super) struct Turn {
    /// The yield before the next write.
    pub(super) pause: Duration,
    /// When the client began to take the lock again and again, or `None` if others want it too.
    run_began: Option<Instant>,
}

impl Turns {
    /// Records the release of a lock that was taken in this turn.
    pub(super) fn note_release(&self, key: &str, turn: Turn, took: Duration) {
        let mut by_key = lock(&self.by_key);
        by_key.retain(|_, (turn, released_at)| released_at.elapsed() < turn.pause);
        let pause = YIELD_MAX.min(YIELD_MIN + 2 * took);
        by_key.insert(key.to_owned(), (Turn { pause, ..turn }, Instant::now()));
    }

    pub(super) fn next(&self, key: &str) -> Turn {
        let run_began = Some(Instant::now());
        match lock(&self.by_key).get(key).filter(|(turn, released_at)| released_at.elapsed() < turn.pause) {
            None => Turn { pause: Duration::ZERO, run_began },
            Some((turn, _)) if turn.is_in_short_run() => Turn { pause: Duration::ZERO, ..*turn },
            Some((turn, _)) => Turn { run_began, ..*turn },
        }
    }
}

impl Turn {
    fn is_in_short_run(self) -> bool {
        self.run_began.is_some_and(|time| time.elapsed() < YIELDS_PER_RUN * self.pause)
    }

    /// Returns the turn of an acquisition that has waited for another holder. Its yield shrinks with each, so the
    /// client that has waited longest is the first to write.
    pub(super) fn after_wait(self) -> Turn {
        Turn { pause: self.pause / 2, run_began: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_yields_after_a_wait_or_a_long_run() {
        let turns = Turns::default();
        let after = |turn| {
            turns.note_release("a", turn, Duration::ZERO);
            turns.next("a").pause
        };
        let first = turns.next("a");
        assert_eq!([first.pause, after(first), after(first.after_wait())], [Duration::ZERO, Duration::ZERO, YIELD_MIN]);
        tokio::time::advance(YIELDS_PER_RUN * YIELD_MIN).await;
        assert_eq!([turns.next("a").pause, after(first)], [Duration::ZERO, YIELD_MIN]);
    }
}
