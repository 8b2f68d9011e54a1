#!/usr/bin/env python3
"""Measures what a request costs in a cluster of three, and the limits of one key.

benches/README.md describes the method. The exit code is 1 if a measurement has failed.
"""

import argparse
import contextlib
import http.client
import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).parent.parent))

from cloud_volume.volume import COMMON, mounted
from kvstore_nodes import Cluster, Launch, bench
from origin import machine, version_of
from processes import HOST, Failed, exchange, output_of
from relay import delay_for, measured_round_trip_ms
from results import Results, Run, exit_code, markdown_table, rounded, say
from servers import VALUE
from settings import positive, program

MEMBERS, VOLUME_MIB, TIMEOUT_S = 3, 1024, 60
LINK_MS = 1
# The slope is taken between these delays. Both exceed a sync, so that no round trip hides behind one.
SHORT_MS, LONG_MS = 4, 12
KEYS = 16
CLIENTS = 16
GETS_PER_S = 500
EXPORT_VALUE_BYTES = 1000
# Stands for the number of a key.
NUMBER = "####"


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    body: str = ""

    def numbered(self, number: int) -> "Request":
        return Request(self.method, *(text.replace(NUMBER, f"{number:04}") for text in (self.target, self.body)))


def post(target: str, **fields: object) -> Request:
    return Request("POST", target, json.dumps(fields))


KEY, PAIR = f"item{NUMBER}", [f"from{NUMBER}", f"into{NUMBER}"]
GET, PUT, CONDITIONAL, INCREMENT = "quorum GET", "quorum PUT", "conditional PUT", "`/incr`"
READ_TWO, WRITE_TWO = "transaction that reads two keys", "transaction that writes two keys"
REQUESTS = {
    GET: Request("GET", f"/kv/{KEY}?consistency=quorum"),
    PUT: Request("PUT", f"/kv/{KEY}?consistency=quorum", VALUE),
    CONDITIONAL: Request("PUT", f"/kv/{KEY}?if=present", VALUE),
    INCREMENT: Request("POST", f"/incr?key=hits{NUMBER}"),
    "`/expire`": Request("POST", f"/expire?key={KEY}&ttl=1h"),
    READ_TWO: post("/txn", items=[{"key": key} for key in PAIR]),
    WRITE_TWO: post("/txn", items=[{"key": key, "value": VALUE} for key in PAIR]),
}
# `kvstore bench` puts a new key here for each request.
RECEIPT = "{{key}}"
ORDER, SAME_TWO = "a bounded decrement and a new key", "the same two keys"
STOCK = {"key": "stock", "by": -1, "min": -(10**15)}
POPULAR = {
    ORDER: post("/txn", items=[STOCK, {"key": RECEIPT, "value": VALUE, "if": "absent"}]),
    SAME_TWO: REQUESTS[WRITE_TWO],
}
POPULAR_CLIENTS = [16, 128, 1000]
# The clients and the accounts of each row.
TRANSFERS = {
    "one client's transfers": (1, 1_000_000),
    "transfers among a million accounts, 16 clients": (16, 1_000_000),
    "transfers among ten accounts, 16 clients": (16, 10),
}
ALONE, BESIDE_EXPORT = "alone", "beside an export"
ROUND_TRIPS, TIME, RATE, P50, P99 = "Round trips", "Time, ms", "Per second", "p50, ms", "p99, ms"


@dataclass(frozen=True)
class Settings:
    """The fields are the flags of the same names."""

    bin: str
    old: str
    seconds: int
    export_mb: int
    only_transactions: bool

    @property
    def programs(self) -> dict[str, str]:
        return {"kvstore": self.bin, "old": self.old} if self.old else {"kvstore": self.bin}

    @property
    def export_row(self) -> str:
        return f"export of {self.export_mb} MB at quorum"


def popular_row(row: str, clients: int) -> str:
    return f"{row}, {clients:,} clients"


