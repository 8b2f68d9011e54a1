#!/usr/bin/env python3
"""Measures what routine anti-entropy passes read from the disk, and how long they take.

    benches/repair.py target/release/kvstore [-members 9] [-rows 3000000]

The members run on loopback with one core, MEMTABLE_SIZE=2MB and CACHE_SIZE=2MB, and hold values of 100 bytes. Each line
gives the member that has read most, for its own passes and for those of the others, and the longest pass. The directory
must be on a disk with direct I/O, or reads are not counted. Page faults of the program count too, so copy it to /dev/shm
if memory is short. The first pass compares all rows, and takes minutes.
"""

import argparse
import contextlib
import http.client
import json
import os
import random
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from processes import START_TIMEOUT_S, Failed, Process, free_ports, running, wait_until_listening

HOST = "127.0.0.1"
BATCH_ROWS = 500
INTERVAL_S = 10
# Passes skip the rows that are younger than GC_GRACE.
GRACE_S = 10
SETTINGS = {"MEMTABLE_SIZE": "2MB", "CACHE_SIZE": "2MB", "NETWORK_TIMEOUT": "8s", "GC_GRACE": f"{GRACE_S}s"}

# The members by port.
Cluster = dict[int, Process]


def request(port: int, target: str, body: str | None = None) -> bytes:
    """Repeats a request until it succeeds."""
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.closing(http.client.HTTPConnection(HOST, port)) as connection:
            connection.request("POST" if body else "GET", target, body)
            response = connection.getresponse()
            if response.status == http.HTTPStatus.OK:
                return response.read()
        time.sleep(0.2)
    raise Failed(f"{target} fails on port {port}")


def metric(port: int, name: str) -> int:
    return int(json.loads(request(port, "/metrics"))[name])


def bytes_read(process: Process) -> int:
    fields = dict(line.split(": ") for line in Path(f"/proc/{process.pid}/io").read_text().splitlines())
    return int(fields["read_bytes"])


@contextlib.contextmanager
def start_cluster(program: Path, home: Path, ports: list[int]) -> Iterator[Cluster]:
    env = dict(os.environ) | SETTINGS | {"REPAIR_INTERVAL": f"{INTERVAL_S}s"}
    peers = ",".join(f"{HOST}:{port}" for port in ports)
    with contextlib.ExitStack() as stack:
        cluster = {}
        for port in ports:
            flags = f"-port {port} -listen {HOST} -advertise {HOST}:{port} -peers {peers} -dir {port} -cores 1"
            cluster[port] = stack.enter_context(running([str(program), *flags.split()], home / f"{port}.log", env))
        for port, process in cluster.items():
            wait_until_listening(process, port, home / f"{port}.log")
        yield cluster


def write(port: int, numbers: Sequence[int]) -> None:
    """Writes the keys with these numbers, and waits until passes compare them."""
    for first in range(0, len(numbers), BATCH_ROWS):
        items = [{"key": f"key{n:09}", "value": random.randbytes(50).hex()} for n in numbers[first : first + BATCH_ROWS]]
        request(port, "/batch?consistency=all", json.dumps({"items": items}))
    time.sleep(GRACE_S)


@contextlib.contextmanager
def measured(name: str, cluster: Cluster) -> Iterator[None]:
    """Measures the block, and the time until each member has completed a pass that began after it."""
    before = {port: (bytes_read(process), metric(port, "repair_passes")) for port, process in cluster.items()}
    yield
    seen = {port: metric(port, "repair_passes") for port in cluster}
    ends: dict[int, list[float]] = {port: [] for port in cluster}
    while not all(times[1:] for times in ends.values()):
        time.sleep(0.2)
        for port, times in ends.items():
            if metric(port, "repair_passes") > seen[port] + len(times):
                times.append(time.monotonic())
    read, port = max((bytes_read(process) - before[port][0], port) for port, process in cluster.items())
    passes = metric(port, "repair_passes") - before[port][1]
    longest_s = max(0, *(times[1] - times[0] - INTERVAL_S for times in ends.values()))
    data_mb = metric(port, "sstable_bytes") / 1e6
    print(f"{name:24} {passes} passes read {read / 1e6:.1f} MB of {data_mb:.1f} MB; the last took {longest_s:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("-members", type=int, default=3)
    parser.add_argument("-rows", type=int, default=300_000)
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    program = args.program.resolve()
    ports = free_ports(args.members)
    random.seed(1)
    with tempfile.TemporaryDirectory(dir=args.dir) as name:
        home = Path(name).resolve()
        with start_cluster(program, home, ports) as cluster:
            write(ports[0], range(args.rows))
            with measured("after loading", cluster):
                pass
            with measured("idle", cluster):
                pass
            with measured("0.1 % of rows changed", cluster):
                write(ports[0], random.sample(range(args.rows), args.rows // 1000))
        with start_cluster(program, home, ports) as cluster, measured("after kill -9 of all", cluster):
            pass


if __name__ == "__main__":
    main()
