//! Pure. The framing of a log file: one header page, followed by groups. The WAL and the manifest both use it.
//!
//! ```text
//! file = header page, group*            everything starts at a multiple of 4096 and is padded with zeros
//!
//! header page                                   group
//!  0  magic      8  "KVWALSEG" "KVMANIFS"        0  magic         u32  0x4752_5031 ("1PRG")
//!  8  format     u16 = 1                         4  head_crc      u32  of salt, bytes 8..56
//! 10  shard      u16                             8  body_crc      u32  of salt ^ seq, body
//! 12  zero       u32                            12  body_len      u32
//! 16  node       u128                           16  seq           u64
//! 32  id         u64  the file's own            24  durable_seq   u64  last group known to be durable
//! 40  bytes      u64  length of the file, 0:    32  prev_body_crc u32  of the last DATA group here, or 0
//!                     it grows                  36  zero          u32
//! 48  salt       u64  random at each use        40  id            u64  the file's own
//! 56  first_seq  u64                            48  kind          u8   1 DATA, 2 SEAL, 3 ROLL
//! 64  prev_id    u64  0: first of a boot        49  zero          7
//! 72  crc        u32  of bytes 0..72            56  body
//!
//! a segment with two commits, then idle, then full:
//!   |header first_seq=8|DATA 8 dur=7 |DATA 9 dur=8 |SEAL 9 dur=9|DATA 10 dur=9|ROLL 10 dur=10|leftovers..
//! ```
//!
//! Integers are little-endian. DATA groups are numbered consecutively across files. SEAL and ROLL have no body, and
//! repeat the number of the last DATA group, so that a file's first number says exactly which data precedes it.
//!
//! `durable_seq` states that, when this group was built, all groups up to that number were on stable storage and may
//! have been acknowledged. The log reader (`log_reader.rs`) uses it to distinguish a torn tail, which was never
//! acknowledged, from corruption.
//!
//! Group checksums are seeded with the salt, so groups left over from an earlier use of a recycled segment are invalid.
//! Acknowledged pages are never rewritten: a short group wastes the rest of its page, because a rewrite would put
//! acknowledged bytes at risk.

use super::{COUNTER_MAX, Owner};
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::codec::{Cursor, Short};
use crate::base::limits::DISK_PAGE_BYTES;

/// The size of a group's head, which precedes its body.
pub(crate) const GROUP_HEAD_BYTES: usize = 56;
/// The offset in a group at which the bytes covered by the head checksum begin.
pub(super) const CRC_FROM: usize = 8;
/// The number of bytes of the header page that are used.
const HEADER_BYTES: usize = 76;
const GROUP_MAGIC: u32 = 0x4752_5031;
/// The format version of WAL segments, and of manifests without gaps.
pub(crate) const FORMAT: u16 = 1;
/// The format version of manifests that list gaps.
pub(crate) const FORMAT_WITH_GAPS: u16 = 2;
/// The format version of manifests, with or without gaps, of shards whose rows may have row metadata.
pub(crate) const FORMAT_WITH_ROW_META: u16 = 3;
/// The format version of manifests of shards that may also hold intents and transaction records.
pub(crate) const FORMAT_WITH_TRANSACTIONS: u16 = 4;
/// The format version of manifests that list levels above 5, of shards without intents and transaction records.
pub(crate) const FORMAT_WITH_RUNS: u16 = 5;
/// The format version of manifests that list levels above 5, of shards that may hold intents and transaction records.
pub(crate) const FORMAT_WITH_RUNS_AND_TRANSACTIONS: u16 = 6;
/// The format version of manifests with any levels, of shards that may hold receipts.
pub(crate) const FORMAT_WITH_RECEIPTS: u16 = 7;

/// Which log a file belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
    Wal,
    Manifest,
}

impl Log {
    fn magic(self) -> [u8; 8] {
        match self {
            Log::Wal => *b"KVWALSEG",
            Log::Manifest => *b"KVMANIFS",
        }
    }
}

