//! Pure. Why two members have no link: a code for programs, and a text for people.

use serde::{Deserialize, Serialize};

use crate::http::fields;
use crate::wire::hello::{Field, Mismatch, Refusal};

/// The header field in which the rejection of a handshake names its [`Cause`].
const CAUSE_FIELD: &str = "X-KV-Cause";

/// A cause of a missing link that has a remedy of its own. `/cluster` reports it, and the status page gives the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    /// The member's name has no address.
    Unresolved,
    /// Only one of the two nodes speaks TLS.
    TlsMode,
    /// The TLS handshake has failed.
    Certificate,
    /// The two nodes share no cluster secret.
    Secret,
    /// The two nodes would place keys differently.
    Topology,
    /// A member has another data directory than the one that is known for its name.
    OtherDirectory,
    /// A member runs on an old copy of its data directory.
    OldDirectory,
    /// Two members have the same data directory, or copies of one.
    SharedDirectory,
}

impl Cause {
    /// Returns the name and the value of the header field for a rejection with this cause.
    pub(crate) fn to_field(self) -> (&'static str, Vec<u8>) {
        let code = serde_json::json!(self);
        (CAUSE_FIELD, code.as_str().expect("the variants have no data").into())
    }

    /// Reads the cause from the header fields of a rejection. A code that this release does not know counts as none.
    pub(super) fn from_fields(head_fields: &[u8]) -> Option<Cause> {
        let code = str::from_utf8(fields::values(head_fields, CAUSE_FIELD).next()?).ok()?;
        serde_json::from_value(code.into()).ok()
    }

    /// True if the cause lies in the data directory of one node, rather than between two.
    pub(super) fn is_of_one_directory(self) -> bool {
        matches!(self, Cause::OtherDirectory | Cause::OldDirectory | Cause::SharedDirectory)
    }

    pub(crate) fn with_text(self, text: String) -> Reason {
        Reason { cause: Some(self), text }
    }
}

/// Why a handshake has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reason {
    pub cause: Option<Cause>,
    pub text: String,
}

impl From<String> for Reason {
    fn from(text: String) -> Reason {
        Reason { cause: None, text }
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Reason {
        text.to_owned().into()
    }
}

impl From<Mismatch> for Reason {
    fn from(mismatch: Mismatch) -> Reason {
        let cause = match mismatch.field {
            Field::Dialled | Field::Reached => None,
            Field::Node => Some(Cause::SharedDirectory),
            Field::Secret => Some(Cause::Secret),
            Field::Topology(_) => Some(Cause::Topology),
        };
        Reason { cause, text: mismatch.to_string() }
    }
}

impl From<Refusal> for Reason {
    fn from(refusal: Refusal) -> Reason {
        match refusal {
            Refusal::Mismatch(mismatch) => mismatch.into(),
            Refusal::Unproven { .. } => Cause::Secret.with_text(refusal.to_string()),
        }
    }
}
