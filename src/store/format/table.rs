//! Pure. The layout of a table file (SSTable), with its block trailers, footer and checksums.
//!
//! ```text
//! file   = data block *, index block, filter block, props block, [file list], zeros to a page boundary, footer page
//! block  = payload, type u8 (1 data 2 index 3 filter 4 props), compression u8, payload_len u32, crc u32
//!          compression: 0 none, 1 LZ4 (compress.rs; only data blocks); payload_len is the length on disk
//!          crc32 over: table id u64, offset of the block in the file u64, then the block up to the crc
//! props  = see edit.rs; the manifest stores the same properties for each table
//! file list = a block of type 2 with the blob files that the table refers to (blob.rs)
//! footer = 4096 bytes at the very end
//!   0 "KVTABLE\0"   8 version u64       16 table id u64   24 file bytes u64
//!  32 index   44 filter   56 props             each: offset u64, bytes u32 with the block's trailer
//!     version: 1; 2 if any data block is compressed; 3 and 4 likewise, if any row has row metadata
//!              5 to 8 like 1 to 4, if any value is in a blob file
//!  68 file list, only in versions 5 to 8
//!  80 the prefixes that the filter has (prefixes.rs); zeros in tables of releases up to 0.15.0
//!     zeros ...   4092 crc32 of the 4092 bytes before
//! ```
//!
//! The file ends on a page boundary because it is written with direct I/O. Block checksums also cover the table id and
//! the offset, so a block from another file, or a misdirected write, is detected like a flipped bit. Every length is
//! checked against the length of the file before anything is allocated.

use std::borrow::Cow;

use super::Corrupt;
use super::compress::{Compressor, decompress};
use super::edit::TableMeta;
use super::prefixes::PrefixRule;
use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::codec::Cursor;
use crate::base::limits::DISK_PAGE_BYTES;

/// The location of a block in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockHandle {
    pub offset: u64,
    /// The size on disk, including the trailer.
    pub bytes: u32,
}

impl BlockHandle {
    /// Returns the offset of the first byte after the block, or `None` on overflow.
    #[must_use]
    pub(crate) fn end(self) -> Option<u64> {
        self.offset.checked_add(u64::from(self.bytes))
    }
}

/// The type of a block's content. The discriminant is the byte that is stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum BlockType {
    Data = 1,
    Index = 2,
    Filter = 3,
    Props = 4,
}

/// Bytes after the payload of a block on disk.
pub const BLOCK_TRAILER_BYTES: usize = 10;
const COMPRESSION_NONE: u8 = 0;
const COMPRESSION_LZ4: u8 = 1;

/// Appends the trailer to `payload`, which turns it into a block of `table` at `offset`.
pub(crate) fn seal(payload: &mut Vec<u8>, kind: BlockType, table: u64, offset: u64) {
    seal_as(payload, kind, COMPRESSION_NONE, table, offset);
}

/// Turns `payload` into a data block of `table` at `offset`, and compresses it if that is worthwhile. Returns true if
/// it was compressed.
pub(crate) fn seal_compressed(payload: &mut Vec<u8>, compressor: &mut Compressor, table: u64, offset: u64) -> bool {
    let is_compressed = compressor.compress(payload);
    let compression = if is_compressed { COMPRESSION_LZ4 } else { COMPRESSION_NONE };
    seal_as(payload, BlockType::Data, compression, table, offset);
    is_compressed
}

fn seal_as(payload: &mut Vec<u8>, kind: BlockType, compression: u8, table: u64, offset: u64) {
    let len = u32::try_from(payload.len()).expect("a block is shorter than 4 GiB");
    payload.push(kind as u8);
    payload.push(compression);
    payload.extend_from_slice(&len.to_le_bytes());
    let crc = block_crc(payload, table, offset);
    payload.extend_from_slice(&crc.to_le_bytes());
}

