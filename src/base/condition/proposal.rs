//! Pure. The request and the result of an operation that the proposer of a key decides. Both pass unchanged between the
//! HTTP API and the proposer, across cores and members.
//!
//! Nothing in between knows the operations. A new one, such as an append, touches these files, apart from a command or
//! a workload for the checker:
//!
//! | File | Change |
//! |---|---|
//! | `node/api/request/routes.rs` | path, parameters and right |
//! | `node/api/request/mod.rs` | method and limit of the body |
//! | `node/api/request/update_query.rs` | decoding of the query |
//! | `node/api/response/openapi.json` | description |
//! | `base/condition/proposal.rs` | its `Effect`, and any new `Rejection` |
//! | `cluster/cas/current_row.rs` | when it applies, and the new value |
//! | `cluster/cas/queue.rs` | the row and the result |
//! | `wire/protocol/cas.rs` | its bytes, and which members can decide it |
//! | `wire/hello.rs` | the protocol version |
//! | `node/api/response/error.rs` | status and text of a new rejection |

use std::num::NonZeroU64;

use super::Condition;
use crate::base::record::{Entry, OwnedEntry};
use crate::base::row_meta::TransactionId;
use crate::base::version::Version;

/// A request to the proposer of one key. In a message between members, `E` is a borrowed [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposal<E = OwnedEntry> {
    pub command: Command<E>,
    pub needed: Needed,
}

/// What the proposer is to do with the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command<E = OwnedEntry> {
    /// Returns the row once it has no intent.
    Read,
    /// Returns the row with any intent that it has.
    Peek,
    /// Returns about the length of the value in the proposer's own replica, as [`Output::Integer`].
    Measure,
    /// Replaces the value with this version by its tombstone, once the row has no intent. The version stays.
    Expire(Version),
    Write(ConditionalWrite<E>),
    /// A step of this transaction.
    Step(TransactionStep<E>, TransactionId),
}

/// The replicas that must be alive for a proposal, and must store any row that it writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Needed {
    Majority,
    /// A majority, and at least this many.
    AtLeast(u16),
}

/// A write that takes effect only if the key's current row allows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConditionalWrite<E = OwnedEntry> {
    pub condition: Condition,
    /// True if the key must have a value, in addition to meeting the condition.
    pub if_present: bool,
    pub effect: Effect,
    /// True if the verdict on an increment is to give the expiry time.
    pub wants_expiry: bool,
    /// The proposed entry, with its expiry time and idempotency hash as row metadata. Its version only indicates
    /// whether there is any metadata.
    pub change: E,
}

/// How the new row is made from the proposed entry and the key's current row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The proposed entry replaces the row.
    Replace,
    /// The proposed value gets the current expiry.
    KeepExpiry,
    /// The current value gets the proposed expiry.
    KeepValue,
    /// The current value is incremented. The proposed expiry applies only if the key has no value.
    Increment(Increment),
}

/// What a transaction does to one of its keys, or to its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransactionStep<E = OwnedEntry> {
    /// Puts the intent on the key, once that has no other. Replicas with a full disk refuse if the transaction
    /// `adds_data` to the key, because they cannot refuse after the commit.
    Lock { adds_data: bool },
    /// Stores the intent again above this version, so that a plain write which replaces it lies above that too.
    Raise(Version),
    /// Replaces the intent by this row.
    Apply(E),
    /// Removes the intent.
    Unlock,
    /// Replaces the pending record by this one.
    Commit(E),
    /// Marks the pending record as aborted.
    Abort,
    /// Deletes the record.
    Release,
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

/// How the proposer has decided a [`Proposal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// The version that was written or, after a rejection, the current one, which is zero if the key was never written.
    pub version: Version,
    pub result: Result<Output, Rejection>,
    /// The expiry time of that version, if it has one and the proposal wants it.
    pub expiry_ms: Option<u64>,
}

/// What a write that has taken effect returns to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Output {
    None,
    /// A number, such as the new value of a counter.
    Integer(i64),
}

/// Why a proposal cannot be applied to the key's current row. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    ConditionFalse,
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

impl<E> Proposal<E> {
    /// Returns the proposal to replace the key's row by `change`, on at least `needed` replicas.
    pub(crate) fn replace(condition: Condition, needed: u16, change: E) -> Proposal<E> {
        let command = Command::Write(ConditionalWrite::replace(condition, change));
        Proposal { command, needed: Needed::AtLeast(needed) }
    }

