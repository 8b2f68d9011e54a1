//! Finds the request queues of the block devices that hold a directory.

#![expect(clippy::disallowed_methods, reason = "files are rt's business")]

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::share::DeviceQueue;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::linux::preflight::{mount_of, read_trimmed};

/// Returns no queue if `dir` is on no block device, or if `/sys` does not show it.
pub(super) fn queues_of(dir: &Path) -> Vec<DeviceQueue> {
    device_of(dir).map(|device| queues_below(&device, usize::MAX)).unwrap_or_default()
}

/// Returns the folder in `/sys` of the device on which `dir` lies.
fn device_of(dir: &Path) -> Option<PathBuf> {
    let number = dir.metadata().ok()?.dev();
    let device = PathBuf::from(format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number)));
    if device.exists() {
        return Some(device);
    }
    // The files of btrfs have the number of no real device, but the mount names one.
    let source = mount_of(dir)?.source;
    let source = source.canonicalize().unwrap_or(source);
    Some(Path::new("/sys/class/block").join(source.strip_prefix("/dev").ok()?))
}

/// Returns the queues of `device` and of all devices below it. Those above it split transfers at `request_bytes`.
fn queues_below(device: &Path, request_bytes: usize) -> Vec<DeviceQueue> {
    let disk = if device.join("partition").exists() { &device.join("..") } else { device };
    let attribute = |name: &str| read(&disk.join("queue").join(name)).parse().ok().filter(|number| *number > 0);
    // Each page of a buffer may be a segment of its own.
    let limits = [("max_sectors_kb", 1024), ("max_segments", DISK_PAGE_BYTES), ("chunk_sectors", 512)];
    let limits = limits.into_iter().filter_map(|(name, unit)| Some(unit.saturating_mul(attribute(name)?)));
    let request_bytes = limits.fold(request_bytes, usize::min);
    let mut queues: Vec<_> =
        entries(&disk.join("slaves")).flat_map(|lower| queues_below(&lower, request_bytes)).collect();
    let cpus = |queue: PathBuf| read(&queue.join("cpu_list")).split(", ").filter_map(|cpu| cpu.parse().ok()).collect();
    let hardware_queues: Vec<_> = entries(&disk.join("mq")).map(cpus).collect();
    // md and most of device-mapper only pass transfers on. They have no queue, whatever `nr_requests` says.
    if !hardware_queues.is_empty()
        && let Some(depth) = attribute("nr_requests")
    {
        queues.push(DeviceQueue { depth, request_bytes, hardware_queues });
    }
    queues
}

fn read(path: &Path) -> String {
    read_trimmed(&path.to_string_lossy())
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_stacks_lead_to_the_queues_of_their_disks() {
        let sys = tempfile::tempdir().unwrap();
        let path = |name: &str| {
            let path = sys.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        for (name, value) in [
            ("sda/queue/nr_requests", "64"),
            ("sda/queue/max_sectors_kb", "1280"),
            ("sda/queue/max_segments", "168"),
            ("sda/queue/chunk_sectors", "0"),
            ("sda/mq/0/cpu_list", "0, 1"),
            ("sda/sda2/partition", "2"),
            ("nvme/queue/nr_requests", "1023"),
            ("nvme/queue/max_sectors_kb", "128"),
            ("nvme/mq/0/cpu_list", "1"),
            ("md0/queue/nr_requests", "4"),
            ("md0/queue/chunk_sectors", "512"),
            ("dm-0/queue/nr_requests", "4"),
        ] {
            std::fs::write(path(name), format!("{value}\n")).unwrap();
        }
        for (link, device) in [("md0/slaves/sda2", "sda/sda2"), ("md0/slaves/nvme", "nvme"), ("dm-0/slaves/md0", "md0")]
        {
            std::os::unix::fs::symlink(path(device), path(link)).unwrap();
        }
        let queues = |device: &str| {
            let mut queues = queues_below(&path(device), usize::MAX);
            queues.sort_by_key(|queue| queue.depth);
            queues
        };
        let sda = |request_bytes| DeviceQueue { depth: 64, request_bytes, hardware_queues: vec![vec![0, 1]] };
        let nvme = DeviceQueue { depth: 1023, request_bytes: 128 << 10, hardware_queues: vec![vec![1]] };
        assert_eq!(queues("sda/sda2"), [sda(168 * 4096)]);
        assert_eq!(queues("dm-0"), [sda(256 << 10), nvme]);
        assert_eq!(queues("missing"), []);
    }

    #[test]
    fn a_file_system_without_a_block_device_has_no_queue() {
        assert_eq!(queues_of(Path::new("/proc")), []);
    }
}
