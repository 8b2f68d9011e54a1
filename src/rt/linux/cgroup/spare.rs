//! Measures the memory that the machine and the control groups of this process have to spare.

#![expect(clippy::disallowed_types, reason = "the cores share one measurement")]

use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use super::{HARD_LIMIT_FILES, host_memory_bytes, lowest_memory, own_groups, read};
use crate::base::budget::container_reserve;
use crate::base::time::Instant;
use crate::rt::threaded::Clock;
use crate::rt::usage::{MemoryBound, SpareMemory};

/// A machine is short of memory if less than its size divided by this number is available.
const MACHINE_RESERVE_DIVISOR: i64 = 5;
/// A measurement serves all cores for this long. They ask at longer intervals, so none gets the same one twice.
const MEASUREMENT_LIFETIME: Duration = Duration::from_millis(450);
/// The files with a group's own limits. Unlike `memory.stat`, they cost the kernel nothing to produce.
const OWN_LIMIT_FILES: [&str; 3] = ["memory.max", "memory.limit_in_bytes", "memory.high"];

/// Measures for all cores of the process.
struct Meter {
    groups: Vec<Group>,
    clock: Clock,
    last: Option<(Instant, SpareMemory)>,
}

struct Group {
    path: PathBuf,
    /// The files in which a limit is looked for.
    limit_files: Vec<&'static str>,
}

/// The memory of a group with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GroupMemory {
    available: i64,
    reserve: i64,
}

pub(in crate::rt::linux) fn spare_memory() -> SpareMemory {
    static METER: LazyLock<Mutex<Meter>> = LazyLock::new(|| Mutex::new(Meter::new(&own_groups("memory"))));
    let mut meter = METER.lock().unwrap_or_else(PoisonError::into_inner);
    let now = meter.clock.now();
    meter.spare_at(now)
}

impl Meter {
    fn new(groups: &[PathBuf]) -> Meter {
        Meter { groups: groups.iter().map(|path| Group::new(path)).collect(), clock: Clock::start(), last: None }
    }

    fn spare_at(&mut self, now: Instant) -> SpareMemory {
        if let Some((at, spare)) = self.last
            && now.since(at) < MEASUREMENT_LIFETIME
        {
            return spare;
        }
        let spare = self.measure().unwrap_or_default();
        self.last = Some((now, spare));
        spare
    }

    fn measure(&self) -> Option<SpareMemory> {
        if is_address_space_limited(&read("/proc/self/limits")?) {
            return None;
        }
        let overcommits = read("/proc/sys/vm/overcommit_memory").is_none_or(|mode| mode.trim() != "2");
        let groups: Vec<GroupMemory> = self.groups.iter().filter_map(Group::memory).collect();
        least_spare(&read("/proc/meminfo")?, overcommits, &groups)
    }
}

impl Group {
    fn new(path: &Path) -> Group {
        let mut group = Group { path: path.to_owned(), limit_files: OWN_LIMIT_FILES.to_vec() };
        if limit_in(path, &HARD_LIMIT_FILES).is_some() {
            // The limit may be that of a hidden ancestor.
            group.limit_files.push("memory.stat");
        }
        group
    }

    /// Returns `None` for a group without a limit.
    fn memory(&self) -> Option<GroupMemory> {
        let limit = limit_in(&self.path, &self.limit_files)?;
        let file = |name| read(self.path.join(name));
        let usage = file("memory.current").or_else(|| file("memory.usage_in_bytes"))?;
        let usage: i64 = usage.trim().parse().ok()?;
        let stat = file("memory.stat").unwrap_or_default();
        // In version 1, only the totals include the groups below.
        let bytes = |name| field(&stat, &format!("total_{name}")).or_else(|| field(&stat, name)).unwrap_or(0);
        let reclaimable = bytes("active_file") + bytes("inactive_file") + bytes("slab_reclaimable");
        Some(GroupMemory { available: limit as i64 - usage + reclaimable, reserve: container_reserve(limit) as i64 })
    }
}

fn limit_in(group: &Path, files: &[&str]) -> Option<u64> {
    let limit = lowest_memory(&[group.to_owned()], files)?;
    (limit.bytes < host_memory_bytes()).then_some(limit.bytes)
}

/// Under `ulimit -v` or `ulimit -d`, allocations fail however much memory is available.
fn is_address_space_limited(limits: &str) -> bool {
    field(limits, "Max address space").or(field(limits, "Max data size")).is_some()
}

