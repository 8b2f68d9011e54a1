//! All files of a shard as one short input, and the repair of their checksums after a mutation.
//!
//! ```text
//! image = (name, (PAGE, flag u8, a page without its trailing zeros)*, FILE)*
//! ```
//!
//! Markers take the place of lengths, so that an inserted byte shifts only one page. An odd flag asks for the repair of
//! the checksums in its page.

use std::collections::BTreeMap;

use crate::base::codec::Cursor;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::store::format::edit::{Edit, TableMeta, state_term};
use crate::store::format::frame::GROUP_HEAD_BYTES;
use crate::store::format::table::{BLOCK_TRAILER_BYTES, BlockType};
use crate::store::format::{blob_id, manifest_id, segment_id, table_id};

const FILE: &[u8] = b"\xf5FILE";
const PAGE: &[u8] = b"\xf5PAGE";
const FILES_MAX: usize = 8;
const PAGES_MAX: usize = 16;
/// The length of the shortest segment of a WAL.
const LOG_PAGES_MIN: usize = 4;

/// Appends a log, table or blob file to an image.
pub(super) fn pack(name: &str, file: &[u8], image: &mut Vec<u8>) {
    image.extend(name.as_bytes());
    for page in trim(file).chunks(DISK_PAGE_BYTES) {
        // The checksum at the end of a footer is left to the repair.
        let page = if page.starts_with(b"KVTABLE") { &page[..DISK_PAGE_BYTES / 2] } else { page };
        image.extend([PAGE, &[1], trim(page)].concat());
    }
    image.extend(FILE);
}

/// Returns the paths and contents of the files. A manifest is repaired to match the tables that precede it.
pub(super) fn unpack(image: &[u8]) -> Vec<(String, Vec<u8>)> {
    let mut files = Vec::new();
    let mut tables = BTreeMap::new();
    for file in split(image, FILE).take(FILES_MAX) {
        let mut parts = split(file, PAGE);
        let name = String::from_utf8_lossy(parts.next().unwrap_or_default());
        let mut bytes = Vec::new();
        let mut to_repair = Vec::new();
        for (flag, page) in parts.filter_map(<[u8]>::split_first).take(PAGES_MAX) {
            let start = bytes.len();
            let page = &page[..page.len().min(DISK_PAGE_BYTES)];
            to_repair.extend((flag % 2 == 1).then_some(start..start + page.len()));
            bytes.extend_from_slice(page);
            bytes.extend_from_slice(&[0; DISK_PAGE_BYTES][page.len()..]);
        }
        let starts = to_repair.iter().map(|page| page.start);
        let folder = if let Some(id) = table_id(&name) {
            for page in to_repair {
                tables.extend(repair_table(&mut bytes, id, page).map(|meta| (id, meta)));
            }
            "sst/"
        } else if blob_id(&name).is_some() {
            "sst/"
        } else if segment_id(&name).is_some() {
            repair_log(&mut bytes, starts, |_| None);
            "wal/"
        } else if manifest_id(&name).is_some() {
            let mut sum = 0;
            repair_log(&mut bytes, starts, |body| repair_edit(body, &tables, &mut sum));
            ""
        } else {
            continue;
        };
        files.push((format!("{folder}{name}"), bytes));
    }
    files
}

/// Repairs the footer, or the blocks in `page`. Returns the table's properties if they are among them.
fn repair_table(file: &mut [u8], id: u64, page: std::ops::Range<usize>) -> Option<TableMeta> {
    let length = file.len();
    let mut meta = None;
    if page.start + DISK_PAGE_BYTES == length {
        put_u32(file, length - 4, crc(&[], &file[page.start..length - 4]));
        return None;
    }
    let mut from = page.start;
    for at in page {
        // A payload may contain what looks like a trailer, but rarely with its own distance from the previous one.
        if let [kind @ 1..=4, 0 | 1, low, high, 0, 0, ..] = file[at..]
            && at > from
            && at - from == usize::from(u16::from_le_bytes([low, high]))
        {
            put_u32(file, at + 6, crc(&[id, from as u64], &file[from..at + 6]));
            if kind == BlockType::Props as u8 {
                meta = TableMeta::decode(id, length as u64, &mut Cursor::new(&file[from..at])).ok();
            }
            from = at + BLOCK_TRAILER_BYTES;
        }
    }
    meta
}

/// Repairs the header and the groups that begin at `starts`. `rewrite` may replace the body of a group.
fn repair_log(
    file: &mut Vec<u8>,
    starts: impl Iterator<Item = usize>,
    mut rewrite: impl FnMut(&[u8]) -> Option<Vec<u8>>,
) {
    file.extend(vec![0; (LOG_PAGES_MIN * DISK_PAGE_BYTES).saturating_sub(file.len())]);
    let length = file.len() as u64;
    let salt = number(&file[48..]);
    let mut previous_crc = 0;
    for start in starts {
        let page = &mut file[start..];
        if start == 0 {
            page[40..48].copy_from_slice(&length.to_le_bytes());
            put_u32(page, 72, crc(&[], &page[..72]));
            continue;
        }
        let (head, rest) = page.split_at_mut(GROUP_HEAD_BYTES);
        let mut body_len = rest.len().min(number(&head[12..]) as u32 as usize);
        if let Some(body) = rewrite(&rest[..body_len]).filter(|body| body.len() <= rest.len()) {
            body_len = body.len();
            rest[..body_len].copy_from_slice(&body);
            put_u32(head, 12, body_len as u32);
        }
        let body_crc = crc(&[salt ^ number(&head[16..])], &rest[..body_len]);
        put_u32(head, 8, body_crc);
        put_u32(head, 32, previous_crc);
        put_u32(head, 4, crc(&[salt], &head[8..]));
        // Only groups with data are linked.
        if head[48] == 1 {
            previous_crc = body_crc;
        }
    }
}

/// Gives an edit the properties of its tables, and the checksum of the state after it.
fn repair_edit(body: &[u8], tables: &BTreeMap<u64, TableMeta>, sum: &mut u64) -> Option<Vec<u8>> {
    let (mut edit, _) = Edit::decode(body).ok()?;
    for (level, id) in &edit.removed {
        *sum = sum.wrapping_sub(state_term(*level, *id));
    }
    for (level, meta) in &mut edit.added {
        *sum = sum.wrapping_add(state_term(*level, meta.id));
        *meta = tables.get(&meta.id).unwrap_or(meta).clone();
    }
    let mut out = Vec::new();
    edit.encode(*sum, &mut out);
    Some(out)
}

fn split<'a>(bytes: &'a [u8], marker: &'static [u8]) -> impl Iterator<Item = &'a [u8]> {
    let ends = memchr::memmem::find_iter(bytes, marker).chain([bytes.len()]);
    let mut start = 0;
    ends.map(move |end| &bytes[std::mem::replace(&mut start, end + marker.len())..end])
}

fn trim(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
}

fn number(bytes: &[u8]) -> u64 {
    Cursor::new(bytes).u64().expect("it lies within a page")
}

fn put_u32(bytes: &mut [u8], at: usize, number: u32) {
    bytes[at..at + 4].copy_from_slice(&number.to_le_bytes());
}

fn crc(seeds: &[u64], bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    seeds.iter().for_each(|seed| hasher.update(&seed.to_le_bytes()));
    hasher.update(bytes);
    hasher.finalize()
}