    fn map_entry<'a, T>(&'a self, convert: impl FnOnce(&'a E) -> T) -> Proposal<T> {
        let command = match self.command {
            Command::Read => Command::Read,
            Command::Peek => Command::Peek,
            Command::Measure => Command::Measure,
            Command::Expire(version) => Command::Expire(version),
            Command::Write(ConditionalWrite { condition, if_present, effect, wants_expiry, ref change }) => {
                let change = convert(change);
                Command::Write(ConditionalWrite { condition, if_present, effect, wants_expiry, change })
            }
            Command::Step(ref step, id) => Command::Step(step.map_entry(convert), id),
        };
        Proposal { command, needed: self.needed }
    }
}

impl Proposal {
    pub(crate) fn as_borrowed(&self) -> Proposal<Entry<'_>> {
        self.map_entry(OwnedEntry::as_entry)
    }
}

impl Proposal<Entry<'_>> {
    pub(crate) fn to_owned(&self) -> Proposal {
        self.map_entry(Entry::to_owned)
    }
}

impl<E> Command<E> {
    pub(crate) fn is_read(&self) -> bool {
        matches!(self, Command::Read | Command::Peek)
    }
}

impl<E> ConditionalWrite<E> {
    /// Returns the write that replaces the key's row by `change`.
    pub(crate) fn replace(condition: Condition, change: E) -> ConditionalWrite<E> {
        ConditionalWrite { condition, if_present: false, effect: Effect::Replace, wants_expiry: false, change }
    }
}

impl<E> TransactionStep<E> {
    fn map_entry<'a, T>(&'a self, convert: impl FnOnce(&'a E) -> T) -> TransactionStep<T> {
        match self {
            Self::Lock { adds_data } => TransactionStep::Lock { adds_data: *adds_data },
            Self::Raise(version) => TransactionStep::Raise(*version),
            Self::Apply(row) => TransactionStep::Apply(convert(row)),
            Self::Unlock => TransactionStep::Unlock,
            Self::Commit(record) => TransactionStep::Commit(convert(record)),
            Self::Abort => TransactionStep::Abort,
            Self::Release => TransactionStep::Release,
        }
    }
}

impl Effect {
    pub(crate) fn increment(self) -> Option<Increment> {
        match self {
            Effect::Increment(increment) => Some(increment),
            _ => None,
        }
    }

    /// The text that tells this effect from others in an idempotency hash. It must be the same in all releases.
    pub(crate) fn idempotency_suffix(self) -> &'static str {
        match self {
            Effect::KeepExpiry => " keep expiry",
            Effect::KeepValue => " keep value",
            Effect::Replace | Effect::Increment(_) => "",
        }
    }
}

impl Output {
    /// The output of an apply or a raise whose intent may have been replaced by a write with a lower version than the
    /// commit's.
    pub(crate) const OVERWRITTEN: Output = Output::Integer(1);
}

impl Verdict {
    /// Returns a verdict without an expiry time.
    pub(crate) fn new(version: Version, result: Result<Output, Rejection>) -> Verdict {
        Verdict { version, result, expiry_ms: None }
    }

    /// Returns the verdict on a write that has taken effect and has no output.
    pub(crate) fn written(version: Version) -> Verdict {
        Verdict::new(version, Ok(Output::None))
    }

    pub(crate) fn rejected(why: Rejection, version: Version) -> Verdict {
        Verdict::new(version, Err(why))
    }
}

impl Increment {
    /// The expiry time of a counter that this increment creates at `now_ms`, if it has a time to live.
    pub(crate) fn expiry_from(self, now_ms: u64) -> Option<u64> {
        self.ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms.get()))
    }

    /// Returns the new value of a counter. `current` is `None` if the key's value is not an integer.
    pub(crate) fn add_to(self, current: Option<i64>) -> Result<i64, Rejection> {
        let sum = current.ok_or(Rejection::NotAnInteger)?.checked_add(self.by);
        let sum = sum.ok_or(Rejection::Overflow)?;
        if (self.min..=self.max).contains(&sum) { Ok(sum) } else { Err(Rejection::OutOfBounds) }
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
        for text in ["", "-", "+5", " 5", "5 ", "5\n", "007", "-0", "1.0", "1e3", too_large] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }
}
