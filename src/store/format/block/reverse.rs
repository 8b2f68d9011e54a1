//! Pure. Moves a block cursor backwards.
//!
//! Keys are prefix-compressed, so they can only be decoded forwards. The entries from one restart point to the next
//! are therefore decoded together, and then handed out from the last to the first. Each entry is decoded once.

use super::{BlockCursor, Corrupt, CurrentEntry};

/// The decoded entries between a restart point and the position of a cursor that moves backwards.
#[derive(Debug, Default)]
pub(crate) struct PrecedingEntries {
    /// The index of the restart point at which the entries begin.
    restart: usize,
    /// Each entry with the offset of its key in `keys`.
    entries: Vec<(usize, CurrentEntry)>,
    keys: Vec<u8>,
}

impl PrecedingEntries {
    /// Moves `cursor` to the last entry whose key is less than `key`. Returns false if there is none.
    pub(crate) fn seek_below(&mut self, cursor: &mut BlockCursor, key: &[u8]) -> Result<bool, Corrupt> {
        let restart = cursor.block.restart_before(key)?.unwrap_or(0);
        self.decode(cursor, restart, Some(key))?;
        self.step_back(cursor)
    }

    /// Moves `cursor`, which `seek_below` has positioned, to the previous entry. Returns false if there is none.
    pub(crate) fn step_back(&mut self, cursor: &mut BlockCursor) -> Result<bool, Corrupt> {
        loop {
            if let Some((start, entry)) = self.entries.pop() {
                cursor.key.clear();
                cursor.key.extend_from_slice(&self.keys[start..]);
                cursor.current = Some(entry);
                self.keys.truncate(start);
                return Ok(true);
            }
            let Some(restart) = self.restart.checked_sub(1) else {
                return Ok(false);
            };
            self.decode(cursor, restart, None)?;
        }
    }

    /// Decodes the entries from a restart point to the next, as far as their keys are less than `below`.
    fn decode(&mut self, cursor: &mut BlockCursor, restart: usize, below: Option<&[u8]>) -> Result<(), Corrupt> {
        self.restart = restart;
        self.entries.clear();
        self.keys.clear();
        let end = if restart + 1 < cursor.block.restarts {
            cursor.block.restart(restart + 1)
        } else {
            cursor.block.entries_end()
        };
        cursor.rewind(cursor.block.restart(restart));
        while cursor.next < end
            && cursor.step()?
            && below.is_none_or(|below| *cursor.key < *below)
            && let Some(entry) = cursor.current.clone()
        {
            self.entries.push((self.keys.len(), entry));
            self.keys.extend_from_slice(&cursor.key);
        }
        Ok(())
    }
}