/// The first page of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub log: Log,
    pub owner: Owner,
    /// The file's id. If it differs from the id in the file's name, the file was renamed and has not been used since.
    pub id: u64,
    /// Length of the file when it was prepared; 0 for a file that grows.
    pub bytes: u64,
    /// The seed of the group checksums. It is chosen at random each time the file is used.
    pub salt: u64,
    /// The sequence number of the first DATA group.
    pub first_seq: u64,
    /// The id of the previous file, or 0 for the first file after a start.
    pub prev_id: u64,
}

/// Why a page is not a usable header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BadHeader {
    /// The header is all zeros: the file was preallocated, but never used.
    Blank,
    /// The page is too short, or its checksum or content is invalid.
    Damaged,
    /// The header is intact, but has a format version that this release does not know.
    UnknownFormat(u16),
    /// The header is intact, but belongs to another node or shard.
    Foreign(Owner),
}

impl Header {
    /// Writes the header to the start of `page`, which must be zero.
    pub(crate) fn encode(&self, page: &mut [u8]) {
        self.encode_as(FORMAT, page);
    }

    /// Like [`Header::encode`], but with the given format version.
    pub(crate) fn encode_as(&self, format: u16, page: &mut [u8]) {
        let fields: [&[u8]; 9] = [
            &self.log.magic(),
            &format.to_le_bytes(),
            &self.owner.shard.to_le_bytes(),
            &[0; 4],
            &self.owner.node.to_le_bytes(),
            &self.id.to_le_bytes(),
            &self.bytes.to_le_bytes(),
            &self.salt.to_le_bytes(),
            &self.first_seq.to_le_bytes(),
        ];
        put(page, 0, &fields);
        put(page, 64, &[&self.prev_id.to_le_bytes()]);
        let crc = crc32fast::hash(&page[..HEADER_BYTES - 4]);
        put(page, HEADER_BYTES - 4, &[&crc.to_le_bytes()]);
    }

    /// Decodes the first page of a log file, and checks that it belongs to `owner`.
    pub(crate) fn decode(log: Log, owner: Owner, page: &[u8]) -> Result<Header, BadHeader> {
        Header::decode_with_format(log, owner, page).map(|(header, _)| header)
    }

    /// Like [`Header::decode`], but also returns the format version.
    pub(crate) fn decode_with_format(log: Log, owner: Owner, page: &[u8]) -> Result<(Header, u16), BadHeader> {
        let bytes = page.get(..HEADER_BYTES).ok_or(BadHeader::Damaged)?;
        if bytes.iter().all(|&byte| byte == 0) {
            return Err(BadHeader::Blank);
        }
        let (covered, crc) = bytes.split_at(HEADER_BYTES - 4);
        if crc32fast::hash(covered).to_le_bytes() != crc || !covered.starts_with(&log.magic()) {
            return Err(BadHeader::Damaged);
        }
        let (format, found, header) = Header::read(log, covered).map_err(|Short| BadHeader::Damaged)?;
        if !matches!((log, format), (_, FORMAT) | (Log::Manifest, FORMAT_WITH_GAPS..=FORMAT_WITH_RECEIPTS)) {
            return Err(BadHeader::UnknownFormat(format));
        }
        if !(1..=COUNTER_MAX).contains(&header.first_seq) {
            return Err(BadHeader::Damaged);
        }
        if found != owner {
            return Err(BadHeader::Foreign(found));
        }
        Ok((header, format))
    }

    fn read(log: Log, covered: &[u8]) -> Result<(u16, Owner, Header), Short> {
        let mut cursor = Cursor::new(covered);
        cursor.bytes(8)?;
        let format = cursor.u16()?;
        let shard = cursor.u16()?;
        cursor.u32()?;
        let node = u128::from(cursor.u64()?) | u128::from(cursor.u64()?) << 64;
        let owner = Owner { node, shard };
        let header = Header {
            log,
            owner,
            id: cursor.u64()?,
            bytes: cursor.u64()?,
            salt: cursor.u64()?,
            first_seq: cursor.u64()?,
            prev_id: cursor.u64()?,
        };
        Ok((format, owner, header))
    }
}

/// The type of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Holds records.
    Data,
    /// Records that all earlier groups are durable. It is written when the log becomes idle and when it is closed.
    Seal,
    /// The last group of a file that has a successor.
    Roll,
}

