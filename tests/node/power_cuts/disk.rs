//! A disk with a volatile write cache and ext4, whose power can be cut.
//!
//! `EXT4_IOC_SHUTDOWN` discards what a file system has not yet sent to its device. That alone would spare every direct
//! write, synced or not. So the image of the loop device lies on a second ext4, which is shut down too. Its page cache
//! acts as the disk's write cache, because a loop device turns a flush into an `fsync` of its image.

#![expect(unsafe_code, reason = "unshare and the ioctl have no safe wrapper")]

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::process::scratch;
use crate::three_nodes::wait_until;

const EXT4_IOC_SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(b'X' as u32, 125);
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;
const IMAGE_BYTES: u64 = 1 << 30;

/// Runs `test` with new disks, in a thread with its own mount namespace. No other test inherits the mounts, and the
/// kernel removes them and their loop devices even if this process is killed.
pub(super) fn with_disks(count: usize, test: impl FnOnce(&[Disk]) + Send) {
    let create = || -> io::Result<Vec<Disk>> {
        // SAFETY: the call takes no pointers, and affects only this thread.
        if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
            return Err(io::Error::last_os_error());
        }
        run("mount --make-rprivate", &[Path::new("/")])?;
        (0..count).map(|_| Disk::create()).collect()
    };
    std::thread::scope(|scope| {
        scope.spawn(|| match create() {
            Ok(disks) => test(&disks),
            Err(why) => println!("skipped: this needs root, loop devices and mkfs.ext4: {why}"),
        });
    });
}

/// Cuts the power of all disks at once.
pub(super) fn cut_power(disks: &[Disk]) {
    std::thread::scope(|scope| {
        for disk in disks {
            // The cache goes first, because a shutdown flushes the device.
            scope.spawn(|| {
                disk.cache.shut_down();
                disk.files.shut_down();
            });
        }
    });
}

/// Mounts the disks again after a cut. The programs that used them must have ended.
pub(super) fn restore_power(disks: &[Disk]) {
    for Disk { files, cache, .. } in disks {
        files.unmount();
        cache.unmount();
        cache.mount().expect("ext4 recovers");
        files.mount().expect("ext4 recovers");
    }
}

/// A disk that is mounted at `disk` in a scratch directory. The fields are in the order in which they must be dropped.
pub(super) struct Disk {
    files: Ext4,
    cache: Ext4,
    dir: TempDir,
}

impl Disk {
    fn create() -> io::Result<Disk> {
        let dir = scratch();
        let path = dir.path().canonicalize()?;
        // The host keeps its power, so flushes need not reach its disk.
        let cache = Ext4::create(path.join("image"), path.join("cache"), "nobarrier")?;
        let files = Ext4::create(path.join("cache/image"), path.join("disk"), "barrier")?;
        Ok(Disk { files, cache, dir })
    }

    /// Returns the scratch directory, which a cut does not affect.
    pub(super) fn cwd(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn root(&self) -> &Path {
        &self.files.root
    }

    pub(super) fn sync(&self) {
        run("sync -f", &[self.root()]).expect("the disk has power");
    }

    /// Returns the folder of the disk's loop device in `/sys`.
    pub(super) fn device(&self) -> PathBuf {
        let root = open_in_image(self.root(), &self.files.image).expect("the image is mounted");
        sys_folder(root.metadata().expect("it is open").dev())
    }

    /// Freezes the cache. The loop device serves one request at a time, so all wait behind the next write.
    pub(super) fn stall_at_next_write(&self) -> Stall {
        assert!(open_in_image(&self.cache.root, &self.cache.image).is_some(), "this would freeze the host");
        // The shell thaws the cache at the end of its input, even if this process is killed.
        let script = r#"fsfreeze -f "$0" && { echo; read -r line; fsfreeze -u "$0"; }"#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(&self.cache.root).process_group(0);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
        shell.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the cache is frozen");
        Stall(shell)
    }
}

/// Keeps a disk stalled until it is dropped.
pub(super) struct Stall(Child);

impl Drop for Stall {
    fn drop(&mut self) {
        // Waiting closes the shell's input.
        drop(self.0.wait());
    }
}

/// A file system in an image file. Its loop device is detached when it is unmounted.
struct Ext4 {
    image: PathBuf,
    root: PathBuf,
    barrier: &'static str,
}

impl Ext4 {
    fn create(image: PathBuf, root: PathBuf, barrier: &'static str) -> io::Result<Ext4> {
        File::create_new(&image)?.set_len(IMAGE_BYTES)?;
        run("mkfs.ext4 -qF -b 4096 -E lazy_journal_init", &[&image])?;
        fs::create_dir(&root)?;
        let created = Ext4 { image, root, barrier };
        created.mount().map(|()| created)
    }

    fn mount(&self) -> io::Result<()> {
        // By default, ext4 hides missing syncs: it commits every 5 s, and writes a file out when it replaces another.
        let options = "loop,commit=600,noauto_da_alloc,noinit_itable,errors=remount-ro";
        let line = format!("mount -t ext4 -o {options},{}", self.barrier);
        run(&line, &[&self.image, &self.root])
    }

    /// Retries while the file system is busy, because io_uring closes the files of a killed process late.
    fn unmount(&self) {
        wait_until("unmounted", || run("umount", &[&self.root]).map_err(|error| error.to_string()));
    }

    /// Shuts the file system down without a flush of its journal. On any other, that would bring down the host.
    fn shut_down(&self) {
        let root = open_in_image(&self.root, &self.image).expect("the image is mounted");
        let flags = EXT4_GOING_FLAGS_NOLOGFLUSH;
        // SAFETY: the flags live across the call, and the descriptor is on this test's own image.
        let result = unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, &raw const flags) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        // This fails only if nothing is mounted.
        run("umount --lazy", &[&self.root]).unwrap_or_default();
    }
}

/// Opens `dir`, and returns the descriptor only if `fstat` places it on a loop device that is attached to `image`.
fn open_in_image(dir: &Path, image: &Path) -> Option<File> {
    let dir = File::open(dir).ok()?;
    let attached = fs::read_to_string(sys_folder(dir.metadata().ok()?.dev()).join("loop/backing_file"));
    (Path::new(attached.ok()?.strip_suffix('\n')?) == image).then_some(dir)
}

fn sys_folder(device: u64) -> PathBuf {
    format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device)).into()
}

fn run(line: &str, paths: &[&Path]) -> io::Result<()> {
    let words: Vec<&str> = line.split(' ').collect();
    let ended = Command::new(words[0]).args(&words[1..]).args(paths).output()?;
    if ended.status.success() { Ok(()) } else { Err(io::Error::other(format!("{line}: {ended:?}"))) }
}

#[test]
#[ignore = "long run"]
fn only_the_mounted_image_is_opened_for_a_shutdown() {
    with_disks(1, |disks| {
        let Disk { files, cache, .. } = &disks[0];
        assert!(open_in_image(&files.root, &files.image).is_some());
        assert!(open_in_image(&cache.root, &files.image).is_none());
        files.unmount();
        assert!(open_in_image(&files.root, &files.image).is_none());
    });
}
