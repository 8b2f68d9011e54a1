#!/usr/bin/env python3
"""Offers nodes more than they can do, and prints how many requests a second are answered within the timeout.

    benches/compare/overload.py target/release/kvstore [OTHER_PROGRAM..]

benches/README.md describes the rows. It needs root and Debian's libfuse3-dev, for the modelled volume.
"""

import argparse
import contextlib
import ctypes
import json
import resource
import secrets
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).parent.parent))

from cloud_volume.volume import COMMON, UNLIMITED, Volume, can_mount, mounted
from kvstore_nodes import EXIT_FAILED, Launch, new_folder
from processes import CLIENT_CORE, SERVER_CORE, Failed, output_of
from results import exit_code, markdown_table, rounded, say
from settings import program

DATA = "-keys 200000 -value-size 1000"
ORDER = '{"items":[{"key":"stock","by":1},{"key":"order:{{uuid}}","value":"v"}]}'
# With a new value for each request, the client would be slower than the node.
LARGE_VALUE = secrets.token_urlsafe(7500)
ROUND_TRIP_MS = 1
# This many connections fit a limit of 20,000 open files.
CONNECTIONS_MAX = 15_000
VOLUME_MIB = 4096
CLONE_NEWNET = 0x40000000


@dataclass(frozen=True)
class Row:
    title: str
    # A rate near the capacity of the nodes.
    rate: int
    # The flags of `kvstore bench`, and the path if they name no workload.
    flags: str
    path: str = ""
    members: int = 1
    has_data: bool = True


ROWS = {
    "get": Row("GETs", 3000, f"-workload get {DATA}"),
    "mget": Row("`/mget` of 20 keys", 120, f"-workload mget -batch-size 20 {DATA}"),
    "scan": Row("scans of 10 rows", 2500, f"-workload scan -scan-len 10 {DATA}"),
    "put": Row("PUTs of 10 KB", 4500, f"-m PUT -d={LARGE_VALUE}", "/kv/{{uuid}}", has_data=False),
    "quorum": Row("quorum GETs, three members on one volume", 1200, f"-workload get {DATA}", members=3),
    "txn": Row("transactions that share one key", 1500, f"-m POST -d {ORDER}", "/txn", members=3, has_data=False),
}


def offer(client: str, row: Row, urls: Sequence[str], rate: int, timeout_s: float, seconds: int) -> str:
    """Returns the answers a second, and the share that was given up, from three timeouts plus 2 s onwards."""
    if row.rate * timeout_s > CONNECTIONS_MAX * 3 / 4:
        say(f"skipped: with {CONNECTIONS_MAX} connections, requests would wait in the client and not in the node")
        return ""
    connections = min(int(rate * (timeout_s + 0.2)), CONNECTIONS_MAX)
    flags = f"-rate {rate} -c {connections} -t {timeout_s}s -warmup {3 * timeout_s + 2:.1f}s -z {seconds}s {row.flags}"
    command = [*CLIENT_CORE, client, "bench", "-o", "json", *flags.split(), *(url + row.path for url in urls)]
    counts = json.loads(output_of(command, (0, EXIT_FAILED)))["within_timeout"]
    say(f"{rate} a second with a timeout of {timeout_s} s: {counts}")
    return f"{rounded(counts['answered'] / seconds)} ({100 * counts['given_up'] / rate / seconds:.0f} %)"


def measure(kvstore: str, row: Row, volume: Volume, flags: argparse.Namespace) -> list[str]:
    """Returns a cell for each load. The first program is the client of all."""
    client = flags.programs[0]
    cells = []
    with contextlib.ExitStack() as stack:
        is_single = row.members == 1
        folder = new_folder(stack, volume.path if row.has_data or is_single else None)
        launch = Launch(kvstore, env=["CACHE_SIZE=2MB"], launcher=SERVER_CORE if is_single else [])
        cluster = launch.start_cluster(stack, [folder] * row.members, relayed=not is_single)
        if not is_single:
            cluster.delay(0 if row.has_data else ROUND_TRIP_MS)
        urls = [f"http://{node.address}" for node in cluster.nodes]
        if row.has_data:
            volume.limit(UNLIMITED)
            output_of([client, "bench", *f"-workload get -load -n 1 -consistency all {DATA}".split(), *urls])
            output_of([client, "compact", "-q", *urls])
            volume.wait_until_idle()
        volume.limit(COMMON)
        for factor, timeout_s in flags.loads:
            cells.append(offer(client, row, urls, int(factor * row.rate), timeout_s, flags.seconds))
            volume.wait_until_idle()
            # Each load must begin without the limit that the last one has caused.
            time.sleep(timeout_s + 1)
    return cells


def allow_many_connections() -> None:
    """Moves into a network of its own with more local ports. The search for a free one would take the client's core."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        raise Failed("cannot create a network namespace")
    output_of(["ip", "link", "set", "lo", "up"])
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("1024 65535")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))


def loads(text: str) -> list[tuple[float, float]]:
    pairs = (word.split("/") for word in text.split(","))
    return [(float(factor), float(timeout_s)) for factor, timeout_s in pairs]


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("programs", nargs="+", type=program)
    parser.add_argument("-only", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("-loads", type=loads, default="1/1,2/0.3,2/1,2/3,5/1", help="pairs of factor/timeout")
    parser.add_argument("-seconds", type=int, default=6, help="the length of one measurement")
    flags = parser.parse_args()
    if not can_mount():
        raise Failed("the modelled volume needs root and libfuse3-dev")
    allow_many_connections()
    rows = [ROWS[name] for name in flags.only]
    with mounted(VOLUME_MIB) as volume:
        for kvstore in flags.programs:
            lines = []
            for row in rows:
                say(f"{row.title}: {kvstore}")
                lines.append(measure(kvstore, row, volume, flags))
            columns = {"Rate": [rounded(row.rate) for row in rows]}
            for at, (factor, timeout_s) in enumerate(flags.loads):
                columns[f"{factor:g} times, {timeout_s:g} s"] = [line[at] for line in lines]
            print(markdown_table(f"{kvstore}: answered a second (given up)", [row.title for row in rows], columns))
    return True


if __name__ == "__main__":
    sys.exit(exit_code(main))
