#!/usr/bin/env python3
"""Times every request at the default level and at `one`, and prints the ratios, worst first.

    benches/compare/levels.py target/release/kvstore
    benches/compare/levels.py target/release/kvstore -via http -members 5 -sizes 3001 -match scan -seconds 0.3

benches/README.md describes the method. The exit code is 1 if a request has failed.
"""

import argparse
import importlib
import itertools
import json
import os
import re
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).parent.parent))

import level_cases
from cloud_volume.servers import Server
from kvstore_nodes import wait_for_all_replicas
from level_cases import DEFAULT, ONE, TIMEOUT_S, Call, Case, Commands, Data, Http, Kind
from members import HOST, start_members
from origin import describe
from processes import ROOT, SERVER_CORE, Failed, cpu_seconds, find_installed_tools, output_of, wait_until_idle
from results import exit_code, markdown_table, rounded, say, shown
from settings import positive, program

LANGUAGES = ["python", "node", "go", "rust"]
INTERFACES = ["http", "commands", *LANGUAGES]
CACHED, COLD = "cached", "cold"
# A node takes no smaller cache.
COLD_CACHE = "CACHE_SIZE=1MB"
# A transaction of three such values still fits into a request.
VALUE_BYTES_MAX = 2_000_000
# The time that the other replicas get to finish a write, so that their CPU time is counted.
SETTLE_S = 0.003
GO_DRIVER = ROOT / "target/go-driver"
RUST_DRIVER = ROOT / "target/rust-client/debug/examples/driver"
CLIENT_CPU = 1

sys.path += [f"{ROOT}/clients/python", f"{ROOT}/tests/cluster/clients"]
sys.dont_write_bytecode = True
kvstore = importlib.import_module("kvstore")


@dataclass
class Samples:
    """The calls of one case at one level."""

    seconds: list[float] = field(default_factory=list)
    cpu_s: float = 0

    @property
    def median_ms(self) -> float:
        return 1e3 * statistics.median(self.seconds)

    @property
    def cpu_ms(self) -> float:
        return 1e3 * self.cpu_s / len(self.seconds)


@dataclass(frozen=True)
class Timing:
    label: str
    setup: str
    has_levels: bool
    default: Samples
    one: Samples
    misses_per_call: float

    @property
    def time_ratio(self) -> float:
        return self.default.median_ms / self.one.median_ms

    @property
    def cpu_ratio(self) -> float:
        return self.default.cpu_ms / self.one.cpu_ms


@dataclass
class Report:
    timings: list[Timing] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def fail(self, what: str, error: Exception) -> None:
        self.failures.append(f"{what}: {error}")
        say(f"error: {self.failures[-1]}")


@dataclass(frozen=True)
class Cluster:
    members: list[Server]
    flags: argparse.Namespace
    numbers: Iterator[int] = field(default_factory=itertools.count)

    @property
    def ports(self) -> list[int]:
        return [member.port for member in self.members]

    @property
    def addresses(self) -> list[str]:
        return [f"{HOST}:{port}" for port in self.ports]

    def cpu_seconds(self) -> float:
        return cpu_seconds([member.process for member in self.members])

    def cache_misses(self) -> int:
        return sum(json.loads(member.metrics())["cache_misses"] for member in self.members)

    def settle(self) -> None:
        wait_until_idle([member.process for member in self.members])

    def make_cold(self) -> None:
        """Moves all rows into tables, and restarts the members with a cache that holds few of them."""
        output_of([self.flags.program, "compact", "-q", *self.addresses])
        for member in self.members:
            member.process.terminate()
        for member in self.members:
            member.process.wait()
            member.command = ["env", COLD_CACHE, *member.command]
        for member in self.members:
            member.start()
        for port in self.ports:
            wait_for_all_replicas(port, TIMEOUT_S)

    def take_turn(self, case: Case, level: str, samples: Samples, seconds: float) -> None:
        call: Call = case.plain if case.plain and level == ONE else case.call
        deadline = time.perf_counter() + seconds
        samples.cpu_s -= self.cpu_seconds()
        for number in self.numbers:
            if case.prepare:
                samples.cpu_s += self.cpu_seconds()
                case.prepare(number)
                samples.cpu_s -= self.cpu_seconds()
            began = time.perf_counter()
            call(level, number)
            samples.seconds.append(time.perf_counter() - began)
            is_last = time.perf_counter() > deadline
            if case.prepare or is_last:
                time.sleep(SETTLE_S)
            if is_last:
                break
        samples.cpu_s += self.cpu_seconds()

    def time_case(self, label: str, setup: str, case: Case) -> Timing:
        levels = [ONE, DEFAULT]
        for level in levels:
            # This call opens connections and loads code.
            self.take_turn(case, level, Samples(), 0)
        samples, misses = {DEFAULT: Samples(), ONE: Samples()}, self.cache_misses()
        for _ in range(self.flags.rounds):
            for level in levels:
                self.take_turn(case, level, samples[level], self.flags.seconds)
            levels.reverse()
        misses_per_call = (self.cache_misses() - misses) / sum(len(it.seconds) for it in samples.values())
        return Timing(label, setup, case.plain is None, samples[DEFAULT], samples[ONE], misses_per_call)


