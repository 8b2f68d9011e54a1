#!/usr/bin/env python3
"""Measures what an Idempotency-Key costs in a cluster of three, with a round trip of 1 ms between the members.

It takes about half a minute. The exit code is 1 if over 1 % of the requests fail, or if the counter is wrong.
"""

import argparse
import contextlib
import json
import secrets
import sys
import time
from dataclasses import dataclass

from kvstore_nodes import Cluster, Launch, bench, new_folder
from origin import machine, version_of
from processes import HOST, Failed, cpu_seconds
from relay import delay_for, measured_round_trip_ms
from results import exit_code, markdown_table, rounded
from servers import VALUE
from settings import positive, program

MEMBERS, LINK_MS, TIMEOUT_S = 3, 1, 60
# A request may end as contended.
FAILED_PERCENT_MAX = 1
# Our clients send an X-KV-Until that is this far ahead.
UNTIL_S = 40
# Stands for a text that no other run has.
RUN = "####"
KEY = RUN + "/{{seq}}"
COUNTER = f"/incr?key={RUN}"


@dataclass(frozen=True)
class Row:
    clients: int
    target: str
    body: str = ""


ROWS = {
    "put, 1 client": Row(1, "/put", json.dumps({"key": KEY, "value": VALUE})),
    "`/incr` of distinct keys, 1 client": Row(1, f"/incr?key={KEY}"),
    "`/incr` of distinct keys, 16 clients": Row(16, f"/incr?key={KEY}"),
    "transaction that writes two keys, 16 clients": Row(
        16, "/txn", json.dumps({"items": [{"key": f"{KEY}/{name}", "by": 1} for name in "ab"]})
    ),
    "`/incr` of one key, 128 clients": Row(128, COUNTER),
}


def measure_row(flags: argparse.Namespace, cluster: Cluster, row: Row, has_key: bool) -> dict[str, float]:
    run_id = secrets.token_hex(8)
    words = ["-cpus", "1", "-c", str(row.clients), "-z", f"{flags.seconds}s", "-m", "POST"]
    words += ["-d", row.body] if row.body else []
    if has_key:
        until_ms = round(1000 * (time.time() + flags.seconds + UNTIL_S))
        words += ["-H", f"Idempotency-Key: {KEY}", "-H", f"X-KV-Until: {until_ms}"]
    words += [f"http://{HOST}:{port}{row.target}" for port in cluster.ports[: row.clients]]
    cpu_before = cpu_seconds(cluster.processes)
    run = bench([flags.bin], TIMEOUT_S, [word.replace(RUN, run_id) for word in words], FAILED_PERCENT_MAX)
    cpu_used = cpu_seconds(cluster.processes) - cpu_before
    assert run.requests, "a run without requests fails"
    if row.target == COUNTER:
        count = int(cluster.nodes[0].request("GET", f"/kv/{run_id}"))
        # Each client may have left one request unanswered at the end.
        if not run.requests * (1 - FAILED_PERCENT_MAX / 100) <= count <= run.requests + row.clients:
            raise Failed(f"the counter is {count} after {run.requests} increments")
    return {"Per second": run.requests_per_s, "p50, ms": run.p50_ms, "CPU, µs": 1e6 * cpu_used / run.requests}


def measure(flags: argparse.Namespace) -> bool:
    delay_ms = delay_for(LINK_MS)
    link_ms = measured_round_trip_ms(delay_ms)
    columns: dict[str, list[str]] = {}
    with contextlib.ExitStack() as stack:
        cluster = Launch(flags.bin).start_cluster(stack, [new_folder(stack, flags.dir)] * MEMBERS, relayed=True)
        cluster.delay(delay_ms)
        for row in ROWS.values():
            without_key, with_key = (measure_row(flags, cluster, row, has_key) for has_key in (False, True))
            for unit in without_key:
                columns.setdefault(unit, []).append(rounded(without_key[unit]))
                columns.setdefault(f"{unit}, with a key", []).append(rounded(with_key[unit]))
    print(markdown_table("Request", list(ROWS), columns), end="\n\n")
    print(f"Measured on {machine('its own disk')}, with {version_of(flags.bin)}.")
    print(f"A round trip between members took {link_ms:.2f} ms. The CPU time is that of all three for one request.")
    return True


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("bin", metavar="PROGRAM", type=program)
    parser.add_argument("-seconds", type=positive, default=3, help="the length of each measurement; by default 3")
    parser.add_argument("-dir", help="the folder for the members' data; by default that for temporary files")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(exit_code(lambda: measure(parse())))
