#!/usr/bin/env python3
"""Counts the instructions that nodes execute in user space for each request.

    benches/compare/instructions.py target/release/kvstore [OTHER_PROGRAM..]

The nodes run on the epoll backend, under callgrind. The client sends the headers of `hey`, in rounds.
The counts repeat because a node finds the same batches in every run: all nodes are paused while a round is sent, then
they run one at a time, and their clocks are virtual (virtual_clock.c). Periodic work is therefore not counted.

With -cores, the table is that of a node with 1, 2 and 8 cores. Its threads run in no fixed order, so those counts vary
a little.
"""

import argparse
import contextlib
import platform
import re
import select
import shutil
import signal
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from kvstore_nodes import Launch
from processes import Failed, Process, free_ports, output_of

KEYS = 10_000
VALUE = "v" * 100
HEADERS = "Host: localhost\r\nUser-Agent: hey/0.0.1\r\nContent-Type: text/html\r\nAccept-Encoding: gzip\r\n"
TIMEOUT_S = 120
MGET_KEYS = 50


def get(target: str) -> bytes:
    return f"GET {target} HTTP/1.1\r\n{HEADERS}\r\n".encode()


def post(target: str, body: str) -> bytes:
    return f"POST {target} HTTP/1.1\r\n{HEADERS}Content-Length: {len(body)}\r\n\r\n{body}".encode()


def key(number: int) -> str:
    # The factor is a prime, so consecutive numbers visit all keys out of order.
    return f"key:{number * 7919 % KEYS:05}"


def item(number: int) -> str:
    return f'{{"key":"{key(number)}","value":"{VALUE}"}}'


def get_key(number: int) -> bytes:
    return get(f"/get?key={key(number)}")


def put_key(number: int) -> bytes:
    return post("/put", item(number))


def mget_keys(first: int) -> bytes:
    keys = ",".join(f'"{key(number)}"' for number in range(first, first + MGET_KEYS))
    return post("/mget", f'{{"keys":[{keys}]}}')


@dataclass(frozen=True)
class Workload:
    name: str
    # Returns a request, given the number of its first key.
    request: Callable[[int], bytes]
    keys: int = 1
    connections: int = 64
    pipelined: int = 1
    nodes: int = 1
    cores: int = 1


WORKLOADS = [
    Workload("GET, 16 pipelined", get_key, connections=4, pipelined=16),
    Workload("durable PUT, 64 connections", put_key),
    Workload("GET with R = 2, sum of three nodes", get_key, nodes=3),
    Workload("PUT with W = 2, sum of three nodes", put_key, nodes=3),
]
CORE_WORKLOADS = [
    Workload("GET, 64 pipelined", get_key, connections=16, pipelined=64),
    Workload(f"`/mget`, for each of {MGET_KEYS} keys", mget_keys, keys=MGET_KEYS, connections=16),
    Workload("PUT, 64 pipelined", put_key, connections=16, pipelined=64),
    Workload("GET, not pipelined", get_key, connections=16),
    Workload("PUT, not pipelined", put_key, connections=16),
]
CORE_COUNTS = [1, 2, 8]

# What -check compares with. Lower a count after a gain, and record all again for a new compiler.
RECORDED_COUNTS = {
    WORKLOADS[0]: 2594,
    replace(CORE_WORKLOADS[0], name="GET, 64 pipelined, 8 cores", cores=8): 3918,
}
RECORDED_BUILD = "rustc 1.100.1 on x86_64"
# The rise that fails the check, for one core and for several.
RISE_MAX = 0.05
RISE_MAX_OF_CORES = 0.10


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.input = self.socket.makefile("rb")

    def answer(self) -> bytes:
        """Returns the body of the next response, which must be a 200."""
        status, length = self.input.readline(), 0
        while line := self.input.readline().strip():
            if line.lower().startswith(b"content-length:"):
                length = int(line.partition(b":")[2])
        body = self.input.read(length)
        if b" 200 " not in status:
            raise Failed(f"the node answered {status!r} {body!r}")
        return body

    def has_answers(self, count: int) -> bool:
        """True if this many responses have begun to arrive. None may have been read yet."""
        is_readable = bool(select.select([self.socket], [], [], 0)[0])
        return is_readable and self.socket.recv(1 << 20, socket.MSG_PEEK).count(b"HTTP/1.1 ") >= count

    def request(self, request: bytes) -> bytes:
        self.socket.sendall(request)
        return self.answer()


