#!/usr/bin/env python3
"""Offers a node more gets than its disk can serve, through each of our clients, with a deadline set by the caller.

    benches/compare/client_rush.py target/release/kvstore

benches/README.md describes the method. It needs root and Debian's libfuse3-dev, for the modelled volume.
"""

import argparse
import dataclasses
import json
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).parent.parent))

from cloud_volume.volume import COMMON, UNLIMITED, can_mount, mounted
from overload import ROWS, VOLUME_MIB, allow_many_connections, nodes
from processes import CLIENT_CORE, ROOT, Failed, find_installed_tools, output_of, require
from results import exit_code, markdown_table, rounded, say
from settings import program

LOADS = ROOT / "benches/rush"
BUILDS = ROOT / "target/rush"
LANGUAGES = ["python", "node", "rust", "go"]
KEYS = 100_000
DATA = f"-workload get -keys {KEYS} -key-format k{{seq}} -value-size 1000".split()
DEADLINE_MS = 1000
# The node needs a few deadlines to learn its limit.
WARMUP_S = 5


def command_of(language: str) -> list[str]:
    """Builds the program that offers the load. It takes a node, the keys, the rate, the deadline and two durations."""
    if language == "python":
        return ["env", f"PYTHONPATH={ROOT}/clients/python", sys.executable, "-B", f"{LOADS}/load.py"]
    if language == "node":
        require("node")
        return ["node", f"{LOADS}/load.mjs"]
    if language == "go":
        require("go")
        output_of(["go", "build", "-C", str(LOADS), "-buildvcs=false", "-o", f"{BUILDS}/load"])
        return [f"{BUILDS}/load"]
    require("cargo")
    paths = [f"--manifest-path={ROOT}/clients/rust/Cargo.toml", f"--target-dir={BUILDS}"]
    messages = output_of(["cargo", "build", "--locked", "--release", "--bench=rush", "--message-format=json", *paths])
    return [path for line in messages.splitlines() if (path := json.loads(line).get("executable"))]


def capacity(kvstore: str, url: str, seconds: int) -> float:
    """Returns the gets a second that patient clients are served."""
    flags = f"-o json -c 64 -t 10s -warmup 2s -z {seconds}s".split()
    report = json.loads(output_of([*CLIENT_CORE, kvstore, "bench", *flags, *DATA, url]))
    return float(report["totals"]["requests_per_s"])


def answered(command: list[str], url: str, rate: int, seconds: int) -> float:
    """Returns the gets a second that are answered within their deadline."""
    # Each load must begin without the limit that the last one has caused.
    time.sleep(3 * DEADLINE_MS / 1000)
    numbers = [KEYS, rate, DEADLINE_MS, WARMUP_S, seconds]
    return int(output_of([*CLIENT_CORE, *command, url, *map(str, numbers)])) / seconds


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("program", type=program)
    parser.add_argument("-only", nargs="+", choices=LANGUAGES, default=LANGUAGES)
    parser.add_argument("-factors", nargs="+", type=float, default=[2, 5], help="multiples of the capacity")
    parser.add_argument("-iops", type=int, default=500, help="the reads a second of the volume")
    parser.add_argument("-seconds", type=int, default=6, help="the length of one measurement")
    flags = parser.parse_args()
    if not can_mount():
        raise Failed("the modelled volume needs root and libfuse3-dev")
    find_installed_tools()
    commands = [command_of(language) for language in flags.only]
    allow_many_connections()
    with mounted(VOLUME_MIB) as volume, nodes(flags.program, ROWS["get"], volume.path) as [url]:
        volume.limit(UNLIMITED)
        output_of([flags.program, "bench", "-load", "-n", "1", *DATA, url])
        output_of([flags.program, "compact", "-q", url])
        volume.wait_until_idle()
        volume.limit(dataclasses.replace(COMMON, iops=flags.iops))
        most = capacity(flags.program, url, flags.seconds)
        columns = {}
        for factor in flags.factors:
            say(f"{factor:g} times the capacity")
            rates = [answered(command, url, int(factor * most), flags.seconds) for command in commands]
            columns[f"{factor:g} times"] = [f"{rounded(rate)} ({100 * rate / most:.0f} %)" for rate in rates]
    print(markdown_table(f"Answered a second (of a capacity of {rounded(most)})", flags.only, columns))
    return True


if __name__ == "__main__":
    sys.exit(exit_code(main))
