#!/usr/bin/env python3
"""Measures how fast one of three members runs the pass of `kvstore repair`, and what clients notice.

    benches/repair_speed.py target/release/kvstore [-old /path/to/another/kvstore]

The row `local` has values of 200 bytes on the local disk. The row `volume` has values of 1,000 bytes on a modelled
volume for each member, which needs root and libfuse3-dev. The data is compacted first, and a pass is timed by the
member. The clients send quorum requests at a fixed rate, half of them writes. The older build is measured without them.

Runs with and without a repair alternate, and the figures are medians. In either kind of run, the members sometimes
fill new log segments with zeros, all at once. On their shared local disk, that decides the p99 of the run.
"""

import argparse
import contextlib
import json
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from cloud_volume.volume import COMMON, can_mount, mounted
from members import HOST, start_members
from processes import Failed, http_request, output_of, rust_program
from ycsb_client import TIMEOUT_S, Client

MEMBERS = 3
# Passes skip the rows that are younger than GC_GRACE.
GRACE_S = 5
SETTINGS = f"GC_GRACE={GRACE_S}s CLUSTER_CONSISTENCY=quorum"
VOLUME_MIB = 2048
READ_PERCENT = 50
POLL_S = 0.02
# The number of keys and the length of a value.
ROWS = {"local": (150_000, 200), "volume": (25_000, 1000)}


def repair_rate(port: int, keys: int, seconds: float) -> float:
    """Runs passes back to back for at least this long, and returns the rows per second."""
    deadline = time.monotonic() + seconds
    times_ms: list[int] = []
    while time.monotonic() < deadline:
        status = json.loads(http_request(port, "POST", "/repair", None, TIMEOUT_S))
        while status["running"]:
            time.sleep(POLL_S)
            status = json.loads(http_request(port, "GET", "/repair", None, TIMEOUT_S))
        if status["failure"]:
            raise Failed(status["failure"])
        times_ms.append(status["full_ended_ms"] - status["full_began_ms"])
    return 1000 * keys * len(times_ms) / sum(times_ms)


def measure_clients(row: str, client: Client, args: argparse.Namespace) -> None:
    options = f"{args.rate} uniform"
    rates: list[float] = []

    def repair() -> None:
        rates.append(repair_rate(client.ports[0], client.records, args.seconds))

    p99s_ms, ratios = [], []
    for _ in range(args.rounds):
        quiet = client.run(READ_PERCENT, options, args.seconds)
        busy = client.run_during(READ_PERCENT, options, repair)
        p99s_ms.append(busy.p99_ms)
        ratios.append(busy.p99_ms / quiet.p99_ms)
    ratio = f"{statistics.median(ratios):.1f} ({min(ratios):.1f} to {max(ratios):.1f})"
    print(f"{row}: beside {busy.rate:,.0f} requests/s, {statistics.median(rates):,.0f} rows/s")
    print(f"{row}: p99 {statistics.median(p99s_ms):.2f} ms, {ratio} times the quiet one (target: at most 3)")


def measure(row: str, program: Path, home: Path, args: argparse.Namespace, has_clients: bool) -> float:
    """Returns the rows per second of an idle cluster."""
    keys, value_bytes = ROWS[row]
    keys = keys * args.percent // 100
    ycsb = rust_program("ycsb", home)
    with contextlib.ExitStack() as stack:
        volumes = [stack.enter_context(mounted(VOLUME_MIB)) for _ in range(MEMBERS) if row == "volume"]
        for volume in volumes:
            volume.limit(COMMON)
        local = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=home)))
        folders = [volume.path for volume in volumes] or [local] * MEMBERS
        ports = [member.port for member in start_members(program, folders, SETTINGS, stack)]
        client = Client(ycsb, "http", ports, keys, value_bytes)
        client.load()
        output_of([str(program.resolve()), "compact", *(f"{HOST}:{port}" for port in ports)])
        time.sleep(GRACE_S)
        rate = repair_rate(ports[0], keys, args.seconds / 2)
        print(f"{row}: {program} compares {rate:,.0f} rows/s", flush=True)
        if has_clients:
            measure_clients(row, client, args)
        return rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("-old", type=Path, help="a build to compare with")
    parser.add_argument("-only", choices=list(ROWS))
    parser.add_argument("-percent", type=int, default=100, help="scales the number of keys")
    parser.add_argument("-seconds", type=int, default=10, help="the least length of each run of the clients")
    parser.add_argument("-rounds", type=int, default=9, help="the number of quiet and of busy runs")
    parser.add_argument("-rate", type=int, default=1000, help="the requests per second")
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=args.dir) as name:
        home = Path(name).resolve()
        for row in [args.only] if args.only else ROWS:
            if row == "volume" and not can_mount():
                print("skipped: a modelled volume needs root and libfuse3-dev")
                continue
            rate = measure(row, args.program, home, args, has_clients=True)
            if args.old:
                old_rate = measure(row, args.old, home, args, has_clients=False)
                print(f"{row}: {rate / old_rate:.1f} times as fast as the older build")


if __name__ == "__main__":
    main()
