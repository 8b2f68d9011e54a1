#!/usr/bin/env python3
"""Measures requests through two near members while the third member is behind a link with a long round trip.

    benches/distant.py target/release/kvstore [OTHER_PROGRAM ...]

Three nodes with W = R = 2 run on loopback. Each node is known to the others by the port of a relay, which delays the
links to and from the distant member. Clients connect directly. Each row gives the median and the 90th percentile of
sequential requests through the worse of the two near members, with the worst choice of the distant member.
"""

import argparse
import asyncio
import contextlib
import http.client
import itertools
import json
import multiprocessing
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from processes import START_TIMEOUT_S, Failed, free_ports, running, wait_until_listening

HOST = "127.0.0.1"
NOBODY = -1
KEYS = 100
# The method, target and body of the request with a given number.
REQUESTS: dict[str, Callable[[int], tuple[str, str, bytes | None]]] = {
    "GET, R=2": lambda n: ("GET", f"/kv/k{n % KEYS}", None),
    "PUT, W=2": lambda n: ("PUT", f"/kv/k{n % KEYS}", b"value"),
    "conditional PUT": lambda n: ("PUT", f"/kv/c{n}?if=absent", b"value"),
}
numbers = itertools.count()


async def relay(relays: list[int], ports: list[int], distant: "Synchronized[int]", one_way_s: float) -> None:
    """Forwards each port of `relays` to the node on the same position of `ports`."""
    loop = asyncio.get_running_loop()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, ends: set[int]) -> None:
        # Bytes that were read later must not overtake delayed ones when the delay ends.
        last_due = 0.0
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                if distant.value in ends or loop.time() < last_due + one_way_s:
                    last_due = max(loop.time() + one_way_s * (distant.value in ends), last_due + 1e-6)
                    loop.call_at(last_due, writer.write, data)
                else:
                    writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        target = relays.index(writer.get_extra_info("sockname")[1])
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError), contextlib.closing(writer):
            # The handshake names both members.
            head = await reader.readuntil(b"\r\n\r\n")
            fields = [line for line in head.lower().split(b"\r\n") if line.startswith(b"x-kv-from:")]
            ends = {target} | {at for at, port in enumerate(relays) for it in fields if it.endswith(b":%d" % port)}
            node_reader, node_writer = await asyncio.open_connection(HOST, ports[target])
            node_writer.write(head)
            await asyncio.gather(copy(reader, node_writer, ends), copy(node_reader, writer, ends))

    servers = [await asyncio.start_server(serve, HOST, port) for port in relays]
    await asyncio.gather(*(server.serve_forever() for server in servers))


def run_relay(relays: list[int], ports: list[int], distant: "Synchronized[int]", one_way_s: float) -> None:
    asyncio.run(relay(relays, ports, distant, one_way_s))


def wait_until_healthy(port: int) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.closing(http.client.HTTPConnection(HOST, port)) as connection:
            connection.request("GET", "/health")
            if json.load(connection.getresponse())["status"] == "ok":
                return
        time.sleep(0.1)
    raise Failed(f"the node on port {port} does not reach its peers")


@contextlib.contextmanager
def cluster(program: str, directory: str | None, distant: "Synchronized[int]", one_way_s: float) -> Iterator[list[int]]:
    """Runs three nodes and their relay, and yields the ports for clients."""
    free = free_ports(6)
    ports, relays = free[:3], sorted(free[3:])
    env = dict(os.environ) | {"CLUSTER_WRITE_QUORUM": "2", "CLUSTER_READ_QUORUM": "2"}
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=directory)))
        relay_process = multiprocessing.Process(target=run_relay, args=(relays, ports, distant, one_way_s))
        relay_process.start()
        stack.callback(relay_process.kill)
        peers = ",".join(f"{HOST}:{port}" for port in relays)
        for port, name in zip(ports, relays):
            flags = f"-port {port} -listen {HOST} -advertise {HOST}:{name} -peers {peers} -dir {port} -cores 1"
            log = home / f"{port}.log"
            wait_until_listening(stack.enter_context(running([program, *flags.split()], log, env)), port, log)
        for port in ports:
            wait_until_healthy(port)
        yield ports


def measure(ports: list[int], names: list[str], seconds: float, at_least: int = 0) -> list[list[float]]:
    """Sends these requests through each port in turn. Returns the sorted latencies at each port, in ms."""
    connections = [http.client.HTTPConnection(HOST, port) for port in ports]
    latencies: list[list[float]] = [[] for _ in ports]
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline or len(latencies[0]) < at_least:
        for (connection, times), name in itertools.product(zip(connections, latencies), names):
            method, target, body = REQUESTS[name](next(numbers) * 7 // 2)
            start = time.perf_counter()
            connection.request(method, target, body)
            response = connection.getresponse()
            text = response.read()
            times.append((time.perf_counter() - start) * 1e3)
            if response.status not in (200, 201, 204, 404):
                raise Failed(f"{method} {target}: status {response.status}: {text!r}")
    for connection in connections:
        connection.close()
    return [sorted(times) for times in latencies]


def percentiles(latencies: list[list[float]]) -> str:
    worst = [max(times[len(times) * percent // 100] for times in latencies) for percent in (50, 90)]
    return f"{worst[0]:.2f} ms, {worst[1]:.2f} ms"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+")
    parser.add_argument("--round-trip-ms", type=float, default=40)
    parser.add_argument("--seconds", type=float, default=2, help="the duration of each measurement")
    parser.add_argument("--settle-seconds", type=float, default=3, help="the load after each change of the distance")
    parser.add_argument("--dir", help="where the data directories are created")
    options = parser.parse_args()
    print("| Program | Through a near member | Without the distance (p50, p90) | With it (p50, p90) |\n|---|---|---|---|")
    for program in options.programs:
        distant = multiprocessing.Value("i", NOBODY)
        results: dict[tuple[str, bool], list[list[float]]] = {}
        with cluster(os.path.abspath(program), options.dir, distant, options.round_trip_ms / 2e3) as ports:
            for member in (NOBODY, 0, 1, 2):
                distant.value = member
                near = [port for at, port in enumerate(ports) if at != member]
                measure(near, list(REQUESTS), options.settle_seconds)
                for name in REQUESTS:
                    results.setdefault((name, member != NOBODY), []).extend(measure(near, [name], options.seconds, 10))
        for name in REQUESTS:
            print(f"| {program} | {name} | {percentiles(results[name, False])} | {percentiles(results[name, True])} |")


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(f"distant.py: {failure}")