def elapsed_ms(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    action()
    return 1e3 * (time.perf_counter() - began)


def times_by_key(port: int, request: Request) -> list[float]:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=TIMEOUT_S)) as connection:
        connection.connect()
        requests = [request.numbered(number) for number in range(KEYS)]
        return [elapsed_ms(partial(exchange, connection, it.method, it.target, it.body.encode())) for it in requests]


@dataclass(frozen=True)
class System:
    name: str
    settings: Settings
    cluster: Cluster
    results: Results
    # The delay with which a round trip through the relay takes LINK_MS.
    link_delay_ms: float

    def add(self, row: str, unit: str, value: float) -> None:
        self.results.add(self.name, f"{row}: {unit}", value)

    def request_ms(self, request: Request) -> float:
        """Returns the mean through all members, without the two slowest and the two fastest keys."""
        by_member = [times_by_key(port, request) for port in self.cluster.ports]
        return statistics.fmean(sorted(map(statistics.fmean, zip(*by_member)))[2:-2])

    def export_ms(self) -> float:
        command = [self.settings.programs[self.name], "export", "-prefix", "bench:", "-consistency", "quorum"]
        exports = [partial(output_of, [*command, f"{HOST}:{port}"]) for port in self.cluster.ports]
        return statistics.mean(map(elapsed_ms, exports))

    def bench(self, flags: Sequence[str], target: str, failed_percent_max: int = 0) -> Run:
        words = ["-cpus", "1", *([] if "-c" in flags else ["-c", str(CLIENTS)]), *flags]
        urls = [f"http://{HOST}:{port}{target}" for port in self.cluster.ports]
        return bench([self.settings.bin], TIMEOUT_S, words + urls, failed_percent_max)

    def repeat(self, request: Request, *flags: str, failed_percent_max: int = 0) -> Run:
        same = request.numbered(0)
        words = ["-z", f"{self.settings.seconds}s", "-m", same.method, *(["-d", same.body] if same.body else [])]
        return self.bench([*words, *flags], same.target, failed_percent_max)

    def measure_cost(self, row: str, mean_ms: Callable[[], float]) -> None:
        """Ends with a round trip of LINK_MS, which the other measurements need."""
        times = []
        for delay_ms in (LONG_MS, SHORT_MS, self.link_delay_ms):
            self.cluster.delay(delay_ms)
            times.append(mean_ms())
        long, short, on_link = times
        self.add(row, ROUND_TRIPS, round((long - short) / (LONG_MS - SHORT_MS), 1))
        self.add(row, TIME, on_link)

    def measure_requests(self) -> None:
        # These create the keys, and let the members adapt to the delay.
        self.cluster.delay(LONG_MS)
        times_by_key(self.cluster.ports[0], REQUESTS[WRITE_TWO])
        self.request_ms(REQUESTS[PUT])
        for row, request in REQUESTS.items():
            self.measure_cost(row, partial(self.request_ms, request))
        self.measure_rate(INCREMENT, partial(self.repeat, REQUESTS[INCREMENT]))

    def measure_popular_keys(self) -> None:
        for row, request in POPULAR.items():
            for clients in POPULAR_CLIENTS:
                # These keys differ between the runs.
                receipts = ["-key-format", f"{clients:04}{{seq:08}}", "-keys", "100000000", "-dist", "sequential"]
                flags = ["-c", str(clients), *(receipts if RECEIPT in request.body else [])]
                self.measure_rate(popular_row(row, clients), partial(self.repeat, request, *flags))

    def measure_transfers(self) -> None:
        for row, (clients, accounts) in TRANSFERS.items():
            flags = f"-workload transfer -z {self.settings.seconds}s -c {clients} -keys {accounts}"
            self.measure_rate(row, partial(self.bench, flags.split(), "/"))

    def measure_rate(self, row: str, run: Callable[..., Run]) -> None:
        with self.results.measuring(self.name, [f"{row}: {RATE}"]):
            # A request may end as contended.
            self.add(row, RATE, run(failed_percent_max=1).requests_per_s)

    def measure_gets(self, row: str) -> None:
        run = self.repeat(REQUESTS[GET], "-rate", str(GETS_PER_S))
        self.add(row, P50, run.p50_ms)
        self.add(row, P99, run.p99_ms)

    def measure_export(self) -> None:
        keys = self.settings.export_mb * 1_000_000 // EXPORT_VALUE_BYTES
        load = f"-workload get -load -n 1 -consistency all -keys {keys} -value-size {EXPORT_VALUE_BYTES}"
        self.bench(load.split(), "/")
        # The first exports fill the caches.
        self.export_ms()
        self.measure_cost(self.settings.export_row, self.export_ms)
        self.measure_gets(ALONE)
        with ThreadPoolExecutor() as pool:
            gets = pool.submit(self.measure_gets, BESIDE_EXPORT)
            while not gets.done():
                self.export_ms()
            gets.result()


