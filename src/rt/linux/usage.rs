//! Asks the kernel what resources this process uses.

pub(super) mod core_timer;

use std::io;
use std::path::Path;
use std::time::Duration;

use rustix::fs::statvfs;
use rustix::process::Resource;
use rustix::time::{ClockId, clock_gettime};

use super::preflight::limit;
use crate::rt::usage::{Space, Usage};

pub(in crate::rt) fn file_bytes_max() -> u64 {
    limit(Resource::Fsize)
}

pub(in crate::rt) fn usage(dir: &Path) -> Usage {
    Usage {
        cpu: cpu(),
        resident_bytes: resident_bytes().unwrap_or_default(),
        descriptors: descriptors(),
        descriptors_max: limit(Resource::Nofile),
        disk: space(dir).unwrap_or_default(),
    }
}

/// Space on the file system of `path`.
pub(crate) fn space(path: &Path) -> io::Result<Space> {
    let found = statvfs(path)?;
    Ok(Space {
        free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
        free_inodes: match found.f_files {
            // The file system has no fixed number of inodes.
            0 => u64::MAX,
            _ => found.f_favail,
        },
    })
}

pub(crate) fn reserved_bytes(path: &Path) -> u64 {
    statvfs(path).map_or(0, |found| found.f_bfree.saturating_sub(found.f_bavail).saturating_mul(found.f_frsize))
}

/// [`space`], unless the file system reports no size at all, which must not be taken for a full disk.
pub(crate) fn known_space(path: &Path) -> Option<Space> {
    space(path).ok().filter(|space| space.total_bytes > 0)
}

fn cpu() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().expect("processor time is not negative")
}

fn resident_bytes() -> Option<u64> {
    #[expect(clippy::disallowed_methods, reason = "files are rt's business")]
    let pages = std::fs::read("/proc/self/statm").ok()?;
    let pages = String::from_utf8(pages).ok()?;
    let pages: u64 = pages.split(' ').nth(1)?.parse().ok()?;
    Some(pages * memory_page_bytes() as u64)
}

/// The size of a page of memory: 4, 16 or 64 KiB on arm64.
pub(in crate::rt) fn memory_page_bytes() -> usize {
    rustix::param::page_size()
}

/// Returns the number of open descriptors, which the kernel reports as the size of `/proc/self/fd`. Listing the entries
/// would stall a core for milliseconds when there are many.
fn descriptors() -> Option<u64> {
    let folder = std::fs::metadata("/proc/self/fd").ok()?;
    Some(folder.len()).filter(|count| *count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_process_reports_nonzero_usage() {
        let found = usage(Path::new("/"));
        assert!(found.cpu > Duration::ZERO && found.resident_bytes > 1 << 20, "{found:?}");
        assert!(found.descriptors.is_none_or(|count| count >= 3 && count <= found.descriptors_max));
        assert!(found.disk.total_bytes > found.disk.free_bytes && found.disk.free_bytes > 0);
        assert!(space(Path::new("/nowhere")).is_err());
    }
}
