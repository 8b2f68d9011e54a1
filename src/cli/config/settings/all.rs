//! Pure. Extends [`Settings`] with newer settings. That struct is part of the released API, so adding a field to it
//! would break struct literals.

use std::ops::{Deref, DerefMut};

use super::{BadValue, SETTINGS, Setting, Settings, Source};
use crate::base::consistency::ConsistencyLevel;
use crate::cluster::ring::zone_replicas::ZoneReplicas;
use crate::rt::linux::Backend;

/// All settings of a node: the released [`Settings`], to which this type dereferences, and those added since.
#[derive(Clone, Debug, Default)]
pub(in crate::cli) struct AllSettings {
    pub(in crate::cli) released: Settings,
    /// The I/O backend. `None` selects io_uring if it is available, and epoll otherwise.
    pub(in crate::cli) io_backend: Option<Backend>,
    /// The length from which values are stored in blob files. `None` keeps all values in tables.
    pub(in crate::cli) blob_threshold: Option<usize>,
    /// The consistency level of requests that name none. `ConsistencyLevel::Default` leaves that to W and R.
    pub(in crate::cli) default_level: ConsistencyLevel,
    /// The replicas of each zone, if they were chosen.
    pub(in crate::cli) zone_replicas: Option<ZoneReplicas>,
}

impl AllSettings {
    /// Returns the default settings.
    pub(in crate::cli) fn defaults() -> AllSettings {
        let mut settings = AllSettings::default();
        for row in SETTINGS.iter().filter(|row| !row.default.is_empty()) {
            (row.set)(&mut settings, row.default)
                .expect("every default is a valid value, as a test checks");
        }
        settings
    }

    /// Parses and stores the value of one setting. Sources must be applied in order of increasing precedence.
    pub(in crate::cli) fn apply(
        &mut self,
        row: &Setting,
        value: &str,
        source: Source,
    ) -> Result<(), BadValue> {
        match (row.set)(self, value) {
            Ok(()) => {
                self.sources.insert(row.env, source);
                Ok(())
            }
            Err(allowed) => Err(BadValue {
                setting: row.env,
                source,
                value: value.to_string(),
                allowed,
            }),
        }
    }
}

impl From<Settings> for AllSettings {
    fn from(released: Settings) -> AllSettings {
        AllSettings {
            released,
            ..AllSettings::defaults()
        }
    }
}

impl Settings {
    /// Runs `change` on these settings, wrapped in an [`AllSettings`]. Values of the newer settings are validated and
    /// then discarded, because `Settings` has no field for them.
    pub(in crate::cli) fn update<T>(&mut self, change: impl FnOnce(&mut AllSettings) -> T) -> T {
        let mut all = AllSettings::from(std::mem::take(self));
        let result = change(&mut all);
        *self = all.released;
        result
    }
}

impl Deref for AllSettings {
    type Target = Settings;
    fn deref(&self) -> &Settings {
        &self.released
    }
}

impl DerefMut for AllSettings {
    fn deref_mut(&mut self) -> &mut Settings {
        &mut self.released
    }
}
