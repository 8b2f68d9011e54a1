//! Reads the WAL of a shard, and continues past corruption. Lost groups are identified by sequence number, because
//! groups are numbered consecutively and each segment's header records its first number.
//!
//! A segment with a corrupt header is still read, by reconstructing the header (`format/header_recovery.rs`).

use super::listing::Listing;
use super::{Damage, Lost, LostWrites, READ_BYTES, ShardFiles, is_access_error, list_names, read_all, read_or_zero};
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::record::Row;
use crate::rt::Rt;
use crate::rt::file::{File, Mode};
use crate::store::error::FileError;
use crate::store::format::frame::{BadHeader, Header, Log as Kind, claims_group};
use crate::store::format::header_recovery::recover_header;
use crate::store::format::log_reader::{End, Group, LogReader};
use crate::store::format::record::Ops;
use crate::store::format::{Corrupt, segment_id, segment_name};
use crate::store::wal::replay::SEGMENT_BYTES_MIN;

/// Reads the WAL of one shard, segment by segment.
pub(super) struct WalScanner<'a> {
    rt: &'a Rt,
    tree: &'a ShardFiles,
    /// The remaining segments, oldest first: those in use, and those that are unreadable.
    segments: std::vec::IntoIter<Segment>,
    flushed_seq: u64,
    /// The sequence number of the next expected group.
    next_seq: u64,
    /// The timestamp of the last write that was read, in milliseconds since the Unix epoch.
    last_ms: Option<u64>,
}

struct Segment {
    id: u64,
    bytes: u64,
    /// True if the stored header is corrupt. If `header` is valid nevertheless, it was reconstructed from the groups.
    has_corrupt_header: bool,
    /// The header, or the reason why the segment cannot be read.
    header: Result<Header, String>,
}

impl<'a> WalScanner<'a> {
    pub(super) async fn open(
        rt: &'a Rt,
        tree: &'a ShardFiles,
        listing: &Listing,
        damages: &mut Vec<Damage>,
    ) -> Result<WalScanner<'a>, FileError> {
        let dir = tree.path("wal");
        let mut ids: Vec<u64> = list_names(rt, &dir).await?.iter().filter_map(|name| segment_id(name)).collect();
        ids.sort_unstable();
        let mut segments = Vec::new();
        for id in ids {
            segments.extend(Segment::read(rt, tree, id).await?);
        }
        let mut next_seq = listing.flushed_seq + 1;
        let first = segments.first().map(|first| &first.header);
        if let (false, Some(Ok(first))) = (listing.is_certain, first) {
            // Earlier groups are either in tables or were removed too early. Without a manifest, that cannot be
            // determined.
            next_seq = next_seq.max(first.first_seq);
        }
        let log = WalScanner {
            rt,
            tree,
            segments: segments.into_iter(),
            flushed_seq: listing.flushed_seq,
            next_seq,
            last_ms: None,
        };
        if log.segments.len() == 0 && listing.flushed_seq > 0 {
            damages.push(log.damage("wal", 0, "there is no log", log.lost(None)));
        }
        Ok(log)
    }

    /// Reads the next segment, and passes the writes and Paxos promises that are not in tables to `on_row`.
    /// Returns false if no segment is left.
    pub(super) async fn read_next(
        &mut self,
        on_row: &mut dyn FnMut(u64, Row<'_>),
        damages: &mut Vec<Damage>,
    ) -> Result<bool, FileError> {
        let Some(segment) = self.segments.next() else {
            return Ok(false);
        };
        let name = format!("wal/{}", segment_name(segment.id));
        let mut rest = self.segments.as_slice().iter();
        let next = rest.find_map(|next| next.header.as_ref().ok()).copied();
        let header = match segment.header {
            Ok(header) => header,
            Err(why) => {
                let lost = match next {
                    Some(next) if next.first_seq <= self.next_seq => Lost::Nothing,
                    next => self.lost(next.map(|next| next.first_seq - 1)),
                };
                self.next_seq = next.map_or(self.next_seq, |next| next.first_seq.max(self.next_seq));
                damages.push(self.damage(&name, 0, why, lost));
                return Ok(true);
            }
        };
        if segment.has_corrupt_header {
            damages.push(self.damage(&name, 0, "the header is damaged", Lost::Nothing));
        }
        if header.first_seq > self.next_seq {
            let why = "groups before this segment are missing";
            let lost = self.lost(Some(header.first_seq - 1));
            damages.push(self.damage(&name, 0, why, lost));
            self.next_seq = header.first_seq;
        }
        let successor = self.segments.as_slice().first();
        let successor = successor.and_then(|next| next.header.as_ref().ok());
        if let Some(why) = contradiction(&header, segment.bytes, successor, self.flushed_seq) {
            damages.push(self.damage(&name, 0, why, Lost::Nothing));
        }
        let limit = next.map_or(u64::MAX, |next| next.first_seq.saturating_sub(1));
        if limit <= self.flushed_seq {
            return Ok(true);
        }
        let path = self.tree.path(&name);
        let file = self.rt.open(&path, Mode::Read).await;
        let file = file.map_err(FileError::io(&path))?;
        let bytes = read_all(&file).await;
        let known_durable = next.map_or(self.flushed_seq, |_| limit);
        let mut reader = LogReader::new(&bytes, header, known_durable, limit);
        self.read_groups(&mut reader, &name, on_row, damages);
        let missing_tail = match (reader.end(), next) {
            (End::Rolled, None) => Some("another segment followed this one"),
            (_, Some(_)) if reader.next_seq() <= limit => Some("the end of this segment is missing"),
            _ => None,
        };
        if let Some(why) = missing_tail {
            let lost = self.lost(next.map(|_| limit));
            damages.push(self.damage(&name, reader.at(), why, lost));
            self.next_seq = next.map_or(self.next_seq, |next| next.first_seq.max(self.next_seq));
        }
        Ok(true)
    }

    /// Reads all groups of a segment.
    fn read_groups(
        &mut self,
        reader: &mut LogReader<'_>,
        name: &str,
        on_row: &mut dyn FnMut(u64, Row<'_>),
        damages: &mut Vec<Damage>,
    ) {
        let mut last_damage: Option<usize> = None;
        loop {
            let at = reader.at();
            if let Some(group) = reader.next() {
                if let Err(Corrupt(why)) = self.decode_group(group, on_row) {
                    let lost = self.lost(Some(group.seq));
                    damages.push(self.damage(name, at, why, lost));
                }
                self.next_seq = self.next_seq.max(group.seq + 1);
                // This group's timestamp is the upper time bound for lost groups that directly precede it.
                if let Some(Lost::Writes(writes)) =
                    last_damage.take().and_then(|at| damages.get_mut(at)).map(|damage| &mut damage.lost)
                {
                    writes.until_ms = self.last_ms;
                }
            } else if let End::Broken { offset, why } = reader.end() {
                let last = reader.skip_damage();
                let lost = self.lost(Some(last));
                last_damage = Some(damages.len());
                damages.push(self.damage(name, offset, why, lost));
                self.next_seq = self.next_seq.max(last + 1);
            } else {
                return;
            }
        }
    }

    /// Passes the rows of `group` to the callback, unless the group has been flushed.
    fn decode_group(&mut self, group: Group<'_>, on_row: &mut dyn FnMut(u64, Row<'_>)) -> Result<(), Corrupt> {
        if group.seq <= self.flushed_seq {
            return Ok(());
        }
        for row in Ops::new(group.body) {
            let row = row?;
            self.last_ms = Some(row.entry.version.wall_ms());
            on_row(group.seq, row);
        }
        Ok(())
    }

    /// Describes the loss of all groups from the next expected one up to `last`.
    fn lost(&self, last: Option<u64>) -> Lost {
        match last {
            Some(last) if last < self.next_seq => Lost::Nothing,
            last => Lost::Writes(LostWrites { first: self.next_seq, last, since_ms: self.last_ms, until_ms: None }),
        }
    }

    fn damage(&self, name: &str, at: u64, why: impl Into<String>, lost: Lost) -> Damage {
        self.tree.damage(name, at, why, lost)
    }
}