/// The fixed-size head of a group, which precedes its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GroupHead {
    pub kind: Kind,
    pub seq: u64,
    /// Every group up to this sequence number was durable when this group was built.
    pub durable_seq: u64,
    pub prev_body_crc: u32,
    pub body_len: u32,
    pub body_crc: u32,
}

/// The reason why no valid group starts at a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoGroup {
    /// Zeros, or a group of an earlier use of the file.
    Unwritten,
    /// Anything else: a torn write, corruption, or the middle of an earlier group.
    Damaged,
}

/// Returns the size on disk of a group with a body of `body_len` bytes.
#[must_use]
pub(crate) fn group_bytes(body_len: usize) -> usize {
    (GROUP_HEAD_BYTES + body_len).next_multiple_of(DISK_PAGE_BYTES)
}

/// Returns true if `page` has the magic number of a group and the file id `id`. No checksum is verified, so this also
/// works when the salt is lost.
#[must_use]
pub(crate) fn claims_group(page: &[u8], id: u64) -> bool {
    let read = |mut cursor: Cursor<'_>| -> Result<bool, Short> {
        let magic = cursor.u32()?;
        cursor.bytes(36)?;
        Ok(magic == GROUP_MAGIC && cursor.u64()? == id)
    };
    read(Cursor::new(page)).unwrap_or(false)
}

impl GroupHead {
    /// Decodes and verifies the group head at the start of `page`, in the file that has this `header`.
    pub(crate) fn decode(page: &[u8], header: &Header) -> Result<GroupHead, NoGroup> {
        let head = page.first_chunk::<GROUP_HEAD_BYTES>().ok_or(NoGroup::Damaged)?;
        if head.iter().all(|&byte| byte == 0) {
            return Err(NoGroup::Unwritten);
        }
        let (before, covered) = head.split_at(CRC_FROM);
        let crc = seeded_crc(header.salt, covered).to_le_bytes();
        if !before.starts_with(&GROUP_MAGIC.to_le_bytes()) || !before.ends_with(&crc) {
            let stale = before.starts_with(&GROUP_MAGIC.to_le_bytes()) && !claims_group(page, header.id);
            return Err(if stale { NoGroup::Unwritten } else { NoGroup::Damaged });
        }
        let (id, head) = GroupHead::read(covered).ok_or(NoGroup::Damaged)?;
        if id == header.id { Ok(head) } else { Err(NoGroup::Damaged) }
    }

    fn read(covered: &[u8]) -> Option<(u64, GroupHead)> {
        let mut cursor = Cursor::new(covered);
        let body_crc = cursor.u32().ok()?;
        let body_len = cursor.u32().ok()?;
        let seq = cursor.u64().ok()?;
        let durable_seq = cursor.u64().ok()?;
        let prev_body_crc = cursor.u32().ok()?;
        cursor.u32().ok()?;
        let id = cursor.u64().ok()?;
        let kind = match cursor.u64().ok()? {
            1 => Kind::Data,
            2 => Kind::Seal,
            3 => Kind::Roll,
            _ => return None,
        };
        let head = GroupHead { kind, seq, durable_seq, prev_body_crc, body_len, body_crc };
        // DATA groups are numbered from 1.
        let is_possible = seq.max(durable_seq) <= COUNTER_MAX && (seq > 0 || kind != Kind::Data);
        is_possible.then_some((id, head))
    }

    /// Returns the body of the group that starts at `group[0]`, or `None` if it is truncated or its checksum is wrong.
    #[must_use]
    pub(crate) fn body<'a>(&self, group: &'a [u8], header: &Header) -> Option<&'a [u8]> {
        let len = usize::try_from(self.body_len).ok()?;
        let body = group.get(GROUP_HEAD_BYTES..)?.get(..len)?;
        let is_intact = seeded_crc(header.salt ^ self.seq, body) == self.body_crc;
        (is_intact || bugs::is_active(Bug::GroupUnchecked)).then_some(body)
    }
}

