#!/usr/bin/env python3
"""Compares the CPU time that a call costs in the Python client and in redis-py with hiredis.

    benches/python_client.py target/release/kvstore

It starts a cluster and a Valkey server, and prints the median of this process's own time over several rounds, in
which the clients take turns. Use a release build and an idle machine: the longer a call waits, the colder are the CPU's
caches when it goes on. .ci/install fetches Valkey and the packages.
"""

import argparse
import asyncio
import contextlib
import inspect
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[1]
sys.path[:0] = [str(ROOT / path) for path in ["benches/compare", "clients/python", "target/python-packages"]]
import redis
import redis.asyncio
from kvstore import AsyncClient, Client
from kvstore_nodes import Launch, new_folder
from processes import HOST, Server, free_ports

VALUE = b"v" * 100
LARGE_VALUE = b"v" * 100_000
VALUES = {f"user:{number}": VALUE for number in range(50)}
KEYS = list(VALUES)
Call = Callable[[], Any]


def calls_of(ours: Client | AsyncClient, theirs: Any) -> dict[str, tuple[Call, Call]]:
    return {
        "put": (lambda: ours.put("user:1", VALUE), lambda: theirs.set("user:1", VALUE)),
        "get": (lambda: ours.get("user:1"), lambda: theirs.get("user:1")),
        "increment": (lambda: ours.incr("visits"), lambda: theirs.incr("visits")),
        "write 50 keys": (lambda: ours.batch(VALUES), lambda: theirs.mset(VALUES)),
        "read 50 keys": (lambda: ours.mget(KEYS), lambda: theirs.mget(KEYS)),
        "put 100 kB": (lambda: ours.put("large", LARGE_VALUE), lambda: theirs.set("large", LARGE_VALUE)),
        "get 100 kB": (lambda: ours.get("large"), lambda: theirs.get("large")),
    }


async def microseconds(call: Call, times: int) -> float:
    first = call()
    is_async = inspect.isawaitable(first)
    if is_async:
        await first
    began = time.process_time()
    for _ in range(times):
        if is_async:
            await call()
        else:
            call()
    return (time.process_time() - began) / times * 1e6


async def compare(nodes: list[str], valkey_port: int, rounds: int, times: int) -> None:
    print("| Client | Call | Ours, µs | redis-py, µs | Ratio |\n|---|---|---:|---:|---:|")
    async with AsyncClient(nodes) as ours, redis.asyncio.Redis(host=HOST, port=valkey_port) as theirs:
        blocking = calls_of(Client(nodes), redis.Redis(HOST, valkey_port))
        for client, calls in [("Client", blocking), ("AsyncClient", calls_of(ours, theirs))]:
            for name, pair in calls.items():
                samples = [[await microseconds(call, times) for call in pair] for _ in range(rounds)]
                our_time, their_time = map(statistics.median, zip(*samples))
                print(f"| {client} | {name} | {our_time:.0f} | {their_time:.0f} | {our_time / their_time:.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kvstore")
    parser.add_argument("--valkey", default=ROOT / "target/conda/sources/bin/valkey-server")
    parser.add_argument("--dir", help="the parent of the data directories")
    parser.add_argument("--members", type=int, default=3, help="with 1, both clients talk to a single server")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--calls", type=int, default=300, help="of each kind in a round")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        home = new_folder(stack, options.dir)
        (port,) = free_ports(1)
        command = [str(options.valkey), "--bind", HOST, "--port", str(port), "--save", "", "--dir", str(home)]
        Server(command, port, home / "valkey.log", stack).start()
        cluster = Launch(options.kvstore).start_cluster(stack, [home] * options.members)
        asyncio.run(compare([node.address for node in cluster.nodes], port, options.rounds, options.calls))


if __name__ == "__main__":
    main()
