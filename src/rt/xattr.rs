//! Short extended attributes of open files. Pipes and some file systems have none.

use std::ffi::CStr;
use std::io;
use std::os::fd::BorrowedFd;

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};

const VALUE_BYTES_MAX: usize = 64;

pub(crate) fn get(file: BorrowedFd<'_>, name: &CStr) -> io::Result<Vec<u8>> {
    let mut value = vec![0u8; VALUE_BYTES_MAX];
    let length = fgetxattr(file, name, &mut value[..])?;
    value.truncate(length);
    Ok(value)
}

pub(crate) fn set(file: BorrowedFd<'_>, name: &CStr, value: &[u8]) -> io::Result<()> {
    debug_assert!(value.len() <= VALUE_BYTES_MAX, "`get` could not read it");
    Ok(fsetxattr(file, name, value, XattrFlags::empty())?)
}