/// Encodes the groups of one log file. It numbers them, and links each to its predecessor by that group's body
/// checksum.
#[derive(Clone, Debug)]
pub(crate) struct Chain {
    salt: u64,
    id: u64,
    seq: u64,
    prev_body_crc: u32,
}

impl Chain {
    /// Starts the chain of groups that follows this header.
    #[must_use]
    pub(crate) fn new(header: &Header) -> Chain {
        Chain { salt: header.salt, id: header.id, seq: header.first_seq - 1, prev_body_crc: 0 }
    }

    /// Returns the sequence number of the last DATA group that was written.
    #[must_use]
    pub(crate) fn seq(&self) -> u64 {
        self.seq
    }

    /// Writes the next DATA group into `page`, which must be [`group_bytes`] long and have its padding zeroed. All
    /// earlier groups must be durable, which holds because only one write is in flight at a time.
    pub(crate) fn data(&mut self, body: &[u8], page: &mut [u8]) {
        let durable_seq = self.seq;
        self.seq += 1;
        let body_crc = seeded_crc(self.salt ^ self.seq, body);
        let head = GroupHead {
            kind: Kind::Data,
            seq: self.seq,
            durable_seq,
            prev_body_crc: self.prev_body_crc,
            body_len: u32::try_from(body.len()).expect("limits::WAL_QUEUE_BYTES_MAX fits a u32"),
            body_crc,
        };
        self.put(&head, page);
        put(page, GROUP_HEAD_BYTES, &[body]);
        self.prev_body_crc = body_crc;
    }

    /// Writes a SEAL or ROLL group into one page with zeroed padding. All earlier groups must be durable.
    pub(crate) fn mark(&self, kind: Kind, page: &mut [u8]) {
        debug_assert!(kind != Kind::Data, "a mark has no body");
        let head = GroupHead {
            kind,
            seq: self.seq,
            durable_seq: self.seq,
            prev_body_crc: self.prev_body_crc,
            body_len: 0,
            body_crc: seeded_crc(self.salt ^ self.seq, &[]),
        };
        self.put(&head, page);
    }

    fn put(&self, head: &GroupHead, page: &mut [u8]) {
        let kind: u8 = match head.kind {
            Kind::Data => 1,
            Kind::Seal => 2,
            Kind::Roll => 3,
        };
        let fields: [&[u8]; 8] = [
            &head.body_crc.to_le_bytes(),
            &head.body_len.to_le_bytes(),
            &head.seq.to_le_bytes(),
            &head.durable_seq.to_le_bytes(),
            &head.prev_body_crc.to_le_bytes(),
            &[0; 4],
            &self.id.to_le_bytes(),
            &u64::from(kind).to_le_bytes(),
        ];
        put(page, CRC_FROM, &fields);
        let crc = seeded_crc(self.salt, &page[CRC_FROM..GROUP_HEAD_BYTES]);
        put(page, 0, &[&GROUP_MAGIC.to_le_bytes(), &crc.to_le_bytes()]);
    }
}

/// Copies `fields` consecutively into `page`, starting at offset `at`.
fn put(page: &mut [u8], mut at: usize, fields: &[&[u8]]) {
    for field in fields {
        page[at..at + field.len()].copy_from_slice(field);
        at += field.len();
    }
}

