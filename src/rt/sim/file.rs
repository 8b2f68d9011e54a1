//! File operations of a simulated process: when each begins, how long it takes, and what a fault leaves of it.
//!
//! ```text
//! begin: counted, crash point checked, writes enter `pending_writes`   <- a crash from here on tears them
//! a random virtual pause                                         <- other tasks and operations go on
//! end:   the effect takes place
//! ```
//!
//! If a future is dropped during the pause, its write is at random either done but unsynced, or not done at all.

use std::cell::Cell;
use std::future::pending;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::Process;
use super::disk::{Drive, Fault, Link, Op, PendingWrite, parent};
use super::exec::Sleep;
use super::inode::SECTOR_BYTES;
use crate::rt::file::Mode;
use crate::rt::usage::Space;

/// An open file of one incarnation.
pub(in crate::rt) struct File {
    process: Process,
    link: Link,
    path: PathBuf,
    mode: Mode,
    len: Cell<u64>,
}

/// A write in flight. It is resolved exactly once, when it completes or is dropped.
struct InFlight<'a> {
    process: &'a Process,
    id: u64,
}

impl InFlight<'_> {
    fn take_pending(&self) -> Option<PendingWrite> {
        self.process.drive(|drive| drive.pending_writes.remove(&self.id))
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        // After a crash `pending_writes` is empty already, and there is nothing left to decide.
        let Some(pending_write) = self.take_pending() else {
            return;
        };
        if self.process.shared.exec.with_rng(fastrand::Rng::bool) {
            pending_write.link.borrow_mut().write(pending_write.pos, &pending_write.bytes);
        }
    }
}

impl Process {
    fn drive<T>(&self, act: impl FnOnce(&mut Drive) -> T) -> T {
        let mut drives = self.shared.drives.borrow_mut();
        act(drives.entry(self.node).or_default())
    }

    /// Starts an operation and returns its injected fault. If the node crashes here, `half` may be applied first, as
    /// the operation's partial effect.
    async fn begin(&self, kind: Op, half: impl FnOnce(&mut Drive)) -> Option<Fault> {
        self.halt_if_dead().await;
        let exec = &self.shared.exec;
        exec.record((kind as u64) << 32 | u64::from(self.node));
        let result = self.drive(|drive| drive.begin(kind));
        match result {
            Ok(fault) => fault,
            Err(()) => {
                if exec.with_rng(fastrand::Rng::bool) {
                    self.drive(half);
                }
                self.shared.end(self.node, true);
                pending().await
            }
        }
    }

    /// Waits for the simulated device latency: usually microseconds, and occasionally a stall.
    async fn device_latency(&self) {
        self.device_latency_after(Duration::ZERO).await;
    }

    async fn transfer_latency(&self, bytes: usize) {
        self.device_latency_after(self.drive(|drive| drive.throttle.enqueue(self.now(), bytes))).await;
    }

    async fn device_latency_after(&self, queued: Duration) {
        let usual = self.shared.exec.draw_latency(200_000, 20_000_000);
        let pause = queued + usual + self.drive(|drive| drive.slowness);
        Sleep::lasting(&self.shared.exec, pause).await;
        self.halt_if_dead().await;
    }

    /// Runs one atomic operation on directory entries.
    async fn name_op<T>(
        &self,
        kind: Op,
        takes_space: bool,
        act: impl Fn(&mut Drive) -> io::Result<T>,
    ) -> io::Result<T> {
        let half = |drive: &mut Drive| drop(act(drive));
        let fault = self.begin(kind, half).await;
        self.device_latency().await;
        let changes = fault == Some(Fault::ReadOnly) && matches!(kind, Op::Rename | Op::Remove);
        let takes_space = takes_space || changes;
        match fault.and_then(|fault| fault.error(takes_space)) {
            Some(error) => Err(error),
            None => self.drive(&act),
        }
    }

    pub(in crate::rt) fn space(&self) -> Option<Space> {
        self.drive(|drive| drive.space())
    }

