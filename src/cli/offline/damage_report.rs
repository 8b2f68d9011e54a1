//! Formats corruption for `kvstore check` and `kvstore salvage`: one line for its location, and one for the data that
//! is lost.

use std::ops::Bound;

use serde_json::{Value, json};

use crate::base::quote::quoted;
use crate::cli::server::log::{escape, format_time};
use crate::store::offline::{Damage, KeyRange, Lost, LostWrites};

/// Formats the file, the offset and the kind of corruption.
pub(in crate::cli) fn describe_location(damage: &Damage) -> String {
    let Damage { file, offset, why, .. } = damage;
    escape(&format!("{} at offset {offset}: {why}", file.display()))
}

/// Describes the data that is lost or uncertain. Returns `None` if there is none.
pub(super) fn describe_loss(damage: &Damage) -> Option<String> {
    let is_hints = damage.file.starts_with("hints");
    let hints = "for members that were away; anti-entropy repair will deliver them";
    match &damage.lost {
        Lost::Nothing => None,
        Lost::Entries { count, .. } if is_hints => Some(format!("{} {hints}", at_most(*count, "write"))),
        Lost::Writes(writes) if is_hints => Some(format!("{} {hints}", groups(writes))),
        Lost::Deletions(_) if is_hints => None,
        Lost::Entries { keys, count } => Some(format!(
            "{}, of the keys {}: they are missing, or have an older value",
            at_most(*count, "entry"),
            range(keys)
        )),
        Lost::Writes(writes) => Some(format!("{}: their keys are missing, or have an older value", groups(writes))),
        Lost::Deletions(keys) => {
            Some(format!("nothing is missing, but keys {} that were deleted may have reappeared", range(keys)))
        }
    }
}

/// Formats an upper bound on a count. `noun` is the singular of the noun.
fn at_most(count: Option<u64>, noun: &str) -> String {
    match (count, noun) {
        (Some(1), noun) => format!("one {noun}"),
        (Some(count), "entry") => format!("at most {count} entries"),
        (Some(count), noun) => format!("at most {count} {noun}s"),
        (None, "entry") => "an unknown number of entries".to_owned(),
        (None, noun) => format!("an unknown number of {noun}s"),
    }
}

fn range(keys: &KeyRange) -> String {
    let from = match &keys.from[..] {
        [] => "from the first".to_owned(),
        from => format!("from {}", quoted(from)),
    };
    match &keys.to {
        Bound::Included(last) => format!("{from} to {}", quoted(last)),
        Bound::Excluded(next) => format!("{from} to just before {}", quoted(next)),
        Bound::Unbounded => format!("{from} to the last"),
    }
}

/// Describes a range of lost group commits of the write-ahead log, with its time span if that is known.
fn groups(writes: &LostWrites) -> String {
    let LostWrites { first, last, since_ms, until_ms } = writes;
    let numbers = match last {
        Some(last) if last == first => format!("the writes of group {first}"),
        Some(last) => format!("the writes of groups {first} to {last}"),
        None => format!("all writes from group {first} on, if there were any"),
    };
    let since = since_ms.map(|ms| format!(", after {}", format_time(ms)));
    let until = until_ms.map(|ms| format!(", before {}", format_time(ms)));
    [Some(numbers), since, until].into_iter().flatten().collect()
}

/// Converts a finding to JSON, for `-json`.
pub(super) fn as_json(damage: &Damage) -> Value {
    let keys = |keys: &KeyRange| {
        let (to, is_included) = match &keys.to {
            Bound::Included(last) => (Some(quoted(last)), true),
            Bound::Excluded(next) => (Some(quoted(next)), false),
            Bound::Unbounded => (None, false),
        };
        json!({"from": quoted(&keys.from), "to": to, "to_included": is_included})
    };
    let lost = match &damage.lost {
        Lost::Nothing => Value::Null,
        Lost::Entries { keys: range, count } => json!({"keys": keys(range), "entries_max": count}),
        Lost::Writes(writes) => json!({
            "groups": {"first": writes.first, "last": writes.last},
            "after_ms": writes.since_ms,
            "before_ms": writes.until_ms,
        }),
        Lost::Deletions(range) => json!({"deletions": keys(range)}),
    };
    json!({
        "file": damage.file.to_string_lossy(),
        "offset": damage.offset,
        "why": damage.why,
        "lost": lost,
    })
}
