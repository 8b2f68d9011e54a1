//! Pure. Describes the settings of a node that starts, for `GET /config`.

use super::Settings;
use super::memory::MemoryPlan;
use super::settings::{SECRETS, SETTINGS, Source};
use super::zones::adopt_replication_factor;
use crate::base::units::{show_duration, show_size};
use crate::node::NodeConfig;
use crate::node::shared::settings_report::{ReportedSetting, SettingSource, SettingsReport};
use crate::rt::linux::Backend;

const HIDDEN: &str = "(hidden)";

/// Returns the settings with the values that the start has derived from the machine and the data directory.
pub(in crate::cli) fn at_start(
    settings: &Settings,
    config: &NodeConfig,
    memory: &MemoryPlan,
    backend: Backend,
) -> SettingsReport {
    let mut report = as_written(settings);
    mark_overridden(&mut report, settings);
    if settings.shards.is_none() {
        report.set("KVSTORE_SHARDS", config.shards.to_string(), SettingSource::Directory);
    }
    if config.partitioner.has_groups() && settings.source("KEY_GROUP_SEPARATOR") == Source::Default {
        report.set("KEY_GROUP_SEPARATOR", config.partitioner.into(), SettingSource::Directory);
    }
    if config.cluster.is_none() {
        for name in ["CLUSTER_REPLICATION_FACTOR", "CLUSTER_WRITE_QUORUM", "CLUSTER_READ_QUORUM"] {
            report.set_effective(name, "1".to_owned());
        }
    }
    // Members compare this text, so equal windows must be written alike.
    let history = if settings.history.is_zero() { "off".to_owned() } else { show_duration(settings.history) };
    let cores = memory.budget.cores;
    let cache_bytes = config.cache_growth.bytes_max.saturating_mul(cores as u64).min(config.cache_growth.node_bytes);
    for (name, value) in [
        ("HISTORY", history),
        ("KVSTORE_DIR", settings.dir.clone()),
        ("KVSTORE_CORES", cores.to_string()),
        ("IO_BACKEND", backend.to_string()),
        ("MEMORY_LIMIT", rounded_size(memory.limit)),
        ("MEMTABLE_SIZE", rounded_size(config.store.memtable_bytes)),
        ("CACHE_SIZE", rounded_size(cache_bytes)),
    ] {
        report.set_effective(name, value);
    }
    report
}

fn rounded_size(bytes: u64) -> String {
    if bytes < 10 << 20 { format!("{}KB", bytes >> 10) } else { format!("{}MB", bytes >> 20) }
}

fn as_written(settings: &Settings) -> SettingsReport {
    let mut report = SettingsReport::default();
    // Only commands use `KVSTORE_URL`, and it may contain a password.
    for row in SETTINGS.iter().filter(|row| row.env != "KVSTORE_URL") {
        let value = match settings.texts.get(row.env) {
            // While TLS is off, nothing notices a key in place of the name of its file.
            Some(text) if SECRETS.contains(&row.env) || text.contains("PRIVATE KEY") => HIDDEN,
            Some(text) => text,
            None => row.default,
        };
        let (source, place) = match settings.source(row.env) {
            Source::Flag(_) => (SettingSource::Flag, None),
            Source::Environment => (SettingSource::Environment, None),
            file @ Source::File { .. } => (SettingSource::File, Some(file.to_string())),
            Source::Default => (SettingSource::Default, None),
        };
        report.settings.insert(row.env.to_owned(), ReportedSetting { value: value.to_owned(), source, place });
    }
    report
}

/// Marks the settings that a restored backup or an earlier start has overridden. The node fills in the values of those
/// that place keys, because a vote may change them again.
fn mark_overridden(report: &mut SettingsReport, settings: &Settings) {
    let mut written = Settings::defaults();
    for row in SETTINGS {
        if let Some(text) = settings.texts.get(row.env) {
            written.apply(row, text, settings.source(row.env)).expect("the text was accepted before");
        }
    }
    adopt_replication_factor(&mut written).unwrap_or_default();
    let show_quorum = |quorum: Option<u16>| quorum.map(|count| count.to_string()).unwrap_or_default();
    for (name, is_overridden, value) in [
        ("GC_GRACE", written.gc_grace != settings.gc_grace, show_duration(settings.gc_grace)),
        (
            "REQUEST_LOG_SIZE",
            written.request_log_bytes != settings.request_log_bytes,
            show_size(settings.request_log_bytes),
        ),
        ("CLUSTER_WRITE_QUORUM", written.quorums.write != settings.quorums.write, show_quorum(settings.quorums.write)),
        ("CLUSTER_READ_QUORUM", written.quorums.read != settings.quorums.read, show_quorum(settings.quorums.read)),
        ("CLUSTER_VIRTUAL_NODES", written.virtual_nodes != settings.virtual_nodes, settings.virtual_nodes.to_string()),
        ("CLUSTER_REPLICATION_FACTOR", written.replication_factor != settings.replication_factor, String::new()),
        ("CLUSTER_REPLICAS", written.zone_replicas != settings.zone_replicas, String::new()),
        ("CLUSTER_ZONES", written.zones != settings.zones, String::new()),
        ("CLUSTER_PLACES", written.token_names != settings.token_names, String::new()),
        ("KVSTORE_PEERS", written.peers != settings.peers, String::new()),
    ] {
        if is_overridden {
            report.set(name, value, SettingSource::Directory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_is_reported() {
        const SECRET: &str = "0123456789abcdef";
        let names =
            SETTINGS.iter().map(|row| row.env).filter(|name| name.ends_with("TOKEN") || name.ends_with("SECRET"));
        let mut variables: Vec<_> = names.map(|name| (name, SECRET.to_owned())).collect();
        variables.push(("KVSTORE_URL", format!("http://me:{SECRET}@localhost")));
        variables.push(("TLS_KEY_FILE", format!("BEGIN PRIVATE KEY {SECRET}")));
        let mut settings = Settings::defaults();
        settings.apply_environment(variables.into_iter().map(|(name, value)| (name.into(), value.into()))).unwrap();
        let report = as_written(&settings);
        assert_eq!(report.value("ADMIN_TOKEN"), Some(HIDDEN));
        assert!(!format!("{report:?}").contains(SECRET), "{report:?}");
    }
}
