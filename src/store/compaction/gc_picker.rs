//! Pure. Chooses the blob files whose live values a garbage collection moves, so that the files can be deleted.
//!
//! Nothing is collected while garbage is a small share of all blob files. Above that share, the files with the most
//! garbage per byte go first, because they free the most space for each byte that is written. A collection also
//! rewrites every table that refers to its files, so it waits until the garbage is worth that too.
//!
//! Many small files are merged even without garbage, because each costs memory, and time at every start.

use crate::base::limits::DISK_PAGE_BYTES;
use crate::store::space::disk_space::DiskSpace;

/// On a full disk, garbage is tolerated up to the size of the blob files divided by this number.
const FULL_GARBAGE_DIVISOR: u64 = 64;
/// A collection may always rewrite this many bytes of tables for each byte that it frees.
const TABLE_BYTES_PER_GAIN: u64 = 4;
/// A collection stops adding files once it frees all garbage divided by this number. The other files get emptier while
/// they wait.
const ROUNDS: u64 = 4;
/// A collection may move this many times the target size of a table, or more if the tables are larger than that.
const MOVED_TABLES: u64 = 4;
/// A file is small if its live values are less than the target size of a table divided by this number.
const SMALL_DIVISOR: u64 = 16;
/// Fewer small files than this are not merged.
const SMALL_FILES_MIN: usize = 64;

/// How much of one blob file is in use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileUsage {
    pub id: u64,
    /// The length of the file.
    pub bytes: u64,
    /// The bytes that tables refer to.
    pub live_bytes: u64,
    /// The total length of the tables that refer to the file.
    pub table_bytes: u64,
}

impl FileUsage {
    pub(crate) fn unused(id: u64, bytes: u64) -> FileUsage {
        FileUsage { id, bytes, live_bytes: 0, table_bytes: 0 }
    }

    /// Returns the space that rewriting the file would free.
    pub(crate) fn garbage_bytes(self) -> u64 {
        self.bytes.saturating_sub(self.live_bytes.next_multiple_of(DISK_PAGE_BYTES as u64))
    }
}

/// The inputs of the picker other than the files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GcPolicy {
    pub space: DiskSpace,
    /// The disk space that a collection may use, which is half of the spare space. It always takes at least one file.
    pub spare_bytes: u64,
    /// The target size of a table.
    pub table_target: u64,
    /// The total length of the tables that refer to blob files.
    pub table_bytes: u64,
    /// True if separation is turned off, so that all values are to move back into the tables.
    pub is_draining: bool,
}

/// One garbage collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Collection {
    /// The ids of the files to empty, in ascending order.
    pub files: Vec<u64>,
    /// The bytes to move out of them.
    pub live_bytes: u64,
    /// True if the collection must not wait until no compaction is due: garbage takes more space than the data, disk
    /// space is low, or the collection has been paused.
    pub is_urgent: bool,
}

impl Collection {
    fn of(chosen: &[FileUsage], is_urgent: bool) -> Option<Collection> {
        let mut files: Vec<u64> = chosen.iter().map(|file| file.id).collect();
        files.sort_unstable();
        (!files.is_empty()).then(|| Collection { files, live_bytes: sum(chosen, |file| file.live_bytes), is_urgent })
    }
}

impl GcPolicy {
    /// Garbage is tolerated up to the size of the blob files divided by this number. On a large disk, space becomes low
    /// only at the last moment, so the smaller share already applies once `garbage` exceeds the spare space.
    fn garbage_divisor(&self, garbage: u64) -> u64 {
        match self.space {
            DiskSpace::Ample if garbage / 2 <= self.spare_bytes => 3,
            DiskSpace::Ample | DiskSpace::Low => 6,
            DiskSpace::Full => FULL_GARBAGE_DIVISOR,
        }
    }

    /// Returns an upper bound on the bytes of tables that collecting `files` rewrites.
    fn rewritten_bytes(&self, files: &[FileUsage]) -> u64 {
        sum(files, |file| file.table_bytes).min(self.table_bytes)
    }

