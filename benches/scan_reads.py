#!/usr/bin/env python3
"""Counts what scans read from the disk, by the node's own metrics.

    benches/scan_reads.py target/release/kvstore [-old /path/to/another/kvstore]

The row `orders` loads keys such as orders/0001234/0000056789 in random order, about six for each customer, into eight
shards with memtables of 64 KB and a cache of 2 MB. The number of runs rises and falls, so its figures are means over
eight moments of the load. The row `groups` does the same with one key group for each customer.

The rows `export` and `volume` export data that is not cached, from one shard with the default memtable. `volume` uses a
modelled volume, which needs root and libfuse3-dev.
"""

import argparse
import base64
import contextlib
import http.client
import json
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from cloud_volume.volume import COMMON, Volume, can_mount, mounted
from kvstore_nodes import Launch, Node
from processes import HOST, cpu_seconds, exchange, wait_until_idle

ORDERS_PER_CUSTOMER = 6
VALUE_BYTES = 300
BATCH_ROWS = 500
MOMENTS = 8
SCANS_PER_MOMENT = 200
EXPORTS = 3
VOLUME_MIB = 2048


def load(node: Node, orders: range, customers: int, separator: str, rng: random.Random) -> None:
    """Gives each order to a customer with an even number, and waits for the compactions."""
    for first in range(0, len(orders), BATCH_ROWS):
        items = []
        for order in orders[first : first + BATCH_ROWS]:
            key = f"orders/{2 * rng.randrange(customers):07}{separator}{order:010}"
            items.append({"key": key, "value": base64.b64encode(rng.randbytes(VALUE_BYTES * 3 // 4)).decode()})
        node.request("POST", "/batch", json.dumps({"items": items}).encode())
    wait_until_idle([node.process], quiet_s=1)


def reads_so_far(node: Node) -> tuple[int, int]:
    """Returns the number of reads for which requests have waited, and their bytes."""
    metrics = node.metrics()
    return metrics["disk_read_operations"], metrics["disk_read_bytes"]


def measure_orders(row: str, program: Path, home: Path, keys: int) -> None:
    separator, groups = ("::", ["KEY_GROUP_SEPARATOR=::"]) if row == "groups" else ("/", [])
    customers = keys // ORDERS_PER_CUSTOMER
    rng = random.Random(1)
    # Each scan has what is added to an even number to get its customer, and further parameters.
    scans = {"a customer's orders": (0, ""), "the newest of them": (0, "&reverse=true&limit=1"), "no orders": (1, "")}
    reads: dict[str, int] = defaultdict(int)
    read_bytes: dict[str, int] = defaultdict(int)
    with contextlib.ExitStack() as stack:
        env = ["MEMTABLE_SIZE=64KB", "CACHE_SIZE=2MB", "KVSTORE_SHARDS=8", *groups]
        node = Launch(program, env=env).start_node(stack, home / "data")
        # The moments lie in the second half of the load.
        ends = [keys // 2 + keys * moment // (2 * MOMENTS) for moment in range(1, MOMENTS + 1)]
        for loaded, end in zip([0, *ends], ends):
            load(node, range(loaded, end), customers, separator, rng)
            for name, (offset, parameters) in scans.items():
                before = reads_so_far(node)
                with contextlib.closing(http.client.HTTPConnection(HOST, node.port, node.timeout_s)) as connection:
                    for _ in range(SCANS_PER_MOMENT):
                        prefix = f"orders/{2 * rng.randrange(customers) + offset:07}{separator}"
                        exchange(connection, "GET", f"/scan?prefix={prefix}{parameters}", None)
                after = reads_so_far(node)
                reads[name] += after[0] - before[0]
                read_bytes[name] += after[1] - before[1]
    for name in scans:
        per_scan, kb = reads[name] / (MOMENTS * SCANS_PER_MOMENT), read_bytes[name] / max(reads[name], 1) / 1000
        print(f"{row}: {program}: {name}: {per_scan:.1f} reads of {kb:.1f} KB", flush=True)


def measure_export(row: str, program: Path, home: Path, keys: int) -> None:
    with contextlib.ExitStack() as stack:
        volume: Volume | None = stack.enter_context(mounted(VOLUME_MIB)) if row == "volume" else None
        node = Launch(program, env=["CACHE_SIZE=8MB"]).start_node(stack, (volume.path if volume else home) / "data")
        load(node, range(keys), keys // ORDERS_PER_CUSTOMER, "/", random.Random(1))
        if volume:
            volume.limit(COMMON)
        table_bytes = node.metrics()["sstable_bytes"]
        before, cpu_before = reads_so_far(node), cpu_seconds([node.process])
        times = []
        for _ in range(EXPORTS):
            began = time.monotonic()
            export = [node.client, "export", "-q", node.address]
            subprocess.run(export, stdout=subprocess.DEVNULL, check=True)
            times.append(time.monotonic() - began)
        after, cpu = reads_so_far(node), (cpu_seconds([node.process]) - cpu_before) / EXPORTS
    reads, read_bytes = after[0] - before[0], after[1] - before[1]
    amount = f"{read_bytes / EXPORTS / table_bytes:.2f} times {table_bytes / 1e6:.0f} MB of tables"
    speed = f"{statistics.median(times):.1f} s, with {cpu:.1f} s of the node's CPU time"
    print(f"{row}: {program}: {amount}, in reads of {read_bytes / max(reads, 1) / 1000:.0f} KB; {speed}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("-old", type=Path, help="a build to compare with")
    rows = ["orders", "groups", "export", "volume"]
    parser.add_argument("-only", choices=rows)
    parser.add_argument("-keys", type=int, default=400_000, help="the number of keys of `orders` and `groups`")
    parser.add_argument("-export-keys", type=int, default=1_500_000, help="the number of keys that are exported")
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    for row in [args.only] if args.only else rows:
        if row == "volume" and not can_mount():
            print("skipped: a modelled volume needs root and libfuse3-dev")
            continue
        for program in filter(None, [args.program, args.old]):
            with tempfile.TemporaryDirectory(dir=args.dir) as home:
                if row in ("orders", "groups"):
                    measure_orders(row, program, Path(home).resolve(), args.keys)
                else:
                    measure_export(row, program, Path(home).resolve(), args.export_keys)


if __name__ == "__main__":
    main()
