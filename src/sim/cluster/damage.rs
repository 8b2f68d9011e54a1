//! Permanent damage to one file of a store, of the kinds that recovery must detect.

use std::path::{Path, PathBuf};

use super::SimCluster;
use crate::base::limits::DISK_PAGE_BYTES as PAGE;
use crate::data_dir::epoch_file;
use crate::store::format::frame::{BadHeader, Header, Log};
use crate::store::format::{
    CURRENT, NO_MANIFEST, Owner, RESERVE, current_line, manifest_id, segment_id, segment_name, shard_dir, table_id,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileKind {
    Current,
    Manifest,
    Segment,
    Table,
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    /// A bit flips near the start of a page.
    Flip,
    Truncate,
    /// A page of a log is written over its successor.
    RepeatPage,
    /// The file is replaced by one of another node.
    Replace,
    Remove,
    /// The file is as it was in the new data directory.
    Reset,
}

impl FileKind {
    fn of(path: &Path) -> Option<FileKind> {
        match path.file_name()?.to_str()? {
            CURRENT => Some(FileKind::Current),
            name if manifest_id(name).is_some() => Some(FileKind::Manifest),
            name if segment_id(name).is_some() => Some(FileKind::Segment),
            name => table_id(name).map(|_| FileKind::Table),
        }
    }

    /// A missing table or CURRENT is left out, because it suggests a wrong mount and keeps the node from starting.
    fn damages(self) -> &'static [Damage] {
        use Damage::{Flip, Remove, RepeatPage, Replace, Reset, Truncate};
        match self {
            FileKind::Current => &[Reset],
            FileKind::Manifest | FileKind::Segment => &[Flip, Flip, Truncate, RepeatPage, Replace, Remove],
            FileKind::Table => &[Truncate, Replace],
        }
    }
}

impl SimCluster {
    /// Damages a random file below `dir`, on a node that is not running.
    pub(in crate::sim) fn damage_file(&mut self, node: u16, dir: &Path) {
        use FileKind::{Current, Manifest, Segment, Table};
        let kind = [Current, Manifest, Manifest, Segment, Segment, Segment, Table][self.rng.usize(..7)];
        let damage = kind.damages()[self.rng.usize(..kind.damages().len())];
        let mut files = self.used_files(node, dir, kind);
        if let (Segment, Damage::Remove) = (kind, damage) {
            // Nothing shows that the newest segment has existed.
            files.pop();
        }
        let Some((path, mut bytes)) = self.rng.choice(files) else {
            return;
        };
        let last_used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        let page = PAGE * self.rng.usize(..=last_used / PAGE);
        match damage {
            Damage::Flip => bytes[page + self.rng.usize(..64)] ^= 1 << self.rng.u8(..8),
            Damage::Truncate => bytes.truncate(page),
            Damage::RepeatPage if page >= 2 * PAGE => bytes.copy_within(page - PAGE..page, page),
            Damage::RepeatPage | Damage::Remove => {}
            Damage::Replace => {
                let other = node % self.plan.nodes + 1;
                let others = self.used_files(other, Path::new("/data/shards"), kind);
                bytes = self.rng.choice(others).map_or(bytes, |(_, theirs)| theirs);
            }
            Damage::Reset => bytes = current_line(NO_MANIFEST),
        }
        match damage {
            Damage::Remove => _ = self.disk(node).remove(&path),
            _ => self.disk(node).write(&path, &bytes),
        }
        self.step(&format!("node {node}: {damage:?} {} at {page}", path.display()));
    }

    /// Returns the files of one kind with their content. Segments that await their first or next use are left out.
    fn used_files(&self, node: u16, dir: &Path, kind: FileKind) -> Vec<(PathBuf, Vec<u8>)> {
        let disk = self.disk(node);
        let paths = disk.files().into_iter().map(|(path, _)| path);
        paths
            .filter(|path| path.starts_with(dir) && FileKind::of(path) == Some(kind))
            .filter_map(|path| disk.read(&path).map(|bytes| (path, bytes)))
            .filter(|(path, bytes)| match kind {
                FileKind::Segment => self.has_own_header(node, path, bytes),
                _ => !bytes.is_empty(),
            })
            .collect()
    }

    fn has_own_header(&self, node: u16, path: &Path, segment: &[u8]) -> bool {
        let decode = |owner| Header::decode(Log::Wal, owner, segment);
        let header = match decode(Owner { node: self.uuid(node), shard: 0 }) {
            Err(BadHeader::Foreign(owner)) => decode(owner),
            header => header,
        };
        header.is_ok_and(|header| path.ends_with(segment_name(header.id)))
    }

    /// Flips a bit near the start of a random table or blob file of the node. Returns false if there is none.
    pub(in crate::sim) fn flip_bit(&self, node: u16, rng: &mut fastrand::Rng) -> bool {
        let disk = self.disk(node);
        let files = disk.files().into_iter().map(|(path, _)| path);
        let data = |path: &PathBuf| {
            path.starts_with("/data/shards")
                && path.extension().is_some_and(|extension| extension == "sst" || extension == "blob")
        };
        let table = rng.choice(files.filter(data).collect::<Vec<_>>());
        table.is_some_and(|table| disk.flip(&table, rng.u64(..20), 1 << rng.u8(..8)))
    }

    /// Stops a node gracefully, and then flips a bit that one of its shards needs in order to open. The stop must be
    /// graceful, because corruption at the end of an unsealed log would look like an unfinished write.
    pub(in crate::sim) fn stop_and_flip(&mut self, node: u16) {
        self.node_mut(node).has_pending_flip = true;
        self.stop(node);
    }

    pub(super) fn flip_at_rest(&mut self, node: u16) {
        let disk = self.disk(node);
        let mut files = disk.files();
        // A node that has not joined yet is spared, because no other node would refill its shard.
        if self.is_joining(node) && !files.iter().any(|(path, _)| path.ends_with(epoch_file::FILE)) {
            return;
        }
        if self.variation().damages_files {
            for shard in 0..self.plan.shards {
                self.damage_file(node, &self.plan.options.dir.join(shard_dir(shard)));
            }
            return self.recorder.count(|counts| counts.flips += 1);
        }
        files.retain(|(path, bytes)| {
            path.starts_with("/data/shards")
                && *bytes > 0
                && !path.ends_with(RESERVE)
                && path.extension() != Some("blob".as_ref())
        });
        let Some((path, bytes)) = self.rng.choice(files) else {
            return;
        };
        let at = match path.extension().and_then(|extension| extension.to_str()) {
            Some("sst") => bytes - 1,
            // The header and the first group.
            _ => self.rng.u64(..bytes.min(4096 + 40)),
        };
        disk.flip(&path, at, 1 << self.rng.u8(..8));
        let path = path.display();
        self.step(&format!("node {node}: a bit of {path} at {at} has changed"));
        self.recorder.count(|counts| counts.flips += 1);
    }
}
