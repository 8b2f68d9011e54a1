//! Pure. The names of the fields in JSON bodies, and the misspellings of them that are refused.
//!
//! Unknown fields are ignored. But a client that sends `"TTL"` or `"expires"` relies on a guarantee that it would not
//! get, so a known name in another letter case and a few common names for `ttl` are errors.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Visitor};

use super::BodyError;

// The optional fields of each kind of body. A misspelling of any other field is ignored there, as the field itself
// would be. Misspellings of required fields are checked last, because the error for a missing field already names it.
pub(super) const VALUE_FIELDS: &[&str] = &["base64", "delete", "ttl", "ends", "consistency", "w", "if"];
pub(super) const BATCH_FIELDS: &[&str] = &["ttl", "ends", "consistency", "w", "if"];
pub(super) const DELETE_FIELDS: &[&str] = &["consistency", "w", "if"];

const LOWER_CASE: &str = "names of fields are in lower case";

/// Field names that are matched case-insensitively, each with the field that the client probably means.
const SPELLINGS: [(&str, &str); 14] = [
    ("key", "key"),
    ("value", "value"),
    ("base64", "base64"),
    ("items", "items"),
    ("delete", "delete"),
    ("consistency", "consistency"),
    ("w", "w"),
    ("if", "if"),
    ("ttl", "ttl"),
    ("ends", "ends"),
    ("expires", "ttl"),
    ("expiry", "ttl"),
    ("expire", "ttl"),
    ("ttl_seconds", "ttl"),
];

#[derive(Clone, Copy)]
pub(super) enum FieldName {
    Key,
    Value,
    Base64,
    Items,
    Delete,
    Deleted,
    Consistency,
    W,
    R,
    If,
    Ttl,
    Ends,
    Misspelt(Misspellings),
    Other,
}

impl<'de> Deserialize<'de> for FieldName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<FieldName, D::Error> {
        deserializer.deserialize_identifier(NameVisitor)
    }
}

struct NameVisitor;

impl Visitor<'_> for NameVisitor {
    type Value = FieldName;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E>(self, name: &str) -> Result<FieldName, E> {
        Ok(match name {
            "key" => FieldName::Key,
            "value" => FieldName::Value,
            "base64" => FieldName::Base64,
            "items" => FieldName::Items,
            "delete" => FieldName::Delete,
            "deleted" => FieldName::Deleted,
            "consistency" => FieldName::Consistency,
            "w" => FieldName::W,
            "r" | "R" => FieldName::R,
            "if" => FieldName::If,
            "ttl" => FieldName::Ttl,
            "ends" => FieldName::Ends,
            _ => Misspellings::of(name).map_or(FieldName::Other, FieldName::Misspelt),
        })
    }
}

/// The misspelt field names that were found in one JSON object.
#[derive(Clone, Copy, Default)]
pub(super) struct Misspellings {
    /// A bit for each entry of [`SPELLINGS`].
    found: u16,
    /// True if a required field begins with a capital letter, as .NET serializes it.
    is_capital: bool,
}

const _: () = assert!(SPELLINGS.len() <= u16::BITS as usize);

impl Misspellings {
    fn of(name: &str) -> Option<Misspellings> {
        let mut spellings = SPELLINGS.iter();
        let index = spellings.position(|(spelling, _)| spelling.eq_ignore_ascii_case(name))?;
        Some(Misspellings { found: 1 << index, is_capital: matches!(name, "Key" | "Value" | "Items") })
    }

    pub(super) fn add(&mut self, other: Misspellings) {
        self.found |= other.found;
        self.is_capital |= other.is_capital;
    }

    /// The error text for a required field that is absent.
    pub(super) fn absent(self, text: &str) -> String {
        if self.is_capital { format!("{text}; {LOWER_CASE}") } else { text.to_owned() }
    }

    /// Refuses a misspelling of one of the `known` fields, and names the right field.
    pub(super) fn check(self, known: &[&str]) -> Result<(), BodyError> {
        if self.found == 0 {
            return Ok(());
        }
        let mut found = SPELLINGS.iter().enumerate();
        match found.find(|(at, (_, meant))| self.found & 1 << at != 0 && known.contains(meant)) {
            None => Ok(()),
            Some((_, (spelling, meant))) if spelling == meant => {
                Err(BodyError::new(format!("{LOWER_CASE}; use {meant}")))
            }
            Some((_, (spelling, _))) => Err(BodyError::new(format!(
                "{spelling} is not a field; use ttl (seconds from now) or ends (milliseconds since 1970)"
            ))),
        }
    }
}
