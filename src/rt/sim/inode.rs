//! One simulated file: its visible content, its durable content, and the unsynced writes in between.
//!
//! ```text
//! write_at ──> visible ──────────────> read_at
//!                └─ pending: writes since the last sync, oldest first
//! sync     ──> durable   (every version written before the sync began)
//! crash    ──> per pending sector: the durable bytes, one of the versions, zeroes or garbage
//! ```

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::pages::Pages;

/// The unit that a power loss never tears.
pub(super) const SECTOR_BYTES: usize = 512;

/// How much unsynced data a power loss destroys. It is drawn once per crash, so that the two extremes occur often too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// Nothing unsynced survives.
    All,
    /// Everything survives, as if the cache had been written back in time.
    None,
    /// Each sector old or new.
    Mixed,
    /// Each sector old, new, zero or garbage.
    Torn,
}

impl Loss {
    pub(super) fn draw(rng: &mut fastrand::Rng) -> Loss {
        match rng.u8(..8) {
            0 => Loss::All,
            1 => Loss::None,
            2..=4 => Loss::Mixed,
            _ => Loss::Torn,
        }
    }

    /// Decides whether one unsynced atomic change survives.
    pub(super) fn survives(self, rng: &mut fastrand::Rng) -> bool {
        match self {
            Loss::All => false,
            Loss::None => true,
            Loss::Mixed | Loss::Torn => rng.bool(),
        }
    }
}

#[derive(Default)]
pub(super) struct Inode {
    visible: Pages,
    durable: Pages,
    /// Writes no sync has covered, oldest first.
    pending: Vec<Write>,
    /// True if the file was truncated since the last sync, so that a crash may restore all of `durable`.
    is_truncated: bool,
    sequence: u64,
}

struct Write {
    sequence: u64,
    /// A page boundary.
    pos: usize,
    bytes: Pages,
    /// True if a sync of this write has failed. No later sync persists it (as in "fsyncgate").
    abandoned: bool,
}

impl Write {
    /// Copies in the overlapping bytes of a newer, durable write, so that they survive whatever happens to this write.
    fn overlay(&mut self, newer: &Write) {
        if newer.pos >= self.pos {
            self.bytes.put_within(newer.pos - self.pos, &newer.bytes);
        } else {
            let skipped = self.pos - newer.pos;
            self.bytes.put_within(0, &newer.bytes.after(skipped));
        }
    }
}

/// The point in a file's history up to which a sync persists writes.
#[derive(Clone, Copy)]
pub(super) struct SyncPoint {
    sequence: u64,
    len: usize,
}

impl Inode {
    /// A file whose bytes are on stable storage already.
    pub(super) fn stored(bytes: &[u8]) -> Inode {
        let bytes = Pages::of(bytes);
        Inode { visible: bytes.clone(), durable: bytes, ..Inode::default() }
    }

    pub(super) fn visible(&self) -> &Pages {
        &self.visible
    }

    pub(super) fn durable(&self) -> &Pages {
        &self.durable
    }

    pub(super) fn truncate(&mut self) {
        self.visible = Pages::default();
        self.pending.clear();
        self.is_truncated = true;
    }

    /// A write that the next sync will save. `pos` is a page boundary.
    pub(super) fn write(&mut self, pos: usize, bytes: &[u8]) {
        let bytes = Pages::of(bytes);
        self.sequence += 1;
        self.visible.put(pos, &bytes);
        self.pending.push(Write { sequence: self.sequence, pos, bytes, abandoned: false });
    }

    /// A write that is on stable storage at once.
    pub(super) fn write_through(&mut self, pos: usize, bytes: &[u8]) {
        let bytes = Pages::of(bytes);
        self.persist_truncation();
        self.visible.put(pos, &bytes);
        self.durable.put(pos, &bytes);
        let write = Write { sequence: self.sequence, pos, bytes, abandoned: false };
        for older in &mut self.pending {
            older.overlay(&write);
        }
    }

    pub(super) fn sync_point(&self) -> SyncPoint {
        SyncPoint { sequence: self.sequence, len: self.visible.len() }
    }

