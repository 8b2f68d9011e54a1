//! Divides a prefix into the parts that have history at a time, and those that have none.

use crate::cli::StartError;
use crate::cli::client::failure::prepend_hint;
use crate::cli::client::pages::{Range, fix_time};
use crate::remote::client::{Client, Error};

/// Ranges in the order of their keys.
#[derive(Default)]
pub(super) struct Parts {
    /// There is at least one.
    pub covered: Vec<Range>,
    /// The names of the others.
    pub skipped: Vec<String>,
}

/// Divides `range` at the time that `nodes` reads. Unless `is_partial`, all of it must have history.
pub(super) fn divide(nodes: &mut Client, range: &Range, is_partial: bool) -> Result<Parts, StartError> {
    let mut parts = Parts::default();
    let mut last_refusal = None;
    let mut pending = vec![Range { start: range.prefix.clone(), ..range.clone() }];
    while let Some(part) = pending.pop() {
        let Err(error) = fix_time(nodes, &part) else {
            parts.covered.push(part);
            continue;
        };
        match nodes.last_fields().next_window.clone() {
            _ if error.code() != "no_history" => return Err(error.into()),
            Some(_) if !is_partial => {
                return Err(prepend_hint("-partial skips the parts without history", error.into()));
            }
            Some(key) if key <= part.start => return Err(Error::malformed("a scan").into()),
            Some(key) => {
                let end = bound_before(&key);
                pending.push(Range { start: key, ..part.clone() });
                pending.push(Range { end, ..part });
            }
            None => parts.skipped.push(name(&part)),
        }
        last_refusal = Some(error);
    }
    match last_refusal {
        Some(error) if parts.covered.is_empty() => Err(error.into()),
        _ => Ok(parts),
    }
}

/// Returns the inclusive end of the keys before `key`. Keys are UTF-8, in which the byte 0xff never occurs.
fn bound_before(key: &[u8]) -> Vec<u8> {
    let mut bound = key.to_vec();
    if let Some(last @ 1..) = bound.pop() {
        bound.extend([last - 1, 0xff]);
    }
    bound
}

/// Names a part by its prefix, or by its first and its last prefix.
fn name(part: &Range) -> String {
    let first = String::from_utf8_lossy(&part.start);
    let last = String::from_utf8_lossy(part.end.strip_suffix(b"\xff").unwrap_or(&part.end));
    if first == last { first.into_owned() } else { format!("{first}..{last}") }
}
