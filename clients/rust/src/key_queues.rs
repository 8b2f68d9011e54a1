//! Lets the transactions or the conditional writes of one key wait in the client.
//!
//! They take turns in the cluster. Sent all at once, they would take every connection of the client, and
//! time out in the node with an unknown outcome.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::node::lock;

/// Has a queue for each key that a request is using or waiting for.
pub(crate) struct KeyQueues {
    /// The requests that may be under way for one key.
    limit: usize,
    queues: Mutex<HashMap<String, Queue>>,
}

struct Queue {
    permits: Arc<Semaphore>,
    /// The requests for the key, whether they are under way or waiting.
    requests: usize,
}

/// The place of a request in the queue of one key.
pub(crate) struct Place<'a> {
    queues: &'a KeyQueues,
    key: &'a str,
    /// The number of requests that were there before it.
    ahead: usize,
    permits: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl KeyQueues {
    pub(crate) fn new(limit: usize) -> KeyQueues {
        KeyQueues { limit, queues: Mutex::default() }
    }

    /// Waits until a request may be sent. It waits only in the longest of its queues, so it holds up no other key
    /// meanwhile. Of the others, it then takes the permits that are free.
    pub(crate) async fn enter<'a>(&'a self, keys: &'a BTreeSet<String>) -> Vec<Place<'a>> {
        let mut places: Vec<Place<'a>> = keys.iter().map(|key| self.join(key)).collect();
        places.sort_by_key(|place| Reverse(place.ahead));
        if let Some((longest, others)) = places.split_first_mut() {
            let permit = Arc::clone(&longest.permits).acquire_owned().await;
            longest.permit = Some(permit.expect("the semaphore is never closed"));
            for place in others {
                place.permit = Arc::clone(&place.permits).try_acquire_owned().ok();
            }
        }
        places
    }

    fn join<'a>(&'a self, key: &'a str) -> Place<'a> {
        let mut queues = lock(&self.queues);
        let new_queue = || Queue { permits: Arc::new(Semaphore::new(self.limit)), requests: 0 };
        let queue = queues.entry(key.to_owned()).or_insert_with(new_queue);
        let ahead = queue.requests;
        queue.requests += 1;
        Place { queues: self, key, ahead, permits: Arc::clone(&queue.permits), permit: None }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues.queues);
        let queue = queues.get_mut(self.key).expect("a queue stays while it has requests");
        queue.requests -= 1;
        if queue.requests == 0 {
            queues.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn requests_that_end_or_give_up_leave_nothing_behind() {
        let queues = KeyQueues::new(8);
        let popular = BTreeSet::from(["b".to_owned()]);
        let both = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        let mut sent: Vec<_> = (0..20).filter_map(|_| queues.enter(&popular).now_or_never()).collect();
        assert_eq!(sent.len(), 8);
        assert!(queues.enter(&both).now_or_never().is_none());
        sent.pop();
        assert!(queues.enter(&both).now_or_never().is_some());
        sent.clear();
        assert!(lock(&queues.queues).is_empty());
    }
}