/// Checks a segment's header against the file's length and the next segment's header, and describes any contradiction.
fn contradiction(header: &Header, bytes: u64, next: Option<&Header>, flushed_seq: u64) -> Option<&'static str> {
    if header.bytes > bytes {
        return Some("the file is shorter than its header says");
    }
    let next = next.filter(|next| next.first_seq > flushed_seq + 1)?;
    if next.first_seq < header.first_seq {
        return Some("the next segment begins before this one");
    }
    let is_next = [0, header.id].contains(&next.prev_id);
    (!is_next).then_some("the next segment names a different predecessor")
}

impl Segment {
    /// Reads the header of a segment. Returns `None` if the segment was never used, or not since it was renamed.
    async fn read(rt: &Rt, tree: &ShardFiles, id: u64) -> Result<Option<Segment>, FileError> {
        let path = tree.path(&format!("wal/{}", segment_name(id)));
        let opened = rt.open(&path, Mode::Read).await;
        let file = match opened.map_err(FileError::io(&path)) {
            Err(error) if is_access_error(&error) => return Err(error),
            Err(error) => {
                return Ok(Some(Segment { id, bytes: 0, has_corrupt_header: false, header: Err(error.why) }));
            }
            Ok(file) => file,
        };
        let bytes = file.len();
        let mut has_corrupt_header = false;
        let header = if bytes < SEGMENT_BYTES_MIN {
            Err(format!("{bytes} bytes are too few for a segment"))
        } else {
            let page = read_or_zero(&file, 0, DISK_PAGE_BYTES).await;
            match Header::decode(Kind::Wal, tree.owner, &page) {
                Ok(header) if header.id != id => return Ok(None),
                Ok(header) => Ok(header),
                Err(BadHeader::UnknownFormat(format)) => {
                    return Err(FileError::from_newer_version(&path, &format!("format {format}")));
                }
                Err(BadHeader::Foreign(owner)) => {
                    Err(format!("the segment belongs to shard {} of node {:032x}", owner.shard, owner.node))
                }
                Err(BadHeader::Blank | BadHeader::Damaged) if has_groups(&file, id).await => {
                    has_corrupt_header = true;
                    let header = recover_header(Kind::Wal, tree.owner, id, &read_all(&file).await);
                    header.ok_or_else(|| "neither the header nor any group is intact".to_owned())
                }
                Err(BadHeader::Blank | BadHeader::Damaged) => return Ok(None),
            }
        };
        Ok(Some(Segment { id, bytes, has_corrupt_header, header }))
    }
}

/// Returns true if any page of the file appears to start a group of segment `id`.
async fn has_groups(file: &File, id: u64) -> bool {
    let mut at = 0;
    while at < file.len() {
        let len = READ_BYTES.min((file.len() - at) as usize);
        let piece = read_or_zero(file, at, len).await;
        if piece.chunks(DISK_PAGE_BYTES).any(|page| claims_group(page, id)) {
            return true;
        }
        at += len as u64;
    }
    false
}
