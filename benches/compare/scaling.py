#!/usr/bin/env python3
"""Measures what a second core adds to the rate of a node.

    benches/compare/scaling.py target/release/kvstore [OTHER_PROGRAM..]

A node with two cores is compared with a node of one core, and with a control: two separate nodes of one core each,
which share the connections and tell each other nothing. All run on CPUs 0 and 1. So does the client, which is why it
only sends prepared bytes and counts those that return. The setups take turns, and the table has the medians.
A ratio is taken within each turn, and shown with its lowest and highest value.

This is also the row `scaling` of benches/compare.sh.
"""

import argparse
import contextlib
import json
import os
import random
import select
import socket
import statistics
import struct
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from kvstore_nodes import Launch, new_folder
from processes import Failed
from results import Results, markdown_table, rounded
from settings import Settings

KEYS = 100_000
VALUE = "v" * 100
MGET_KEYS = 50
# The number of different rounds that are prepared. A round is what a connection sends before it waits for responses.
ROUNDS = 4096
TIMEOUT_S = 30
CPUS = {0, 1}
# The ratios vary so much that the median of fewer turns does not repeat.
TURNS = 11
# The fields tcpi_segs_out and tcpi_segs_in of Linux's struct tcp_info.
TCP_INFO_SEGMENTS = struct.Struct("136xII")

# The CPUs of each node.
SETUPS = {"two cores": [[0, 1]], "one core": [[0]], "control": [[0], [1]]}


def key(number: int) -> str:
    return f"key:{number:05}"


def request(method: str, target: str, body: str = "") -> bytes:
    length = f"Content-Length: {len(body)}\r\n" if body else ""
    return f"{method} {target} HTTP/1.1\r\nHost: localhost\r\n{length}\r\n{body}".encode()


def get() -> bytes:
    return request("GET", f"/kv/{key(random.randrange(KEYS))}")


def put() -> bytes:
    return request("PUT", f"/kv/{key(random.randrange(KEYS))}", VALUE)


def mget() -> bytes:
    keys = [key(number) for number in random.sample(range(KEYS), MGET_KEYS)]
    return request("POST", "/mget", json.dumps({"keys": keys}, separators=(",", ":")))


@dataclass(frozen=True)
class Workload:
    name: str
    # Returns a random request. All successful responses must have the same length.
    request: Callable[[], bytes]
    connections: int
    pipelined: int = 1

    def figure(self, setup: str) -> str:
        return f"{self.name}: {setup}"

    def segments_figure(self, setup: str) -> str:
        return f"{self.figure(setup)}: TCP segments"


WORKLOADS = [
    Workload("GETs, 32 connections with 32 pipelined", get, connections=32, pipelined=32),
    Workload(f"`/mget` of {MGET_KEYS} keys, 32 connections", mget, connections=32),
    Workload("PUTs, 32 connections with 32 pipelined", put, connections=32, pipelined=32),
]


class Connection:
    """Sends one round after the other. A round is answered when the expected number of bytes has arrived."""

    def __init__(self, port: int, response_bytes: int, pipelined: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.round_bytes = response_bytes * pipelined
        self.missing_bytes = 0

    def send(self, requests: bytes) -> None:
        self.socket.sendall(requests)
        self.missing_bytes = self.round_bytes

    def receive(self, buffer: bytearray) -> bool:
        """Reads what has arrived, and returns true if that completes the round."""
        received = self.socket.recv_into(buffer)
        is_first = self.missing_bytes == self.round_bytes
        self.missing_bytes -= received
        if received == 0 or self.missing_bytes < 0 or (is_first and not buffer.startswith(b"HTTP/1.1 200")):
            raise Failed(f"an unexpected response: {bytes(buffer[: min(received, 200)])!r}")
        return self.missing_bytes == 0

    def segments(self) -> int:
        """Returns the TCP segments so far in both directions, including bare acknowledgements."""
        info = self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO_SEGMENTS.size)
        return sum(TCP_INFO_SEGMENTS.unpack(info))


def response_length(port: int, workload: Workload) -> int:
    """Returns the length of one response, including its head."""
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_S) as probe, probe.makefile("rb") as response:
        probe.sendall(workload.request())
        head = b""
        while not head.endswith(b"\r\n\r\n") and (line := response.readline()):
            head += line
        if not head.startswith(b"HTTP/1.1 200"):
            raise Failed(f"the node answered {head!r}")
        return len(head) + int(head.partition(b"Content-Length:")[2].split()[0])


