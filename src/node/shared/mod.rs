//! Types that all modules of the node use: counters, failures, the log, memory and tasks.

pub(crate) mod access_warning;
pub(super) mod cluster_view;
pub(super) mod connection_limit;
pub(super) mod counters;
pub(super) mod deadlines;
pub(crate) mod error;
pub(crate) mod failure;
pub(super) mod logging;
pub(super) mod mailbox;
pub(super) mod memory;
pub(super) mod metrics;
pub(crate) mod prefix_usage;
pub(super) mod quota;
pub(crate) mod repair_status;
pub(super) mod request_kind;
pub(super) mod send_buffer;
pub(crate) mod settings_report;
pub(super) mod spares;
pub(super) mod task;
pub(super) mod token_counters;
