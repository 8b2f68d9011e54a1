//! Replays the WAL when a shard is opened, and fails if an acknowledged group is missing.
//!
//! ```text
//! wal/*.wal -> headers -> plan: which are in use, in one unbroken chain?   -> read each with the log reader
//!                                                                          -> ops above flushed_seq: apply
//!  1 flushed    2 first_seq 40      3 first_seq 95          4 prev_id 0: a later boot    5 never used
//!  (skipped)    .. must reach 94    .. must reach 4's - 1   .. may end in a torn tail    (removed at open)
//! ```
//!
//! The `first_seq` of a header guarantees that all earlier groups are durable. Within one run of the process they were
//! acknowledged, and at the start of a run replay had read and synced them. Every segment but the last must therefore
//! end exactly where its successor starts, and only the last may end in a torn write.
//!
//! Skipping the groups up to `flushed_seq` is necessary for correctness: a replayed put whose tombstone has been purged
//! would be resurrected. Replay only reads the old files. They are removed when a flush releases them.

use std::io;
use std::path::{Path, PathBuf};

use crate::base::bugs;
use crate::base::bugs::Bug;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::base::record::Row;
use crate::rt::Rt;
use crate::rt::file::{File, Mode};
use crate::store::error::{FileError, LoadError};
use crate::store::format::frame::{BadHeader, Header, Log, claims_group};
use crate::store::format::log_reader::{End, LogReader};
use crate::store::format::record::Ops;
use crate::store::format::{Corrupt, Owner, TMP_SUFFIX, segment_id};

/// The shortest possible segment: one page each for header, group, SEAL and ROLL.
pub(in crate::store) const SEGMENT_BYTES_MIN: u64 = 4 * DISK_PAGE_BYTES as u64;
/// A segment without a valid header is searched in pieces of this size: it is usually an unused one, and mapping it
/// would fault in all its zeros.
const READ_BYTES: u64 = 1 << 20;
/// Replay yields to other tasks after this many bytes of groups.
const YIELD_EVERY_BYTES: usize = 256 << 10;

/// The result of a replay.
#[derive(Debug)]
pub(crate) struct Replayed {
    /// The number of operations that were applied.
    pub entries: u64,
    /// True if the WAL ended in an unfinished write, which was never acknowledged.
    pub torn_tail: bool,
    /// The state that `Wal::new` needs to continue the WAL.
    pub resume: Resume,
}

/// The state that `Wal::new` needs to continue the WAL after a replay.
#[derive(Debug)]
pub(crate) struct Resume {
    pub next_seq: u64,
    pub next_segment_id: u64,
    /// Segments to keep until a release, oldest first.
    pub old_segments: Vec<OldSegment>,
    /// The segments that have no header of their own, and so were never used.
    pub unused: Vec<PathBuf>,
    /// The segments with a header and no group, each of which is the last of its process run. They are redundant once
    /// the next header records where the WAL continues. If they were kept, every run that writes nothing would add one.
    pub empty_segments: Vec<PathBuf>,
}

impl Resume {
    /// Removes the files that the WAL does not need: partly created segments, and segments that were never used.
    pub(crate) async fn remove_unused_files(&mut self, rt: &Rt, dir: &Path) -> io::Result<()> {
        let names = match rt.list(dir).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names?,
        };
        for name in names.iter().filter(|name| name.ends_with(TMP_SUFFIX)) {
            rt.remove(&dir.join(name)).await?;
        }
        while let Some(path) = self.unused.first() {
            rt.remove(path).await?;
            self.unused.remove(0);
        }
        Ok(())
    }
}

/// A segment that is no longer written to, and must stay until `last_seq` is released.
#[derive(Debug)]
pub(crate) struct OldSegment {
    pub path: PathBuf,
    pub bytes: u64,
    pub last_seq: u64,
    /// True if this process wrote the segment, so that it may be recycled.
    pub ours: bool,
}