def wait_until_healthy(port: int) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(Failed):
            if b'"status":"ok"' in Connection(port).request(get("/health")):
                return
        time.sleep(0.2)
    raise Failed(f"the node on port {port} is not healthy after {TIMEOUT_S} s")


@contextlib.contextmanager
def cluster(program: Path, ports: Sequence[int], cores: int, folder: Path) -> Iterator[list[Process]]:
    """Runs nodes that hold all keys."""
    clock, source = folder / "virtual_clock.so", Path(__file__).with_name("virtual_clock.c")
    output_of(["cc", "-O2", "-shared", "-fPIC", "-ftls-model=initial-exec", "-o", str(clock), str(source)])
    settings = ["IO_BACKEND=epoll", "NETWORK_TIMEOUT=30s", "KVSTORE_SHARED_CPUS=true", f"LD_PRELOAD={clock}"]
    if len(ports) > 1:
        peers = ",".join(f"localhost:{port}" for port in ports)
        settings += [f"KVSTORE_PEERS={peers}", "CLUSTER_WRITE_QUORUM=2", "CLUSTER_READ_QUORUM=2"]
    launch = Launch(program, cores, settings, ["valgrind", "--tool=callgrind"])
    with contextlib.ExitStack() as stack:
        nodes = []
        for port in ports:
            member = launch.node(stack, folder / str(port), port)
            member.start()
            nodes.append(member.process)
        for port in ports:
            wait_until_healthy(port)
        for node in nodes:
            node.send_signal(signal.SIGURG)
        for first in range(0, KEYS, 500):
            items = ",".join(map(item, range(first, first + 500)))
            Connection(ports[0]).request(post("/batch?consistency=all", f'{{"items":[{items}]}}'))
        yield nodes


def wait_for_state(node: Process, state: str) -> None:
    """Waits until all threads are in this state, and none has run since the previous look."""
    previous, deadline = None, time.monotonic() + TIMEOUT_S
    while node.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            threads = [path.read_text() for path in Path(f"/proc/{node.pid}/task").glob("*/status")]
            if not all(f"State:\t{state}" in status for status in threads):
                time.sleep(0.005)
            elif threads == previous:
                return
            previous = threads
    raise Failed("a node has exited, or does not become idle")


def pause_when_idle(node: Process) -> None:
    wait_for_state(node, "S")
    node.send_signal(signal.SIGSTOP)
    wait_for_state(node, "T")


def run_until_answered(nodes: Sequence[Process], connections: Sequence[Connection], pipelined: int) -> None:
    """Runs the paused nodes in turn, each until it is idle."""
    deadline = time.monotonic() + TIMEOUT_S
    while not all(connection.has_answers(pipelined) for connection in connections):
        if time.monotonic() > deadline:
            raise Failed(f"a request has no answer after {TIMEOUT_S} s")
        for node in nodes:
            node.send_signal(signal.SIGCONT)
            pause_when_idle(node)


def send_rounds(workload: Workload, nodes: Sequence[Process], connections: Sequence[Connection], keys: int) -> int:
    """Sends requests for at least this many keys, and returns the number of those."""
    for node in nodes:
        pause_when_idle(node)
    sent = 0
    while sent < keys:
        for connection in connections:
            end = sent + workload.pipelined * workload.keys
            connection.socket.sendall(b"".join(map(workload.request, range(sent, end, workload.keys))))
            sent = end
        run_until_answered(nodes, connections, workload.pipelined)
        for connection in connections:
            for _ in range(workload.pipelined):
                connection.answer()
    for node in nodes:
        node.send_signal(signal.SIGCONT)
    return sent


