//! The encoding of responses: status lines, header fields, errors, JSON strings, row formats and metrics.

pub(in crate::node) mod buffer;
pub(super) mod collection;
pub(in crate::node) mod encode;
pub(in crate::node) mod error;
mod failures;
pub(crate) mod json;
mod metrics;
pub(super) mod openapi;
mod past_errors;
pub(crate) mod row_format;
pub(super) mod scan_cursor;
