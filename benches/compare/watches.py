#!/usr/bin/env python3
"""Measures the events of watches beside etcd's, or as many streams on one core as the limit on open files allows.

    benches/compare/watches.py events target/release/kvstore
    benches/compare/watches.py streams target/release/kvstore

benches/README.md describes the method. The exit code is 1 if a measurement has failed.
"""

import argparse
import itertools
import json
import resource
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

import etcd
from beside_etcd import ETCD, MEMBERS, System, build_load, start_kvstore
from kvstore_nodes import Launch, Node, member_list, new_folder
from origin import version_of
from processes import CLIENT_CORE, HOST, ROOT, SERVER_CORE, Failed, cpu_seconds, find_installed_tools, peak_memory_mib
from results import exit_code, markdown_table, rounded, say
from settings import positive, program

# The watchers, the prefixes among which they are spread, and the puts a second.
ROWS = {
    "100 watchers of a prefix each": (100, 100, 200),
    "3,000 watchers of a prefix each": (3000, 3000, 200),
    "1,000 watchers of one prefix": (1000, 1, 10),
}
STREAMS_MAX = 50_000
# The open files that a node and this program need for other things.
SPARE_FILES = 1500
# Each stream sends one heartbeat in this time.
HEARTBEAT_S = 15
TIMEOUT_S = 60
SOURCE_NETWORKS = itertools.count(1)


def measure_events(system: System, watchers: int, prefixes: int, rate: int, seconds: int) -> list[float]:
    """Returns the members' CPU time for each event in µs, which includes the put, and the p50 and p99 in ms."""
    flags = f"-work=watch -clients=12 -watchers={watchers} -prefixes={prefixes} -rate={rate} -duration={seconds}s"
    command = [*CLIENT_CORE, build_load(), f"-members={member_list(system.ports)}", *system.flags, *flags.split()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as load:
        assert load.stdin and load.stdout
        if not load.stdout.readline():
            raise Failed("the watches could not be opened")
        before = cpu_seconds(system.processes)
        print(file=load.stdin, flush=True)
        line = load.stdout.readline()
        used = cpu_seconds(system.processes) - before
    if not line:
        raise Failed("the load has failed")
    report = json.loads(line)
    return [1e6 * used / report["succeeded"], report["p50_ms"], report["p99_ms"]]


def compare_events(path: str, folder: Path, seconds: int) -> None:
    columns: dict[str, list[str]] = {}
    for label, row in ROWS.items():
        for name in ("kvstore", ETCD):
            say(f"{label}: {name}")
            with ExitStack() as stack:
                if name == ETCD:
                    system = System(*etcd.start_members(new_folder(stack, folder), MEMBERS, None, stack), ["-etcd"])
                else:
                    system = start_kvstore(path, folder, None, stack)
                figures = measure_events(system, *row, seconds)
            for unit, value in zip(("CPU, µs an event", "p50, ms", "p99, ms"), figures):
                columns.setdefault(f"{name}: {unit}", []).append(rounded(value))
    print(markdown_table(f"Three members on one CPU, etcd {version_of('etcd')}", list(ROWS), columns))


def read_until(stream: socket.socket, text: bytes) -> bytes:
    """Returns the first line with this text. No other line may follow it at once."""
    received = b""
    while not (text in received and received.endswith(b"\n")):
        piece = stream.recv(1 << 16)
        if not piece:
            raise Failed(f"a stream has ended with {received[-200:]!r}")
        received += piece
    return next(line for line in received.splitlines() if text in line)


def rush(node: Node, queries: Sequence[str], text: bytes, stack: ExitStack) -> tuple[list[str], float, float]:
    """Opens a stream for each query. Returns their tokens, the seconds until all had one, and the slowest GET in ms."""
    began, slowest_s = time.monotonic(), 0.0
    network = next(SOURCE_NETWORKS)
    streams = []
    for number, query in enumerate(queries):
        # One source address has fewer ports than there may be streams, and those of the last rush stay taken.
        source = (f"127.0.{network}.{1 + number // 10_000}", 0)
        streams.append(stack.enter_context(socket.create_connection((HOST, node.port), TIMEOUT_S, source)))
        streams[-1].sendall(f"GET /watch?{query} HTTP/1.0\r\n\r\n".encode())
        if number % 500 == 499:
            probed = time.monotonic()
            node.request("GET", "/kv/probe")
            slowest_s = max(slowest_s, time.monotonic() - probed)
    tokens = [json.loads(read_until(stream, text))["next"] for stream in streams]
    return tokens, time.monotonic() - began, 1000 * slowest_s


def measure_streams(path: str, folder: Path, count: int, shards: int) -> list[float]:
    with ExitStack() as stack:
        launch = Launch(path, env=["MEMORY_LIMIT=1GB", f"KVSTORE_SHARDS={shards}"], launcher=SERVER_CORE)
        node = launch.start_node(stack, new_folder(stack, folder) / "node")
        node.request("PUT", "/kv/probe", b"1")
        memory_before = peak_memory_mib(node.process)
        queries = [f"prefix={number}/" for number in range(count)]
        with ExitStack() as streams:
            tokens, start_s, start_probe_ms = rush(node, queries, b'"state":"end"', streams)
            before = cpu_seconds([node.process])
            time.sleep(HEARTBEAT_S)
            idle_percent = 100 * (cpu_seconds([node.process]) - before) / HEARTBEAT_S
            memory_kib = 1024 * (peak_memory_mib(node.process) - memory_before) / count
        resumed = [f"{query}&after={token}" for query, token in zip(queries, tokens)]
        _, resume_s, resume_probe_ms = rush(node, resumed, b'"next"', stack)
    return [memory_kib, idle_percent, start_s, resume_s, max(start_probe_ms, resume_probe_ms)]


def compare_streams(path: str, folder: Path, count: int) -> None:
    labels = ["memory for each, KB", "idle CPU, %", "all start, s", "all resume, s", "slowest GET meanwhile, ms"]
    columns = {
        f"`-shards {shards}`": [rounded(value) for value in measure_streams(path, folder, count, shards)]
        for shards in (1, 16)
    }
    print(markdown_table(f"{count:,} streams of a prefix each, on one core", labels, columns))


def main() -> bool:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=["events", "streams"])
    parser.add_argument("program", type=program)
    parser.add_argument("-seconds", type=positive, default=8, help="how long each row of events writes")
    parser.add_argument("-streams", type=positive, default=min(STREAMS_MAX, files_max - SPARE_FILES))
    parser.add_argument("-dir", type=Path, default=ROOT / "target", help="where the data goes")
    arguments = parser.parse_args()
    find_installed_tools()
    if arguments.part == "events":
        compare_events(arguments.program, arguments.dir, arguments.seconds)
    else:
        compare_streams(arguments.program, arguments.dir, arguments.streams)
    return True


if __name__ == "__main__":
    sys.exit(exit_code(main))
