//! Unbuffered input and output for which a command can wait with a time limit.
//!
//! The descriptors stay blocking, because other processes may share them.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;

/// A pipe or a file that is read.
pub(crate) struct Input(File);

impl Input {
    pub(crate) fn open(path: &Path) -> io::Result<Input> {
        File::open(path).map(Input)
    }

    pub(crate) fn standard() -> io::Result<Input> {
        Ok(Input(io::stdin().as_fd().try_clone_to_owned()?.into()))
    }

    /// Waits for at most `timeout`, and returns true if a read would not block.
    pub(crate) fn wait(&self, timeout: Duration) -> io::Result<bool> {
        poll(&self.0, PollFlags::IN, timeout)
    }
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

/// A pipe or a file that is written.
pub(crate) struct Output {
    file: File,
    is_on_disk: bool,
    is_pipe_or_socket: bool,
}

impl Output {
    pub(crate) fn new(descriptor: impl AsFd) -> io::Result<Output> {
        let file = File::from(descriptor.as_fd().try_clone_to_owned()?);
        let kind = file.metadata()?.file_type();
        Ok(Output {
            file,
            is_on_disk: kind.is_file() || kind.is_block_device(),
            is_pipe_or_socket: kind.is_fifo() || kind.is_socket(),
        })
    }

    /// Writes some of the bytes and returns their number, or `None` if the reader has made no room within `timeout`.
    pub(crate) fn write_within(&mut self, mut bytes: &[u8], timeout: Duration) -> io::Result<Option<usize>> {
        if self.is_pipe_or_socket {
            if !poll(&self.file, PollFlags::OUT, timeout)? {
                return Ok(None);
            }
            // Only this much is certain to fit.
            bytes = &bytes[..bytes.len().min(libc::PIPE_BUF)];
        }
        self.file.write(bytes).map(Some)
    }

    /// Makes a file durable. Other outputs need nothing.
    pub(crate) fn sync(&self) -> io::Result<()> {
        if !self.is_on_disk {
            return Ok(());
        }
        match self.file.sync_all() {
            // Some file systems cannot sync at all.
            Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
            synced => synced,
        }
    }
}

/// Returns true if one of the `events` or an error has occurred. A signal ends the wait early.
fn poll(file: &File, events: PollFlags, timeout: Duration) -> io::Result<bool> {
    // A timeout that is too long for the kernel counts as none.
    let timeout = Timespec::try_from(timeout).ok();
    match rustix::event::poll(&mut [PollFd::new(file, events)], timeout.as_ref()) {
        Ok(ready) => Ok(ready > 0),
        Err(Errno::INTR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
