//! Pure. The format numbers of the file `NODE`, which keep older programs from opening a directory.
//!
//! ```text
//!                                  without a group separator    with one
//! before any membership vote                   1                    3
//! afterwards; `EPOCH` must exist               2                    4
//! ```

use serde_json::{Map, Value};

use crate::base::hash::partitioner::Partitioner;

/// The newest format.
pub(crate) const NODE_FORMAT: u32 = 4;
const SEPARATOR_FIELD: &str = "group_separator";

/// The JSON object in `NODE`.
pub(crate) type NodeFields = Map<String, Value>;

pub(crate) fn format_of(has_groups: bool, has_voted: bool) -> u32 {
    1 + 2 * u32::from(has_groups) + u32::from(has_voted)
}

pub(crate) fn has_voted(fields: &NodeFields) -> bool {
    matches!(fields.get("format").and_then(Value::as_u64), Some(2 | 4))
}

/// Records whether the directory has voted, and returns true if that changes the format.
pub(crate) fn set_voted(fields: &mut NodeFields, has_voted: bool) -> bool {
    let format = format_of(fields.contains_key(SEPARATOR_FIELD), has_voted);
    fields.insert("format".to_owned(), format.into()) != Some(format.into())
}

pub(crate) fn set_separator(fields: &mut NodeFields, partitioner: Partitioner) {
    fields.insert(SEPARATOR_FIELD.to_owned(), String::from(partitioner).into());
    set_voted(fields, has_voted(fields));
}
