//! Pure. Conditional writes whose new row depends on the current one: increments, changes of the expiry, and puts that
//! keep the expiry.

use std::num::NonZeroU64;

/// What a conditional write asks for beyond its [`Proposal`](super::Proposal), which is released and cannot
/// grow. The default value asks for nothing more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Update {
    pub effect: Effect,
    /// True if the key must have a value, in addition to meeting the condition.
    pub if_present: bool,
}

/// How the new row is made from the proposed entry and the key's current row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The proposed entry replaces the row.
    #[default]
    Replace,
    /// The proposed value gets the current expiry.
    KeepExpiry,
    /// The current value gets the proposed expiry.
    KeepValue,
    /// The current value is incremented. The proposed expiry applies only if the key has no value.
    Increment(Increment),
}

/// An addition to a counter, whose result must lie between `min` and `max`, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Increment {
    pub by: i64,
    pub min: i64,
    pub max: i64,
    /// The time to live of a counter that this increment creates. The proposer counts that time from the write, because
    /// increments that had waited for longer would otherwise each create an expired counter and evade `max`.
    pub ttl_ms: Option<NonZeroU64>,
}

/// Why an update cannot be applied to the key's current row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The key has no value whose expiry could change.
    NoValue,
    NotAnInteger,
    /// The sum does not fit into 64 bits.
    Overflow,
    /// The sum is below `min` or above `max`.
    OutOfBounds,
}

/// The length of the longest 64-bit integer in decimal, with its sign.
const INTEGER_BYTES_MAX: usize = 20;

impl Update {
    /// True if the proposal alone describes the write, so that members of earlier versions can decide it.
    pub(crate) fn is_plain(&self) -> bool {
        *self == Update::default()
    }

    pub(crate) fn increment(&self) -> Option<Increment> {
        match self.effect {
            Effect::Increment(increment) => Some(increment),
            Effect::Replace | Effect::KeepExpiry | Effect::KeepValue => None,
        }
    }
}

impl Increment {
    /// Returns the new value of a counter. `current` is `None` if the key's value is not an integer.
    pub(crate) fn add_to(self, current: Option<i64>) -> Result<i64, Rejection> {
        let sum = current.ok_or(Rejection::NotAnInteger)?.checked_add(self.by);
        let sum = sum.ok_or(Rejection::Overflow)?;
        match (self.min..=self.max).contains(&sum) {
            true => Ok(sum),
            false => Err(Rejection::OutOfBounds),
        }
    }
}

/// Parses a 64-bit integer in the form that an increment writes: without a plus sign, leading zeros or white space. An
/// increment could not preserve any other form.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    let is_canonical = matches!(text, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    if !is_canonical || text.len() > INTEGER_BYTES_MAX {
        return None;
    }
    str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_form_is_an_integer() {
        for number in [0, 7, -7, 10, i64::MIN, i64::MAX] {
            assert_eq!(parse_integer(number.to_string().as_bytes()), Some(number));
        }
        let too_large = "9223372036854775808";
        for text in [
            "", "-", "+5", " 5", "5 ", "5\n", "007", "-0", "1.0", "1e3", too_large,
        ] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }
}
