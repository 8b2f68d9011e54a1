//! Threads that are started in advance, for a process that must go on working when the system grants it no more.

#![expect(clippy::disallowed_types, reason = "the threads share one queue")]

use std::io;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

use super::inbox::Inbox;

type Job<M> = Box<dyn FnOnce(&dyn Fn(M)) + Send>;

/// Runs jobs that send their results to an inbox.
pub(crate) struct Pool<'a, M> {
    inbox: &'a Inbox<M>,
    jobs: Sender<Job<M>>,
    queue: Arc<Mutex<Receiver<Job<M>>>>,
    /// The number of threads minus the number of unfinished jobs.
    spare: Arc<AtomicIsize>,
}

impl<'a, M: Send + 'static> Pool<'a, M> {
    pub(crate) fn start(inbox: &'a Inbox<M>, threads: usize) -> io::Result<Pool<'a, M>> {
        let (jobs, queue) = channel();
        let pool = Pool { inbox, jobs, queue: Arc::new(Mutex::new(queue)), spare: Arc::default() };
        (0..threads).try_for_each(|_| pool.add_thread())?;
        Ok(pool)
    }

    /// Runs `job` on an idle thread, or else on a new one. If the system grants none, the job waits its turn.
    pub(crate) fn run(&self, job: impl FnOnce(&dyn Fn(M)) + Send + 'static) {
        if self.spare.fetch_sub(1, Ordering::Relaxed) <= 0 {
            self.add_thread().unwrap_or_default();
        }
        self.jobs.send(Box::new(job)).expect("the pool holds the queue");
    }

    fn add_thread(&self) -> io::Result<()> {
        let queue = Arc::clone(&self.queue);
        let spare = Arc::clone(&self.spare);
        self.inbox.spawn(move |send| {
            let next = || queue.lock().ok()?.recv().ok();
            while let Some(job) = next() {
                job(send);
                spare.fetch_add(1, Ordering::Relaxed);
            }
        })?;
        self.spare.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
