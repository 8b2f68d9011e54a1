//! What direct I/O needs: aligned buffers, descriptors that bypass the page cache, and a file system that allows both.
//!
//! All files are written in pages of [`DISK_PAGE_BYTES`]. Where direct I/O is refused, or needs larger units than
//! that, the same pages go through the page cache and are followed by the same syncs.

#![expect(clippy::disallowed_methods, reason = "files are rt's business")]

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::ops::{Deref, DerefMut, Range};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use rustix::fs::{AtFlags, OFlags, StatxFlags, fcntl_getfl, fcntl_setfl, statx};

use super::error::StartError;
use super::paths;
use crate::base::limits::{DISK_PAGE_BYTES, SHARED_ZEROS_BYTES};

const PAGE: u32 = DISK_PAGE_BYTES as u32;
/// The content of `tmp/probe`.
const PROBE: [u8; DISK_PAGE_BYTES] = [b'k'; DISK_PAGE_BYTES];

/// Bytes that begin at a multiple of [`DISK_PAGE_BYTES`] in memory, whatever the size of memory pages.
pub(in crate::rt) enum Buf {
    /// The bytes within the range.
    Owned(Vec<u8>, Range<usize>),
    /// This many zeros, up to [`SHARED_ZEROS_BYTES`]. All such buffers share their memory until they are changed.
    Zeros(usize),
}

impl Buf {
    pub(in crate::rt) fn zeroed(len: usize) -> Buf {
        let bytes = vec![0; len + DISK_PAGE_BYTES];
        let start = bytes.as_ptr().align_offset(DISK_PAGE_BYTES);
        Buf::Owned(bytes, start..start + len)
    }

    /// Selects a range of the original buffer, without changing any byte. It must begin at a page.
    pub(in crate::rt) fn select(self, range: Range<usize>) -> Buf {
        match self {
            Buf::Owned(bytes, _) => {
                let start = bytes.as_ptr().align_offset(DISK_PAGE_BYTES);
                Buf::Owned(bytes, start + range.start..start + range.end)
            }
            Buf::Zeros(_) => Buf::Zeros(range.len()),
        }
    }
}

impl Deref for Buf {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Buf::Owned(bytes, range) => &bytes[range.clone()],
            Buf::Zeros(len) => shared_zeros(*len),
        }
    }
}

#[cold]
fn shared_zeros(len: usize) -> &'static [u8] {
    static ZEROS: LazyLock<Buf> = LazyLock::new(|| Buf::zeroed(SHARED_ZEROS_BYTES));
    &ZEROS[..len]
}

impl DerefMut for Buf {
    fn deref_mut(&mut self) -> &mut [u8] {
        match *self {
            Buf::Owned(ref mut bytes, ref range) => &mut bytes[range.clone()],
            Buf::Zeros(len) => {
                *self = Buf::zeroed(len);
                self
            }
        }
    }
}

/// Turns direct I/O on for `file`, and returns the unit in which it can be read.
pub(super) fn enable(file: &File) -> io::Result<u64> {
    let sector = sector_bytes(required_alignment(file))?;
    fcntl_setfl(file, fcntl_getfl(file)? | OFlags::DIRECT)?;
    Ok(sector)
}

