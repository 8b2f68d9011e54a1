"""Limits the memory of a server, including the page cache of its files."""

import contextlib
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

from processes import Failed, Skipped, output_of

V1_GROUP = re.compile(r"^\d+:memory:(.*)$", re.MULTILINE)


@contextlib.contextmanager
def memory_limit(mib: int) -> Iterator[list[str]]:
    """Yields the words that run a command in a control group of its own. The command must end within the block."""
    own_v1_group = V1_GROUP.search(Path("/proc/self/cgroup").read_text())
    if not own_v1_group:
        yield systemd_scope(mib)
        return
    try:
        # The group is a child of ours, so that our own limits still apply.
        group = Path(tempfile.mkdtemp(prefix="kvstore-compare.", dir=f"/sys/fs/cgroup/memory{own_v1_group[1]}"))
    except OSError as error:
        raise Skipped(f"cannot create a control group to limit memory: {error.strerror}") from error
    try:
        (group / "memory.limit_in_bytes").write_text(str(mib << 20))
        (group / "memory.swappiness").write_text("0")
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
    finally:
        group.rmdir()


def systemd_scope(mib: int) -> list[str]:
    """With cgroup v2, a group that has processes cannot limit its children, so systemd has to create the group."""
    manager = "--system" if os.geteuid() == 0 else "--user"
    launcher = ["systemd-run", manager, "--scope", "--quiet", "-p", f"MemoryMax={mib}M", "-p", "MemorySwapMax=0"]
    print_limit = 'cat "/sys/fs/cgroup$(sed -n s/^0:://p /proc/self/cgroup)/memory.max"'
    try:
        limit = output_of([*launcher, "sh", "-c", print_limit]).strip()
    except (Failed, OSError) as error:
        raise Skipped(f"systemd-run cannot limit memory: {error}") from error
    if limit != str(mib << 20):
        raise Skipped("systemd-run has not applied the memory limit")
    return launcher
