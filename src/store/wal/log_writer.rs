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

use super::queue::GROUP_BYTES_MAX;
use super::segments::ReadySegment;
use crate::base::limits::DISK_PAGE_BYTES;
use crate::rt::Rt;
use crate::rt::file::{Buf, File};
use crate::store::format::Owner;
use crate::store::format::frame::{Chain, GROUP_HEAD_BYTES, Header, Kind, Log, group_bytes};

const PAGE: u64 = DISK_PAGE_BYTES as u64;
/// A buffer up to this length is kept for the next group. A new one costs more in page faults than filling it does.
const SPARE_BYTES_MAX: usize = GROUP_BYTES_MAX + DISK_PAGE_BYTES;
/// A longer buffer is kept only while the groups are longer too, so the seal of an idle log frees it.
const IDLE_SPARE_BYTES_MAX: usize = 64 << 10;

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
    /// True if the log must continue in another file, because a write has failed.
    pub(crate) is_abandoned: bool,
    pub(crate) spare: Option<SpareBuf>,
}

/// The buffer of the previous group. A small group is mostly padding, which is already zero in this buffer.
pub(crate) struct SpareBuf {
    buf: Buf,
    /// All bytes from this offset on are zero.
    used: usize,
}

impl SpareBuf {
    /// Returns true if a group that takes `len` bytes on disk should use this buffer.
    fn suits(&self, len: usize) -> bool {
        let own = self.buf.len();
        own >= len && (own <= IDLE_SPARE_BYTES_MAX || len > IDLE_SPARE_BYTES_MAX)
    }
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
        let header =
            Header { log: Log::Wal, owner, id: ready.id, bytes: ready.bytes, salt: rt.entropy(), first_seq, prev_id };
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
            is_abandoned: false,
            spare: None,
        })
    }

    /// Whether a group with this body still fits.
    pub(crate) fn fits(&self, body_len: usize) -> bool {
        !self.is_abandoned && self.offset + group_bytes(body_len) as u64 + 2 * PAGE <= self.bytes
    }

    /// Number of the last durable DATA group.
    pub(crate) fn seq(&self) -> u64 {
        self.chain.seq()
    }

    pub(crate) fn needs_seal(&self) -> bool {
        !self.sealed && !self.is_abandoned
    }

    /// Writes one DATA group, which must fit; returns its length on disk.
    pub(crate) async fn write(&mut self, body: &[u8]) -> io::Result<u64> {
        let len = self.write_group(body.len(), |chain, buf| chain.data(body, buf)).await?;
        self.sealed = false;
        Ok(len)
    }

    /// Writes a SEAL or a ROLL.
    pub(crate) async fn write_marker(&mut self, kind: Kind) -> io::Result<()> {
        self.write_group(0, |chain, buf| chain.mark(kind, buf)).await?;
        self.sealed = true;
        Ok(())
    }

    /// Pads and writes a group, and returns its length on disk. `encode` must set every byte of the head and the body.
    async fn write_group(&mut self, body_len: usize, encode: impl FnOnce(&mut Chain, &mut [u8])) -> io::Result<u64> {
        assert!(!self.is_abandoned, "nothing is written after a failed write");
        let used = GROUP_HEAD_BYTES + body_len;
        let len = group_bytes(body_len);
        let mut buf = match self.spare.take().filter(|spare| spare.suits(len)) {
            Some(mut spare) => {
                spare.buf[used..spare.used.max(used)].fill(0);
                spare.buf
            }
            None => self.file.alloc(len),
        };
        let mut chain = self.chain.clone();
        encode(&mut chain, &mut buf[..len]);
        let buf = self.file.write_prefix(buf, len, self.offset).await?;
        self.chain = chain;
        self.spare = (len <= SPARE_BYTES_MAX).then_some(SpareBuf { buf, used });
        self.offset += len as u64;
        Ok(len as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::file::Mode;
    use crate::rt::sim::World;

    #[test]
    fn a_reused_buffer_gives_the_same_bytes_as_a_new_one() {
        let world = World::new(1);
        let rt = world.boot(1, 1).remove(0);
        world.run(&rt, async {
            rt.create_dir("/data".as_ref()).await.unwrap();
            let path = PathBuf::from("/data/log");
            let file = rt.open(&path, Mode::Create).await.unwrap();
            let id = 1;
            let bytes = 4 << 20;
            let owner = Owner { node: 7, shard: 1 };
            let ready = ReadySegment { id, bytes, path, file };
            let mut writer = LogWriter::start(&rt, owner, ready, 1, 0).await.unwrap();
            let mut chain = writer.chain.clone();
            for len in [
                100,
                99,
                4040,
                1,
                12_000,
                0,
                4041,
                8200,
                GROUP_BYTES_MAX,
                IDLE_SPARE_BYTES_MAX,
                0,
                SPARE_BYTES_MAX,
                5,
                0,
            ] {
                let at = writer.offset;
                let body = vec![0xff; len];
                let mut expected = vec![0; group_bytes(len)];
                if body.is_empty() {
                    chain.mark(Kind::Seal, &mut expected);
                    writer.write_marker(Kind::Seal).await.unwrap();
                } else {
                    chain.data(&body, &mut expected);
                    writer.write(&body).await.unwrap();
                }
                assert_eq!(writer.file.len(), at + expected.len() as u64);
                let written = writer.file.read_at(at, expected.len()).await.unwrap();
                assert!(written == expected, "a body of {len} bytes");
                assert_eq!(writer.spare.is_some(), len < SPARE_BYTES_MAX);
                if let Some(spare) = &writer.spare {
                    let is_long = spare.buf.len() == SPARE_BYTES_MAX;
                    assert_eq!(is_long, len >= IDLE_SPARE_BYTES_MAX);
                }
            }
        });
    }
}
