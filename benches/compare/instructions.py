#!/usr/bin/env python3
"""Counts the instructions that nodes execute in user space for each request.

    benches/compare/instructions.py target/release/kvstore [OTHER_PROGRAM..]

The nodes run on one core and the epoll backend, under callgrind. The client sends the headers of `hey`, in rounds. It
pauses the first node while it sends a round, so that the node finds the same batch of requests in every run.
"""

import argparse
import contextlib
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
    settings = ["IO_BACKEND=epoll", "NETWORK_TIMEOUT=30s"]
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
        for first in range(0, KEYS, 500):
            items = ",".join(map(item, range(first, first + 500)))
            Connection(ports[0]).request(post("/batch?consistency=all", f'{{"items":[{items}]}}'))
        yield nodes


def send_rounds(workload: Workload, node: Process, connections: Sequence[Connection], requests: int) -> int:
    """Sends at least this many requests, and returns their number."""
    sent = 0
    while sent < requests:
        node.send_signal(signal.SIGSTOP)
        for connection in connections:
            numbers = range(sent, sent + workload.pipelined)
            batch = (post("/put", item(n)) if workload.writes else get(f"/get?key={key(n)}") for n in numbers)
            connection.socket.sendall(b"".join(batch))
            sent += workload.pipelined
        node.send_signal(signal.SIGCONT)
        for connection in connections:
            for _ in range(workload.pipelined):
                connection.answer()
    return sent


def dump_profile(node: Process, folder: Path) -> int:
    """Returns the instructions that a node has executed since its last dump."""
    output_of(["vgdb", f"--pid={node.pid}", "dump"])
    profile = max(folder.glob(f"callgrind.out.{node.pid}.*"), key=lambda path: int(path.suffix[1:]))
    return int(profile.read_text(errors="replace").partition("\ntotals:")[2].split()[0])


def measure(program: Path, requests: int, folder: Path) -> dict[Workload, float]:
    counts = {}
    for size in sorted({workload.nodes for workload in WORKLOADS}):
        ports = free_ports(size)
        with cluster(program, ports, folder) as nodes:
            for workload in (workload for workload in WORKLOADS if workload.nodes == size):
                connections = [Connection(ports[0]) for _ in range(workload.connections)]
                # The first pass grows the buffers, and its count is overwritten.
                for count in (requests // 10 + 1, requests):
                    sent = send_rounds(workload, nodes[0], connections, count)
                    counts[workload] = sum(dump_profile(node, folder) for node in nodes) / sent
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=Path, help="release builds of kvstore")
    parser.add_argument("-requests", type=int, default=KEYS, help="of each workload")
    parser.add_argument("-profiles", type=Path, help="a folder that gets the profiles, for callgrind_annotate")
    args = parser.parse_args()
    if args.requests < 1:
        parser.error("-requests must be at least 1")
    for program in ["valgrind", *(path.resolve() for path in args.programs)]:
        if not shutil.which(program):
            parser.error(f"{program} is not a program")
    columns = []
    for program in args.programs:
        with tempfile.TemporaryDirectory(prefix="kvstore-instructions.") as folder:
            columns.append(measure(program.resolve(), args.requests, Path(folder)))
            if args.profiles:
                args.profiles.mkdir(parents=True, exist_ok=True)
                for profile in Path(folder).glob("callgrind.out.*.*"):
                    shutil.copy(profile, args.profiles)
    print("| Request |", " | ".join(map(str, args.programs)), "|")
    print("|---|" + "---:|" * len(columns))
    for workload in WORKLOADS:
        print(f"| {workload.name} |", " | ".join(f"{column[workload]:,.0f}" for column in columns), "|")


if __name__ == "__main__":
    try:
        main()
    except (Failed, OSError) as error:
        sys.exit(f"error: {error}")