def lacks(language: str, rust_driver: Path) -> str:
    """Returns what the machine lacks for a client."""
    if language == "rust":
        return "" if rust_driver.exists() else str(rust_driver)
    return language if language in ("node", "go") and not shutil.which(language) else ""


def client_classes(flags: argparse.Namespace) -> dict[str, Any]:
    """Returns the selected clients. All but Python's are called through the drivers of the clients' tests."""
    os.environ.update(GO_DRIVER=str(GO_DRIVER), RUST_DRIVER=str(flags.rust_driver))
    drivers = importlib.import_module("drivers")
    known = {"python": kvstore.Client, "node": drivers.NodeClient, "go": drivers.GoClient, "rust": drivers.RustClient}
    classes = {}
    for language in (it for it in LANGUAGES if it in flags.via):
        if missing := lacks(language, flags.rust_driver):
            say(f"skipped: the client for {language} needs {missing}")
        else:
            classes[language] = known[language]
    if "go" in classes:
        output_of(["go", "test", "-C", f"{ROOT}/clients/go", "-vet=off", "-buildvcs=false", "-c", "-o", str(GO_DRIVER)])
    return classes


def cases_of(cluster: Cluster, data: Data, clients: Mapping[str, Any], stack: ExitStack) -> dict[str, Case]:
    """Connects to the cluster, and returns the selected cases by their labels."""
    flags, web = cluster.flags, stack.enter_context(closing(Http(cluster.ports)))
    by_interface = {
        "http": level_cases.http_cases(web, data),
        "commands": level_cases.command_cases(Commands(flags.program, cluster.ports), web, data),
    }
    for language, client_class in clients.items():
        client = stack.enter_context(closing(client_class(cluster.addresses)))
        by_interface[language] = level_cases.client_cases(client, web, data)
    cases = {f"{via}: {case.label}": case for via in flags.via for case in by_interface.get(via, [])}
    # The reads come first, because a write moves its keys into the memtable.
    in_order = sorted(cases.items(), key=lambda entry: entry[1].kind.value)
    return {label: case for label, case in in_order if flags.match.search(label)}


def time_cases(cluster: Cluster, data: Data, state: str, clients: Mapping[str, Any], report: Report) -> None:
    setup = f"{len(cluster.members)} members, {data.value_bytes:,} B, {state}"
    cluster.settle()
    began = time.monotonic()
    with ExitStack() as stack:
        for label, case in cases_of(cluster, data, clients, stack).items():
            if state == COLD and case.kind == Kind.WRITE:
                continue
            try:
                report.timings.append(cluster.time_case(label, setup, case))
            except (Failed, OSError, kvstore.Error) as error:
                report.fail(f"{label} ({setup})", error)
    say(f"done in {time.monotonic() - began:.0f} s: {setup}")