/// Returns the spare memory of the machine or of one of the groups, whichever has less. A container has been granted
/// its memory, so it leaves the machine no larger reserve than its own. A group whose reserve is being used counts as
/// the bound even if the machine lacks more.
fn least_spare(meminfo: &str, overcommits: bool, groups: &[GroupMemory]) -> Option<SpareMemory> {
    let bytes = |name| field(meminfo, name).map(|kib| kib << 10);
    let mut available = bytes("MemAvailable:")?;
    if !overcommits {
        available = available.min(bytes("CommitLimit:")? - bytes("Committed_AS:")?);
    }
    let reserve =
        groups.iter().map(|group| group.reserve).fold(bytes("MemTotal:")? / MACHINE_RESERVE_DIVISOR, i64::min);
    let of_machine = available - reserve;
    let of_groups = groups.iter().map(|group| group.available - group.reserve).min().unwrap_or(i64::MAX);
    let bound = if of_groups <= of_machine.max(0) { MemoryBound::Container } else { MemoryBound::Machine };
    Some(SpareMemory { bytes: of_machine.min(of_groups), bound })
}

/// Returns the first number of the line that begins with `name`.
fn field(text: &str, name: &str) -> Option<i64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn a_machine_keeps_a_fifth_of_its_memory_available() {
        let meminfo = "MemTotal: 1000 kB\nMemAvailable:  700 kB\nCommitLimit: 500 kB\nCommitted_AS: 400 kB\n";
        let spare_of_machine = |meminfo, overcommits| least_spare(meminfo, overcommits, &[]).map(|spare| spare.bytes);
        assert_eq!(spare_of_machine(meminfo, true), Some(500 << 10));
        assert_eq!(spare_of_machine(meminfo, false), Some(-100 << 10));
        assert_eq!(spare_of_machine("MemTotal: 1000 kB\n", true), None);
        assert!(is_address_space_limited("Max data size  unlimited  unlimited\nMax address space  4096  unlimited\n"));
        assert!(!is_address_space_limited("Max address space  unlimited  unlimited  bytes\n"));
    }

    #[test]
    fn a_container_leaves_a_busy_machine_only_its_own_reserve() {
        let container = [GroupMemory { available: 8 << 30, reserve: 1 << 30 }];
        for (available, spare, bound) in [(45, 7, MemoryBound::Container), (3, 2, MemoryBound::Machine)] {
            let meminfo = format!("MemTotal: {} kB\nMemAvailable: {} kB\n", 256 << 20, available << 20);
            assert_eq!(least_spare(&meminfo, true, &container), Some(SpareMemory { bytes: spare << 30, bound }));
        }
    }

    #[test]
    fn a_full_machine_does_not_hide_a_full_container() {
        let container = [GroupMemory { available: 1000, reserve: 1024 }];
        let spare = least_spare("MemTotal: 1000 kB\nMemAvailable: 0 kB\n", true, &container);
        assert_eq!(spare, Some(SpareMemory { bytes: -1024, bound: MemoryBound::Container }));
    }

    #[expect(clippy::disallowed_methods, reason = "the files of a made-up group")]
    fn write(group: &TempDir, name: &str, text: &str) {
        std::fs::write(group.path().join(name), text).unwrap();
    }

    #[test]
    fn what_the_kernel_can_reclaim_from_a_group_counts_as_available() {
        for (limit, usage, stat) in [
            ("memory.max", "memory.current", "inactive_file 200\nactive_file 100\n"),
            ("memory.max", "memory.current", "inactive_file 100\nslab_reclaimable 200\nslab_unreclaimable 50\n"),
            ("memory.high", "memory.current", "inactive_file 300\n"),
            ("memory.limit_in_bytes", "memory.usage_in_bytes", "inactive_file 1\ntotal_inactive_file 300\n"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            write(&dir, usage, "900\n");
            write(&dir, "memory.stat", stat);
            let group = Group::new(dir.path());
            assert_eq!(group.memory(), None);
            write(&dir, limit, "1000\n");
            assert_eq!(group.memory(), Some(GroupMemory { available: 400, reserve: 250 }), "{limit}");
        }
    }

    #[test]
    fn only_the_statistics_of_a_group_with_a_limit_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let unlimited = Group::new(dir.path());
        write(&dir, "memory.usage_in_bytes", "900\n");
        write(&dir, "memory.stat", "hierarchical_memory_limit 1000\n");
        assert_eq!(unlimited.memory(), None);
        assert_eq!(Group::new(dir.path()).memory(), Some(GroupMemory { available: 100, reserve: 250 }));
    }

    #[test]
    fn cores_that_ask_at_about_the_same_time_share_a_measurement() {
        let dir = tempfile::tempdir().unwrap();
        write(&dir, "memory.max", "1000\n");
        let mut meter = Meter::new(&[dir.path().to_owned()]);
        for (ms, usage, spare) in [(0, "700", 50), (400, "800", 50), (500, "800", -50)] {
            write(&dir, "memory.current", usage);
            assert_eq!(meter.spare_at(Instant(0) + Duration::from_millis(ms)).bytes, spare);
        }
    }
}
