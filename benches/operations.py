#!/usr/bin/env python3
"""Times an operator's commands on a large store.

    benches/operations.py target/release/kvstore

One node with one core gets values of 1,000 bytes that compress to half, in random order. The commands, and the member
that is added, run on another core. The CPU times show what limits each step. It needs about twice -mb of disk.
"""

import argparse
import contextlib
import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from cloud_volume.servers import Server
from kvstore_nodes import wait_for_all_replicas
from processes import (
    CLIENT_CORE,
    SERVER_CORE,
    Failed,
    children_cpu_seconds,
    cpu_seconds,
    free_ports,
    peak_memory_mib,
    rust_program,
    wait_until_idle,
)
from ycsb import VALUE_BYTES
from ycsb_client import TIMEOUT_S, Client

HOST = "127.0.0.1"
SETTINGS = ["MEMORY_LIMIT=2GB"]
# Even an idle member writes its clock once a second.
QUIET_S = 0.5


def start(program: str, home: Path, core: list[str], is_first: bool, stack: contextlib.ExitStack) -> Server:
    [port] = free_ports(1)
    flags = f"-port {port} -listen {HOST} -advertise {HOST}:{port} -dir {port} -cores 1 -join".split()
    peers = ["-peers", f"{HOST}:{port}"] if is_first else []
    return Server(["env", *SETTINGS, *core, program, *flags, *peers], port, home / f"{port}.log", stack)


def run(program: str, *words: str) -> None:
    """Runs a command of kvstore, and discards its output."""
    command = [*CLIENT_CORE, program, *words]
    ended = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False)
    if ended.returncode != 0:
        raise Failed(f"{words[0]} exited with {ended.returncode}: {ended.stderr[-300:].decode(errors='replace')}")


def measure(name: str, servers: list[Server], work: Callable[[], object]) -> None:
    def cpu_times() -> list[float]:
        return [children_cpu_seconds(), *(cpu_seconds([server.process]) for server in servers)]

    for server in servers:
        wait_until_idle([server.process], QUIET_S)
    before, began = cpu_times(), time.monotonic()
    work()
    seconds = time.monotonic() - began
    command, *nodes = (f"{after - earlier:.0f} s" for earlier, after in zip(before, cpu_times()))
    print(f"{name}: {seconds:.0f} s; CPU time of the command {command}, of the nodes {', '.join(nodes)}", flush=True)


def measure_start(node: Server) -> None:
    wait_until_idle([node.process], QUIET_S)
    metrics = json.loads(node.metrics())
    print(f"tables: {metrics['sstable_bytes'] / 1e9:.1f} GB; peak memory: {peak_memory_mib(node.process):,.0f} MiB")
    node.stop()
    began = time.monotonic()
    node.start()
    wait_for_all_replicas(node.port, TIMEOUT_S)
    print(f"start: {time.monotonic() - began:.1f} s; CPU time {cpu_seconds([node.process]):.1f} s", flush=True)


def measure_all(program: str, home: Path, records: int, stack: contextlib.ExitStack) -> None:
    node = start(program, home, SERVER_CORE, True, stack)
    url = f"{HOST}:{node.port}"
    wait_for_all_replicas(node.port, TIMEOUT_S)
    measure("load", [node], Client(rust_program("ycsb", home), "http", [node.port], records, VALUE_BYTES).load)
    measure_start(node)

    backup, restored = str(home / "backup"), str(home / "restored")
    measure("backup", [node], lambda: run(program, "backup", "-to", backup, url))
    measure("restore", [node], lambda: run(program, "restore", backup, restored))
    shutil.rmtree(backup)
    shutil.rmtree(restored)
    measure("export", [node], lambda: run(program, "export", url))

    new = start(program, home, CLIENT_CORE, False, stack)
    measure("adding a member", [node, new], lambda: run(program, "cluster", "-at", url, "add", f"{HOST}:{new.port}"))
    measure("full repair", [node, new], lambda: run(program, "repair", url))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("-mb", type=int, default=15_000, help="the size of all values")
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=args.dir) as home, contextlib.ExitStack() as stack:
        measure_all(str(args.program.resolve()), Path(home).resolve(), args.mb * 1_000_000 // VALUE_BYTES, stack)


if __name__ == "__main__":
    try:
        main()
    except (Failed, OSError) as error:
        sys.exit(f"error: {error}")
