//! Writes a stream of bytes to a new file with direct I/O, in large page-aligned pieces.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::Rt;
use crate::rt::file::{Buf, File};
use crate::store::compaction::in_flight::InFlight;

/// A buffer that writes a stream of bytes to a file in whole extents.
pub(crate) struct Extents {
    rt: Rt,
    file: Rc<File>,
    /// The write that is in flight.
    writing: Option<InFlight<io::Result<Buf>>>,
    /// A buffer that has been written. It is filled again, because a new one would have to be cleared.
    spare: Option<Buf>,
    waiting: VecDeque<Buf>,
    filling: Option<Buf>,
    filled: usize,
    /// Bytes appended.
    end: u64,
    /// Bytes handed to the file.
    written: u64,
}

pub(super) const EXTENT_BYTES: usize = 256 << 10;

impl Extents {
    pub(crate) fn new(rt: &Rt, file: File) -> Extents {
        Extents {
            rt: rt.clone(),
            file: Rc::new(file),
            writing: None,
            spare: None,
            waiting: VecDeque::new(),
            filling: None,
            filled: 0,
            end: 0,
            written: 0,
        }
    }

    pub(crate) fn append(&mut self, mut bytes: &[u8]) {
        self.end += bytes.len() as u64;
        while !bytes.is_empty() {
            let buf =
                self.filling.get_or_insert_with(|| self.spare.take().unwrap_or_else(|| self.file.alloc(EXTENT_BYTES)));
            let (now, later) = bytes.split_at(bytes.len().min(buf.len() - self.filled));
            buf[self.filled..self.filled + now.len()].copy_from_slice(now);
            self.filled += now.len();
            bytes = later;
            if self.filled == buf.len() {
                self.waiting.extend(self.filling.take());
                self.filled = 0;
            }
        }
    }

    pub(crate) fn pad_to_page(&mut self) {
        let pad = self.end.next_multiple_of(DISK_PAGE_BYTES as u64) - self.end;
        self.append(&[0; DISK_PAGE_BYTES][..pad as usize]);
    }

    /// Queues the partly filled last extent, truncated to its content, which must be whole pages.
    fn close_extent(&mut self) {
        if let Some(buf) = self.filling.take() {
            let mut last = self.file.alloc(self.filled);
            last.copy_from_slice(&buf[..self.filled]);
            self.waiting.push_back(last);
            self.filled = 0;
        }
    }

    /// Returns the number of bytes that have been appended.
    pub(crate) fn bytes(&self) -> u64 {
        self.end
    }

    pub(super) fn has_full_extents(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Writes the rest, which must be whole pages, and syncs the file.
    pub(crate) async fn finish(mut self) -> io::Result<()> {
        self.close_extent();
        self.drain().await?;
        self.wait_for_write().await?;
        self.file.sync().await
    }

    /// Starts to write each full extent once the previous one is written, and returns their total length.
    pub(crate) async fn drain(&mut self) -> io::Result<u64> {
        let before = self.written;
        while let Some(buf) = self.waiting.pop_front() {
            self.wait_for_write().await?;
            let file = Rc::clone(&self.file);
            let pos = self.written;
            let len = buf.len();
            self.written += len as u64;
            let write = async move { file.write_prefix(buf, len, pos).await };
            self.writing = Some(InFlight::start(&self.rt, write));
        }
        Ok(self.written - before)
    }

    /// Waits for the write that is in flight.
    async fn wait_for_write(&mut self) -> io::Result<()> {
        if let Some(writing) = self.writing.take() {
            self.spare = Some(writing.join().await?);
        }
        Ok(())
    }
}
