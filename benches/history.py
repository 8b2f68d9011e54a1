#!/usr/bin/env python3
"""Measures what history costs, and how fast kvstore revert is.

    benches/history.py target/release/kvstore [-part overwrite] [-scale 0.1]

overwrite  CPU time of batches and of reads of the present, with and without history; stored bytes; peak memory
past       GETs and scans of a minute ago and of the present, beside 1,000 writes a second on three nodes
versions   GETs at random times of a key with a million versions
revert     kvstore revert of 100,000 overwritten keys, and of as many deleted ones, on three nodes

Nodes run on loopback with one core, and values have 100 bytes. Comparisons are medians of alternating rounds. More than
a fifth of the disk must be free. -scale multiplies all counts, rates and durations.
"""

import argparse
import contextlib
import random
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from kvstore_nodes import Launch, Node, new_folder
from processes import Failed, cpu_seconds, peak_memory_mib, running, wait_until_idle

MEMORY_LIMIT_MB = 256
BATCH_ROWS = 100

# The figure of each round, by the name of the measurement and whether it involves history.
Samples = defaultdict[tuple[str, bool], list[float]]


@dataclass
class Options:
    program: str
    dir: str | None
    scale: float
    rounds: int

    def scaled(self, count: int) -> int:
        return max(1, round(count * self.scale))

    def turns(self) -> list[bool]:
        """Returns the order of the two sides of a comparison, in which each goes first in every other round."""
        return [bool((number + side) % 2) for number in range(self.rounds) for side in range(2)]


def write(node: Node, keys: int, rows: int, flags: str = "") -> None:
    batches = max(1, rows // BATCH_ROWS)
    node.bench(f"-workload batch -dist sequential -consistency all -keys {keys} -n {batches} -c 1 -pipeline 8 {flags}")


@contextlib.contextmanager
def start(options: Options, members: int, has_history: bool = True) -> Iterator[Node]:
    """Runs new nodes, and yields the first."""
    env = [f"HISTORY={'1h' if has_history else 'off'}", f"MEMORY_LIMIT={MEMORY_LIMIT_MB}MB"]
    with contextlib.ExitStack() as stack:
        folders = [new_folder(stack, options.dir)] * members
        node = Launch(options.program, env=env).start_cluster(stack, folders).nodes[0]
        yield node
        if node.metrics()["history_shortfall_seconds"]:
            raise Failed("history has given way, because the disk is too full")


def compare(samples: Samples) -> None:
    for name in dict.fromkeys(name for name, _ in samples):
        base, history = (statistics.median(samples[name, side]) for side in (False, True))
        ratios = " ".join(f"{one / other:.2f}" for one, other in zip(samples[name, True], samples[name, False]))
        print(f"{name}: {history:.3f} against {base:.3f}, {history / base:.2f} times (rounds: {ratios})")


@contextlib.contextmanager
def cpu_measured(node: Node, figures: list[float]) -> Iterator[None]:
    before = cpu_seconds([node.process])
    yield
    wait_until_idle([node.process])
    figures.append(cpu_seconds([node.process]) - before)


def overwrite(options: Options) -> None:
    keys, passes = options.scaled(1000) * BATCH_ROWS, 15
    samples: Samples = defaultdict(list)
    for has_history in options.turns():
        with start(options, 1, has_history) as node:
            write(node, keys, keys)
            # The compaction includes the rows that are still in memory.
            with cpu_measured(node, samples["CPU seconds of batches", has_history]):
                write(node, keys, passes * keys)
                node.run("compact")
            stored = node.metrics()["history_bytes"] if has_history else passes * node.metrics()["sstable_bytes"]
            samples["MB of displaced rows", has_history].append(stored / 2**20)
            write(node, keys, keys // 2)
            for workload, count in [("get", 400_000), ("scan", 20_000)]:
                with cpu_measured(node, samples[f"CPU seconds of {workload}s", has_history]):
                    node.bench(f"-workload {workload} -keys {keys} -n {options.scaled(count)} -c 4 -pipeline 16")
            samples[f"peak MB of {MEMORY_LIMIT_MB}", has_history].append(peak_memory_mib(node.process))
    compare(samples)


def past(options: Options) -> None:
    keys = options.scaled(1000) * BATCH_ROWS
    # A more recent read would wait for the clocks.
    age_s = max(3, options.scaled(60))
    samples: Samples = defaultdict(list)
    with start(options, 3) as node, tempfile.TemporaryDirectory() as logs:
        write(node, keys, keys)
        writes = f"-workload put -consistency quorum -keys {keys} -rate {options.scaled(1000)} -z 1h"
        command = [node.client, "bench", "-cpus", "1", *writes.split(), node.address]
        with running(command, Path(logs) / "writes") as writer:
            time.sleep(age_s + 1)
            for is_past in options.turns():
                query = f"at=-{age_s}s" if is_past else "consistency=quorum"
                for name, path in [("a GET", "/get?key={{key}}"), ("a scan of 100", "/scan?limit=100&start={{key}}")]:
                    run = node.bench(f"-keys {keys} -c 1 -z {max(300, options.scaled(1000))}ms", f"{path}&{query}")
                    samples[f"ms for {name}, {age_s} s ago", is_past].append(run.p50_ms)
            if writer.poll() is not None:
                raise Failed("the writes have ended early")
    compare(samples)


def versions(options: Options) -> None:
    count = options.scaled(1_000_000)
    with start(options, 1) as node:
        node.run("put hot first")
        first_ms = time.time_ns() // 10**6 + 1
        node.bench(f"-m PUT -d {'v' * 94}{{{{seq}}}} -n {count} -c 16 -pipeline 64", "/kv/hot")
        last_ms = time.time_ns() // 10**6
        wait_until_idle([node.process])
        times_ms = []
        for _ in range(500):
            began = time.monotonic()
            node.request("GET", f"/kv/hot?at={random.randint(first_ms, last_ms)}")
            times_ms.append((time.monotonic() - began) * 1000)
        percentiles = statistics.quantiles(times_ms, n=100)
        print(f"ms for a GET among {count} versions ({node.metrics()['history_bytes'] / 2**20:.1f} MB): ", end="")
        print(f"median {percentiles[49]:.2f}, p99 {percentiles[98]:.2f}, longest {max(times_ms):.2f}")


def revert(options: Options) -> None:
    keys = options.scaled(1000) * BATCH_ROWS
    with start(options, 3) as node:
        write(node, keys, keys)
        # A version names the time just after its write.
        at = node.run("put -version marker written").strip()
        rows = node.request("GET", "/scan")
        for mistake in ["overwritten", "deleted"]:
            if mistake == "deleted":
                node.run("del -yes -prefix bench: -timeout 60s")
            else:
                write(node, keys, keys, "-value-size 99")
            began = time.monotonic()
            node.run(f"revert -prefix bench: -to {at} -timeout 60s")
            print(f"seconds to revert {keys} {mistake} keys: {time.monotonic() - began:.1f}")
            if node.request("GET", "/scan") != rows:
                raise Failed("the reverted rows differ")


def main() -> None:
    parts = {part.__name__: part for part in (overwrite, past, versions, revert)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("-part", action="append", choices=parts, help="may be repeated; by default, all")
    parser.add_argument("-scale", type=float, default=1)
    parser.add_argument("-rounds", type=int, default=3)
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    random.seed(1)
    for name in args.part or parts:
        parts[name](Options(str(args.program.resolve()), args.dir, args.scale, args.rounds))


if __name__ == "__main__":
    main()
