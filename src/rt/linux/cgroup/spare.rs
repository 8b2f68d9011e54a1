//! Measures the memory that the machine and the control groups of this process have to spare.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::{HARD_LIMIT_FILES, host_memory_bytes, lowest_memory, own_groups, read};

/// A machine or a group is short of memory if less than its size divided by this number is available.
const RESERVE_DIVISOR: i64 = 5;

/// Returns the bytes that can be taken before the machine or a group is short of memory. The result is negative if one
/// is short already, and `None` if that cannot be told.
pub(in crate::rt::linux) fn spare_memory() -> Option<i64> {
    static GROUPS: OnceLock<Vec<PathBuf>> = OnceLock::new();
    if is_address_space_limited(&read("/proc/self/limits")?) {
        return None;
    }
    let overcommits = read("/proc/sys/vm/overcommit_memory").is_none_or(|mode| mode.trim() != "2");
    let of_machine = spare_of_machine(&read("/proc/meminfo")?, overcommits)?;
    let groups = GROUPS.get_or_init(|| own_groups("memory"));
    Some(groups.iter().filter_map(|group| spare_of_group(group)).fold(of_machine, i64::min))
}

/// Under `ulimit -v` or `ulimit -d`, allocations fail however much memory is available.
fn is_address_space_limited(limits: &str) -> bool {
    field(limits, "Max address space").or(field(limits, "Max data size")).is_some()
}

fn spare_of_machine(meminfo: &str, overcommits: bool) -> Option<i64> {
    let bytes = |name| field(meminfo, name).map(|kib| kib << 10);
    let mut available = bytes("MemAvailable:")?;
    if !overcommits {
        available = available.min(bytes("CommitLimit:")? - bytes("Committed_AS:")?);
    }
    Some(available - bytes("MemTotal:")? / RESERVE_DIVISOR)
}

/// Returns `None` for a group without a limit.
fn spare_of_group(group: &Path) -> Option<i64> {
    let names = [&HARD_LIMIT_FILES[..], &["memory.high"]].concat();
    let limit = lowest_memory(&[group.to_owned()], &names).filter(|limit| limit.bytes < host_memory_bytes())?;
    let limit = i64::try_from(limit.bytes).ok()?;
    let usage = read(group.join("memory.current")).or_else(|| read(group.join("memory.usage_in_bytes")))?;
    let usage: i64 = usage.trim().parse().ok()?;
    let stat = read(group.join("memory.stat")).unwrap_or_default();
    // In version 1, only the totals include the groups below.
    let bytes = |name| field(&stat, &format!("total_{name}")).or_else(|| field(&stat, name)).unwrap_or(0);
    let page_cache = bytes("active_file") + bytes("inactive_file");
    Some(limit - (usage - page_cache) - limit / RESERVE_DIVISOR)
}

/// Returns the first number of the line that begins with `name`.
fn field(text: &str, name: &str) -> Option<i64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_keeps_a_fifth_of_its_memory_available() {
        let meminfo = "MemTotal: 1000 kB\nMemAvailable:  700 kB\nCommitLimit: 500 kB\nCommitted_AS: 400 kB\n";
        assert_eq!(spare_of_machine(meminfo, true), Some(500 << 10));
        assert_eq!(spare_of_machine(meminfo, false), Some(-100 << 10));
        assert_eq!(spare_of_machine("MemTotal: 1000 kB\n", true), None);
        assert!(is_address_space_limited("Max data size  unlimited  unlimited\nMax address space  4096  unlimited\n"));
        assert!(!is_address_space_limited("Max address space  unlimited  unlimited  bytes\n"));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the files of a made-up group")]
    fn the_page_cache_of_a_group_counts_as_available() {
        for (limit, usage, stat) in [
            ("memory.max", "memory.current", "inactive_file 200\nactive_file 100\n"),
            ("memory.high", "memory.current", "inactive_file 300\n"),
            ("memory.limit_in_bytes", "memory.usage_in_bytes", "inactive_file 1\ntotal_inactive_file 300\n"),
        ] {
            let group = tempfile::tempdir().unwrap();
            let write = |name, text| std::fs::write(group.path().join(name), text).unwrap();
            write(usage, "900\n");
            write("memory.stat", stat);
            assert_eq!(spare_of_group(group.path()), None);
            write(limit, "1000\n");
            assert_eq!(spare_of_group(group.path()), Some(200), "{limit}");
        }
    }
}
