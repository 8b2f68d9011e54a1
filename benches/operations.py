#!/usr/bin/env python3
"""Times an operator's commands on a large store.

    benches/operations.py target/release/kvstore

One node with one core gets values of 1,000 bytes that compress to half, in random order. The commands, and the member
that is added, run on another core. The CPU times show what limits each step. It needs about twice -mb of disk.
"""

import argparse
import contextlib
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from kvstore_nodes import Launch, Node
from processes import (
    CLIENT_CORE,
    HOST,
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
from ycsb_client import Client

SETTINGS = ["MEMORY_LIMIT=2GB"]
# Even an idle member writes its clock every 0.7 s.
QUIET_S = 0.5


def start(program: str, home: Path, core: list[str], port: int, more: list[str], stack: contextlib.ExitStack) -> Node:
    flags = ["-advertise", f"{HOST}:{port}", *more]
    node = Launch(program, env=SETTINGS, launcher=core).node(stack, home / str(port), port, flags)
    node.start()
    return node


def run(program: str, *words: str) -> None:
    """Runs a command of kvstore, and discards its output."""
    command = [*CLIENT_CORE, program, *words]
    ended = subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False)
    if ended.returncode != 0:
        raise Failed(f"{words[0]} exited with {ended.returncode}: {ended.stderr[-300:].decode(errors='replace')}")


def measure(name: str, nodes: list[Node], work: Callable[[], object]) -> None:
    def cpu_times() -> list[float]:
        return [children_cpu_seconds(), *(cpu_seconds([node.process]) for node in nodes)]

    for node in nodes:
        wait_until_idle([node.process], QUIET_S)
    before, began = cpu_times(), time.monotonic()
    work()
    seconds = time.monotonic() - began
    command, *used = (f"{after - earlier:.0f} s" for earlier, after in zip(before, cpu_times()))
    print(f"{name}: {seconds:.0f} s; CPU time of the command {command}, of the nodes {', '.join(used)}", flush=True)


def measure_start(node: Node) -> None:
    wait_until_idle([node.process], QUIET_S)
    metrics = node.metrics()
    print(f"tables: {metrics['sstable_bytes'] / 1e9:.1f} GB; peak memory: {peak_memory_mib(node.process):,.0f} MiB")
    node.stop()
    began = time.monotonic()
    node.start()
    node.wait_for_all_replicas()
    print(f"start: {time.monotonic() - began:.1f} s; CPU time {cpu_seconds([node.process]):.1f} s", flush=True)


def measure_all(program: str, home: Path, records: int, stack: contextlib.ExitStack) -> None:
    port, new_port = free_ports(2)
    node = start(program, home, SERVER_CORE, port, [], stack)
    url = node.address
    node.wait_for_all_replicas()
    measure("load", [node], Client(rust_program("ycsb", home), "http", [node.port], records, VALUE_BYTES).load)
    measure_start(node)

    backup, restored = str(home / "backup"), str(home / "restored")
    measure("backup", [node], lambda: run(program, "backup", "-to", backup, url))
    measure("restore", [node], lambda: run(program, "restore", backup, restored))
    shutil.rmtree(backup)
    shutil.rmtree(restored)
    measure("export", [node], lambda: run(program, "export", url))

    # A single node can be given members only while it runs with -join.
    node.stop()
    node = start(program, home, SERVER_CORE, port, ["-join"], stack)
    node.wait_for_all_replicas()
    new = start(program, home, CLIENT_CORE, new_port, ["-join"], stack)
    measure("adding a member", [node, new], lambda: run(program, "cluster", "-at", url, "add", new.address))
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
