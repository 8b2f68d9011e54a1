//! The released messages that order the writes of a key.

use crate::base::condition::Condition;
use crate::base::condition::proposal::{Command, Output, Proposal, Rejection, Verdict};
use crate::base::record::{Entry, Row};
use crate::base::version::Version;
use crate::wire::protocol::cas::{NO_ENTRY, encode_needed};
use crate::wire::protocol::paxos::PaxosMessage as Current;

/// A request or reply of compare-and-set or of majority reads and writes. See docs/internals/cas.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PaxosMessage<'a> {
    Newest { horizon: Version, keys: Vec<&'a [u8]> },
    Put { rows: Vec<Row<'a>> },
    Look { key: &'a [u8], digest_only: bool },
    Promise { key: &'a [u8], ballot: Version, adds: bool },
    Decide { key: &'a [u8], condition: Condition, needed: u16, change: Entry<'a> },
    Bound { version: Version, partial: bool },
    Outbid { by: Version },
    Verdict { done: bool, version: Version },
}

impl<'a> PaxosMessage<'a> {
    pub(super) fn to_current(&self) -> Current<'a> {
        match self.clone() {
            Self::Newest { horizon, keys } => Current::VersionQuery { horizon, keys: keys.into() },
            Self::Put { rows } => Current::Accept { rows: rows.into() },
            Self::Look { key, digest_only } => Current::Read { key, digest_only },
            Self::Promise { key, ballot, adds } => Current::Prepare { key, ballot, only_adds_data: adds },
            Self::Bound { version, partial } => Current::VersionBound { version, is_incomplete: partial },
            Self::Outbid { by } => Current::Preempted { by },
            Self::Verdict { done: true, version } => Current::CasResult(Verdict::written(version)),
            Self::Verdict { done: false, version } => {
                Current::CasResult(Verdict::rejected(Rejection::ConditionFalse, version))
            }
            Self::Decide { key, condition, needed, change } => {
                Current::Cas { key, proposal: Proposal::replace(condition, needed, change) }
            }
        }
    }

    pub(super) fn from_current(message: Current<'a>) -> Option<Self> {
        Some(match message {
            Current::VersionQuery { horizon, keys } => Self::Newest { horizon, keys: keys.into_vec() },
            Current::Accept { rows } => Self::Put { rows: rows.into_vec() },
            Current::Read { key, digest_only } => Self::Look { key, digest_only },
            Current::Prepare { key, ballot, only_adds_data: adds } => Self::Promise { key, ballot, adds },
            Current::VersionBound { version, is_incomplete: partial } => Self::Bound { version, partial },
            Current::Preempted { by } => Self::Outbid { by },
            Current::CasResult(Verdict {
                version,
                result: result @ (Ok(Output::None) | Err(Rejection::ConditionFalse)),
                ends_ms: None,
            }) => Self::Verdict { done: result.is_ok(), version },
            Current::Cas { key, proposal } => {
                let (condition, change) = match proposal.command {
                    Command::Read => (Condition::Never, NO_ENTRY),
                    Command::Write(write) if !write.is_update() => (write.condition, write.change),
                    _ => return None,
                };
                Self::Decide { key, condition, needed: encode_needed(proposal.needed), change }
            }
            _ => return None,
        })
    }
}