    /// Returns the files whose garbage exceeds their size divided by `divisor`, unless that garbage is too little for
    /// the tables that a collection would rewrite.
    fn worth_collecting(&self, files: &[FileUsage], divisor: u64) -> Option<Vec<FileUsage>> {
        let mut worst = files.to_vec();
        worst.retain(|file| file.garbage_bytes() * divisor > file.bytes);
        let gain = sum(&worst, FileUsage::garbage_bytes);
        (gain * divisor.max(TABLE_BYTES_PER_GAIN) >= self.rewritten_bytes(&worst)).then_some(worst)
    }

    /// Returns the first of `files`, as many as one collection may move.
    fn within_budget<'a>(&self, files: &'a [FileUsage]) -> &'a [FileUsage] {
        let budget = (MOVED_TABLES * self.table_target).max(self.table_bytes);
        let mut moved = 0;
        let fitting = files.iter().take_while(|file| {
            moved += file.live_bytes;
            moved <= budget.min(self.spare_bytes)
        });
        &files[..fitting.count().max(1).min(files.len())]
    }
}

/// Returns the next collection, if one is due.
pub(crate) fn pick(files: &[FileUsage], policy: &GcPolicy) -> Option<Collection> {
    let chosen = for_garbage(files, policy).or_else(|| match policy.space {
        DiskSpace::Ample if policy.is_draining => Some(policy.within_budget(files).to_vec()),
        DiskSpace::Ample => for_small_files(files, policy),
        DiskSpace::Low | DiskSpace::Full => None,
    })?;
    let data_bytes = sum(files, |file| file.live_bytes) + policy.table_bytes;
    let is_overdue = sum(files, FileUsage::garbage_bytes) > data_bytes;
    Collection::of(&chosen, is_overdue || policy.space == DiskSpace::Low)
}

/// Returns a collection of some of `files`. Those with the least to move go first, because they make space for the
/// others.
pub(crate) fn pick_smallest(mut files: Vec<FileUsage>, policy: &GcPolicy) -> Option<Collection> {
    files.sort_by_key(|file| file.live_bytes);
    Collection::of(policy.within_budget(&files), false)
}

/// Returns a collection of some of `files`, if they have more garbage than a full disk tolerates.
pub(super) fn pick_for_cleanup(files: &[FileUsage], policy: &GcPolicy) -> Option<Collection> {
    pick_smallest(policy.worth_collecting(files, FULL_GARBAGE_DIVISOR)?, policy)
}

/// Returns the rest of a paused collection, if it still fits on the disk. `paused` holds its file ids in ascending
/// order. A new choice of files would rewrite the finished tables again, and might never reach the last table.
pub(crate) fn resume(files: &[FileUsage], paused: &[u64], policy: &GcPolicy) -> Option<Collection> {
    let mut rest = files.to_vec();
    rest.retain(|file| paused.binary_search(&file.id).is_ok());
    Collection::of(&rest, true).filter(|job| job.live_bytes <= policy.spare_bytes)
}

fn for_garbage(files: &[FileUsage], policy: &GcPolicy) -> Option<Vec<FileUsage>> {
    let garbage = sum(files, FileUsage::garbage_bytes);
    let divisor = policy.garbage_divisor(garbage);
    if garbage * divisor <= sum(files, |file| file.bytes) {
        return None;
    }
    let mut worst = policy.worth_collecting(files, divisor)?;
    let rewritten = policy.rewritten_bytes(&worst);
    let live_share = |file: &FileUsage| file.live_bytes as f64 / file.bytes as f64;
    worst.sort_by(|a, b| live_share(a).total_cmp(&live_share(b)));
    let mut freed = 0;
    let needed = policy.within_budget(&worst).iter().take_while(|file| {
        let is_needed = freed <= (garbage / ROUNDS).max(rewritten);
        freed += file.garbage_bytes();
        is_needed
    });
    Some(needed.copied().collect())
}

