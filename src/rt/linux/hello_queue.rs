//! Pure. The TLS connections whose hello waits for an answer.
//!
//! The answer has a signature, which can take as long as thousands of requests. So the answers get at most half of the
//! time of a busy core. The newest hello goes first, because its client is the most likely to be still waiting.

use std::collections::VecDeque;

use crate::base::time::Instant;
use crate::rt::net::Token;

#[derive(Default)]
pub(super) struct HelloQueue {
    /// In order of arrival.
    waiting: VecDeque<Token>,
    /// Other work goes first until this time.
    paused_until: Instant,
}

impl HelloQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, connection: Token) {
        self.waiting.push_back(connection);
    }

    pub(super) fn remove(&mut self, connection: Token) {
        if let Some(at) = self.waiting.iter().position(|waiting| *waiting == connection) {
            self.waiting.remove(at);
        }
    }

    /// Removes the connection that is answered next, unless other work goes first.
    pub(super) fn take_turn(&mut self, now: Instant) -> Option<Token> {
        if now < self.paused_until { None } else { self.waiting.pop_back() }
    }

    /// Gives other work as much time as an answer has taken.
    pub(super) fn on_answered(&mut self, began: Instant, now: Instant) {
        self.paused_until = now + now.since(began);
    }

    /// Notes that the core has no other work.
    pub(super) fn on_idle(&mut self) {
        self.paused_until = Instant::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_goes_first_and_then_other_work_for_as_long() {
        let mut queue = HelloQueue::default();
        for token in 1..=4 {
            queue.push(Token(token));
        }
        assert_eq!(queue.take_turn(Instant(0)), Some(Token(4)));
        queue.on_answered(Instant(0), Instant(10));
        assert_eq!(queue.take_turn(Instant(19)), None);
        queue.remove(Token(3));
        assert_eq!(queue.take_turn(Instant(20)), Some(Token(2)));
        queue.on_answered(Instant(20), Instant(30));
        queue.on_idle();
        assert_eq!(queue.take_turn(Instant(31)), Some(Token(1)));
    }
}
