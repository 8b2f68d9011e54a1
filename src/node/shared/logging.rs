//! Log messages for the operator.
//!
//! Messages that others can trigger at will, such as connections from unknown peers or reads of a corrupt block, are
//! rate-limited.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::failure::Failure;
use crate::base::time::Instant;
use crate::rt::Rt;
use crate::store::ReadError;

/// The same line is logged again only after this long.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of rate-limited messages that are remembered. Beyond that, the oldest is forgotten.
const LINES_MAX: usize = 64;

/// The callbacks that receive log messages for the operator.
#[derive(Clone)]
pub(crate) struct LogHandler {
    /// Receives warnings.
    pub warn: Rc<dyn Fn(&str)>,
    /// Receives informational messages.
    pub info: Rc<dyn Fn(&str)>,
}

/// Uses one function for both kinds of message.
impl<F: Fn(&str) + 'static> From<Rc<F>> for LogHandler {
    fn from(callback: Rc<F>) -> LogHandler {
        LogHandler { warn: Rc::<F>::clone(&callback), info: callback }
    }
}

/// Writes to the [`LogHandler`]. One per core; clones share it.
#[derive(Clone)]
pub(crate) struct Logger {
    rt: Rt,
    handler: LogHandler,
    /// The subjects that [`Logger::warn_once_a_minute`] has logged recently, and when.
    recent: Rc<RefCell<Vec<(String, Instant)>>>,
}

impl Logger {
    pub(crate) fn new(rt: &Rt, handler: LogHandler) -> Logger {
        Logger { rt: rt.clone(), handler, recent: Rc::default() }
    }

    pub(crate) fn warn(&self, line: &str) {
        (self.handler.warn)(line);
    }

    pub(crate) fn info(&self, line: &str) {
        (self.handler.info)(line);
    }

    /// The warning callback, for components that log nothing else.
    pub(crate) fn warnings(&self) -> Rc<dyn Fn(&str)> {
        Rc::clone(&self.handler.warn)
    }

    /// Logs the line, unless one with the same `about` was logged within the last minute.
    pub(crate) fn warn_once_a_minute(&self, about: &str, line: &str) {
        let now = self.rt.now();
        let mut recent = self.recent.borrow_mut();
        if let Some((_, at)) = recent.iter_mut().find(|(text, _)| text == about) {
            if now.since(*at) < REPEAT_INTERVAL {
                return;
            }
            *at = now;
        } else {
            if recent.len() >= LINES_MAX {
                recent.remove(0);
            }
            recent.push((about.to_owned(), now));
        }
        drop(recent);
        self.warn(line);
    }

    /// Logs why data cannot be read, at most once a minute for each file. Returns the failure for the client.
    pub(crate) fn unreadable(&self, error: &ReadError) -> Failure {
        self.warn_once_a_minute(&error.file, &error.to_string());
        Failure::Unreadable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::sim::World;

    #[test]
    fn a_warning_is_logged_once_a_minute_and_memory_is_bounded() {
        let lines = Rc::new(RefCell::new(Vec::new()));
        let callback = Rc::new({
            let lines = Rc::clone(&lines);
            move |line: &str| lines.borrow_mut().push(line.to_owned())
        });
        let world = World::new(1);
        let rt = world.boot(1, 1).remove(0);
        let logger = Logger::new(&rt, callback.into());
        world.run(&rt, async {
            for pause in [1, 58, 1, 1] {
                logger.warn_once_a_minute("a", "a");
                rt.sleep(Duration::from_secs(pause)).await;
            }
        });
        assert_eq!(lines.borrow().len(), 2);
        for n in 0..1000 {
            logger.warn_once_a_minute(&n.to_string(), "b");
        }
        assert_eq!(logger.recent.borrow().len(), LINES_MAX);
        assert_eq!(lines.borrow().len(), 1002);
    }
}
