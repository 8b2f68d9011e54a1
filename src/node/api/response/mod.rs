//! The encoding of responses: status lines, header fields, errors, JSON strings and row formats.

pub(in crate::node) mod buffer;
pub(in crate::node) mod encode;
pub(in crate::node) mod error;
mod failures;
pub(crate) mod json;
mod past_errors;
pub(crate) mod row_format;
mod transaction;
