//! Asks the kernel what resources this process uses.

#![expect(unsafe_code, reason = "three system calls that fill a struct")]

pub(super) mod core_timer;

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::Duration;

use super::preflight::limit;
use crate::rt::usage::{Space, Usage};

pub(in crate::rt) fn file_bytes_max() -> u64 {
    limit(libc::RLIMIT_FSIZE).rlim_cur
}

pub(in crate::rt) fn usage(dir: &Path) -> Usage {
    Usage {
        cpu: cpu(),
        resident_bytes: resident_bytes().unwrap_or_default(),
        descriptors: descriptors(),
        descriptors_max: limit(libc::RLIMIT_NOFILE).rlim_cur,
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

fn statvfs(path: &Path) -> io::Result<libc::statvfs> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: the path ends with a zero and both live across the call; an all-zero struct is valid.
    let (result, found) = unsafe {
        let mut found: libc::statvfs = std::mem::zeroed();
        (libc::statvfs(path.as_ptr(), &raw mut found), found)
    };
    if result == 0 { Ok(found) } else { Err(io::Error::last_os_error()) }
}

/// [`space`], unless the file system reports no size at all, which must not be taken for a full disk.
pub(crate) fn known_space(path: &Path) -> Option<Space> {
    space(path).ok().filter(|space| space.total_bytes > 0)
}

fn cpu() -> Duration {
    // SAFETY: an all-zero struct is valid and lives across the call, which cannot fail for this process.
    let used = unsafe {
        let mut used: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_SELF, &raw mut used);
        used
    };
    let time = |part: libc::timeval| {
        Duration::from_secs(part.tv_sec.unsigned_abs()) + Duration::from_micros(part.tv_usec.unsigned_abs())
    };
    time(used.ru_utime) + time(used.ru_stime)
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
    // SAFETY: no pointers; the page size is always known.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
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
