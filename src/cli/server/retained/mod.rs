//! The file `RETAINED`, with the settings and prefix rules that stay in force for a day after they have disappeared,
//! because their absence would destroy data (docs/decisions/0050-retained-settings.md).
//!
//! The day is measured on the monotonic clock, and begins again at each start, so no clock jump can end it. A node that
//! has never had such a value has no file.

mod values;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use self::values::RetainedValues;
use super::log::Log;
use crate::base::checksummed;
use crate::cli::config::Settings;
use crate::node::api::prefix_rules::PrefixRules;
use crate::rt::blocking_fs;
use crate::rt::threaded::Clock;

const FILE: &str = "RETAINED";
const FORMAT: u32 = 1;
/// The longest file that is read. It has room for the prefixes of several rules files.
const FILE_BYTES_MAX: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    #[serde(flatten)]
    values: RetainedValues,
}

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
        let path = Path::new(&settings.dir).join(FILE);
        let stored = read(&path);
        if let Err(why) = &stored {
            log.warn(&format!("{}: {why}; it is written anew from the current settings", path.display()));
        }
        let mut values = stored.clone().unwrap_or_default();
        for warning in values.apply_to_settings(settings) {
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
        for warning in self.values.apply_to_rules(&mut rules, self.clock.now()) {
            self.log.warn(&warning);
        }
        self.save();
        Some(loaded?.with_rules(&rules))
    }

    /// Forgets the values whose day is over. Returns true if the prefix rules must be completed again.
    pub(super) fn expire(&mut self, settings: &Settings) -> bool {
        let has_exemption_ended = self.values.expire(settings, self.clock.now());
        self.save();
        has_exemption_ended
    }

    /// Writes the file if it is outdated. A failure does not stop the node, which must start on a full disk too.
    fn save(&mut self) {
        if self.stored.as_ref() == Some(&self.values) {
            return;
        }
        let content = Content { format: FORMAT, values: self.values.clone() };
        let written = blocking_fs::replace_small(&self.path, &checksummed::encode(&content));
        match &written {
            Ok(()) => self.stored = Some(content.values),
            Err(_) if self.has_write_failed => {}
            Err(error) => self.log.warn(&format!("{} cannot be written: {error}", self.path.display())),
        }
        self.has_write_failed = written.is_err();
    }
}

fn read(path: &Path) -> Result<RetainedValues, String> {
    let Some(bytes) = blocking_fs::read_within(path, FILE_BYTES_MAX).map_err(|error| error.to_string())? else {
        return Ok(RetainedValues::default());
    };
    let content: Content = checksummed::decode(&bytes, FORMAT).map_err(|bad| bad.to_string())?;
    Ok(content.values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_and_written() {
        let bytes = include_bytes!("../../../../tests/golden/format/retained-1.txt");
        let content: Content = checksummed::decode(bytes, FORMAT).unwrap();
        assert_eq!(checksummed::encode(&content), bytes);
    }
}
