//! Pure. Queues of deadlines, each with the ticket of its request, in ascending order of time.

use std::collections::VecDeque;

use crate::base::time::Instant;

/// Removes and returns the first ticket of the queue if it is due.
pub(crate) fn pop_due<T: Copy>(queue: &mut VecDeque<(Instant, T)>, now: Instant) -> Option<T> {
    let &(at, ticket) = queue.front()?;
    (at <= now).then(|| {
        queue.pop_front();
        ticket
    })
}
