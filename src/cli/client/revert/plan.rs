//! The changes that a revert has still to make. Each is stored as a line of JSON, followed by the bytes of its value.

use std::io::{self, BufRead};

use serde::{Deserialize, Serialize};

use super::change::{Change, Present};
use super::snapshot::Value;
use crate::base::limits::{REVERT_PLAN_MEMORY_BYTES, REVERT_ROUND_BYTES, REVERT_ROUND_KEYS};
use crate::cli::StartError;
use crate::cli::client::not_done;
use crate::rt::spool::Spool;

pub(super) struct Plan {
    spool: Spool,
    pub changes: u64,
}

#[derive(Deserialize, Serialize)]
struct Header {
    key: String,
    present: Present,
    /// The length and the expiry of the value to write.
    wanted: Option<(usize, Option<u64>)>,
}

impl Plan {
    pub(super) fn new() -> Plan {
        Plan { spool: Spool::new(REVERT_PLAN_MEMORY_BYTES), changes: 0 }
    }

    pub(super) fn push(&mut self, change: Change) -> Result<(), StartError> {
        let wanted = change.wanted.as_ref().map(|value| (value.bytes.len(), value.expiry_ms));
        let header = Header { key: change.key, present: change.present, wanted };
        let mut record = serde_json::to_vec(&header).expect("a header always serializes");
        record.push(b'\n');
        if let Some(value) = change.wanted {
            record.extend(value.bytes);
        }
        self.changes += 1;
        self.spool.append(&record).map_err(file_failure)
    }

    /// Passes the changes to `take`, as many at a time as may be in memory.
    pub(super) fn for_each_round(
        self,
        mut take: impl FnMut(Vec<Change>) -> Result<(), StartError>,
    ) -> Result<(), StartError> {
        let mut input = self.spool.into_reader().map_err(file_failure)?;
        let mut round = Vec::new();
        let mut bytes = 0;
        for number in 1..=self.changes {
            let change = read_change(&mut *input).map_err(file_failure)?;
            bytes += change.wanted.as_ref().map_or(0, |value| value.bytes.len());
            round.push(change);
            if number == self.changes || round.len() == REVERT_ROUND_KEYS || bytes >= REVERT_ROUND_BYTES {
                take(std::mem::take(&mut round))?;
                bytes = 0;
            }
        }
        Ok(())
    }
}

fn read_change(input: &mut dyn BufRead) -> io::Result<Change> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let Header { key, present, wanted } = serde_json::from_str(&line)?;
    let mut wanted = wanted.map(|(length, expiry_ms)| Value { bytes: vec![0; length], expiry_ms });
    if let Some(value) = &mut wanted {
        input.read_exact(&mut value.bytes)?;
    }
    Ok(Change { key, wanted, present })
}

fn file_failure(error: io::Error) -> StartError {
    let hint = "set TMPDIR to a directory with room for the values to restore";
    not_done(StartError::new(format!("cannot keep the plan in a temporary file: {error}"), hint))
}
