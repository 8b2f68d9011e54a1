//! The endpoints that have their own state or output format: scans, multi-get, the deletion of a prefix, watches,
//! transactions, Terraform state, backups, metrics and OpenAPI.

pub(super) mod backup;
pub(super) mod collection;
pub(super) mod metrics;
pub(super) mod mget;
pub(super) mod openapi;
pub(super) mod past;
pub(super) mod prefix_delete;
pub(super) mod scan;
pub(super) mod scan_cursor;
pub(super) mod shrink;
pub(super) mod tfstate;
pub(super) mod transaction;
pub(super) mod watch;