/// Each small file counts as a gain of the size below which files are small. A collection writes at most one small file
/// for each table's worth that it rewrites, so it always leaves fewer than it takes.
fn for_small_files(files: &[FileUsage], policy: &GcPolicy) -> Option<Vec<FileUsage>> {
    let small_bytes = policy.table_target / SMALL_DIVISOR;
    let small = files.iter().filter(|file| file.live_bytes < small_bytes);
    let small: Vec<FileUsage> = small.copied().collect();
    let chosen = policy.within_budget(&small);
    let gain = chosen.len() as u64 * small_bytes;
    let is_worthwhile = gain * TABLE_BYTES_PER_GAIN >= policy.rewritten_bytes(chosen);
    (chosen.len() >= SMALL_FILES_MIN && is_worthwhile).then(|| chosen.to_vec())
}

fn sum(files: &[FileUsage], bytes: impl Fn(FileUsage) -> u64) -> u64 {
    files.iter().copied().map(bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const POLICY: GcPolicy = GcPolicy {
        space: DiskSpace::Ample,
        spare_bytes: u64::MAX,
        table_target: 64 * MIB,
        table_bytes: MIB,
        is_draining: false,
    };

    /// Picks among files of `mib` MiB, of which the given numbers of MiB are live. A file's id is its index.
    fn picked(mib: u64, live: &[u64], policy: GcPolicy) -> Vec<u64> {
        let usage = |(id, live): (u64, &u64)| FileUsage {
            live_bytes: live * MIB,
            table_bytes: policy.table_bytes,
            ..FileUsage::unused(id, mib * MIB)
        };
        let files: Vec<FileUsage> = (0..).zip(live).map(usage).collect();
        pick(&files, &policy).map_or(Vec::new(), |job| job.files)
    }

    #[test]
    fn the_emptiest_files_go_first_and_a_fuller_disk_tolerates_less_garbage() {
        assert!(picked(64, &[64, 20, 64], POLICY).is_empty());
        assert_eq!(picked(64, &[40, 10, 30], POLICY), [1]);
        let on = |space| GcPolicy { space, ..POLICY };
        assert_eq!(picked(64, &[64, 20, 64], on(DiskSpace::Low)), [1]);
        assert!(picked(64, &[64, 60, 64], on(DiskSpace::Low)).is_empty());
        assert_eq!(picked(64, &[64, 60, 64], on(DiskSpace::Full)), [1]);
    }

    #[test]
    fn collection_starts_early_once_garbage_exceeds_the_spare_space() {
        let with_spare = |mib: u64| GcPolicy { spare_bytes: mib * MIB / 2, ..POLICY };
        assert!(picked(64, &[64, 20, 64], with_spare(44)).is_empty());
        assert_eq!(picked(64, &[64, 20, 64], with_spare(43)), [1]);
    }

    #[test]
    fn large_tables_are_rewritten_only_for_much_garbage_and_within_the_spare_space() {
        let table_bytes = 1000 * MIB;
        let policy = GcPolicy { table_bytes, ..POLICY };
        assert!(picked(64, &[10; 4], policy).is_empty());
        assert_eq!(picked(64, &[10; 5], policy).len(), 5);
        let spare_bytes = 0;
        assert_eq!(picked(64, &[10; 5], GcPolicy { spare_bytes, ..policy }), [0]);
    }

    #[test]
    fn a_cleanup_collects_little_garbage_but_does_not_rewrite_huge_tables_for_it() {
        for (table_bytes, is_collected) in [(256 * MIB, true), (257 * MIB, false)] {
            let file = FileUsage { live_bytes: 60 * MIB, table_bytes, ..FileUsage::unused(1, 64 * MIB) };
            assert_eq!(pick_for_cleanup(&[file], &GcPolicy { table_bytes, ..POLICY }).is_some(), is_collected);
        }
    }

    #[test]
    fn small_files_are_merged_once_there_are_many() {
        assert!(picked(1, &[1; 63], POLICY).is_empty());
        assert_eq!(picked(1, &[1; 64], POLICY).len(), 64);
    }
}
