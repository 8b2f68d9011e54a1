//! The settings of a node: their table, how they are loaded from flags, the environment and `.env`, and their
//! validation.

mod addresses;
pub(crate) mod cluster;
pub(super) mod combinations;
pub(super) mod cpus;
mod env;
pub(super) mod env_file;
pub(in crate::cli) mod exit_code;
mod hostnames;
pub(super) mod join;
pub(super) mod listing;
pub(super) mod load;
pub(super) mod local_node;
pub(super) mod memory;
pub(super) mod names;
pub(super) mod parse;
pub(super) mod paths;
pub(super) mod prefix_rules;
pub(super) mod report;
pub(super) mod secrets;
pub mod settings;
pub(crate) mod tls;
mod tls_settings;
pub(super) mod tokens;
mod words;
mod zones;

pub(crate) use self::settings::values::Settings;
