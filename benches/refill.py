#!/usr/bin/env python3
"""Measures how fast a member with an empty disk is filled, what it writes, and what clients notice.

    benches/refill.py target/release/kvstore [-old /path/to/another/kvstore]

Three members get values of 1,000 bytes that compress to half. One loses its directory and is replaced, once without
clients and once beside quorum requests at a fixed rate, half of them writes. It has one CPU, and the other members and
the clients share the other. With -add, a second member is added to a single one instead.

The builds take turns on the same data. The speed counts the bytes of the final tables, and the bytes written include
the compactions that follow. The figures are medians.
"""

import argparse
import contextlib
import shutil
import statistics
import sys
import tempfile
import time
from dataclasses import astuple, dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from cloud_volume.volume import COMMON, mounted
from kvstore_nodes import Launch, Node, member_list
from processes import (
    CLIENT_CORE,
    HOST,
    SERVER_CORE,
    Failed,
    bytes_written,
    free_ports,
    output_of,
    peak_memory_mib,
    rust_program,
    wait_until_idle,
)
from ycsb import VALUE_BYTES
from ycsb_client import Client

# Anti-entropy would keep the members from being idle between the runs.
SETTINGS = ["MEMORY_LIMIT=2GB", "REPAIR_INTERVAL=0s", "KVSTORE_JOIN=true"]
READ_PERCENT = 50
# A member that has just started creates its log segments, which would decide the p99 of a short run.
WARM_UP_S = 10
# Even an idle member writes its clock once a second.
QUIET_S = 0.5
# The size of a modelled volume, in bytes for each key.
VOLUME_BYTES_PER_KEY = 3000


@dataclass(frozen=True)
class Result:
    seconds: float
    table_mb: float
    written_mb: float
    memory_mib: float
    p99_ms: float
    retries: float

    def __str__(self) -> str:
        clients = f"; p99 {self.p99_ms:.1f} ms, {self.retries:.0f} retries" if self.p99_ms else ""
        return (
            f"{self.seconds:.1f} s, {self.table_mb / self.seconds:.0f} MB/s; wrote {self.written_mb:,.0f} MB for "
            f"{self.table_mb:,.0f} MB of tables; peak memory {self.memory_mib:,.0f} MiB{clients}"
        )


class Refill:
    """One measurement. The last member is filled, and the others send."""

    def __init__(self, args: argparse.Namespace, folders: list[Path], ycsb: str) -> None:
        self.args = args
        self.folders = folders
        self.ports = free_ports(len(folders))
        self.client = Client(ycsb, "http", self.ports[:-1], args.keys, VALUE_BYTES)
        self.sender, self.receiver = f"{HOST}:{self.ports[0]}", f"{HOST}:{self.ports[-1]}"

    def start(self, program: Path, at: int, founders: list[int], stack: contextlib.ExitStack) -> Node:
        port = self.ports[at]
        core = SERVER_CORE if port == self.ports[-1] else CLIENT_CORE
        launch = Launch(program, env=[*SETTINGS, f"KVSTORE_SHARDS={self.args.shards}"], launcher=core)
        flags = ["-advertise", f"{HOST}:{port}", *(["-peers", member_list(founders)] if founders else [])]
        node = launch.node(stack, self.folders[at] / str(port), port, flags)
        node.start()
        return node

    def change(self, program: Path, *words: str) -> None:
        output_of([*CLIENT_CORE, str(program.resolve()), "cluster", "-at", self.sender, *words, self.receiver])

    def load(self, program: Path) -> None:
        with contextlib.ExitStack() as stack:
            founders = self.ports[:1] if self.args.add else self.ports
            members = [self.start(program, at, founders, stack) for at in range(len(founders))]
            members[0].wait_for_all_replicas()
            self.client.load()
            for member in members:
                wait_until_idle([member.process], QUIET_S)
            for member in members:
                member.stop()

    def fill(self, program: Path, has_clients: bool) -> Result:
        shutil.rmtree(self.folders[-1] / str(self.ports[-1]), ignore_errors=True)
        with contextlib.ExitStack() as stack:
            # A node whose -peers names only itself cannot be given members.
            founders = [] if self.args.add else self.ports
            *senders, receiver = [self.start(program, at, founders, stack) for at in range(len(self.ports))]
            for sender in senders:
                wait_until_idle([sender.process], QUIET_S)
            if has_clients:
                self.client.run(READ_PERCENT, f"{self.args.rate} uniform", WARM_UP_S)
            seconds, p99_ms, retries = self.time_change(program, has_clients)
            wait_until_idle([receiver.process], QUIET_S)
            table_mb = receiver.metrics()["sstable_bytes"] / 1e6
            written_mb = bytes_written(receiver.process) / 1e6
            result = Result(seconds, table_mb, written_mb, peak_memory_mib(receiver.process), p99_ms, retries)
            if self.args.add:
                self.change(program, "remove", "-force")
            for sender in senders:
                sender.stop()
            return result

    def time_change(self, program: Path, has_clients: bool) -> tuple[float, float, int]:
        """Returns the time of the change, and the p99 and the retries of the clients."""
        times: list[float] = []

        def change() -> None:
            began = time.monotonic()
            self.change(program, "add" if self.args.add else "replace")
            times.append(time.monotonic() - began)

        if not has_clients:
            change()
            return times[0], 0, 0
        report = self.client.run_during(READ_PERCENT, f"{self.args.rate} uniform", change)
        return times[0], report.p99_ms, report.retries


def measure_all(args: argparse.Namespace, home: Path, stack: contextlib.ExitStack) -> None:
    members = 2 if args.add else 3
    volume_mib = args.keys * VOLUME_BYTES_PER_KEY >> 20
    volumes = [stack.enter_context(mounted(volume_mib)) for _ in range(members) if args.volume]
    refill = Refill(args, [volume.path for volume in volumes] or [home] * members, rust_program("ycsb", home))
    programs = [args.program, *([args.old] if args.old else [])]
    refill.load(programs[-1])
    for volume in volumes:
        volume.limit(COMMON)
    for row in [args.only] if args.only else ["idle", "clients"]:
        rounds = [[refill.fill(program, row == "clients") for program in programs] for _ in range(args.rounds)]
        medians = [Result(*map(statistics.median, zip(*map(astuple, results)))) for results in zip(*rounds)]
        for program, result in zip(programs, medians):
            print(f"{row}: {program}: {result}", flush=True)
        if args.old:
            print(f"{row}: {medians[1].seconds / medians[0].seconds:.1f} times as fast")
        if args.old and row == "clients":
            print(f"{row}: {medians[0].p99_ms / medians[1].p99_ms:.2f} times the p99")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("-old", type=Path, help="a build to compare with")
    parser.add_argument("-only", choices=["idle", "clients"])
    parser.add_argument("-add", action="store_true", help="adds a member to a single one")
    parser.add_argument("-volume", action="store_true", help="gives each member a modelled volume, which needs root")
    parser.add_argument("-keys", type=int, default=2_000_000)
    parser.add_argument("-shards", type=int, default=1)
    parser.add_argument("-rounds", type=int, default=3)
    parser.add_argument("-rate", type=int, default=2000, help="the requests per second")
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=args.dir) as home, contextlib.ExitStack() as stack:
        measure_all(args, Path(home).resolve(), stack)


if __name__ == "__main__":
    try:
        main()
    except (Failed, OSError) as error:
        sys.exit(f"error: {error}")
