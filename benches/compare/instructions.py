#!/usr/bin/env python3
"""Counts the instructions that nodes execute in user space for each request.

    benches/compare/instructions.py target/release/kvstore [OTHER_PROGRAM..]

The nodes run on one core and the epoll backend, under callgrind. The client sends the headers of `hey`, in rounds.
The counts repeat because a node finds the same batches in every run: all nodes are paused while a round is sent, then
they run one at a time, and their clocks are virtual (virtual_clock.c). Periodic work is therefore not counted.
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
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from processes import Failed, Process, free_ports, output_of, running, wait_until_listening

KEYS = 10_000
VALUE = "v" * 100
HEADERS = "Host: localhost\r\nUser-Agent: hey/0.0.1\r\nContent-Type: text/html\r\nAccept-Encoding: gzip\r\n"
TIMEOUT_S = 120

# What -check compares the pipelined GET with. Lower the count after a gain, and record it again for a new compiler.
RECORDED_COUNT = 2586
RECORDED_BUILD = "rustc 1.95.0 on x86_64"
RISE_MAX = 0.05


@dataclass(frozen=True)
class Workload:
    name: str
    nodes: int
    writes: bool
    connections: int = 64
    pipelined: int = 1


WORKLOADS = [
    Workload("GET, 16 pipelined", nodes=1, writes=False, connections=4, pipelined=16),
    Workload("durable PUT, 64 connections", nodes=1, writes=True),
    Workload("GET with R = 2, sum of three nodes", nodes=3, writes=False),
    Workload("PUT with W = 2, sum of three nodes", nodes=3, writes=True),
]


def get(target: str) -> bytes:
    return f"GET {target} HTTP/1.1\r\n{HEADERS}\r\n".encode()


def post(target: str, body: str) -> bytes:
    return f"POST {target} HTTP/1.1\r\n{HEADERS}Content-Length: {len(body)}\r\n\r\n{body}".encode()


def key(number: int) -> str:
    # The factor is a prime, so consecutive numbers visit all keys out of order.
    return f"key:{number * 7919 % KEYS:05}"


def item(number: int) -> str:
    return f'{{"key":"{key(number)}","value":"{VALUE}"}}'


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
def cluster(program: Path, ports: Sequence[int], folder: Path) -> Iterator[list[Process]]:
    """Runs nodes that hold all keys."""
    clock, source = folder / "virtual_clock.so", Path(__file__).with_name("virtual_clock.c")
    output_of(["cc", "-O2", "-shared", "-fPIC", "-ftls-model=initial-exec", "-o", str(clock), str(source)])
    settings = ["IO_BACKEND=epoll", "NETWORK_TIMEOUT=30s", f"LD_PRELOAD={clock}"]
    if len(ports) > 1:
        peers = ",".join(f"localhost:{port}" for port in ports)
        settings += [f"KVSTORE_PEERS={peers}", "CLUSTER_WRITE_QUORUM=2", "CLUSTER_READ_QUORUM=2"]
    with contextlib.ExitStack() as stack:
        nodes = []
        for port in ports:
            log = folder / f"{port}.log"
            flags = ["-port", str(port), "-dir", str(port), "-cores", "1"]
            command = ["env", *settings, "valgrind", "--tool=callgrind", str(program), *flags]
            nodes.append(stack.enter_context(running(command, log)))
            wait_until_listening(nodes[-1], port, log)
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


def run_until_answered(nodes: Sequence[Process], connections: Sequence[Connection]) -> None:
    """Runs the paused nodes in turn, each until it is idle."""
    sockets, deadline = [connection.socket for connection in connections], time.monotonic() + TIMEOUT_S
    while len(select.select(sockets, [], [], 0)[0]) < len(sockets):
        if time.monotonic() > deadline:
            raise Failed(f"a request has no answer after {TIMEOUT_S} s")
        for node in nodes:
            node.send_signal(signal.SIGCONT)
            pause_when_idle(node)


def send_rounds(workload: Workload, nodes: Sequence[Process], connections: Sequence[Connection], requests: int) -> int:
    """Sends at least this many requests, and returns their number."""
    for node in nodes:
        pause_when_idle(node)
    sent = 0
    while sent < requests:
        for connection in connections:
            numbers = range(sent, sent + workload.pipelined)
            batch = (post("/put", item(n)) if workload.writes else get(f"/get?key={key(n)}") for n in numbers)
            connection.socket.sendall(b"".join(batch))
            sent += workload.pipelined
        run_until_answered(nodes, connections)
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
    for size in sorted({workload.nodes for workload in workloads}):
        ports = free_ports(size)
        with cluster(program, ports, folder) as nodes:
            for workload in (workload for workload in workloads if workload.nodes == size):
                connections = [Connection(ports[0]) for _ in range(workload.connections)]
                # The first pass grows the buffers, and its count is overwritten.
                for count in (requests // 10 + 1, requests):
                    sent = send_rounds(workload, nodes, connections, count)
                    counts[workload] = sum(dump_profile(node, folder) for node in nodes) / sent
    return counts


def check(program: Path, count: float) -> None:
    version = re.search(rb"rustc version ([\w.-]+)", program.read_bytes())
    build = f"rustc {version[1].decode() if version else 'unknown'} on {platform.machine()}"
    rise = count / RECORDED_COUNT - 1
    print(f"{rise:+.1%} against the {RECORDED_COUNT:,} that were recorded with {RECORDED_BUILD}")
    if build != RECORDED_BUILD:
        print(f"skipped: the limit does not apply to {build}")
    elif rise > RISE_MAX:
        raise Failed(f"the count has risen by more than {RISE_MAX:.0%}; -profiles shows where")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=Path, help="release builds of kvstore")
    parser.add_argument("-requests", type=int, default=KEYS, help="of each workload")
    parser.add_argument("-profiles", type=Path, help="a folder that gets the profiles, for callgrind_annotate")
    parser.add_argument("-check", action="store_true", help="fail if the pipelined GET exceeds its recorded count")
    args = parser.parse_args()
    if args.requests < 1:
        parser.error("-requests must be at least 1")
    for program in ["valgrind", "cc", *(path.resolve() for path in args.programs)]:
        if not shutil.which(program):
            parser.error(f"{program} is not a program")
    workloads = WORKLOADS[:1] if args.check else WORKLOADS
    columns = []
    for program in args.programs:
        with tempfile.TemporaryDirectory(prefix="kvstore-instructions.") as folder:
            columns.append(measure(program.resolve(), workloads, args.requests, Path(folder)))
            if args.profiles:
                args.profiles.mkdir(parents=True, exist_ok=True)
                for profile in Path(folder).glob("callgrind.out.*.*"):
                    shutil.copy(profile, args.profiles)
    print("| Request |", " | ".join(map(str, args.programs)), "|")
    print("|---|" + "---:|" * len(columns))
    for workload in workloads:
        print(f"| {workload.name} |", " | ".join(f"{column[workload]:,.0f}" for column in columns), "|")
    if args.check:
        for program, column in zip(args.programs, columns, strict=True):
            check(program, column[WORKLOADS[0]])


if __name__ == "__main__":
    try:
        main()
    except (Failed, OSError) as error:
        sys.exit(f"error: {error}")
