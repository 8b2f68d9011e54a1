//! Types that all modules of the node use, and the messages between cores.

pub(crate) mod backup_files;
pub(super) mod cluster_view;
pub(super) mod connection_limit;
pub(super) mod counters;
pub(super) mod deadlines;
pub(crate) mod epoch_msg;
pub(crate) mod error;
pub(super) mod logging;
pub(super) mod mailbox;
pub(super) mod memory;
pub(crate) mod mesh;
pub(super) mod metrics;
pub(crate) mod opened_shards;
pub(crate) mod prefix_usage;
pub(super) mod purge_status;
pub(super) mod quota;
pub(crate) mod repair_status;
pub(super) mod request_batch;
pub(super) mod send_buffer;
pub(crate) mod settings_report;
pub(super) mod spares;
pub(crate) mod tar;
pub(super) mod task;
pub(super) mod token_counters;
pub(crate) mod top;
pub(super) mod waits;
