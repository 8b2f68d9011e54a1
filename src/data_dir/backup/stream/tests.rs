//! Tests that no incomplete or changed stream passes.

use std::io::{self, BufReader};

use serde_json::json;

use super::read::{StreamError, StreamReader};
use super::write::StreamWriter;
use crate::base::checksummed;
use crate::data_dir::backup::set::{BackupSet, MemberBackup};
use crate::data_dir::backup::tar;

const TABLE: &str = "shards/0000/sst/1.sst";

/// Returns a node's archive of the backup `name`. Its label says that the table has four bytes.
fn archive(name: &str, table: &[u8]) -> Vec<u8> {
    let label = checksummed::encode(&json!({"format": 1, "name": name, "began_ms": 1, "files": [[TABLE, 4]]}));
    let files = [(TABLE, table), ("BACKUP", &label), ("NODE", b"node"), ("NODE.bak", b"")].map(|(path, content)| {
        let bytes = content.len() as u64;
        [&tar::header(path, bytes, 1), content, tar::padding(bytes)].concat()
    });
    [&files.concat()[..], &tar::END].concat()
}

/// Returns the stream of the backup `b`, in a folder with the longest name.
fn stream(archive: &[u8]) -> io::Result<Vec<u8>> {
    let folder = MemberBackup::folder_for(Some(&"x".repeat(250)), &[]);
    let member = MemberBackup { member: None, folder, backup: "b".to_owned(), url: String::new(), replication: None };
    let set = BackupSet::new(vec![member], Vec::new());
    let mut out = Vec::new();
    let mut writer = StreamWriter::begin(&mut out, &set, 1)?;
    archive.chunks(7).try_for_each(|chunk| writer.feed(&set.members[0], chunk))?;
    writer.end_member()?;
    writer.finish()?;
    Ok(out)
}

fn verify(stream: &[u8]) -> Result<usize, StreamError> {
    StreamReader::begin(BufReader::with_capacity(700, stream))?.0.verify()
}

#[test]
fn a_stream_that_is_cut_changed_or_continued_is_damaged() {
    let whole = stream(&archive("b", b"rows")).unwrap();
    assert_eq!(verify(&whole).unwrap(), 5);
    let is_damaged = |stream: &[u8]| matches!(verify(stream), Err(StreamError::Damaged(_)));
    for at in (0..whole.len()).step_by(16) {
        assert!(is_damaged(&whole[..at]), "cut at {at}");
        let mut changed = whole.clone();
        changed[at] ^= 1;
        // The padding belongs to no file.
        assert!(is_damaged(&changed) || whole[at] == 0, "changed at {at}");
    }
    for at in (0..whole.len() - 1024).step_by(512) {
        assert!(is_damaged(&[&whole[..at], &whole[at + 1024..]].concat()), "gap at {at}");
    }
    assert!(is_damaged(&[&whole[..], b"x"].concat()) && is_damaged(&whole.repeat(2)));
}

#[test]
fn a_wrong_or_incomplete_archive_of_a_member_fails_the_stream() {
    let good = archive("b", b"rows");
    for bad in [&archive("other", b"rows"), &archive("b", b"row"), &good[1024..], &good[..good.len() - 1], &tar::END] {
        assert_eq!(stream(bad).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