def dump_profile(node: Process, folder: Path) -> int:
    """Returns the instructions that a node has executed since its last dump."""
    output_of(["vgdb", f"--pid={node.pid}", "dump"])
    profile = max(folder.glob(f"callgrind.out.{node.pid}.*"), key=lambda path: int(path.suffix[1:]))
    return int(profile.read_text(errors="replace").partition("\ntotals:")[2].split()[0])


def measure(program: Path, workloads: Sequence[Workload], requests: int, folder: Path) -> dict[Workload, float]:
    counts = {}
    for size, cores in sorted({(workload.nodes, workload.cores) for workload in workloads}):
        ports = free_ports(size)
        with cluster(program, ports, cores, folder) as nodes:
            for workload in (workload for workload in workloads if (workload.nodes, workload.cores) == (size, cores)):
                connections = [Connection(ports[0]) for _ in range(workload.connections)]
                # The first pass grows the buffers, and its count is overwritten.
                for count in (requests // 10 + 1, requests):
                    sent = send_rounds(workload, nodes, connections, count)
                    counts[workload] = sum(dump_profile(node, folder) for node in nodes) / sent
    return counts


def check(program: Path, counts: dict[Workload, float]) -> None:
    version = re.search(rb"rustc version ([\w.-]+)", program.read_bytes())
    build = f"rustc {version[1].decode() if version else 'unknown'} on {platform.machine()}"
    for workload, recorded in RECORDED_COUNTS.items():
        rise = counts[workload] / recorded - 1
        rise_max = RISE_MAX if workload.cores == 1 else RISE_MAX_OF_CORES
        print(f"{workload.name}: {rise:+.1%} against the {recorded:,} that were recorded with {RECORDED_BUILD}")
        if build != RECORDED_BUILD:
            print(f"skipped: the limit does not apply to {build}")
        elif rise > rise_max:
            raise Failed(f"the count has risen by more than {rise_max:.0%}; -profiles shows where")


def print_table(titles: Sequence[str], rows: dict[str, list[float]]) -> None:
    print("| Request |", " | ".join(titles), "|")
    print("|---|" + "---:|" * len(titles))
    for name, counts in rows.items():
        print(f"| {name} |", " | ".join(f"{count:,.0f}" for count in counts), "|")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=Path, help="release builds of kvstore")
    parser.add_argument("-requests", type=int, default=KEYS, help="of each workload; a key of /mget counts as one")
    parser.add_argument("-profiles", type=Path, help="a folder that gets the profiles, for callgrind_annotate")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("-check", action="store_true", help="fail if a pipelined GET exceeds its recorded count")
    mode.add_argument("-cores", action="store_true", help="count on one node with more and more cores")
    args = parser.parse_args()
    if args.requests < 1:
        parser.error("-requests must be at least 1")
    for program in ["valgrind", "cc", *(path.resolve() for path in args.programs)]:
        if not shutil.which(program):
            parser.error(f"{program} is not a program")
    workloads = list(RECORDED_COUNTS) if args.check else WORKLOADS
    if args.cores:
        workloads = [replace(workload, cores=cores) for workload in CORE_WORKLOADS for cores in CORE_COUNTS]
    columns = []
    for program in args.programs:
        with tempfile.TemporaryDirectory(prefix="kvstore-instructions.") as folder:
            columns.append(measure(program.resolve(), workloads, args.requests, Path(folder)))
            if args.profiles:
                args.profiles.mkdir(parents=True, exist_ok=True)
                for profile in Path(folder).glob("callgrind.out.*.*"):
                    shutil.copy(profile, args.profiles)
    titles = [str(program) for program in args.programs]
    if args.cores:
        titles = [f"{title}, {cores} core{'s' * (cores > 1)}" for title in titles for cores in CORE_COUNTS]
    rows: dict[str, list[float]] = {}
    for column in columns:
        for workload in workloads:
            rows.setdefault(workload.name, []).append(column[workload])
    print_table(titles, rows)
    if args.check:
        for program, column in zip(args.programs, columns, strict=True):
            check(program, column)


if __name__ == "__main__":
    try:
        main()
    except (Failed, OSError) as error:
        sys.exit(f"error: {error}")