    /// Persists everything that was written up to the sync point.
    pub(super) fn sync(&mut self, sync_point: SyncPoint) {
        self.persist_truncation();
        let (covered, mut rest): (Vec<Write>, Vec<Write>) = std::mem::take(&mut self.pending)
            .into_iter()
            .partition(|write| write.sequence <= sync_point.sequence && !write.abandoned);
        for write in &covered {
            self.durable.put(write.pos, &write.bytes);
            for older in rest.iter_mut().filter(|other| other.sequence < write.sequence) {
                older.overlay(write);
            }
        }
        self.pending = rest;
        // A gap never written reads as zeroes.
        if self.durable.len() < sync_point.len.min(self.visible.len()) {
            self.durable.resize(sync_point.len);
        }
    }

    /// Records that a sync up to this sync point has failed.
    pub(super) fn abandon(&mut self, sync_point: SyncPoint) {
        for write in &mut self.pending {
            write.abandoned |= write.sequence <= sync_point.sequence;
        }
    }

    /// Undoes the writes whose sync has failed, as their eviction from the page cache does.
    pub(super) fn evict_abandoned(&mut self) {
        self.pending.retain(|write| !write.abandoned);
        let len = self.visible.len();
        self.visible = if self.is_truncated { Pages::default() } else { self.durable.clone() };
        self.visible.resize(len);
        for write in &self.pending {
            self.visible.put(write.pos, &write.bytes);
        }
    }

    /// Applies a power loss to the unsynced writes.
    pub(super) fn tear(&mut self, loss: Loss, rng: &mut fastrand::Rng) {
        let pending = std::mem::take(&mut self.pending);
        if self.is_truncated && !loss.survives(rng) {
            self.visible.clone_from(&self.durable);
            self.is_truncated = false;
            return;
        }
        if pending.is_empty() && !self.is_truncated && self.durable.len() == self.visible.len() {
            return;
        }
        self.persist_truncation();
        let (old_len, new_len) = (self.durable.len(), self.visible.len());
        let len = match loss {
            Loss::All => old_len,
            Loss::None => new_len,
            Loss::Mixed | Loss::Torn => match rng.u8(..3) {
                0 => old_len,
                1 => new_len,
                _ => between(old_len, new_len, rng),
            },
        };
        let mut sectors: BTreeMap<usize, Vec<Vec<u8>>> = BTreeMap::new();
        for write in pending.iter().filter(|_| loss != Loss::All) {
            let bytes = write.bytes.to_vec();
            for (index, sector) in bytes.chunks(SECTOR_BYTES).enumerate() {
                let versions = sectors.entry(write.pos / SECTOR_BYTES + index).or_default();
                versions.push(sector.to_vec());
            }
        }
        for (sector, versions) in sectors {
            if let Some(bytes) = survivor(&versions, loss, rng) {
                self.durable.put_bytes(sector * SECTOR_BYTES, &bytes);
            }
        }
        self.durable.resize(len);
        self.visible.clone_from(&self.durable);
    }

    fn persist_truncation(&mut self) {
        if std::mem::take(&mut self.is_truncated) {
            self.durable = Pages::default();
        }
    }
}

/// A whole number of sectors between two lengths, or one of them.
fn between(low: usize, high: usize, rng: &mut fastrand::Rng) -> usize {
    let low_sectors = low.div_ceil(SECTOR_BYTES);
    let high_sectors = high / SECTOR_BYTES;
    if low_sectors >= high_sectors {
        return low;
    }
    rng.usize(low_sectors..=high_sectors) * SECTOR_BYTES
}

/// What a sector holds after the crash; `None`: its old bytes.
fn survivor<'a>(versions: &'a [Vec<u8>], loss: Loss, rng: &mut fastrand::Rng) -> Option<Cow<'a, [u8]>> {
    let newest = versions.last()?;
    match loss {
        Loss::All => return None,
        Loss::None => return Some(Cow::from(newest)),
        Loss::Mixed | Loss::Torn => {}
    }
    match rng.u8(..16) {
        0..=6 => None,
        14 if loss == Loss::Torn => Some(Cow::from(vec![0; SECTOR_BYTES])),
        15 if loss == Loss::Torn => {
            let mut garbage = vec![0; SECTOR_BYTES];
            rng.fill(&mut garbage);
            Some(Cow::from(garbage))
        }
        _ => Some(Cow::from(&versions[rng.usize(..versions.len())])),
    }
}