/// The alignment that direct I/O needs in the file and in memory. Kernels before 6.1 and some file systems do not say.
fn required_alignment(file: &File) -> Option<(u32, u32)> {
    let stat = statx(file, c"", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
    let is_known = stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0;
    is_known.then_some((stat.stx_dio_offset_align, stat.stx_dio_mem_align))
}

/// Returns the smallest unit of a read. Units below a page save I/O, because a table block seldom lies within one page.
fn sector_bytes(alignment: Option<(u32, u32)>) -> io::Result<u64> {
    let refused = |why: String| Err(io::Error::new(ErrorKind::Unsupported, why));
    match alignment {
        None => Ok(PAGE.into()),
        Some((0, _)) => refused("the file system does not offer it".to_owned()),
        Some((offset, memory)) if offset.max(memory) > PAGE => {
            refused(format!("it needs units of {} bytes", offset.max(memory)))
        }
        Some((offset, _)) => Ok(offset.max(512).into()),
    }
}

/// A file of at least one page, on which direct I/O is tried before the cores start.
pub(super) struct Probe {
    path: PathBuf,
    /// True if this process created the file, so that writing is tested too.
    is_ours: bool,
}

impl Probe {
    /// Creates `dir` and `tmp/probe` in it. A probe file from an earlier start is reused, because the disk may be full.
    pub(super) fn create(dir: &Path) -> Result<Probe, StartError> {
        let path = dir.join("tmp/probe");
        let write = || {
            paths::create_dir(&dir.join("tmp"))?;
            if paths::read_file(&path).is_ok_and(|bytes| bytes == PROBE) {
                return Ok(());
            }
            let mut probe = File::create(&path)?;
            probe.write_all(&PROBE)?;
            probe.sync_all()
        };
        write().map_err(|why| StartError::DirUnusable { dir: dir.to_owned(), why })?;
        let is_ours = true;
        Ok(Probe { path, is_ours })
    }

    /// Finds a readable file in or below a directory in which nothing may change.
    pub(super) fn find(dir: &Path) -> Option<Probe> {
        let mut folders = Vec::new();
        for entry in std::fs::read_dir(dir).ok()?.flatten() {
            let path = entry.path();
            let kind = entry.file_type().ok()?;
            let mut page = [0; DISK_PAGE_BYTES];
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() && File::open(&path).is_ok_and(|mut file| file.read_exact(&mut page).is_ok()) {
                let is_ours = false;
                return Some(Probe { path, is_ours });
            }
        }
        folders.iter().find_map(|folder| Probe::find(folder))
    }

    /// Why direct I/O cannot be used here, if it cannot. Other errors, such as a full or read-only disk, say nothing
    /// about direct I/O; the store reports them when it meets them.
    pub(super) fn refusal(&self) -> Option<io::Error> {
        let open = |write| File::options().read(true).write(write).open(&self.path);
        let file = open(self.is_ours).or_else(|_| open(false)).ok()?;
        let transfer = || {
            let mut page = Buf::zeroed(DISK_PAGE_BYTES);
            file.read_exact_at(&mut page, 0)?;
            if self.is_ours { file.write_all_at(&page, 0) } else { Ok(()) }
        };
        let is_refusal = |error: &io::Error| matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported);
        enable(&file).err().or_else(|| transfer().err().filter(is_refusal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sectors_larger_than_a_page_rule_direct_io_out() {
        let sector = |alignment| sector_bytes(alignment).map_err(|error| error.to_string());
        assert_eq!(sector(None), Ok(4096));
        assert_eq!(sector(Some((512, 4))), Ok(512));
        assert_eq!(sector(Some((4096, 512))), Ok(4096));
        for alignment in [(16384, 512), (512, 16384)] {
            let why = "it needs units of 16384 bytes".to_owned();
            assert_eq!(sector(Some(alignment)), Err(why));
        }
        assert!(sector(Some((0, 0))).is_err());
    }

    #[test]
    fn a_shortened_buffer_keeps_its_bytes() {
        let mut buf = Buf::zeroed(DISK_PAGE_BYTES + 2);
        buf[..2].copy_from_slice(b"ab");
        buf[DISK_PAGE_BYTES..].copy_from_slice(b"cd");
        let buf = buf.select(DISK_PAGE_BYTES..DISK_PAGE_BYTES + 2);
        assert_eq!(*buf, *b"cd");
        assert_eq!(*buf.select(0..2), *b"ab");
    }

    #[test]
    fn zeros_are_shared_until_they_are_changed() {
        let mut changed = Buf::Zeros(512);
        let other = Buf::Zeros(SHARED_ZEROS_BYTES);
        assert_eq!(changed.as_ptr(), other.as_ptr());
        changed.fill(1);
        assert!(*changed == [1; 512] && *other == vec![0; SHARED_ZEROS_BYTES]);
    }

    #[test]
    fn buffers_are_aligned_and_zeroed() {
        for len in [512, DISK_PAGE_BYTES, 1 << 20] {
            let buf = Buf::zeroed(len);
            assert!(buf.as_ptr().addr().is_multiple_of(DISK_PAGE_BYTES));
            assert!(*buf == vec![0; len]);
        }
    }
}
