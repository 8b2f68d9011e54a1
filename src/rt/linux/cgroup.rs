//! The memory and CPU time available to this process: those of the host, or the lowest limits of its control groups.
//!
//! A process is in one group of each hierarchy that is mounted, and every group above that one limits it too.
//!
//! | Limit | Version 2 | Version 1 |
//! |---|---|---|
//! | memory, above which the process is killed | `memory.max` | `memory.limit_in_bytes`, `memory.stat` |
//! | memory, above which the process is slowed down | `memory.high` | none |
//! | CPU time | `cpu.max` | `cpu.cfs_quota_us` of each `cpu.cfs_period_us` |

pub(super) mod spare;

use std::path::{Path, PathBuf};

/// The files with the memory above which the process is killed. In version 1, `memory.stat` also covers the ancestor
/// groups that a container cannot see.
const HARD_LIMIT_FILES: [&str; 3] = ["memory.max", "memory.limit_in_bytes", "memory.stat"];

/// The memory this process may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Memory {
    pub bytes: u64,
    /// The control group file that sets the limit, or `None` if the limit is the host's memory.
    pub group: Option<PathBuf>,
}

/// The CPU time this process may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CpuQuota {
    /// In CPUs, rounded up.
    pub(crate) cpus: usize,
    /// The file that sets the quota.
    pub(crate) file: PathBuf,
}

/// Returns what the kernel grants this process.
#[must_use]
pub(crate) fn memory() -> Memory {
    let host = Memory { bytes: host_memory_bytes(), group: None };
    let limit = lowest_memory(&own_groups("memory"), &HARD_LIMIT_FILES);
    limit.filter(|limit| limit.bytes < host.bytes).unwrap_or(host)
}

/// Returns the memory above which the kernel slows this process down, if there is such a limit.
pub(crate) fn memory_high() -> Option<Memory> {
    lowest_memory(&own_groups("memory"), &["memory.high"])
}

/// Returns the CPU quota of this process, if it has one.
pub(crate) fn cpu_quota() -> Option<CpuQuota> {
    lowest_quota(&own_groups("cpu"))
}

fn lowest_memory(groups: &[PathBuf], names: &[&str]) -> Option<Memory> {
    let files = names.iter().flat_map(|name| groups.iter().map(move |group| group.join(name)));
    let limits = files.filter_map(|file| {
        let text = read(&file)?;
        let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
        // A group without a limit says `max`, or in version 1 a number beyond any machine.
        let bytes = inherited.unwrap_or(&text).trim().parse().ok()?;
        let group = Some(file);
        Some(Memory { bytes, group })
    });
    limits.min_by_key(|limit| limit.bytes)
}

fn lowest_quota(groups: &[PathBuf]) -> Option<CpuQuota> {
    let quotas = groups.iter().filter_map(|group| {
        let version_2 = group.join("cpu.max");
        let version_1 = group.join("cpu.cfs_quota_us");
        let (text, file) = match read(&version_2) {
            Some(text) => (text, version_2),
            None => {
                let period = read(group.join("cpu.cfs_period_us"))?;
                (format!("{} {period}", read(&version_1)?), version_1)
            }
        };
        // A group without a quota says `max`, or in version 1 `-1`.
        let mut micros = text.split_whitespace().map(|word| word.parse::<usize>().ok());
        let (quota, period) = (micros.next()??, micros.next()??);
        let cpus = quota.div_ceil(period.max(1)).max(1);
        Some(CpuQuota { cpus, file })
    });
    quotas.min_by_key(|quota| quota.cpus)
}

fn host_memory_bytes() -> u64 {
    let host = rustix::system::sysinfo();
    host.totalram * u64::from(host.mem_unit)
}

#[expect(clippy::disallowed_methods, reason = "files are rt's business")]
fn read(path: impl AsRef<Path>) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

fn own_groups(controller: &str) -> Vec<PathBuf> {
    let groups = read("/proc/self/cgroup").unwrap_or_default();
    let mounts = read("/proc/self/mountinfo").unwrap_or_default();
    ancestor_groups(controller, &groups, &mounts)
}

/// The folders of the groups in which `controller` may limit the process. `groups` is the text of `/proc/self/cgroup`,
/// and `mounts` that of `/proc/self/mountinfo`.
fn ancestor_groups(controller: &str, groups: &str, mounts: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (parts.next(), parts.next()) else {
            continue;
        };
        let kind = match controllers {
            "" => "cgroup2",
            some if some.split(',').any(|name| name == controller) => "cgroup",
            _ => continue,
        };
        let mount = mounts.lines().find_map(|line| mounted(line, kind, controller));
        let Some((root, point)) = mount else {
            continue;
        };
        // In a container the mount may show only the process' own group, or a part of the tree.
        let below = Path::new(group).strip_prefix(root).unwrap_or(Path::new(""));
        let own = Path::new(point).join(below);
        let ancestors = own.ancestors().take_while(|ancestor| ancestor.starts_with(point));
        found.extend(ancestors.map(Path::to_owned));
    }
    found
}