    pub(in crate::rt) async fn open(&self, path: &Path, mode: Mode) -> io::Result<File> {
        let create = mode == Mode::Create;
        let link =
            self.name_op(Op::Open, create, |drive| if create { drive.create(path) } else { drive.find(path) }).await?;
        let len = link.borrow().visible().len() as u64;
        Ok(File { process: self.clone(), link, path: path.to_path_buf(), mode, len: Cell::new(len) })
    }

    pub(in crate::rt) async fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        let fault = self.begin(Op::ReadWhole, |_| ()).await;
        self.device_latency().await;
        if let Some(error) = fault.and_then(|fault| fault.error(false)) {
            return Err(error);
        }
        let link = self.drive(|drive| drive.find(path))?;
        let bytes = link.borrow().visible().to_vec();
        Ok(self.damaged(bytes, fault))
    }

    pub(in crate::rt) async fn map(&self, path: &Path) -> io::Result<Vec<u8>> {
        if let Ok(link) = self.drive(|drive| drive.find(path)) {
            link.borrow_mut().evict_abandoned();
        }
        self.read_file(path).await
    }

    pub(in crate::rt) async fn replace(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut name = path.as_os_str().to_owned();
        name.push(".tmp");
        let temporary = PathBuf::from(name);
        let file = self.open(&temporary, Mode::Create).await?;
        file.write_at(bytes.to_vec(), 0).await?;
        file.sync().await?;
        self.rename(&temporary, path).await?;
        self.sync_dir(parent(path)).await
    }

    pub(in crate::rt) async fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.name_op(Op::List, false, |drive| drive.list(dir)).await
    }

    pub(in crate::rt) async fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.name_op(Op::CreateDir, true, |drive| {
            drive.make_dirs(dir);
            Ok(())
        })
        .await
    }

    pub(in crate::rt) async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.name_op(Op::Rename, false, |drive| drive.rename(from, to)).await
    }

    pub(in crate::rt) async fn exchange_dirs(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.name_op(Op::Rename, false, |drive| drive.exchange_dirs(one, other)).await
    }

    pub(in crate::rt) async fn remove(&self, path: &Path) -> io::Result<()> {
        self.name_op(Op::Remove, false, |drive| drive.remove(path)).await
    }

    pub(in crate::rt) async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.name_op(Op::Rename, true, |drive| drive.name(to, drive.find(from)?)).await.map(drop)
    }

    pub(in crate::rt) async fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.name_op(Op::Remove, false, |drive| drive.remove_dir(dir)).await
    }

    pub(in crate::rt) async fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let fault = self.begin(Op::SyncDir, |_| ()).await;
        let sync_point = self.drive(|drive| drive.dir_sync_point(dir))?;
        self.device_latency().await;
        match fault.and_then(|fault| fault.error(false)) {
            Some(error) => Err(error),
            None => {
                self.drive(|drive| {
                    if !drive.ignores_sync(Op::SyncDir, dir) {
                        drive.sync_dir(dir, sync_point);
                    }
                });
                Ok(())
            }
        }
    }

    fn damaged(&self, mut bytes: Vec<u8>, fault: Option<Fault>) -> Vec<u8> {
        if fault == Some(Fault::FlipRead) && !bytes.is_empty() {
            let bit = self.shared.exec.with_rng(|rng| rng.usize(..bytes.len() * 8));
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        bytes
    }
}

impl File {
    pub(in crate::rt) fn len(&self) -> u64 {
        self.len.get()
    }

    pub(in crate::rt) fn inspect(&self, pos: u64, len: usize) -> Option<Vec<u8>> {
        self.link.borrow().visible().read(usize::try_from(pos).ok()?, len)
    }

    pub(in crate::rt) async fn read_at(&self, pos: u64, len: usize) -> io::Result<Vec<u8>> {
        let fault = self.process.begin(Op::Read, |_| ()).await;
        self.process.transfer_latency(len).await;
        if let Some((path, kind)) = self.process.drive(|drive| drive.unreadable.clone())
            && path == self.path
        {
            return Err(kind.into());
        }
        if let Some(error) = fault.and_then(|fault| fault.error(false)) {
            return Err(error);
        }
        let bytes = self.inspect(pos, len).ok_or(io::ErrorKind::UnexpectedEof)?;
        let chance = |one_in| self.process.shared.exec.with_rng(|rng| rng.u32(..one_in) == 0);
        let is_corrupt = self.process.drive(|drive| drive.corrupts_read(&self.path, chance));
        let fault = if is_corrupt { Some(Fault::FlipRead) } else { fault };
        Ok(self.process.damaged(bytes, fault))
    }

