//! Pure. The reasons why an import leaves out a row or a key.

use crate::cli::client::ndjson::{KEY_LIMIT, NOT_TEXT, VALUE_LIMIT};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    KeyNotText,
    KeyLength,
    TooLarge,
    Expiry,
    Stream,
    OtherType,
    FieldNotText,
    FieldExpiry,
    SharedName,
    Changing,
    RowNotText,
    RepeatedKey,
    Invalid,
}

impl Cause {
    /// Classifies the message with which a parser has refused a row.
    pub(super) fn of_message(message: &str) -> Cause {
        let known = [(VALUE_LIMIT, Cause::TooLarge), (KEY_LIMIT, Cause::KeyLength), (NOT_TEXT, Cause::RowNotText)];
        known.into_iter().find(|(words, _)| message.contains(words)).map_or(Cause::Invalid, |(_, cause)| cause)
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Cause::KeyNotText => "the key is not UTF-8",
            Cause::KeyLength => "the key is empty or too long",
            Cause::TooLarge => "the value is too large",
            Cause::Expiry => "the expiry time is out of range",
            Cause::Stream => "the value is a stream",
            Cause::OtherType => "the value has the type of a module",
            Cause::FieldNotText => "a field name of the hash is not UTF-8",
            Cause::FieldExpiry => "a field of the hash has its own expiry",
            Cause::SharedName => "a field of a hash gets the same name as a key or another field",
            Cause::Changing => "the value has changed during each attempt to read it",
            Cause::RowNotText => "the row is not UTF-8",
            Cause::RepeatedKey => "an earlier record has the same key",
            Cause::Invalid => "the row is invalid",
        }
    }
}