/// CRC-32 (IEEE) of the seed's eight bytes, then `bytes`.
pub(super) fn seeded_crc(seed: u64, bytes: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&seed.to_le_bytes());
    crc.update(bytes);
    crc.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::format::golden;

    fn header() -> Header {
        let node = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;
        Header {
            log: Log::Wal,
            owner: Owner { node, shard: 3 },
            id: 2,
            bytes: 1 << 20,
            salt: 0x1122_3344_5566_7788,
            first_seq: 8,
            prev_id: 1,
        }
    }

    /// Existing data directories use this encoding. The golden file comes from tests/golden/format/frame.py, not from
    /// this code.
    #[test]
    fn golden_bytes() {
        let golden = golden::bytes(include_str!("../../../tests/golden/format/frame.txt"));
        let mut header_page = [0; DISK_PAGE_BYTES];
        header().encode(&mut header_page);
        let mut chain = Chain::new(&header());
        let mut pages = [[0; DISK_PAGE_BYTES]; 3];
        chain.data(b"abc", &mut pages[0]);
        chain.data(b"d", &mut pages[1]);
        chain.mark(Kind::Roll, &mut pages[2]);
        let wrote = [
            &header_page[..HEADER_BYTES],
            &pages[0][..GROUP_HEAD_BYTES + 3],
            &pages[1][..GROUP_HEAD_BYTES + 1],
            &pages[2][..GROUP_HEAD_BYTES],
        ];
        assert_eq!(wrote.concat(), golden);
        assert_eq!(Header::decode(Log::Wal, header().owner, &header_page), Ok(header()));
        let first = GroupHead::decode(&pages[0], &header()).unwrap();
        assert_eq!((first.seq, first.durable_seq), (8, 7));
        assert_eq!(first.body(&pages[0], &header()), Some(&b"abc"[..]));
        let second = GroupHead::decode(&pages[1], &header()).unwrap();
        assert_eq!(second.prev_body_crc, first.body_crc);
        let roll = GroupHead::decode(&pages[2], &header()).unwrap();
        assert_eq!((roll.kind, roll.seq, roll.durable_seq), (Kind::Roll, 9, 9));
    }

    #[test]
    fn any_bit_flip_or_truncation_of_a_header_is_detected() {
        let mut page = [0; DISK_PAGE_BYTES];
        header().encode(&mut page);
        for bit in 0..HEADER_BYTES * 8 {
            let mut flipped = page;
            flipped[bit / 8] ^= 1 << (bit % 8);
            let read = Header::decode(Log::Wal, header().owner, &flipped);
            assert_eq!(read, Err(BadHeader::Damaged), "bit {bit}");
        }
        for cut in 0..HEADER_BYTES {
            let read = Header::decode(Log::Wal, header().owner, &page[..cut]);
            assert_eq!(read, Err(BadHeader::Damaged), "cut at {cut}");
        }
    }

    #[test]
    fn blank_foreign_and_newer_headers_are_distinguished() {
        let mut page = [0; DISK_PAGE_BYTES];
        let blank = Header::decode(Log::Wal, header().owner, &page);
        assert_eq!(blank, Err(BadHeader::Blank));
        header().encode(&mut page);
        let other = Owner { node: 1, shard: 3 };
        let foreign = Header::decode(Log::Wal, other, &page);
        assert_eq!(foreign, Err(BadHeader::Foreign(header().owner)));
        let manifest = Header::decode(Log::Manifest, header().owner, &page);
        assert_eq!(manifest, Err(BadHeader::Damaged));
        put(&mut page, 8, &[&2u16.to_le_bytes()]);
        let crc = crc32fast::hash(&page[..HEADER_BYTES - 4]);
        put(&mut page, HEADER_BYTES - 4, &[&crc.to_le_bytes()]);
        let newer = Header::decode(Log::Wal, header().owner, &page);
        assert_eq!(newer, Err(BadHeader::UnknownFormat(2)));
    }

    #[test]
    fn any_bit_flip_or_another_salt_invalidates_a_group() {
        let mut page = [0; DISK_PAGE_BYTES];
        Chain::new(&header()).data(b"abc", &mut page);
        for bit in 0..(GROUP_HEAD_BYTES + 3) * 8 {
            let mut flipped = page;
            flipped[bit / 8] ^= 1 << (bit % 8);
            let body = GroupHead::decode(&flipped, &header()).ok().and_then(|head| head.body(&flipped, &header()));
            assert_eq!(body, None, "bit {bit}");
        }
        let reused = Header { id: 5, salt: 1, ..header() };
        assert_eq!(GroupHead::decode(&page, &reused), Err(NoGroup::Unwritten));
        let same_id = Header { salt: 1, ..header() };
        assert_eq!(GroupHead::decode(&page, &same_id), Err(NoGroup::Damaged));
        assert_eq!(GroupHead::decode(&page[..55], &header()), Err(NoGroup::Damaged));
        assert!(claims_group(&page, 2) && !claims_group(&page, 5));
    }
}
