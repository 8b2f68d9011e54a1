"""Mounts the model of a cloud volume that volume.c implements, and counts its transfers."""

import contextlib
import math
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from processes import CLIENT_CORE, IDLE_TIMEOUT_S, Failed, output_of
from results import say_once

FUSE_HEADERS = Path("/usr/include/fuse3")
SECTOR_BYTES = 512
REAL_TIME_PRIORITY = 10
# A volume is idle once it has transferred less than QUIET_MB in QUIET_S.
QUIET_MB = 0.5
QUIET_S = 2


@dataclass(frozen=True)
class Limits:
    iops: float
    mb_per_s: float
    read_ms: float
    write_ms: float


UNLIMITED = Limits(math.inf, math.inf, 0, 0)
COMMON = Limits(iops=3000, mb_per_s=125, read_ms=0.6, write_ms=1)


@dataclass(frozen=True)
class Traffic:
    reads: int
    writes: int
    read_mb: float
    written_mb: float

    def __sub__(self, earlier: "Traffic") -> "Traffic":
        return Traffic(
            self.reads - earlier.reads,
            self.writes - earlier.writes,
            self.read_mb - earlier.read_mb,
            self.written_mb - earlier.written_mb,
        )

    @property
    def total_mb(self) -> float:
        return self.read_mb + self.written_mb


@dataclass(frozen=True)
class Volume:
    path: Path
    device_in_sysfs: Path
    model_input: IO[bytes]

    def limit(self, limits: Limits) -> None:
        self.model_input.write(f"{limits.iops} {limits.mb_per_s} {limits.read_ms} {limits.write_ms}\n".encode())
        self.model_input.flush()

    def traffic(self) -> Traffic:
        fields = (self.device_in_sysfs / "stat").read_text().split()
        reads, _, sectors_read, _, writes, _, sectors_written = map(int, fields[:7])
        return Traffic(reads, writes, sectors_read * SECTOR_BYTES / 1e6, sectors_written * SECTOR_BYTES / 1e6)

    def wait_until_idle(self, counts_reads: bool = True) -> float:
        """Returns the monotonic time at which the volume became idle."""
        active_at, traffic = time.monotonic(), self.traffic()
        deadline = active_at + IDLE_TIMEOUT_S
        while time.monotonic() < active_at + QUIET_S:
            if active_at > deadline:
                raise Failed(f"the volume is still busy after {IDLE_TIMEOUT_S} s")
            time.sleep(0.1)
            added = self.traffic() - traffic
            if (added.total_mb if counts_reads else added.written_mb) >= QUIET_MB:
                active_at, traffic = time.monotonic(), self.traffic()
        return active_at

    def drop_page_cache(self) -> None:
        """Evicts all files. Pages that another process has cached would not count against a server's memory limit."""
        output_of(["sync", "--file-system", str(self.path)])
        for path in filter(Path.is_file, self.path.rglob("*")):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def can_mount() -> bool:
    return os.geteuid() == 0 and FUSE_HEADERS.exists()


def start_model(program: Path, mount_point: Path, mib: int, stack: contextlib.ExitStack) -> IO[bytes]:
    """Builds and starts volume.c, and returns its input."""
    source = Path(__file__).with_suffix(".c")
    output_of(["cc", "-O2", str(source), f"-I{FUSE_HEADERS}", "-lfuse3", "-lm", "-o", str(program)])
    command = [*CLIENT_CORE, str(program), str(mount_point), str(mib)]
    # Ctrl-C must not reach the model, because unmounting ext4 needs it.
    model = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True))
    while not mount_point.is_mount():
        if model.poll() is not None:
            raise Failed("the model of the volume did not start")
        time.sleep(0.05)
    try:
        os.sched_setscheduler(model.pid, os.SCHED_FIFO, os.sched_param(REAL_TIME_PRIORITY))
    except PermissionError:
        say_once("warning: the volume gets no real-time priority, so a busy CPU delays it")
    assert model.stdin, "the input is a pipe"
    return model.stdin


@contextlib.contextmanager
def mounted(mib: int) -> Iterator[Volume]:
    """Yields an empty volume without limits."""
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-volume.")))
        fuse, ext4 = home / "fuse", home / "ext4"
        fuse.mkdir()
        ext4.mkdir()
        model_input = start_model(home / "volume", fuse, mib, stack)
        device = output_of(["losetup", "--find", "--show", "--direct-io=on", str(fuse / "file")]).strip()
        stack.callback(output_of, ["losetup", "--detach", device])

        # A cloud volume has no volatile cache. The next user of the loop device would inherit that setting.
        device_in_sysfs = Path("/sys/block", Path(device).name)
        write_cache = device_in_sysfs / "queue/write_cache"
        stack.callback(write_cache.write_text, write_cache.read_text())
        write_cache.write_text("write through")

        # Lazy initialisation would write during the measurements.
        options = "-q -m 0 -b 4096 -i 262144 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0"
        output_of(["mkfs.ext4", *options.split(), device])
        output_of(["mount", device, str(ext4)])
        stack.callback(output_of, ["umount", "--lazy", str(ext4)])
        yield Volume(ext4, device_in_sysfs, model_input)
