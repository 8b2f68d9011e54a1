//! The writer of a log file, which is a WAL segment or a manifest. It appends groups, and each group is on stable
//! storage before the next one is written.
//!
//! ```text
//! |header|DATA|DATA DATA|SEAL|DATA|...|ROLL|
//!                                  ^at
//! ```
//!
//! Two pages stay free after every DATA group, for the SEAL and ROLL markers that may have to follow it. After an error
//! nothing more may be written, because the content of the file at `offset` is unknown.

use std::io;
use std::path::PathBuf;

use super::segments::ReadySegment;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::Rt;
use crate::rt::file::File;
use crate::store::format::Owner;
use crate::store::format::frame::{Chain, Header, Kind, Log, group_bytes};

const PAGE: u64 = DISK_PAGE_BYTES as u64;

/// Appends groups and markers to a WAL segment or a manifest.
pub(crate) struct LogWriter {
    pub(crate) id: u64,
    /// The length of the file.
    pub(crate) bytes: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: File,
    /// The offset at which the next group or marker is written.
    pub(crate) offset: u64,
    pub(crate) chain: Chain,
    /// True if no DATA group has been written since the last marker, or since the start.
    pub(crate) sealed: bool,
}

impl LogWriter {
    /// Returns the length that a segment needs for a group with a body of this length.
    pub(crate) fn bytes_for(body_len: usize) -> u64 {
        PAGE + group_bytes(body_len) as u64 + 2 * PAGE
    }

    /// Starts a WAL segment. Its header, with a fresh salt, is durable when this returns.
    pub(crate) async fn start(
        rt: &Rt,
        owner: Owner,
        ready: ReadySegment,
        first_seq: u64,
        prev_id: u64,
    ) -> io::Result<LogWriter> {
        let header = Header {
            log: Log::Wal,
            owner,
            id: ready.id,
            bytes: ready.bytes,
            salt: rt.entropy(),
            first_seq,
            prev_id,
        };
        let mut page = ready.file.alloc(DISK_PAGE_BYTES);
        header.encode(&mut page);
        ready.file.write_at(page, 0).await?;
        Ok(LogWriter {
            id: ready.id,
            bytes: ready.bytes,
            path: ready.path,
            file: ready.file,
            offset: PAGE,
            chain: Chain::new(&header),
            sealed: true,
        })
    }

    /// Whether a group with this body still fits.
    pub(crate) fn fits(&self, body_len: usize) -> bool {
        self.offset + group_bytes(body_len) as u64 + 2 * PAGE <= self.bytes
    }

    /// Number of the last DATA group.
    pub(crate) fn seq(&self) -> u64 {
        self.chain.seq()
    }

    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed
    }

    /// Writes one DATA group, which must fit; returns its length on disk.
    pub(crate) async fn write(&mut self, body: &[u8]) -> io::Result<u64> {
        let mut buf = self.file.alloc(group_bytes(body.len()));
        let len = buf.len() as u64;
        self.chain.data(body, &mut buf);
        self.file.write_at(buf, self.offset).await?;
        self.offset += len;
        self.sealed = false;
        Ok(len)
    }

    /// Writes a SEAL or a ROLL.
    pub(crate) async fn write_marker(&mut self, kind: Kind) -> io::Result<()> {
        let mut page = self.file.alloc(DISK_PAGE_BYTES);
        self.chain.mark(kind, &mut page);
        self.file.write_at(page, self.offset).await?;
        self.offset += PAGE;
        self.sealed = true;
        Ok(())
    }
}