/// Reads every group above `flushed_seq` in `dir`, oldest first, and hands its ops to `apply`.
pub(crate) async fn replay(
    rt: &Rt,
    dir: &Path,
    owner: Owner,
    flushed_seq: u64,
    apply: &mut dyn FnMut(u64, Row<'_>),
) -> Result<Replayed, FileError> {
    Ok(load(rt, dir, owner, flushed_seq, apply).await?)
}

/// Like [`replay`], but an error comes with the checksum of the bytes in which it was found.
pub(super) async fn load(
    rt: &Rt,
    dir: &Path,
    owner: Owner,
    flushed_seq: u64,
    apply: &mut dyn FnMut(u64, Row<'_>),
) -> Result<Replayed, LoadError> {
    let files = open_segments(rt, dir).await?;
    let mut found = Vec::new();
    let mut header_pages = Vec::new();
    for file in &files {
        let seen = SegmentProbe::read(file, owner, &mut header_pages).await;
        found.push(seen.map_err(FileError::io(&file.path))?);
    }
    let steps = plan_replay(&found, flushed_seq).map_err(|bad| {
        let path = files.get(bad.file).map_or(dir, |file| &file.path);
        let error = match found.get(bad.file).map(|file| file.header) {
            Some(Err(BadHeader::UnknownFormat(_))) => FileError::from_newer_version(path, &bad.why),
            _ => FileError::corrupt(path, 0, bad.why),
        };
        error.found_in(&header_pages)
    })?;
    let mut replayed = Replayed {
        entries: 0,
        torn_tail: false,
        resume: Resume {
            next_seq: flushed_seq + 1,
            next_segment_id: found.last().map_or(1, |last| last.id + 1),
            old_segments: Vec::new(),
            unused: Vec::new(),
            empty_segments: Vec::new(),
        },
    };
    for step in &steps {
        let file = &files[step.file];
        replay_segment(rt, file, step, flushed_seq, apply, &mut replayed).await?;
    }
    if let Some(step) = steps.last() {
        // After a process crash, what was read may exist only in the drive's cache, and it is about to be served.
        let last = &files[step.file];
        last.file.sync().await.map_err(FileError::io(&last.path))?;
    }
    let unused = |n: &usize| !steps.iter().any(|step| step.file == *n);
    replayed.resume.unused = (0..files.len()).filter(unused).map(|n| files[n].path.clone()).collect();
    Ok(replayed)
}

struct SegmentFile {
    id: u64,
    path: PathBuf,
    file: File,
}

impl SegmentFile {
    /// Reads one piece from `at` on, up to `end` at most.
    async fn read_chunk(&self, at: u64, end: u64) -> io::Result<Vec<u8>> {
        let len = usize::try_from(READ_BYTES.min(end - at)).expect("a piece fits memory");
        self.file.read_at(at, len).await
    }
}

/// Opens all segment files in `dir`, ordered by id.
async fn open_segments(rt: &Rt, dir: &Path) -> Result<Vec<SegmentFile>, FileError> {
    let names = match rt.list(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(FileError::io(dir))?,
    };
    let mut files = Vec::new();
    for (id, name) in names.iter().filter_map(|name| Some((segment_id(name)?, name))) {
        let path = dir.join(name);
        let file = rt.open(&path, Mode::Read).await;
        let file = file.map_err(FileError::io(&path))?;
        files.push(SegmentFile { id, path, file });
    }
    files.sort_by_key(|file| file.id);
    Ok(files)
}

/// Replays one segment of the plan.
async fn replay_segment(
    rt: &Rt,
    file: &SegmentFile,
    step: &PlannedSegment,
    flushed_seq: u64,
    apply: &mut dyn FnMut(u64, Row<'_>),
    replayed: &mut Replayed,
) -> Result<(), LoadError> {
    let corrupt = |offset, why: &str| FileError::corrupt(&file.path, offset, why);
    let mut last_seq = step.limit;
    if !step.is_flushed {
        let bytes = rt.map(&file.path).await;
        let bytes = bytes.map_err(FileError::io(&file.path))?;
        let mut reader = LogReader::new(&bytes, step.header, step.required_seq, step.limit);
        let mut unyielded = 0;
        while let Some(group) = reader.next() {
            if group.seq > flushed_seq {
                for op in Ops::new(group.body) {
                    let op = op.map_err(|Corrupt(why)| corrupt(reader.at(), why))?;
                    replayed.entries += 1;
                    if replayed.entries != 3 || !bugs::is_active(Bug::ReplaySkips) {
                        apply(group.seq, op);
                    }
                }
            }
            unyielded += group.body.len();
            if unyielded > YIELD_EVERY_BYTES {
                unyielded = 0;
                bytes.release_before(reader.at() as usize);
                rt.yield_now().await;
            }
        }
        let end = reader.end();
        if let Some(why) = step.end_error(end, reader.next_seq()) {
            let rest = bytes.get(reader.at() as usize..).unwrap_or_default();
            return Err(corrupt(reader.at(), why).found_in(rest));
        }
        replayed.torn_tail |= end == End::Torn;
        last_seq = reader.next_seq() - 1;
    }
    replayed.resume.next_seq = replayed.resume.next_seq.max(last_seq + 1);
    if step.ends_run && last_seq < step.header.first_seq {
        replayed.resume.empty_segments.push(file.path.clone());
        return Ok(());
    }
    replayed.resume.old_segments.push(OldSegment {
        path: file.path.clone(),
        bytes: file.file.len(),
        last_seq,
        ours: false,
    });
    Ok(())
}

/// The result of reading the header page of one segment file.
struct SegmentProbe {
    id: u64,
    bytes: u64,
    header: Result<Header, BadHeader>,
    /// True if the file has no valid header, but one of its pages looks like a group with this file's id.
    claims_group: bool,
}

impl SegmentProbe {
    /// Reads the header page, and appends it to `header_pages`. If the page is not a valid header, the rest of the file
    /// is searched too, to distinguish an unused segment from a used one that has lost its header.
    async fn read(file: &SegmentFile, owner: Owner, header_pages: &mut Vec<u8>) -> io::Result<SegmentProbe> {
        let bytes = file.file.len();
        let page = file.read_chunk(0, bytes.min(DISK_PAGE_BYTES as u64)).await?;
        header_pages.extend_from_slice(&page);
        let header = Header::decode(Log::Wal, owner, &page);
        let mut claims = false;
        let mut at = 0;
        while header.is_err() && !claims && at < bytes {
            let chunk = file.read_chunk(at, bytes).await?;
            let mut pages = chunk.chunks(DISK_PAGE_BYTES);
            claims = pages.any(|page| claims_group(page, file.id));
            at += chunk.len() as u64;
        }
        Ok(SegmentProbe { id: file.id, bytes, header, claims_group: claims })
    }
}

/// One segment in the replay plan.
#[derive(Debug, PartialEq, Eq)]
struct PlannedSegment {
    /// The index of the segment's file.
    file: usize,
    header: Header,
    /// All groups up to this one must be present.
    required_seq: u64,
    /// Groups after this one belong to the next segment.
    limit: u64,
    /// True if all its groups are in tables. The segment is then not read, and only kept until its release.
    is_flushed: bool,
    is_last: bool,
    /// True if this is the last segment of a process run: no segment names it as its predecessor.
    ends_run: bool,
}

impl PlannedSegment {
    /// Returns the reason why the segment must not end in this way, or `None` if it may.
    fn end_error(&self, end: End, next_seq: u64) -> Option<&'static str> {
        match end {
            End::Broken { why, .. } => Some(why),
            End::Rolled if self.is_last => Some("the segment says that another one follows, but there is none"),
            _ if !self.is_last && next_seq != self.limit + 1 => {
                Some("groups are missing between this segment and the next")
            }
            _ => None,
        }
    }
}

/// The reason why a file cannot be part of the WAL.
#[derive(Debug, PartialEq, Eq)]
struct PlanError {
    /// The index of the file. An index beyond the last file stands for the directory.
    file: usize,
    why: String,
}

/// Decides from the headers which files hold the WAL, and validates their chain. It does no I/O.
fn plan_replay(found: &[SegmentProbe], flushed_seq: u64) -> Result<Vec<PlannedSegment>, PlanError> {
    let mut used: Vec<(usize, Header)> = Vec::new();
    for (n, file) in found.iter().enumerate() {
        match file.header() {
            Ok(header) => used.extend(header.map(|header| (n, header))),
            Err(why) => {
                return Err(PlanError { file: n, why });
            }
        }
    }
    let mut steps: Vec<PlannedSegment> = Vec::new();
    for (at, (n, header)) in used.iter().enumerate() {
        let next = used.get(at + 1).map(|(_, next)| next);
        let bad = |why: String| PlanError { file: *n, why };
        let limit = next.map_or(u64::MAX, |next| next.first_seq - 1);
        let is_flushed = limit <= flushed_seq;
        if !is_flushed {
            let unread = steps.last().is_none_or(|before| before.is_flushed);
            if unread && header.first_seq > flushed_seq + 1 {
                let first = header.first_seq;
                let flushed = flushed_seq;
                return Err(bad(format!(
                    "groups {} to {} are missing: tables hold those up to {flushed}, the oldest segment begins at {first}",
                    flushed + 1,
                    first - 1
                )));
            }
            if let Some(next) = next {
                if next.first_seq < header.first_seq {
                    return Err(bad("the next segment begins before this one".into()));
                }
                if ![0, header.id].contains(&next.prev_id) {
                    let prev = next.prev_id;
                    return Err(bad(format!("the next segment follows on segment {prev}, not on this one")));
                }
            }
        }
        steps.push(PlannedSegment {
            file: *n,
            header: *header,
            required_seq: if next.is_some() { limit } else { flushed_seq },
            limit,
            is_flushed,
            is_last: next.is_none(),
            ends_run: next.is_none_or(|next| next.prev_id == 0),
        });
    }
    if steps.is_empty() && flushed_seq > 0 {
        return Err(PlanError {
            file: found.len(),
            why: format!("there is no log, but groups up to {flushed_seq} were written to one"),
        });
    }
    Ok(steps)
}

impl SegmentProbe {
    /// Returns the header if the segment is in use, `None` if it holds nothing, or an error that says what is wrong.
    fn header(&self) -> Result<Option<Header>, String> {
        if self.bytes < SEGMENT_BYTES_MIN {
            return Err(format!("{} bytes are too few for a segment", self.bytes));
        }
        match self.header {
            Ok(header) if header.id != self.id => Ok(None),
            Ok(header) if header.bytes > self.bytes => {
                Err(format!("the file has {} bytes, its header says {}", self.bytes, header.bytes))
            }
            Ok(header) => Ok(Some(header)),
            Err(BadHeader::UnknownFormat(format)) => {
                Err(format!("format {format} is unknown; this program reads format 1"))
            }
            Err(BadHeader::Foreign(owner)) => {
                Err(format!("the segment belongs to shard {} of node {:032x}", owner.shard, owner.node))
            }
            Err(_) if self.claims_group => Err("the header is damaged and groups follow".into()),
            Err(BadHeader::Blank | BadHeader::Damaged) => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWNER: Owner = Owner { node: 1, shard: 0 };

    fn segment(id: u64, first_seq: u64, prev_id: u64) -> SegmentProbe {
        let header = Header { log: Log::Wal, owner: OWNER, id, bytes: SEGMENT_BYTES_MIN, salt: id, first_seq, prev_id };
        SegmentProbe { id, bytes: SEGMENT_BYTES_MIN, header: Ok(header), claims_group: false }
    }

    fn bad(id: u64, header: BadHeader, claims_group: bool) -> SegmentProbe {
        SegmentProbe { header: Err(header), claims_group, ..segment(id, 1, 0) }
    }

    /// Returns the plan as (file, limit, is_flushed, is_last) for each segment.
    fn plan(found: &[SegmentProbe], flushed_seq: u64) -> Result<Vec<(usize, u64, bool, bool)>, String> {
        let steps = plan_replay(found, flushed_seq).map_err(|bad| bad.why)?;
        Ok(steps.iter().map(|step| (step.file, step.limit, step.is_flushed, step.is_last)).collect())
    }

    #[test]
    fn a_chain_is_read_from_the_first_segment_that_tables_do_not_cover() {
        let chain = [segment(3, 1, 0), segment(4, 10, 3), segment(6, 20, 0)];
        let last = (2, u64::MAX, false, true);
        let unflushed = [(0, 9, false, false), (1, 19, false, false), last];
        assert_eq!(plan(&chain, 0), Ok(unflushed.to_vec()));
        assert_eq!(plan(&chain, 8), Ok(unflushed.to_vec()));
        let flushed = [(0, 9, true, false), (1, 19, true, false), last];
        assert_eq!(plan(&chain, 19), Ok(flushed.to_vec()));
        assert_eq!(plan(&chain[1..], 9).map(|steps| steps.len()), Ok(2));
        assert_eq!(plan(&[], 0), Ok(vec![]));
    }

    #[test]
    fn missing_segments_and_groups_are_detected() {
        let chain = || [segment(3, 1, 0), segment(4, 10, 3), segment(5, 20, 4)];
        let [one, two, three] = chain();
        for (found, flushed_seq, why) in [
            (vec![two, three], 5, "groups 6 to 9 are missing"),
            (vec![one, segment(5, 20, 4)], 0, "follows on segment 4"),
            (vec![], 7, "there is no log"),
            (vec![segment(3, 1, 0), segment(4, 10, 3), segment(5, 6, 4)], 0, "begins before this one"),
        ] {
            let refused = plan(&found, flushed_seq).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
        // A released segment that outlived its removal is no gap, whatever follows it.
        let [one, _, three] = chain();
        assert_eq!(plan(&[one, three], 19).map(|steps| steps.len()), Ok(2));
    }

    #[test]
    fn files_without_their_own_header_are_unused_unless_they_contain_groups() {
        let renamed = SegmentProbe { id: 9, ..segment(2, 1, 0) };
        let unused = [segment(3, 1, 0), bad(7, BadHeader::Blank, false), bad(8, BadHeader::Damaged, false), renamed];
        assert_eq!(plan(&unused, 0).map(|steps| steps.len()), Ok(1));
        let short = SegmentProbe { bytes: SEGMENT_BYTES_MIN - 1, ..segment(3, 1, 0) };
        let mut cut = segment(3, 1, 0);
        cut.header = cut.header.map(|header| Header { bytes: 2 * SEGMENT_BYTES_MIN, ..header });
        for (found, why) in [
            (bad(3, BadHeader::Blank, true), "groups follow"),
            (bad(3, BadHeader::Damaged, true), "groups follow"),
            (bad(3, BadHeader::UnknownFormat(2), false), "format 2"),
            (bad(3, BadHeader::Foreign(OWNER), false), "belongs to shard 0"),
            (short, "too few"),
            (cut, "its header says"),
        ] {
            let refused = plan(&[found], 0).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn only_the_last_segment_may_end_anywhere() {
        let steps = plan_replay(&[segment(3, 1, 0), segment(4, 10, 3)], 0).unwrap();
        let torn = End::Torn;
        let (first, last) = (&steps[0], &steps[1]);
        assert_eq!(first.end_error(End::Rolled, 10), None);
        assert_eq!(first.end_error(End::Clean, 10), None);
        assert!(first.end_error(End::Rolled, 9).is_some());
        assert_eq!(last.end_error(torn, 15), None);
        assert!(last.end_error(End::Rolled, 15).is_some());
        let broken = End::Broken { offset: 0, why: "x" };
        assert_eq!(last.end_error(broken, 15), Some("x"));
    }
}
