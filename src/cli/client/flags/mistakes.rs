//! Pure. Hints for command lines that are valid, but probably mean something else to their user.

use super::{Action, RawFlags};
use crate::base::quote::quoted;

pub(super) fn hint(action: &Action, raw: &RawFlags) -> Option<String> {
    match action {
        Action::Put { value: Some(value), .. } if value == b"-" => {
            Some("the value is the text \"-\"; to read standard input, leave out VALUE".to_owned())
        }
        Action::Export(export) => prefix_as_node(raw).or_else(|| wildcard(&export.range.prefix)),
        Action::Delete(keys, _) => keys.iter().find_map(|key| wildcard(key)),
        Action::DeletePrefix(prefix, _) => wildcard(prefix),
        Action::Scan { range, .. } | Action::Count { range, .. } | Action::List { range, .. } => {
            wildcard(&range.prefix)
        }
        Action::Revert(revert) => wildcard(revert.range.only_key().unwrap_or(&revert.range.prefix)),
        Action::Du(du) => wildcard(du.prefix.as_bytes()),
        Action::Watch(watch) => wildcard(&watch.prefix),
        _ => None,
    }
}

fn prefix_as_node(raw: &RawFlags) -> Option<String> {
    let word = raw.positionals().into_iter().find(|word| word.ends_with(b"/") && !word.contains(&b':'))?;
    Some(format!("{0} names a node here; for the keys that begin with it, use -prefix {0}", quoted(&word)))
}

fn wildcard(word: &[u8]) -> Option<String> {
    let mut hint = format!("the * in {} is an ordinary character", quoted(word));
    let prefix = word.strip_suffix(b"*")?;
    if !prefix.is_empty() {
        hint += &format!("; for all keys that begin alike, use -prefix {}", quoted(prefix));
    }
    Some(hint)
}
