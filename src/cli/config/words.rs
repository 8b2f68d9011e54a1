//! Pure. The syntax that token files and rules share: lines of words such as `prefix=app1/`, and comments.
//!
//! An error completes a sentence about its line. It quotes nothing that could be a token.

use crate::base::limits::KEY_BYTES_MAX;
use crate::base::{spelling, text};
use crate::http::query::decode_path;

/// Characters that a prefix must encode, because they look like a wildcard, a separator or a quotation mark.
const RESERVED: [char; 12] = ['*', ',', ';', '"', '`', '“', '”', '„', '‘', '’', '«', '»'];
/// The number of edits up to which an unknown word is taken for a misspelt one.
const TYPOS_MAX: usize = 2;

/// Returns the words of a line up to its comment, which starts with a word that begins with `#`.
pub(super) fn words_of(line: &str) -> Result<Vec<&str>, String> {
    let words: Vec<&str> = line.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
    if words.iter().all(|word| text::is_intact(word)) { Ok(words) } else { Err(text::NOT_TEXT.to_owned()) }
}

/// Describes a word that is none of the `known` ones, and names the nearest of them.
pub(super) fn unknown_word(word: &str, known: &[&str]) -> String {
    let name = word.split(['=', ':']).next().unwrap_or(word);
    let nearest = spelling::nearest(name, known.iter().map(|known| known.trim_end_matches('=')), |_| TYPOS_MAX);
    match known.iter().find(|known| Some(known.trim_end_matches('=')) == nearest) {
        Some(meant) => format!("has an unknown word {name:?}; did you mean {meant}?"),
        None => format!("has an unknown word, which is none of {}", known.join(" ")),
    }
}

/// Parses the percent-encoded value of `prefix=`.
pub(super) fn parse_prefix(written: &str) -> Result<String, String> {
    if written.starts_with(['"', '\'']) {
        return Err("has a prefix in quotes".to_owned());
    }
    if let Some(found) = written.matches(RESERVED).next() {
        let encoded: String = found.bytes().map(|byte| format!("%{byte:02X}")).collect();
        return Err(format!(
            "has a prefix with {found} in it, but prefixes have no wildcards, lists or quotes; write {encoded} if the \
             keys contain that character"
        ));
    }
    let bytes = decode_path(written.as_bytes()).map_err(|_| "has a prefix with bad percent-encoding")?;
    match bytes.len() {
        0 => Err("has an empty prefix, which would be every key".to_owned()),
        1..=KEY_BYTES_MAX => String::from_utf8(bytes.into_owned()).map_err(|_| "has a prefix that is not UTF-8".into()),
        _ => Err("has a prefix that is longer than any key".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_in_a_prefix_must_be_encoded() {
        for (prefix, encoded) in [("a/*", "%2A"), ("a/,", "%2C"), ("a/;b/", "%3B"), ("“a/”", "%E2%80%9C")] {
            assert!(parse_prefix(prefix).unwrap_err().contains(encoded));
            assert!(parse_prefix(&format!("a:{encoded}")).is_ok());
        }
    }

    #[test]
    fn only_the_words_before_a_comment_must_be_text() {
        assert_eq!(words_of(" a#b\tc #d caf\u{fffd}"), Ok(vec!["a#b", "c"]));
        assert_eq!(words_of("a caf\u{fffd}"), Err(text::NOT_TEXT.to_owned()));
    }

    #[test]
    fn an_unknown_word_is_quoted_only_if_it_resembles_a_known_one() {
        let known = ["prefix=", "ttl="];
        assert_eq!(unknown_word("Prefx=hush", &known), "has an unknown word \"Prefx\"; did you mean prefix=?");
        assert_eq!(unknown_word("hush-hush", &known), "has an unknown word, which is none of prefix= ttl=");
    }
}