/// Verifies an uncompressed block that was read from `offset` of `table`, and returns its payload.
pub(crate) fn unseal(block: &[u8], kind: BlockType, table: u64, offset: u64) -> Result<&[u8], Corrupt> {
    match verify(block, kind, table, offset)? {
        (payload, COMPRESSION_NONE) => Ok(payload),
        _ => Err(UNKNOWN_COMPRESSION),
    }
}

/// Verifies a data block that was read from `offset` of `table`, and returns its payload, decompressed if necessary.
pub(crate) fn unseal_data(block: &[u8], table: u64, offset: u64) -> Result<Cow<'_, [u8]>, Corrupt> {
    match verify(block, BlockType::Data, table, offset)? {
        (payload, COMPRESSION_NONE) => Ok(Cow::Borrowed(payload)),
        (compressed, COMPRESSION_LZ4) => decompress(compressed).map(Cow::Owned),
        _ => Err(UNKNOWN_COMPRESSION),
    }
}

/// Verifies a block's checksum, type and length. Returns the stored payload and its compression byte.
pub(crate) fn verify(block: &[u8], kind: BlockType, table: u64, offset: u64) -> Result<(&[u8], u8), Corrupt> {
    let short = Corrupt("a block shorter than its trailer");
    let (covered, crc) = block.split_last_chunk::<4>().ok_or(short)?;
    let is_intact = block_crc(covered, table, offset) == u32::from_le_bytes(*crc);
    if !is_intact && !bugs::is_active(Bug::BlockUnchecked) {
        return Err(Corrupt("the checksum of a block does not match"));
    }
    let (payload, trailer) = covered.split_last_chunk::<6>().ok_or(short)?;
    let [of_kind, compression, len @ ..] = *trailer;
    if of_kind != kind as u8 {
        return Err(Corrupt("a block of another kind"));
    }
    if u32::from_le_bytes(len) as usize != payload.len() {
        return Err(Corrupt("a block of another length"));
    }
    Ok((payload, compression))
}

/// Returns the length that a trailer states for its block, including itself. Nothing is verified.
pub(crate) fn stated_block_bytes(trailer: &[u8]) -> Option<u32> {
    let [_kind, _compression, rest @ ..] = trailer else {
        return None;
    };
    u32::from_le_bytes(*rest.first_chunk()?).checked_add(BLOCK_TRAILER_BYTES as u32)
}

fn block_crc(covered: &[u8], table: u64, offset: u64) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&table.to_le_bytes());
    hasher.update(&offset.to_le_bytes());
    hasher.update(covered);
    hasher.finalize()
}

const UNKNOWN_COMPRESSION: Corrupt = Corrupt("a block compressed in a way this version does not know");

/// The last page of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footer {
    pub table: u64,
    pub file_bytes: u64,
    pub index: BlockHandle,
    pub filter: BlockHandle,
    pub props: BlockHandle,
    /// Whether any data block is compressed.
    pub compressed: bool,
    /// Whether any row has row metadata.
    pub has_fields: bool,
}

pub(crate) const FOOTER_BYTES: usize = DISK_PAGE_BYTES;
const PREFIX_RULE_OFFSET: usize = 80;
const MAGIC: &[u8; 8] = b"KVTABLE\0";
/// Each format version, with whether its tables have compressed blocks and whether they have rows with row metadata.
const FORMATS: [(u64, (bool, bool)); 4] =
    [(1, (false, false)), (2, (true, false)), (3, (false, true)), (4, (true, true))];
/// This is added to the format version of a table that refers to blob files.
const WITH_BLOBS: u64 = 4;
/// The error for a table that a newer release wrote. It does not indicate corruption.
pub(crate) const UNKNOWN_FORMAT: Corrupt = Corrupt("a table format this version does not know");