def measure_system(settings: Settings, name: str, results: Results, link_delay_ms: float) -> None:
    say(f"measuring {name}")
    with contextlib.ExitStack() as stack:
        volumes = [stack.enter_context(mounted(VOLUME_MIB)) for _ in range(MEMBERS)]
        for volume in volumes:
            volume.limit(COMMON)
        folders = [volume.path for volume in volumes]
        cluster = Launch(settings.programs[name]).start_cluster(stack, folders, relayed=True)
        system = System(name, settings, cluster, results, link_delay_ms)
        if not settings.only_transactions:
            system.measure_requests()
            system.measure_export()
        system.cluster.delay(link_delay_ms)
        system.measure_transfers()
        system.measure_popular_keys()


def print_table(results: Results, systems: list[str], title: str, rows: list[str], units: list[str]) -> None:
    """Prints a column for each unit and each system that has figures."""
    columns = {
        f"{unit}: {system}": [results.cell(system, f"{row}: {unit}", rounded) for row in rows]
        for unit in units
        for system in systems
    }
    print(markdown_table(title, rows, columns), end="\n\n")


def measure(settings: Settings) -> bool:
    if os.geteuid() != 0:
        raise Failed("mounting the volumes needs root")
    link_delay_ms = delay_for(LINK_MS)
    link_ms = measured_round_trip_ms(link_delay_ms)
    results, versions = Results(), []
    for name in settings.programs:
        with results.measuring(name, ["round trips"]):
            measure_system(settings, name, results, link_delay_ms)
            versions.append(f"{name} {version_of(settings.programs[name])}")
    table = partial(print_table, results, list(settings.programs))
    if not settings.only_transactions:
        table("Request", [*REQUESTS, settings.export_row], [ROUND_TRIPS, TIME])
        table(f"{GETS_PER_S} quorum GETs a second", [ALONE, BESIDE_EXPORT], [P50, P99])
        table(f"{CLIENTS} clients on the same key", [INCREMENT], [RATE])
    popular = [popular_row(row, clients) for row in POPULAR for clients in POPULAR_CLIENTS]
    table("Transactions", [*popular, *TRANSFERS], [RATE])
    print(f"Measured on {machine('modelled volumes')}, with {', '.join(versions)}.")
    print(f"A round trip between members took {link_ms:.2f} ms.")
    return not results.failed


def parse() -> Settings:
    parser = argparse.ArgumentParser(usage="%(prog)s [flags]; -help lists them", add_help=False)
    add = parser.add_argument
    add("-help", "--help", "-h", action="help", help=argparse.SUPPRESS)
    add("-bin", metavar="PATH", type=program, default="target/release/kvstore", help="the kvstore to measure")
    add("-old", metavar="PATH", type=program, default="", help="a second kvstore, measured beside the first")
    add("-seconds", metavar="3", type=positive, default=3, help="length of a measurement with several clients")
    add("-export-mb", metavar="16", type=positive, default=16, help="MB of values in the export")
    add("-only-transactions", action="store_true", help="measure only the rates of transactions")
    return Settings(**vars(parser.parse_args()))


if __name__ == "__main__":
    sys.exit(exit_code(lambda: measure(parse())))
