//! Pure. The connections whose scans or prefix deletions wait because their core runs as many scans as it may.

use std::collections::VecDeque;

use crate::rt::net::Token;

/// The waiting connections of one core, in order of arrival.
#[derive(Default)]
pub(crate) struct ScanQueue(VecDeque<Token>);

impl ScanQueue {
    /// Returns true if the connection is among the first `places` that want to scan. Otherwise it stays in the queue,
    /// or joins it.
    pub(super) fn admit(&mut self, token: Token, places: usize) -> bool {
        let position = self.0.iter().position(|waiting| *waiting == token);
        let is_admitted = position.unwrap_or(self.0.len()) < places;
        match position {
            Some(position) if is_admitted => {
                self.0.remove(position);
            }
            None if !is_admitted => self.0.push_back(token),
            Some(_) | None => {}
        }
        is_admitted
    }

    /// Returns the connections that [`ScanQueue::admit`] would admit.
    pub(crate) fn first(&self, places: usize) -> impl Iterator<Item = Token> {
        self.0.iter().copied().take(places)
    }

    /// Removes a connection that has closed, or that no longer wants to scan.
    pub(in crate::node::api) fn remove(&mut self, token: Token) {
        if let Some(position) = self.0.iter().position(|waiting| *waiting == token) {
            self.0.remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_free_place_goes_to_the_open_connection_that_has_waited_longest() {
        let mut queue = ScanQueue::default();
        for token in [1, 2, 3, 2] {
            assert!(!queue.admit(Token(token), 0));
        }
        queue.remove(Token(1));
        assert!(!queue.admit(Token(4), 1) && !queue.admit(Token(3), 1));
        assert!(queue.first(1).eq([Token(2)]));
        assert!(queue.admit(Token(2), 1));
        assert!(queue.first(usize::MAX).eq([Token(3), Token(4)]));
    }
}
