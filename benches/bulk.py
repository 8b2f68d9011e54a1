#!/usr/bin/env python3
"""Measures requests for many keys or bytes, for one or more builds side by side.

    benches/bulk.py target/release/kvstore [OTHER..] [-only mget,scan] [-scale 10]

All members share one CPU, and the client has the other. Each figure is for one request or command, and is the median
of alternating rounds. The CPU time is that of all members, until they are idle again. Ratios are to the last build.
-scale multiplies the size of a request, such as the keys of an /mget. More than a fifth of the disk must be free.
"""

import argparse
import contextlib
import json
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent / "compare"))
from kvstore_nodes import Cluster, Launch, Node, bench, new_folder
from processes import CLIENT_CORE, SERVER_CORE, bytes_written, cpu_seconds, peak_memory_mib, wait_until_idle

# Each turn of a load writes this much to a new store.
LOAD_BYTES = 600_000_000
# So many keys that almost none is written twice.
LOAD_KEYS = 100_000_000
# The keys that the commands work on at the scale 1. They lie in folders of ten.
COMMAND_KEYS = 20_000
COMMAND_KEY_FORMAT = "-key-format d/{seq:07}/{item:1}"


@dataclass(frozen=True)
class Turn:
    """What a row works with."""

    cluster: Cluster
    scale: float
    keys: int
    seed: int

    @property
    def node(self) -> Node:
        return self.cluster.nodes[0]

    def scaled(self, size: int) -> int:
        return max(1, round(size * self.scale))

    def bench(self, flags: str, path: str = "") -> int:
        """Sends a load to all members, and returns the number of requests."""
        urls = [f"http://{node.address}{path}" for node in self.cluster.nodes]
        words = ["-cpus", "1", "-seed", str(self.seed), *flags.split(), *urls]
        requests = bench([*CLIENT_CORE, self.node.client], self.node.timeout_s, words).requests
        assert requests, "kvstore bench counts its requests"
        return requests

    def fill(self, keys: int, flags: str = "") -> None:
        self.bench(f"-workload batch -dist sequential -consistency all -keys {keys} -n {keys // 100} -c 1 {flags}")


@dataclass(frozen=True)
class Row:
    # Does the work that is measured, and returns the number of requests or commands.
    run: Callable[[Turn], int]
    # Runs before each turn of `run`, and is not measured. `True` means that the nodes are new.
    prepare: Callable[[Turn, bool], None] = lambda turn, is_new: None
    # A load gets a new single node for each turn.
    is_load: bool = False
    has_history: bool = False


def fill_keys(turn: Turn, is_new: bool) -> None:
    if is_new:
        turn.fill(turn.keys)


def fill_folders(turn: Turn, is_new: bool) -> None:
    if is_new:
        turn.fill(turn.scaled(COMMAND_KEYS), COMMAND_KEY_FORMAT)


def overwrite_folders(turn: Turn, _is_new: bool) -> None:
    """Writes all keys twice. The key `marker` then has a version from between the two writes."""
    turn.fill(turn.scaled(COMMAND_KEYS), COMMAND_KEY_FORMAT)
    turn.node.request("PUT", "/kv/marker", turn.node.run("put -version marker written").strip().encode())
    turn.fill(turn.scaled(COMMAND_KEYS), COMMAND_KEY_FORMAT + " -value-size 99")
    # A more recent read would wait for the clocks.
    time.sleep(2)


def marker(turn: Turn) -> str:
    return turn.node.request("GET", "/kv/marker").decode()


def mget(turn: Turn) -> int:
    return turn.bench(f"-workload mget -batch-size {turn.scaled(50)} -keys {turn.keys} -c 16 -z 2s")


def scan(turn: Turn) -> int:
    return turn.bench(f"-workload scan -scan-len {turn.scaled(100)} -keys {turn.keys} -c 16 -z 2s")


def load(turn: Turn) -> int:
    value_bytes = turn.scaled(1000)
    count = LOAD_BYTES // (100 * value_bytes)
    return turn.bench(f"-workload batch -values json -value-size {value_bytes} -keys {LOAD_KEYS} -c 16 -n {count}")


def large(turn: Turn) -> int:
    value_bytes = turn.scaled(100_000)
    return turn.bench(f"-workload put -value-size {value_bytes} -keys {LOAD_KEYS} -c 16 -n {LOAD_BYTES // value_bytes}")


