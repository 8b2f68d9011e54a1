//! Pure. The successor of the released [`Settings`], which can get no new field.

use std::ops::{Deref, DerefMut};

use super::{BadValue, SETTINGS, Setting, Settings, Source};
use crate::rt::linux::Backend;

/// All settings of a node: the released ones, to which it dereferences, and those that came later.
#[derive(Clone, Debug, Default)]
pub(in crate::cli) struct AllSettings {
    pub(in crate::cli) released: Settings,
    /// `None`: io_uring where it works, and epoll elsewhere.
    pub(in crate::cli) io_backend: Option<Backend>,
}

impl AllSettings {
    /// Every setting at its default.
    pub(in crate::cli) fn defaults() -> AllSettings {
        let mut settings = AllSettings::default();
        for row in SETTINGS.iter().filter(|row| !row.default.is_empty()) {
            (row.set)(&mut settings, row.default)
                .expect("defaults are allowed values; a test says so");
        }
        settings
    }

    /// Sets one row from one source. Call in the order of rising precedence.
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
    /// Applies `change` to the released settings. Later settings are checked, but there is no place to keep them.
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
