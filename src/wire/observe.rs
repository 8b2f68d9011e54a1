//! Pure. The messages by which one member observes another. Members before 0.6.0 know none of them.
//!
//! ```text
//! 18 Tell                                    98 Told      varint length, a JSON object
//! ```

use super::message::{Malformed, read_bytes};
use crate::base::codec::{Cursor, put_prefixed};
use crate::base::limits::VITALS_BYTES_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observe<'a> {
    /// How are you?
    Tell,
    /// What `GET /cluster` shows of the answerer. JSON, so that later versions may say more.
    Told { vitals: &'a [u8] },
}

const TELL: u8 = 0x18;
const TOLD: u8 = 0x98;

impl<'a> Observe<'a> {
    pub(super) fn kind(&self) -> u8 {
        match self {
            Observe::Tell => TELL,
            Observe::Told { .. } => TOLD,
        }
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        match self {
            Observe::Tell => {}
            Observe::Told { vitals } => put_prefixed(out, vitals),
        }
    }

    /// `None`: the kind is none of these.
    pub(super) fn read(
        kind: u8,
        cursor: &mut Cursor<'a>,
    ) -> Result<Option<Observe<'a>>, Malformed> {
        Ok(Some(match kind {
            TELL => Observe::Tell,
            TOLD => Observe::Told {
                vitals: read_bytes(cursor, VITALS_BYTES_MAX)?,
            },
            _ => return Ok(None),
        }))
    }
}
