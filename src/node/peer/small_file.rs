//! A small metadata file in the data directory that changes while the node serves. Each write replaces the whole file.
//!
//! A caller schedules a write with [`SmallFile::schedule_write`]. The event loop calls [`SmallFile::write_if_due`] in
//! each iteration, which starts a background task if a write is due and none is in flight. A failed write is reported
//! and retried later.
//!
//! Only core 0 writes such files, so two writes of one file never overlap. The content is produced when a write begins,
//! so a later change must be scheduled again.

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use crate::base::time::Instant;
use crate::rt::Rt;

/// The delay before a failed write is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often [`SmallFile::write_now`] checks whether the write in flight has ended. This is about the time that a
/// device takes for a write.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The write state of one metadata file, which core 0 keeps.
pub(crate) struct SmallFile {
    path: PathBuf,
    /// When the next write is due, or `None` if there is nothing to write.
    due: Option<Instant>,
    write: Rc<RefCell<WriteState>>,
}

/// The state of the latest background write.
#[derive(Debug, PartialEq, Eq)]
enum WriteState {
    Idle,
    InFlight,
    Failed(String),
}

impl SmallFile {
    pub(crate) fn new(path: PathBuf) -> SmallFile {
        SmallFile { path, due: None, write: Rc::new(RefCell::new(WriteState::Idle)) }
    }

    /// Schedules a write of new content, to begin at the given time or later.
    pub(crate) fn schedule_write(&mut self, at: Instant) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// True if no write is in flight and no failure is left to report.
    pub(crate) fn is_idle(&self) -> bool {
        *self.write.borrow() == WriteState::Idle
    }

    /// True if no write is scheduled and none waits to be retried.
    pub(crate) fn is_unscheduled(&self) -> bool {
        self.due.is_none()
    }

    /// Starts a background write if one is due and none is in flight. An error is that of the previous write, which is
    /// then scheduled for a retry.
    pub(crate) fn write_if_due(&mut self, rt: &Rt, bytes: impl FnOnce() -> Vec<u8>) -> Result<(), String> {
        if self.poll_due(rt)? {
            self.start_write(rt, bytes());
        }
        Ok(())
    }

    /// Returns true if a write must be started.
    fn poll_due(&mut self, rt: &Rt) -> Result<bool, String> {
        let mut write = self.write.borrow_mut();
        match &*write {
            WriteState::InFlight => Ok(false),
            WriteState::Idle => Ok(self.due.is_some_and(|due| due <= rt.now())),
            WriteState::Failed(why) => {
                let error = format!("{} cannot be written: {why}", self.path.display());
                self.due = Some(rt.now() + RETRY_DELAY);
                *write = WriteState::Idle;
                Err(error)
            }
        }
    }

    /// Starts a background write. No other may be in flight.
    fn start_write(&mut self, rt: &Rt, bytes: Vec<u8>) {
        self.due = None;
        *self.write.borrow_mut() = WriteState::InFlight;
        let task_rt = rt.clone();
        let path = self.path.clone();
        let outcome = Rc::clone(&self.write);
        rt.spawn(async move {
            *outcome.borrow_mut() = match task_rt.replace(&path, &bytes).await {
                Ok(()) => WriteState::Idle,
                Err(error) => WriteState::Failed(error.to_string()),
            };
        });
    }

    /// Waits until no other write is in flight, and then writes the file.
    pub(crate) async fn write_now(&mut self, rt: &Rt, bytes: &[u8]) -> Result<(), String> {
        while *self.write.borrow() == WriteState::InFlight {
            rt.sleep(POLL_INTERVAL).await;
        }
        self.due = None;
        let written = rt.replace(&self.path, bytes).await;
        written.map_err(|error| format!("{} cannot be written: {error}", self.path.display()))
    }
}