impl Footer {
    /// Encodes the footer of a table that may have a list of blob files, and prefixes in its filter.
    pub(crate) fn encode(&self, file_list: Option<BlockHandle>, prefixes: PrefixRule) -> Vec<u8> {
        let mut out = Vec::with_capacity(FOOTER_BYTES);
        out.extend_from_slice(MAGIC);
        let format = FORMATS.iter().find(|(_, has)| *has == (self.compressed, self.has_fields));
        let (format, _) = format.expect("all four are listed");
        let format = format + file_list.map_or(0, |_| WITH_BLOBS);
        out.extend_from_slice(&format.to_le_bytes());
        out.extend_from_slice(&self.table.to_le_bytes());
        out.extend_from_slice(&self.file_bytes.to_le_bytes());
        for handle in [self.index, self.filter, self.props].into_iter().chain(file_list) {
            out.extend_from_slice(&handle.offset.to_le_bytes());
            out.extend_from_slice(&handle.bytes.to_le_bytes());
        }
        out.resize(PREFIX_RULE_OFFSET, 0);
        prefixes.encode(&mut out);
        out.resize(FOOTER_BYTES - 4, 0);
        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes and validates the footer of `table` from the last page of its file, which is `file_bytes` long. Also
    /// returns the location of its list of blob files, if it has one.
    pub(crate) fn decode(page: &[u8], table: u64, file_bytes: u64) -> Result<(Footer, Option<BlockHandle>), Corrupt> {
        if page.len() != FOOTER_BYTES || !page.starts_with(MAGIC) {
            return Err(Corrupt("no table footer"));
        }
        let (covered, crc) = page.split_last_chunk::<4>().ok_or(Corrupt("no footer"))?;
        if crc32fast::hash(covered) != u32::from_le_bytes(*crc) {
            return Err(Corrupt("the checksum of the footer does not match"));
        }
        let mut cursor = Cursor::new(&covered[MAGIC.len()..]);
        let format = cursor.u64()?;
        let has_blobs = (WITH_BLOBS + 1..=2 * WITH_BLOBS).contains(&format);
        let format = format - if has_blobs { WITH_BLOBS } else { 0 };
        let known = FORMATS.into_iter().find(|(known, _)| *known == format);
        let (_, (compressed, has_fields)) = known.ok_or(UNKNOWN_FORMAT)?;
        let footer = Footer {
            has_fields,
            compressed,
            table: cursor.u64()?,
            file_bytes: cursor.u64()?,
            index: handle(&mut cursor)?,
            filter: handle(&mut cursor)?,
            props: handle(&mut cursor)?,
        };
        let file_list = has_blobs.then(|| handle(&mut cursor)).transpose()?;
        if footer.table != table || footer.file_bytes != file_bytes {
            return Err(Corrupt("the footer of another file"));
        }
        let body_end = file_bytes.checked_sub(FOOTER_BYTES as u64);
        let is_contiguous = footer.index.end() == Some(footer.filter.offset)
            && footer.filter.end() == Some(footer.props.offset)
            && file_list.is_none_or(|list| footer.props.end() == Some(list.offset))
            && file_list.unwrap_or(footer.props).end().is_some_and(|end| Some(end) <= body_end);
        if !is_contiguous {
            return Err(Corrupt("the footer points outside the file"));
        }
        Ok((footer, file_list))
    }
}

/// Returns the prefix rule of a footer that has been verified. A table can always be read as if it had none.
pub(crate) fn decode_prefix_rule(page: &[u8]) -> PrefixRule {
    page.get(PREFIX_RULE_OFFSET..).and_then(PrefixRule::decode).unwrap_or(PrefixRule::NONE)
}

fn handle(cursor: &mut Cursor<'_>) -> Result<BlockHandle, Corrupt> {
    Ok(BlockHandle { offset: cursor.u64()?, bytes: cursor.u32()? })
}

/// Decodes the props block; the id and the length of the file come from `footer`.
pub(crate) fn decode_props(payload: &[u8], footer: &Footer) -> Result<TableMeta, Corrupt> {
    let mut cursor = Cursor::new(payload);
    let meta = TableMeta::decode(footer.table, footer.file_bytes, &mut cursor)?;
    if cursor.is_empty() { Ok(meta) } else { Err(Corrupt("extra bytes after the properties")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn footer() -> Footer {
        let handle = |offset, bytes| BlockHandle { offset, bytes };
        Footer {
            has_fields: false,
            table: 7,
            file_bytes: 8192,
            index: handle(1000, 100),
            filter: handle(1100, 200),
            props: handle(1300, 300),
            compressed: false,
        }
    }

    #[test]
    fn footers_round_trip_and_point_inside_their_file() {
        let mut good = footer();
        assert_eq!(Footer::decode(&good.encode(None, PrefixRule::NONE), 7, 8192), Ok((good, None)));
        good.compressed = true;
        assert_eq!(good.encode(None, PrefixRule::NONE)[8], 2, "a program that knows only 1 refuses it");
        assert_eq!(Footer::decode(&good.encode(None, PrefixRule::NONE), 7, 8192), Ok((good, None)));
        assert!(Footer::decode(&good.encode(None, PrefixRule::NONE), 8, 8192).is_err());
        assert!(Footer::decode(&good.encode(None, PrefixRule::NONE), 7, 12288).is_err());
        assert!(Footer::decode(&good.encode(None, PrefixRule::NONE)[1..], 7, 8192).is_err());
        let wrong: [fn(&mut Footer); 5] = [
            |footer| footer.index.offset = 1001,
            |footer| footer.filter.bytes = 201,
            |footer| footer.props.bytes = 3000,
            |footer| footer.props.offset = u64::MAX,
            |footer| footer.index.offset = u64::MAX - 50,
        ];
        for (i, corrupt) in wrong.iter().enumerate() {
            let mut footer = footer();
            corrupt(&mut footer);
            assert!(Footer::decode(&footer.encode(None, PrefixRule::NONE), 7, 8192).is_err(), "{i}");
        }
    }

    #[test]
    fn the_prefix_rule_changes_only_bytes_that_older_releases_ignore() {
        let rule = PrefixRule::all("->".parse().unwrap());
        let [plain, mut page] = [PrefixRule::NONE, rule].map(|rule| footer().encode(None, rule));
        assert_eq!((&page[..80], &page[80..85]), (&plain[..80], &b"\x20\x02->\0"[..]));
        assert!(plain[80..FOOTER_BYTES - 4].iter().all(|byte| *byte == 0));
        assert_eq!(Footer::decode(&page, 7, 8192), Ok((footer(), None)));
        assert_eq!([decode_prefix_rule(&plain), decode_prefix_rule(&page)], [PrefixRule::NONE, rule]);
        page[81] = 9;
        assert_eq!(decode_prefix_rule(&page), PrefixRule::NONE, "no separator is so long");
    }

    #[test]
    fn a_bad_decompressed_length_or_unknown_compression_is_rejected() {
        let mut block = u32::MAX.to_le_bytes().to_vec();
        seal_as(&mut block, BlockType::Data, COMPRESSION_LZ4, 7, 0);
        let Err(Corrupt(why)) = unseal_data(&block, 7, 0) else {
            panic!("there is no such block");
        };
        assert!(why.contains("longer"), "{why}");
        let mut later = b"payload".to_vec();
        seal_as(&mut later, BlockType::Data, 2, 7, 0);
        assert_eq!(unseal_data(&later, 7, 0), Err(UNKNOWN_COMPRESSION));
        assert_eq!(unseal(&block, BlockType::Data, 7, 0), Err(UNKNOWN_COMPRESSION));
    }

    #[test]
    fn an_unknown_format_version_is_reported_as_such() {
        let mut page = footer().encode(None, PrefixRule::NONE);
        page[8] = 9;
        let crc = crc32fast::hash(&page[..FOOTER_BYTES - 4]);
        page[FOOTER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        let Err(Corrupt(why)) = Footer::decode(&page, 7, 8192) else {
            panic!("version 9 was read");
        };
        assert!(why.contains("format"), "{why}");
    }
}
