#!/usr/bin/env python3
"""Measures requests through two healthy members while the third member is distant or throttled.

    benches/distant.py target/release/kvstore [OTHER_PROGRAM ...]

Three nodes with W = R = 2 run on loopback. Each node is known to the others by the port of a relay, which delays the
links to and from the distant member. A throttled member is stopped for 90 ms of every 100 ms. Clients connect directly.
The requests alternate with those to a second, healthy cluster, so that both see the same load on the CPUs and the disk.
Each cell gives the median and the 90th percentile of sequential requests, through the node at which they are highest,
and then their ratios to the healthy cluster.
"""

import argparse
import asyncio
import collections
import contextlib
import http.client
import itertools
import json
import multiprocessing
import os
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from processes import START_TIMEOUT_S, Failed, Process, free_ports, running, wait_until_listening

HOST = "127.0.0.1"
MEMBERS = "ABC"
NOBODY = -1
KEYS = 100
SAMPLES_MIN = 20
# The times for which a throttled member is stopped, and then runs.
STOPPED_S, RUNNING_S = 0.09, 0.01
# The method, target and body of the request with a given number.
REQUESTS: dict[str, Callable[[int], tuple[str, str, bytes | None]]] = {
    "GET, R=2": lambda n: ("GET", f"/kv/k{n % KEYS}", None),
    "PUT, W=2": lambda n: ("PUT", f"/kv/k{n % KEYS}", b"value"),
    "conditional PUT": lambda n: ("PUT", f"/kv/c{n}?if=absent", b"value"),
}
rounds = itertools.count()


@dataclass
class Cluster:
    """Three running nodes, their ports for clients, and the member whose links the relay delays."""

    nodes: list[Process]
    ports: list[int]
    distant: "Synchronized[int]"


async def relay(relays: list[int], ports: list[int], distant: "Synchronized[int]", one_way_s: float) -> None:
    """Forwards each port of `relays` to the node on the same position of `ports`."""
    loop = asyncio.get_running_loop()

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, ends: set[int]) -> None:
        delayed: collections.deque[bytes] = collections.deque()
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                if distant.value in ends:
                    delayed.append(data)
                    loop.call_later(one_way_s, lambda: writer.write(delayed.popleft()))
                elif delayed:
                    # The delay has ended, but these bytes must not overtake the earlier ones.
                    delayed[-1] += data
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
def start_cluster(program: str, directory: str | None, one_way_s: float) -> Iterator[Cluster]:
    """Runs three nodes and their relay."""
    free = free_ports(6)
    relays = sorted(free[3:])
    cluster = Cluster([], free[:3], multiprocessing.Value("i", NOBODY))
    env = dict(os.environ) | {"CLUSTER_WRITE_QUORUM": "2", "CLUSTER_READ_QUORUM": "2"}
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=directory)))
        relay_process = multiprocessing.Process(target=run_relay, args=(relays, cluster.ports, cluster.distant, one_way_s))
        relay_process.start()
        stack.callback(relay_process.kill)
        peers = ",".join(f"{HOST}:{port}" for port in relays)
        for port, name in zip(cluster.ports, relays):
            flags = f"-port {port} -listen {HOST} -advertise {HOST}:{name} -peers {peers} -dir {port} -cores 1"
            log = home / f"{port}.log"
            cluster.nodes.append(stack.enter_context(running([program, *flags.split()], log, env)))
            wait_until_listening(cluster.nodes[-1], port, log)
        for port in cluster.ports:
            wait_until_healthy(port)
        yield cluster


@contextlib.contextmanager
def made_distant(cluster: Cluster, member: int) -> Iterator[None]:
    cluster.distant.value = member
    yield
    cluster.distant.value = NOBODY


@contextlib.contextmanager
def throttled(cluster: Cluster, member: int) -> Iterator[None]:
    ended = threading.Event()

    def throttle() -> None:
        while not ended.wait(RUNNING_S):
            cluster.nodes[member].send_signal(signal.SIGSTOP)
            ended.wait(STOPPED_S)
            cluster.nodes[member].send_signal(signal.SIGCONT)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def measure(ports: list[int], names: list[str], seconds: float, samples_min: int = 0) -> list[list[float]]:
    """Sends these requests through each port in turn. Returns the sorted latencies at each port, in ms."""
    connections = [http.client.HTTPConnection(HOST, port) for port in ports]
    latencies: list[list[float]] = [[] for _ in ports]
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline or len(latencies[0]) < samples_min:
        first = next(rounds) * 2 * len(MEMBERS)
        for at, name in itertools.product(range(len(ports)), names):
            method, target, body = REQUESTS[name](first + at)
            start = time.perf_counter()
            connections[at].request(method, target, body)
            response = connections[at].getresponse()
            text = response.read()
            latencies[at].append((time.perf_counter() - start) * 1e3)
            if response.status not in (200, 404):
                raise Failed(f"{method} {target}: status {response.status}: {text!r}")
    for connection in connections:
        connection.close()
    return [sorted(times) for times in latencies]


def percentiles(latencies: list[list[float]]) -> tuple[float, float]:
    """Returns the highest p50 and the highest p90 among the sorted latencies of several ports."""
    p50, p90 = (max(times[len(times) * percent // 100] for times in latencies) for percent in (50, 90))
    return p50, p90


def print_row(label: str, ports: list[int], healthy_ports: list[int], settle_s: float, seconds: float) -> None:
    """Lets the nodes adapt under load, and then measures each request in both clusters."""
    both = [port for pair in zip(ports, healthy_ports) for port in pair]
    measure(both, list(REQUESTS), settle_s)
    cells = []
    for name in REQUESTS:
        latencies = measure(both, [name], seconds, SAMPLES_MIN)
        (p50, p90), (healthy_p50, healthy_p90) = percentiles(latencies[::2]), percentiles(latencies[1::2])
        cells.append(f"{p50:.2f}, {p90:.2f} ({p50 / healthy_p50:.2f}, {p90 / healthy_p90:.2f})")
    print(f"| {label} | {' | '.join(cells)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+")
    parser.add_argument("--round-trip-ms", type=float, default=40)
    parser.add_argument("--seconds", type=float, default=1.5, help="the duration of each measurement")
    parser.add_argument("--settle-seconds", type=float, default=3, help="the load before the measurements of a row")
    parser.add_argument("--dir", help="where the data directories are created")
    options = parser.parse_args()
    durations = options.settle_seconds, options.seconds
    faults = {f"{options.round_trip_ms:g} ms away": made_distant, "throttled": throttled}
    for program in options.programs:
        print(f"\n| {program}: p50, p90 in ms (ratios) | {' | '.join(REQUESTS)} |\n|---|---|---|---|")
        setup = os.path.abspath(program), options.dir, options.round_trip_ms / 2e3
        with start_cluster(*setup) as cluster, start_cluster(*setup) as healthy:
            print_row("all healthy", cluster.ports, healthy.ports, *durations)
            for (label, fault), (member, name) in itertools.product(faults.items(), enumerate(MEMBERS)):
                others = [it.ports[:member] + it.ports[member + 1 :] for it in (cluster, healthy)]
                with fault(cluster, member):
                    print_row(f"{name} is {label}", others[0], others[1], *durations)


if __name__ == "__main__":
    try:
        main()
    except Failed as failure:
        sys.exit(f"distant.py: {failure}")