def take_turn(ports: Sequence[int], workload: Workload, rounds: Sequence[bytes], seconds: float) -> tuple[float, float]:
    """Returns the requests per second that the nodes answer together, and the TCP segments of a round."""
    length = response_length(ports[0], workload)
    buffer = bytearray(1 << 20)
    with contextlib.ExitStack() as stack:
        poller = stack.enter_context(select.epoll())
        connections = {}
        for index in range(workload.connections):
            connection = Connection(ports[index % len(ports)], length, workload.pipelined)
            poller.register(stack.enter_context(connection.socket), select.EPOLLIN)
            connections[connection.socket.fileno()] = connection
        handshakes = sum(it.segments() for it in connections.values())
        began, sent, answered = time.monotonic(), 0, 0
        for connection in connections.values():
            connection.send(rounds[sent % ROUNDS])
            sent += 1
        while answered < sent:
            events = poller.poll(TIMEOUT_S)
            if not events:
                raise Failed("a round has too few bytes, so one of its requests has failed")
            is_running = time.monotonic() < began + seconds
            for descriptor, _ in events:
                if connections[descriptor].receive(buffer):
                    answered += 1
                    if is_running:
                        connections[descriptor].send(rounds[sent % ROUNDS])
                        sent += 1
        rate = answered * workload.pipelined / (time.monotonic() - began)
        return rate, (sum(it.segments() for it in connections.values()) - handshakes) / answered


@contextlib.contextmanager
def nodes(program: Path, home: Path, setup: Sequence[Sequence[int]]) -> Iterator[list[int]]:
    """Runs nodes that each hold all keys, with their data below `home`, and yields their ports."""
    with contextlib.ExitStack() as stack:
        ports = []
        for cpus in setup:
            launch = Launch(program, len(cpus), launcher=["taskset", "-c", ",".join(map(str, cpus))])
            node = launch.start_node(stack, new_folder(stack, home) / "data")
            for first in range(0, KEYS, 1000):
                items = [{"key": key(number), "value": VALUE} for number in range(first, first + 1000)]
                node.request("POST", "/batch", json.dumps({"items": items}).encode())
            ports.append(node.port)
        yield ports


def measure(program: Path, home: Path, turns: int, seconds: float, add: Callable[[str, float], None]) -> None:
    """Passes the figures of each turn and their values to `add`."""
    allowed_cpus = os.sched_getaffinity(0)
    os.sched_setaffinity(0, CPUS)
    try:
        for workload in WORKLOADS:
            rounds = [b"".join(workload.request() for _ in range(workload.pipelined)) for _ in range(ROUNDS)]
            for turn in range(turns):
                # The order alternates, so that a drift in the machine's speed favours no setup.
                for name in reversed(SETUPS) if turn % 2 else SETUPS:
                    with nodes(program, home, SETUPS[name]) as ports:
                        rate, segments = take_turn(ports, workload, rounds, seconds)
                    add(workload.figure(name), rate)
                    add(workload.segments_figure(name), segments)
    finally:
        os.sched_setaffinity(0, allowed_cpus)


def ratio_with_spread(above: Sequence[float], below: Sequence[float]) -> str:
    ratios = [ours / theirs for ours, theirs in zip(above, below)]
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})" if ratios else ""


def table(title: str, results: Results, build: str) -> str:
    def rates(setup: str) -> list[list[float]]:
        return [results.valid_samples(build, it.figure(setup)) for it in WORKLOADS]

    def ratios(setup: str) -> list[str]:
        return list(map(ratio_with_spread, rates("two cores"), rates(setup)))

    columns = {
        "Requests per second": [results.cell(build, it.figure("two cores"), rounded) for it in WORKLOADS],
        "Against one core": ratios("one core"),
        "Against two separate nodes": ratios("control"),
        "Rounds": [str(len(it)) if it else "" for it in rates("two cores")],
    }
    return markdown_table(title, [it.name for it in WORKLOADS], columns)


def print_tables(name: str, results: Results, build: str) -> None:
    columns = {setup: [results.cell(build, it.segments_figure(setup)) for it in WORKLOADS] for setup in SETUPS}
    segments = markdown_table("TCP segments for one send and its answers", [it.name for it in WORKLOADS], columns)
    print(table(f"{name} with two cores", results, build), segments, sep="\n\n", end="\n\n", flush=True)


def run(settings: Settings, results: Results) -> None:
    turns = max(settings.rounds, TURNS)
    figures = [figure(setup) for it in WORKLOADS for figure in (it.figure, it.segments_figure) for setup in SETUPS]
    for build, program in settings.builds().items():
        with results.measuring(build, figures):
            measure(Path(program), settings.dir, turns, settings.seconds, partial(results.add, build))
        print_tables(build, results, build)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=Path, help="release builds of kvstore")
    parser.add_argument("-turns", type=int, default=TURNS, help="of each setup")
    parser.add_argument("-seconds", type=float, default=2, help="of each turn")
    args = parser.parse_args()
    if args.turns < 1 or args.seconds <= 0:
        parser.error("-turns and -seconds must be positive")
    if not CPUS.issubset(os.sched_getaffinity(0)):
        parser.error("CPUs 0 and 1 must be available")
    for program in args.programs:
        results, path = Results(), program.resolve()
        # The system's temporary directory may be in memory, where a sync costs nothing.
        measure(path, path.parent, args.turns, args.seconds, partial(results.add, "kvstore"))
        print_tables(str(program), results, "kvstore")


if __name__ == "__main__":
    try:
        main()
    except (Failed, OSError) as error:
        sys.exit(f"error: {error}")
