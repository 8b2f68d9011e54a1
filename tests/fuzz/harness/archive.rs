//! The tar archive of a backup, and the label that lists its files.

use std::io::BufReader;
use std::slice::Chunks;

use super::{Case, assert_split_independent, scratch};
use crate::base::checksummed;
use crate::data_dir::backup::label::{BackupLabel, LABEL};
use crate::data_dir::backup::set::BackupSet;
use crate::data_dir::backup::stream::read::StreamReader;
use crate::data_dir::backup::stream::write::StreamWriter;
use crate::data_dir::backup::tar;
use crate::data_dir::backup::unpack::Unpacker;
use crate::data_dir::identity;
use crate::rt::tree;

pub(super) const ARCHIVE: Case = Case::new(archive_seeds, archive);
pub(super) const STREAM: Case = Case::new(stream_seeds, stream);
/// The first line of the label, without its checksum.
pub(super) const LABEL_FILE: Case = Case::new(|| vec![LABEL_LINE.into()], label);

const LABEL_LINE: &str = r#"{"format":1,"name":"b","member":"a:1","began_ms":1,"files":[["shards/0000/CURRENT",1]],"replication":{"n":3,"w":2,"r":2},"missing":["b:1"]}"#;

fn with_checksum(line: &[u8]) -> Vec<u8> {
    let line = [line, b"\n"].concat();
    [&line, format!("crc32:{:08x}\n", crc32fast::hash(&line)).as_bytes()].concat()
}

fn label(line: &[u8]) {
    if let Ok(label) = BackupLabel::decode(&with_checksum(line)) {
        assert_eq!(BackupLabel::decode(&checksummed::encode(&label)), Ok(label));
    }
}

fn archive_seeds() -> Vec<Vec<u8>> {
    let label = with_checksum(LABEL_LINE.as_bytes());
    let mut out = vec![200];
    let files =
        [(LABEL, &label[..]), ("shards/0000/CURRENT", b"x"), (identity::FILES[0], b""), (identity::FILES[1], b"")];
    for (path, content) in files {
        let bytes = content.len() as u64;
        out.extend([&tar::header(path, bytes, 1), content, tar::padding(bytes)].concat());
    }
    out.extend(tar::END);
    assert_eq!(unpack(out[1..].chunks(usize::MAX)), Ok(()));
    vec![out]
}

fn stream_seeds() -> Vec<Vec<u8>> {
    let set = r#"{"format":1,"members":[{"member":"a:1","folder":"a_1","backup":"b","url":"a:1"}]}"#;
    let set: BackupSet = serde_json::from_str(set).expect("it is a set");
    let mut out = vec![200];
    let written = StreamWriter::begin(&mut out, &set, 1).and_then(|mut writer| {
        writer.feed(&set.members[0], &archive_seeds()[0][1..])?;
        writer.finish()
    });
    written.expect("the archive is valid");
    vec![out]
}

/// The size of the reads, which is the first byte, must not decide whether a stream is whole.
fn stream(input: &[u8]) {
    let [size, stream @ ..] = &with_header_checksums(input)[..] else { return };
    let verify = |capacity| StreamReader::begin(BufReader::with_capacity(capacity, stream)).ok()?.0.verify().ok();
    assert_eq!(verify(usize::from(*size) + 1), verify(input.len()));
}

fn archive(input: &[u8]) {
    assert_split_independent(&with_header_checksums(input), unpack);
}

/// Repairs the checksum of each header that still has its magic word.
fn with_header_checksums(input: &[u8]) -> Vec<u8> {
    let mut input = input.to_vec();
    let (blocks, _) = input.get_mut(1..).unwrap_or_default().as_chunks_mut::<{ tar::BLOCK_BYTES }>();
    for header in blocks.iter_mut().filter(|block| block[257..].starts_with(b"ustar")) {
        header[148..156].fill(b' ');
        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..154].copy_from_slice(format!("{sum:06o}").as_bytes());
    }
    input
}

fn unpack(mut pieces: Chunks<'_, u8>) -> Result<(), String> {
    let dir = scratch("archive");
    let mut unpacker = Unpacker::new(&dir);
    let fed = pieces.try_for_each(|piece| unpacker.feed(piece));
    let result = fed.and_then(|()| unpacker.end_archive()).and_then(|()| unpacker.finish());
    tree::remove(&dir).expect("the scratch directory is writable");
    result.map_err(|error| error.to_string())
}
