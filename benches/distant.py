#!/usr/bin/env python3
"""Measures requests through two healthy members while the third member is distant or throttled.

    benches/distant.py target/release/kvstore [OTHER_PROGRAM ...]

Three nodes run on loopback. Each node is known to the others by the port of a relay, which delays the
links to and from the distant member. A throttled member is stopped for 90 ms of every 100 ms. Clients connect directly.
The requests alternate with those to a second, healthy cluster, so that both see the same load on the CPUs and the disk.
Each cell gives the median and the 90th percentile of sequential requests, through the node at which they are highest,
and then their ratios to the healthy cluster.
"""

import argparse
import contextlib
import http.client
import itertools
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from kvstore_nodes import Cluster, Launch, new_folder
from processes import HOST, Failed
from relay import NOBODY

MEMBERS = "ABC"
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


@contextlib.contextmanager
def made_distant(round_trip_ms: float, cluster: Cluster, member: int) -> Iterator[None]:
    cluster.delay(round_trip_ms, member)
    yield
    cluster.delay(0, NOBODY)


@contextlib.contextmanager
def throttled(cluster: Cluster, member: int) -> Iterator[None]:
    ended = threading.Event()

    def throttle() -> None:
        while not ended.wait(RUNNING_S):
            cluster.processes[member].send_signal(signal.SIGSTOP)
            ended.wait(STOPPED_S)
            cluster.processes[member].send_signal(signal.SIGCONT)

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
    faults: dict[str, Callable[[Cluster, int], contextlib.AbstractContextManager[None]]] = {
        f"{options.round_trip_ms:g} ms away": partial(made_distant, options.round_trip_ms),
        "throttled": throttled,
    }
    for program in options.programs:
        print(f"\n| {program}: p50, p90 in ms (ratios) | {' | '.join(REQUESTS)} |\n|---|---|---|---|")
        with contextlib.ExitStack() as stack:
            folders = [new_folder(stack, options.dir)] * len(MEMBERS)
            cluster, healthy = (Launch(program).start_cluster(stack, folders, relayed=True) for _ in range(2))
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
