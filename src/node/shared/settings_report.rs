//! Pure. The settings in force on a node, as `GET /config` shows them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SettingsReport {
    /// The settings, by the names of their environment variables.
    pub settings: BTreeMap<String, ReportedSetting>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportedSetting {
    /// The value, which is empty if the setting is unset. It is never a secret.
    pub value: String,
    pub source: SettingSource,
    /// The file and line, if the source is a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SettingSource {
    Flag,
    Environment,
    File,
    /// A membership change.
    Vote,
    /// The data directory, which has the value from its creation, from a backup or from an earlier start.
    Directory,
    Default,
}

impl SettingSource {
    pub(crate) fn name(self) -> &'static str {
        match self {
            SettingSource::Flag => "flag",
            SettingSource::Environment => "environment",
            SettingSource::File => "file",
            SettingSource::Vote => "vote",
            SettingSource::Directory => "directory",
            SettingSource::Default => "default",
        }
    }
}

impl SettingsReport {
    pub(crate) fn value(&self, name: &str) -> Option<&str> {
        self.settings.get(name).map(|setting| setting.value.as_str())
    }

    pub(crate) fn set(&mut self, name: &str, value: String, source: SettingSource) {
        self.settings.insert(name.to_owned(), ReportedSetting { value, source, place: None });
    }

    /// Replaces a value with what the node has made of it, and keeps its source.
    pub(crate) fn set_effective(&mut self, name: &str, value: String) {
        if let Some(setting) = self.settings.get_mut(name) {
            setting.value = value;
        }
    }
}
