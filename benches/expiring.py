#!/usr/bin/env python3
"""Shows whether the tables of three members level off under steady writes that expire.

    benches/expiring.py target/release/kvstore

Events of 1,000 sources are written for 15 periods, and expire after one. A period lasts a minute by default, and
GC_GRACE and REPAIR_INTERVAL are a third and a sixth of it. One member is down for the fifth period. Sizes are those of
the member with the largest tables, as multiples of the live keys and values, which do not compress.

The exit code is 1 if the writes fall behind or if, in the last five periods, the tables reach three times the live data
or their trend rises by over a tenth.
"""

import argparse
import base64
import contextlib
import json
import random
import statistics
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from cloud_volume.servers import Server
from members import start_members
from processes import http_request
from ycsb_client import TIMEOUT_S

PERIODS = 15
DOWN_PERIOD = 5
JUDGED_PERIODS = 5
SOURCES = 1000
VALUE_BYTES = 200
BATCHES_PER_SECOND = 10
SIZE_MAX = 3
GROWTH_MAX = 0.1
RATE_SHARE_MIN = 0.95


def new_key() -> str:
    return f"events/{random.randrange(SOURCES):04}/{time.time_ns() // 10**6}-{random.randbytes(4).hex()}"


def write_batch(port: int, events: int, ttl_s: int) -> None:
    values = [base64.b64encode(random.randbytes(VALUE_BYTES)).decode() for _ in range(events)]
    body = json.dumps({"items": [{"key": new_key(), "base64": value} for value in values]})
    http_request(port, "POST", f"/batch?consistency=quorum&ttl={ttl_s}s", body.encode(), TIMEOUT_S)


def largest(members: list[Server], metric: str) -> int:
    return max(int(json.loads(member.metrics())[metric]) for member in members)


def run_period(members: list[Server], seconds: int, rate: int) -> list[float]:
    """Writes through the first two members, and returns the size of the tables in each second."""
    live_bytes = rate * seconds * (len(new_key()) + VALUE_BYTES)
    began = time.monotonic()
    sizes = []
    for batch in range(1, seconds * BATCHES_PER_SECOND + 1):
        write_batch(members[batch % 2].port, rate // BATCHES_PER_SECOND, seconds)
        if batch % BATCHES_PER_SECOND == 0:
            sizes.append(largest(members, "sstable_bytes") / live_bytes)
        time.sleep(max(0, began + batch / BATCHES_PER_SECOND - time.monotonic()))
    return sizes


def run(members: list[Server], seconds: int, rate: int) -> bool:
    """Prints a line for each period, and returns whether the targets are met."""
    sizes: list[float] = []
    rates = []
    print("period  events/s  mean size  peak size  tombstones")
    for period in range(1, PERIODS + 1):
        if period == DOWN_PERIOD:
            members[-1].process.kill()
        elif period == DOWN_PERIOD + 1:
            members[-1].start()
        up = members[:-1] if period == DOWN_PERIOD else members
        began = time.monotonic()
        latest = run_period(up, seconds, rate)
        rates.append(rate * seconds / (time.monotonic() - began))
        sizes += latest
        figures = f"{rates[-1]:9,.0f} {statistics.mean(latest):10.2f} {max(latest):10.2f}"
        print(f"{period:6} {figures} {largest(up, 'tombstones'):11,}", flush=True)
    judged = sizes[-JUDGED_PERIODS * seconds :]
    growth = statistics.linear_regression(range(len(judged)), judged).slope * len(judged) / statistics.mean(judged)
    print(f"last {JUDGED_PERIODS} periods: at most {max(judged):.2f} times the live data, trend {growth:+.0%}")
    return max(judged) < SIZE_MAX and growth <= GROWTH_MAX and statistics.mean(rates) >= RATE_SHARE_MIN * rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("-seconds", type=int, default=60, help="the length of a period")
    parser.add_argument("-rate", type=int, default=5000, help="the events per second")
    parser.add_argument("-memtable", default="1MB")
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    period_ms = 1000 * args.seconds
    settings = f"GC_GRACE={period_ms // 3}ms REPAIR_INTERVAL={period_ms // 6}ms MEMTABLE_SIZE={args.memtable}"
    with tempfile.TemporaryDirectory(dir=args.dir) as name, contextlib.ExitStack() as stack:
        members = start_members(args.program, [Path(name).resolve()] * 3, settings, stack)
        if not run(members, args.seconds, args.rate):
            sys.exit("a target is missed")


if __name__ == "__main__":
    main()
