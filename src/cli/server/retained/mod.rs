//! Keeps settings and prefix rules in force for a day after they have disappeared, because their absence would destroy
//! data (docs/decisions/0050-retained-settings.md).
//!
//! The day is measured on the monotonic clock, and begins again at each start, so no clock jump can end it.

mod values;

use std::path::{Path, PathBuf};

use super::log::Log;
use crate::cli::config::Settings;
use crate::data_dir::retained::{self, RetainedValues};
use crate::node::api::prefix_rules::PrefixRules;
use crate::rt::threaded::Clock;

/// The retained values of a data directory. The process must hold the lock of the directory.
pub(super) struct Retained {
    path: PathBuf,
    clock: Clock,
    log: Log,
    values: RetainedValues,
    /// The content of the file, or `None` if it is unusable.
    stored: Option<RetainedValues>,
    has_write_failed: bool,
}

impl Retained {
    /// Reads the file, and gives the absent settings their retained values.
    pub(super) fn open(settings: &mut Settings, log: &Log) -> Retained {
        let path = Path::new(&settings.dir).join(retained::FILE);
        let stored = retained::read(&path);
        if let Err(why) = &stored {
            log.warn(&format!("{}: {why}; it is written anew from the current settings", path.display()));
        }
        let mut values = stored.clone().unwrap_or_default();
        for warning in values::apply_to_settings(&mut values, settings) {
            log.warn(&warning);
        }
        Retained { path, clock: Clock::start(), log: log.clone(), values, stored: stored.ok(), has_write_failed: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values == RetainedValues::default()
    }

    /// Adds the exemptions from a `ttl` that `loaded` has lost. `loaded` is `None` on a node without rules.
    pub(super) fn complete(&mut self, loaded: Option<PrefixRules>) -> Option<PrefixRules> {
        let mut rules = loaded.as_ref().map(PrefixRules::by_prefix).unwrap_or_default();
        for warning in values::apply_to_rules(&mut self.values, &mut rules, self.clock.now()) {
            self.log.warn(&warning);
        }
        self.save();
        Some(loaded?.with_rules(&rules))
    }

    /// Forgets the values whose day is over. Returns true if the prefix rules must be completed again.
    pub(super) fn expire(&mut self, settings: &Settings) -> bool {
        let has_exemption_ended = values::expire(&mut self.values, settings, self.clock.now());
        self.save();
        has_exemption_ended
    }

    /// Writes the file if it is outdated. A failure does not stop the node, which must start on a full disk too.
    fn save(&mut self) {
        if self.stored.as_ref() == Some(&self.values) {
            return;
        }
        let written = retained::write(&self.path, &self.values);
        match &written {
            Ok(()) => self.stored = Some(self.values.clone()),
            Err(_) if self.has_write_failed => {}
            Err(error) => self.log.warn(&format!("{} cannot be written: {error}", self.path.display())),
        }
        self.has_write_failed = written.is_err();
    }
}