/// Parses a line of `mountinfo`. If it mounts this kind of hierarchy, returns the mounted subtree and the mount point.
fn mounted<'a>(line: &'a str, kind: &str, controller: &str) -> Option<(&'a str, &'a str)> {
    let (mount, system) = line.split_once(" - ")?;
    let mut system = system.split(' ');
    if system.next() != Some(kind) {
        return None;
    }
    let has_controller = system.nth(1).is_some_and(|options| options.split(',').any(|option| option == controller));
    let mut mount = mount.split(' ').skip(3);
    (kind == "cgroup2" || has_controller).then_some((mount.next()?, mount.next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(controller: &str, groups: &str, mounts: &str, expected: &[&str]) {
        let expected: Vec<&Path> = expected.iter().map(Path::new).collect();
        assert_eq!(ancestor_groups(controller, groups, mounts), expected);
    }

    #[test]
    fn every_ancestor_group_counts() {
        check(
            "memory",
            "0::/system.slice/kv.service\n",
            "31 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n",
            &["/sys/fs/cgroup/system.slice/kv.service", "/sys/fs/cgroup/system.slice", "/sys/fs/cgroup"],
        );
    }

    /// A container of version 1 sees its own group at the mount, and its full name in the list.
    #[test]
    fn a_mount_may_show_a_part_of_the_tree() {
        let mounts = "35 32 0:32 /docker/ab /sys/fs/cgroup/cpuset ro - cgroup cgroup rw,cpuset\n\
            36 32 0:33 /docker/ab /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
            37 32 0:34 /docker/ab /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let groups = "6:cpuset:/docker/ab\n5:cpu,cpuacct:/docker/ab\n4:memory:/docker/ab\n";
        let memory = ["/sys/fs/cgroup/memory"];
        check("memory", groups, mounts, &memory);
        check("cpu", groups, mounts, &["/sys/fs/cgroup/cpu"]);
        check("memory", "4:memory:/elsewhere\n", mounts, &memory);
        check("memory", "nonsense\n4:memory\n0::/\n", mounts, &[]);
    }

    /// Creates a folder for each group, with these files in it.
    #[expect(clippy::disallowed_methods, reason = "the test makes groups")]
    fn with_groups<T>(groups: &[&[(&str, &str)]], query: impl Fn(&[PathBuf]) -> T) -> T {
        let dirs: Vec<_> = groups.iter().map(|_| tempfile::tempdir().unwrap()).collect();
        for (dir, files) in dirs.iter().zip(groups) {
            for (name, text) in *files {
                std::fs::write(dir.path().join(name), text).unwrap();
            }
        }
        query(&dirs.iter().map(|dir| dir.path().into()).collect::<Vec<_>>())
    }

    #[test]
    fn the_lowest_quota_counts_and_is_rounded_up() {
        let cpus = |groups: &[&[_]]| with_groups(groups, lowest_quota).map(|quota| quota.cpus);
        let max = |text| [("cpu.max", text)];
        let old = |us| [("cpu.cfs_quota_us", us), ("cpu.cfs_period_us", "100000\n")];
        assert_eq!(cpus(&[&max("max 100000\n"), &old("-1\n"), &[]]), None);
        assert_eq!(cpus(&[&max("200000 100000\n")]), Some(2));
        assert_eq!(cpus(&[&max("10000 100000\n")]), Some(1));
        assert_eq!(cpus(&[&old("250000\n")]), Some(3));
        let nested = [max("800000 100000"), max("60000 20000"), max("max 100000")];
        assert_eq!(cpus(&[&nested[0], &nested[1], &nested[2]]), Some(3));
    }

    #[test]
    fn the_lowest_memory_limit_counts() {
        let limits = ["max\n", "4096\n", "8192\n"].map(|text| [("memory.high", text)]);
        let high = |groups: &[PathBuf]| lowest_memory(groups, &["memory.high"]);
        let lowest = with_groups(&[&limits[0], &limits[1], &limits[2]], high);
        assert_eq!(lowest.map(|limit| limit.bytes), Some(4096));
        assert_eq!(with_groups(&[&limits[0]], high), None);
    }

    #[test]
    fn the_limit_of_a_hidden_ancestor_counts_in_version_1() {
        let limit = |stat| {
            let files = [("memory.limit_in_bytes", "8192\n"), ("memory.stat", stat)];
            with_groups(&[&files], |dirs| lowest_memory(dirs, &HARD_LIMIT_FILES)).map(|limit| limit.bytes)
        };
        assert_eq!(limit("rss 1\nhierarchical_memory_limit 4096\ntotal_rss 2\n"), Some(4096));
        assert_eq!(limit("anon 1\nfile 2\n"), Some(8192));
    }

    #[test]
    fn this_process_has_memory_available() {
        let memory = memory();
        assert!(memory.bytes > 1 << 20, "{memory:?}");
    }
}