def measure(flags: argparse.Namespace, count: int, data: Data, clients: Mapping[str, Any], report: Report) -> None:
    with ExitStack() as stack:
        # The system's temporary directory may be in memory, where a sync costs nothing.
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="levels.", dir=ROOT / "target")))
        (home / "rules").write_text(level_cases.PREFIX_RULES)
        members = start_members(Path(flags.program), [home] * count, "PREFIX_RULES_FILE=rules", stack, SERVER_CORE)
        cluster = Cluster(members, flags)
        with closing(Http(cluster.ports)) as web:
            level_cases.load(web, data)
        if CACHED in flags.data:
            time_cases(cluster, data, CACHED, clients, report)
        if COLD in flags.data:
            cluster.make_cold()
            time_cases(cluster, data, COLD, clients, report)


def table(title: str, timings: Sequence[Timing]) -> str:
    timings = sorted(timings, key=lambda it: max(it.time_ratio, it.cpu_ratio), reverse=True)
    columns = {
        "Setup": [it.setup for it in timings],
        "Time / one": [shown(it.time_ratio) for it in timings],
        "CPU / one": [shown(it.cpu_ratio) for it in timings],
        "Time, ms": [shown(it.default.median_ms) for it in timings],
        "at one": [shown(it.one.median_ms) for it in timings],
        "CPU, ms": [shown(it.default.cpu_ms) for it in timings],
        "Cache misses": [rounded(round(it.misses_per_call, 1)) for it in timings],
        "Calls": [str(len(it.default.seconds)) for it in timings],
    }
    return markdown_table(title, [it.label for it in timings], columns)


def print_report(report: Report) -> None:
    tables = [
        table("Requests with levels", [it for it in report.timings if it.has_levels]),
        table("Requests that always need a majority", [it for it in report.timings if not it.has_levels]),
        "\n".join(f"failed: {failure}" for failure in report.failures),
    ]
    print(*filter(None, tables), sep="\n\n", end="\n\n", flush=True)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("program", type=program)
    add("-via", nargs="+", choices=INTERFACES, default=INTERFACES, help="all by default")
    add("-members", nargs="+", type=positive, default=[3, 5], metavar="N", help="%(default)s by default")
    add(
        "-sizes", nargs="+", type=positive, default=[101, 3001, 100_003], metavar="BYTES", help="%(default)s by default"
    )
    add("-data", nargs="+", choices=[CACHED, COLD], default=[CACHED, COLD], help="both by default")
    add("-match", type=re.compile, default="", metavar="REGEX", help="only the requests whose labels match")
    add("-rounds", type=positive, default=2, metavar="2", help="turns of each level")
    add(
        "-seconds", type=float, default=0.025, metavar="0.025", help="the length of a turn, which has at least one call"
    )
    add("-rust-driver", type=Path, default=RUST_DRIVER, metavar="PATH", help="the example `driver` of clients/rust")
    flags = parser.parse_args()
    if max(flags.sizes) > VALUE_BYTES_MAX:
        parser.error(f"-sizes must be at most {VALUE_BYTES_MAX}")
    if not {0, CLIENT_CPU} <= os.sched_getaffinity(0):
        parser.error("CPUs 0 and 1 must be available")
    return flags


def main() -> bool:
    flags, report = parse(), Report()
    find_installed_tools()
    (ROOT / "target").mkdir(exist_ok=True)
    clients = client_classes(flags)
    origin = describe(flags.program, [], ROOT / "target", "")
    os.sched_setaffinity(0, {CLIENT_CPU})
    try:
        for count, size in itertools.product(flags.members, flags.sizes):
            try:
                measure(flags, count, Data(size), clients, report)
            except (Failed, OSError) as error:
                report.fail(f"{count} members, {size:,} B", error)
    finally:
        print_report(report)
    if not report.timings and not report.failures:
        raise Failed("no request was selected")
    print(f"Measured on {origin.machine}, with {origin.versions}.")
    return not report.failures


if __name__ == "__main__":
    sys.exit(exit_code(main))
