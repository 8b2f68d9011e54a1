//! Pure. The message for a field, parameter or header that a request does not take.
//!
//! Such a name is refused, because its sender may rely on a condition, an expiry or a consistency level that the node
//! would not apply.

use crate::base::spelling;

/// The most characters of an unknown name that are shown, or compared with the known ones.
const NAME_CHARS_MAX: usize = 64;
/// The fewest characters with which one name must begin another to resemble it, as `ttl` begins `ttl_seconds`.
const COMMON_START_MIN: usize = 3;

/// Returns as much of a name as a message shows.
pub(super) fn shortened(name: &[u8]) -> String {
    String::from_utf8_lossy(name).chars().take(NAME_CHARS_MAX).collect()
}

/// Returns the known name that is most like `name`, if any is similar. Letter case does not count.
pub(super) fn nearest<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    let name = name.to_ascii_lowercase();
    let edits_max = |candidate: &str| {
        let lower = candidate.to_ascii_lowercase();
        let begins_alike = name.starts_with(&lower) || lower.starts_with(&name);
        if begins_alike && name.len().min(lower.len()) >= COMMON_START_MIN { usize::MAX } else { lower.len() / 3 }
    };
    spelling::nearest(&name, known.iter().copied(), edits_max)
}

/// Returns the end of the message about an unknown name: what its sender may have `meant`, and the `known` names.
pub(super) fn advice(meant: Option<&str>, known: &[&str]) -> String {
    let question = meant.map_or_else(String::new, |meant| format!(" (did you mean {meant}?)"));
    let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    format!("{question}; known here: {known}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_name_is_suggested() {
        let known = ["key", "value", "ttl", "ends", "if", "consistency", "w"];
        for (name, meant) in [
            ("TTL", Some("ttl")),
            ("W", Some("w")),
            ("vaule", Some("value")),
            ("keys", Some("key")),
            ("ttl_seconds", Some("ttl")),
            ("consistancy", Some("consistency")),
            ("r", None),
            ("width", None),
            ("dry_run", None),
            ("", None),
        ] {
            assert_eq!(nearest(name, &known), meant, "{name}");
        }
    }
}
