//! Short extended attributes of open files. Pipes and some file systems have none.

#![expect(unsafe_code, reason = "fgetxattr and fsetxattr have no safe wrapper")]

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

const VALUE_BYTES_MAX: usize = 64;

pub(crate) fn get(file: BorrowedFd<'_>, name: &CStr) -> io::Result<Vec<u8>> {
    let mut value = vec![0u8; VALUE_BYTES_MAX];
    // SAFETY: `name` ends with a zero byte, and the kernel writes at most `value.len()` bytes.
    let length = unsafe { libc::fgetxattr(file.as_raw_fd(), name.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    value.truncate(usize::try_from(length).map_err(|_| io::Error::last_os_error())?);
    Ok(value)
}

pub(crate) fn set(file: BorrowedFd<'_>, name: &CStr, value: &[u8]) -> io::Result<()> {
    debug_assert!(value.len() <= VALUE_BYTES_MAX, "`get` could not read it");
    // SAFETY: `name` ends with a zero byte, and the kernel reads `value.len()` bytes.
    let result = unsafe { libc::fsetxattr(file.as_raw_fd(), name.as_ptr(), value.as_ptr().cast(), value.len(), 0) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