def tfstate(turn: Turn) -> int:
    """Sends the requests of `terraform apply`, for a state of 100 KB."""
    resources = [{"type": "disk", "name": f"disk{n}", "id": f"{n:060}"} for n in range(turn.scaled(1000))]
    state = json.dumps({"version": 4, "resources": resources}).encode()
    lock = b'{"ID":"run"}'
    runs = 30
    for _ in range(runs):
        turn.node.request("LOCK", "/tfstate/state", lock)
        turn.node.request("POST", "/tfstate/state?ID=run", state)
        turn.node.request("GET", "/tfstate/state")
        turn.node.request("UNLOCK", "/tfstate/state", lock)
    return runs


def past(turn: Turn) -> int:
    return turn.bench("-c 1 -z 1s", f"/scan?prefix=d/&limit={turn.scaled(100)}&at={marker(turn)}")


def command(line: Callable[[Turn], str]) -> Callable[[Turn], int]:
    def run(turn: Turn) -> int:
        turn.node.run(line(turn) + " -timeout 60s")
        return 1

    return run


ROWS = {
    "mget": Row(mget, fill_keys),
    "scan": Row(scan, fill_keys),
    "load": Row(load, is_load=True),
    "large": Row(large, is_load=True),
    "export": Row(command(lambda _: "export"), fill_folders),
    "ls": Row(command(lambda _: "ls d/"), fill_folders),
    "count": Row(lambda turn: turn.bench("-c 1 -z 1s", "/scan?prefix=d/&count"), fill_folders),
    "tfstate": Row(tfstate),
    "past": Row(past, overwrite_folders, has_history=True),
    "revert": Row(command(lambda turn: f"revert -prefix d/ -to {marker(turn)}"), overwrite_folders, has_history=True),
}


def measure(row: Row, turn: Turn, is_new: bool) -> dict[str, float]:
    processes = turn.cluster.processes
    row.prepare(turn, is_new)
    wait_until_idle(processes)
    cpu_before, written_before = cpu_seconds(processes), sum(map(bytes_written, processes))
    began = time.monotonic()
    count = row.run(turn)
    seconds = time.monotonic() - began
    wait_until_idle(processes)
    figures = {"µs": seconds * 1e6 / count, "CPU µs": (cpu_seconds(processes) - cpu_before) * 1e6 / count}
    if row.is_load:
        figures["bytes written per byte"] = (sum(map(bytes_written, processes)) - written_before) / LOAD_BYTES
        figures["peak MiB"] = peak_memory_mib(processes[0])
    return figures


def compare(name: str, args: argparse.Namespace) -> None:
    row = ROWS[name]
    env = [*args.env, *(["HISTORY=1h"] if row.has_history else [])]
    launcher = SERVER_CORE if args.cores == 1 else []
    rounds: list[list[dict[str, float]]] = [[] for _ in args.programs]
    clusters: dict[Path, Cluster] = {}
    with contextlib.ExitStack() as stack:
        for number in range(args.rounds):
            for program, figures in zip(args.programs, rounds):
                is_new = program not in clusters
                if is_new:
                    folders = [new_folder(stack, args.dir)] * (1 if row.is_load else args.members)
                    clusters[program] = Launch(program, args.cores, env, launcher).start_cluster(stack, folders)
                figures.append(measure(row, Turn(clusters[program], args.scale, args.keys, number + 1), is_new))
                if row.is_load:
                    clusters.clear()
                    stack.close()
    for program, figures in zip(args.programs, rounds):
        cells = []
        for unit in figures[0]:
            median = statistics.median(own[unit] for own in figures)
            ratio = statistics.median(own[unit] / other[unit] for own, other in zip(figures, rounds[-1]))
            cells.append(f"{median:,.{0 if median >= 100 else 2}f} {unit} ({ratio:.2f})")
        print(f"{name}, {program}: {', '.join(cells)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=Path, nargs="+")
    parser.add_argument("-only", default=",".join(ROWS), help="rows, with commas [%(default)s]")
    parser.add_argument("-scale", type=float, default=1)
    parser.add_argument("-keys", type=int, default=20_000, help="the keys of the rows mget and scan [%(default)s]")
    parser.add_argument("-members", type=int, default=3)
    parser.add_argument("-cores", type=int, default=1, help="of each member; with more than 1, they share all CPUs")
    parser.add_argument("-env", action="append", default=[], metavar="NAME=VALUE", help="a setting of the nodes")
    parser.add_argument("-rounds", type=int, default=3)
    parser.add_argument("-dir", help="where the data directories are created")
    args = parser.parse_args()
    names = args.only.split(",")
    if unknown := set(names) - set(ROWS):
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    for name in names:
        compare(name, args)


if __name__ == "__main__":
    main()
