//! The released settings of a node, and the functions that take them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::process::ExitCode;
use std::time::Duration;

use super::cluster_config::ClusterConfig;
use crate::cli::config::cluster::{MemberSetup, Replication, validate_member};
use crate::cli::config::env_file::Assignment;
use crate::cli::config::settings::{BadValue, Join, Setting, Source, TokenSource};
use crate::cli::config::tls::TlsSettings;
use crate::cli::server::banner::{Facts, starting_on};
use crate::cli::server::serve::run_node;
use crate::cli::{StartError, config};
use crate::store::format::compress::Compression;

macro_rules! released_settings {
    ($($field:ident: $type:ty,)*) => {
        /// The validated settings of the process. Those without a field here keep their defaults.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Settings {
            $(pub $field: $type,)*
        }

        impl From<config::Settings> for Settings {
            fn from(current: config::Settings) -> Self {
                Self { $($field: current.$field,)* }
            }
        }

        impl From<Settings> for config::Settings {
            fn from(released: Settings) -> Self {
                Self { $($field: released.$field,)* ..Self::defaults() }
            }
        }
    };
}

released_settings! {
    port: u16,
    peers: Vec<String>,
    advertise: Option<String>,
    accept_member: Vec<String>,
    join: Join,
    reform: bool,
    move_rate: u64,
    cluster_secret: Option<String>,
    token: TokenSource,
    read_token: TokenSource,
    admin_token: TokenSource,
    tls: TlsSettings,
    dir: String,
    listen: Vec<IpAddr>,
    host_names: Vec<String>,
    origins: Vec<String>,
    insecure_no_auth: bool,
    url: Option<String>,
    shards: Option<u16>,
    cores: Option<usize>,
    shares_cpus: bool,
    memory_limit: Option<u64>,
    memtable_bytes: u64,
    l0_files_max: usize,
    keys_per_block_max: usize,
    cache_bytes: Option<u64>,
    compression: Compression,
    gc_grace: Duration,
    wal_records_per_group_max: usize,
    virtual_nodes: u32,
    zones: Vec<(String, String)>,
    replication_factor: u32,
    write_quorum: u32,
    read_quorum: u32,
    network_timeout: Duration,
    repair_interval: Duration,
    batch_concurrency: usize,
    bloom_l0: u64,
    bloom_l1: u64,
    sources: BTreeMap<&'static str, Source>,
}

impl Settings {
    /// Returns the default settings.
    #[must_use]
    pub fn defaults() -> Settings {
        config::Settings::defaults().into()
    }

    /// Parses and stores the value of one setting. Sources must be applied in order of increasing precedence.
    pub fn apply(&mut self, row: &Setting, value: &str, source: Source) -> Result<(), BadValue> {
        self.update(|settings| settings.apply(row, value, source))
    }

    /// Applies the assignments of a `.env` file. Returns a warning for each name that is not a setting.
    pub fn apply_file(&mut self, path: &str, assignments: &[Assignment]) -> Result<Vec<String>, BadValue> {
        self.update(|settings| settings.apply_file(path, assignments))
    }

    /// Applies environment variables. Returns a warning for each unknown name that resembles a setting.
    pub fn apply_environment(
        &mut self,
        variables: impl Iterator<Item = (OsString, OsString)>,
    ) -> Result<Vec<String>, BadValue> {
        self.update(|settings| settings.apply_environment(variables))
    }

    /// Returns the source of the setting named `env`.
    #[must_use]
    pub fn source(&self, env: &str) -> Source {
        config::Settings::from(self.clone()).source(env)
    }

    fn update<T>(&mut self, change: impl FnOnce(&mut config::Settings) -> T) -> T {
        let mut current = std::mem::take(self).into();
        let result = change(&mut current);
        *self = current.into();
        result
    }
}

/// The cluster configuration that results from valid settings.
#[derive(Debug)]
pub struct ClusterSetup {
    pub replication: Replication,
    pub cluster: Option<ClusterConfig>,
    pub notes: Vec<String>,
}

/// Validates the members, the quorums, the cluster secret and the authentication of the listen addresses.
pub fn validate(settings: &Settings) -> Result<ClusterSetup, StartError> {
    let MemberSetup { replication, cluster, notes } = validate_member(&settings.clone().into(), false)?;
    Ok(ClusterSetup { replication, cluster: cluster.map(Into::into), notes })
}

/// Returns the first part of the banner, which is printed before the shards are opened.
#[must_use]
pub fn starting(settings: &Settings, facts: &Facts<'_>) -> String {
    starting_on(None, &settings.clone().into(), false, facts)
}

/// Runs a node until it is asked to stop. `warnings` are written to its log at startup.
pub fn serve(settings: &Settings, warnings: &[String]) -> Result<ExitCode, StartError> {
    run_node(&settings.clone().into(), warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_without_a_field_is_validated_and_keeps_its_default() {
        let mut settings = Settings::defaults();
        let mut set = |name: &str, value: &str| settings.apply_environment([(name.into(), value.into())].into_iter());
        assert_eq!(set("NET_PORT", "9"), Ok(Vec::new()));
        assert_eq!(set("BLOB_THRESHOLD", "off"), Ok(Vec::new()));
        assert!(set("BLOB_THRESHOLD", "large").is_err());
        assert_eq!(settings.source("NET_PORT"), Source::Environment);
        let current = config::Settings::from(settings);
        assert_eq!((current.port, current.blob_threshold), (9, Some(4096)));
    }
}