    pub(in crate::rt) async fn write_at(&self, bytes: Vec<u8>, pos: u64) -> io::Result<()> {
        if self.mode == Mode::Read {
            // EBADF
            return Err(io::Error::from_raw_os_error(9));
        }
        let len = bytes.len();
        let end = pos + len as u64;
        let pos = usize::try_from(pos).map_err(|_| io::ErrorKind::FileTooLarge)?;
        let pending_write = PendingWrite { link: self.link.clone(), pos, bytes };
        let id = self.process.shared.exec.serial();
        let half = Cell::new(Some(pending_write));
        let register = |drive: &mut Drive| {
            if let Some(pending_write) = half.take() {
                drive.pending_writes.insert(id, pending_write);
            }
        };
        let fault = self.process.begin(Op::Write, register).await;
        self.process.drive(register);
        let in_flight = InFlight { process: &self.process, id };
        self.process.transfer_latency(len).await;
        let Some(pending_write) = in_flight.take_pending() else {
            unreachable!("a living process finds its write where it left it")
        };
        if self.process.drive(|drive| drive.copies_on_write && drive.free_bytes() < len as u64) {
            if end <= self.len.get() && self.process.shared.exec.with_rng(fastrand::Rng::bool) {
                self.link.borrow_mut().write(pos, &pending_write.bytes);
            }
            return Err(io::ErrorKind::StorageFull.into());
        }
        let fits = self.accepted_bytes(&pending_write, fault);
        let bytes = &pending_write.bytes[..fits];
        match self.mode {
            Mode::WriteDurable if fits == len && !self.ignores_sync(Op::Write) => {
                self.link.borrow_mut().write_through(pos, bytes);
            }
            _ => self.link.borrow_mut().write(pos, bytes),
        }
        if fits < len {
            let error = fault.and_then(|fault| fault.error(true));
            return Err(error.unwrap_or(io::ErrorKind::StorageFull.into()));
        }
        self.len.set(self.len.get().max(end));
        Ok(())
    }

    /// An ordinary write of zeroes.
    pub(in crate::rt) async fn allocate(&self, bytes: u64) -> io::Result<()> {
        let bytes = usize::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        self.write_at(vec![0; bytes], 0).await
    }

    fn ignores_sync(&self, kind: Op) -> bool {
        self.process.drive(|drive| drive.ignores_sync(kind, &self.path))
    }

    /// Returns how many bytes of a write the device accepts.
    fn accepted_bytes(&self, pending_write: &PendingWrite, fault: Option<Fault>) -> usize {
        let len = pending_write.bytes.len();
        let cut = || {
            let sectors = len.div_ceil(SECTOR_BYTES);
            let taken = self.process.shared.exec.with_rng(|rng| rng.usize(..sectors));
            taken * SECTOR_BYTES
        };
        if fault.is_some_and(|fault| fault.error(true).is_some()) {
            return cut();
        }
        let grown = (pending_write.pos + len).saturating_sub(pending_write.link.borrow().visible().len());
        if grown as u64 > self.process.drive(|drive| drive.free_bytes()) {
            return cut();
        }
        len
    }

    pub(in crate::rt) async fn sync(&self) -> io::Result<()> {
        let fault = self.process.begin(Op::Sync, |_| ()).await;
        let sync_point = self.link.borrow().sync_point();
        self.process.device_latency().await;
        // A read-only file system has nothing to sync, so this fault does not apply.
        let fault = fault.filter(|fault| *fault != Fault::ReadOnly);
        match fault.and_then(|fault| fault.error(true)) {
            Some(error) => {
                self.link.borrow_mut().abandon(sync_point);
                Err(error)
            }
            None => {
                if !self.ignores_sync(Op::Sync) {
                    self.link.borrow_mut().sync(sync_point);
                }
                Ok(())
            }
        }
    }
}
