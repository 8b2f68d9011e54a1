#!/usr/bin/env python3
"""Measures three members of kvstore beside three of etcd, with the same linearizable work on the same CPU.

    benches/compare/beside_etcd.py target/release/kvstore /path/to/another/kvstore

benches/README.md describes the method. The exit code is 1 if a measurement has failed or was skipped.
"""

import argparse
import json
import os
import shutil
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import etcd
import relay
from kvstore_nodes import Launch, member_list, new_folder
from origin import describe, version_of
from processes import (
    CLIENT_CORE,
    ROOT,
    SERVER_CORE,
    Failed,
    Process,
    children_cpu_seconds,
    cpu_seconds,
    find_installed_tools,
    output_of,
    wait_until_idle,
)
from results import Results, exit_code, markdown_table, rounded, say, shown
from servers import keep_active
from settings import Settings, positive, program, selected

MEMBERS, KEYS, LINK_MS = 3, 20_000, 1
# The relay is slow, so distant members are filled with fewer keys.
DISTANT_KEYS = 2000
GOPATH = "/usr/share/gocode"
# A run fails if it takes this much longer than it should.
TIMEOUT_S = 60
ONE, ETCD = "kvstore at `one`", "etcd"
TITLE = "Three members on one CPU"
# The figures of each row. In the results, a figure has a name such as "clusterget cpu".
RESULT, CPU, P99, CLIENT = "result", "cpu", "p99", "client"
FIGURES = [RESULT, CPU, P99, CLIENT]


@dataclass(frozen=True)
class Row:
    label: str
    # The flag -work of the load.
    work: str
    clients: int = 64
    # Whether a round trip between members takes LINK_MS.
    is_distant: bool = False

    @property
    def has_levels(self) -> bool:
        return self.work in ("get", "scan", "put")

    @property
    def title(self) -> str:
        return f"{self.label}, ms" if self.clients == 1 else f"{self.label} a second"


# The reads come first, so that they find the same data in every round.
ROWS = {
    "get": Row("GETs", "get"),
    "scan": Row("scans of 100 rows", "scan"),
    "put": Row("PUTs", "put"),
    "txn": Row("transactions on distinct keys", "txn"),
    "cas": Row("conditional writes of one key", "cas", clients=16),
    "farput": Row(f"{LINK_MS} ms apart: one client's PUT", "put", clients=1, is_distant=True),
    "fartxn": Row(f"{LINK_MS} ms apart: one client's transaction", "txn", clients=1, is_distant=True),
    "fartxns": Row(f"{LINK_MS} ms apart: transactions on distinct keys", "txn", is_distant=True),
    "farupdate": Row(f"{LINK_MS} ms apart: one client's GET and conditional write", "cas", clients=1, is_distant=True),
    "farcas": Row(f"{LINK_MS} ms apart: conditional writes of one key", "cas", clients=16, is_distant=True),
}


def saved_row(name: str) -> str:
    """Returns the name of a row in benches/compare.sh."""
    return f"cluster{name}"


def figure(row: str, kind: str) -> str:
    return f"{saved_row(row)} {kind}"


@dataclass(frozen=True)
class Plan:
    # The programs of kvstore by their names in the tables. The first is "kvstore".
    builds: Mapping[str, str]
    rows: Sequence[str]
    rounds: int
    seconds: float
    dir: Path
    keys: int = KEYS


@dataclass(frozen=True)
class System:
    processes: list[Process]
    ports: list[int]
    # The flags that tell the load what it talks to.
    flags: Sequence[str] = ()


def build_load() -> str:
    """Builds the load against Debian's sources of etcd's client, unless it is up to date. Returns its path."""
    load, sources = ROOT / "target/beside_etcd", ROOT / "benches/beside_etcd"
    if load.exists() and all(it.stat().st_mtime < load.stat().st_mtime for it in sources.iterdir()):
        return str(load)
    if not (shutil.which("go") and Path(GOPATH, "src/go.etcd.io/etcd/clientv3").is_dir()):
        raise Failed("the load needs Go and etcd's client: run .ci/install and apt install golang-etcd-server-dev")
    say("building the load")
    settings = ["GO111MODULE=off", "CGO_ENABLED=0", f"GOPATH={GOPATH}"]
    output_of(["env", *settings, "go", "build", "-C", str(sources), "-buildvcs=false", "-o", str(load)])
    load.touch()
    return str(load)


def start_kvstore(path: str, parent: Path, delay_ms: float | None, stack: ExitStack) -> System:
    folders = [new_folder(stack, parent)] * MEMBERS
    cluster = Launch(path, launcher=SERVER_CORE).start_cluster(stack, folders, relayed=delay_ms is not None)
    if delay_ms is not None:
        cluster.delay(delay_ms)
    keep_active(cluster.ports[0], stack)
    return System(cluster.processes, cluster.ports)


def start_systems(plan: Plan, delay_ms: float | None, stack: ExitStack) -> dict[str, System]:
    """Starts a cluster of each system. With a delay, its members reach each other through a relay."""
    systems = {name: start_kvstore(path, plan.dir, delay_ms, stack) for name, path in plan.builds.items()}
    etcd_members = etcd.start_members(new_folder(stack, plan.dir), MEMBERS, delay_ms, stack)
    return systems | {ETCD: System(*etcd_members, ["-etcd"])}


def run_load(load: str, system: System, plan: Plan, flags: str) -> str:
    command = [load, f"-members={member_list(system.ports)}", f"-keys={plan.keys}", *system.flags, *flags.split()]
    return output_of(["timeout", f"{plan.seconds + TIMEOUT_S}", *CLIENT_CORE, *command])


def take_turn(load: str, system: System, row: Row, plan: Plan) -> list[float]:
    """Returns the values of FIGURES."""
    servers_before, client_before = cpu_seconds(system.processes), children_cpu_seconds()
    flags = f"-work={row.work} -clients={row.clients} -duration={plan.seconds:f}s"
    report = json.loads(run_load(load, system, plan, flags))
    servers_s, client_s = cpu_seconds(system.processes) - servers_before, children_cpu_seconds() - client_before
    # What the writes have left behind must not slow down the next turn.
    wait_until_idle(system.processes)
    rate = report["succeeded"] / report["seconds"]
    result = 1000 / rate if row.clients == 1 else rate
    return [result, 1e6 * servers_s / report["succeeded"], report["p99_ms"], 100 * client_s / report["seconds"]]


def measure_row(load: str, systems: Mapping[str, System], name: str, plan: Plan, results: Results) -> None:
    row, figures = ROWS[name], [figure(name, kind) for kind in FIGURES]
    say(row.title)
    turns = list(systems.items())
    if row.has_levels:
        turns.append((ONE, replace(systems["kvstore"], flags=["-consistency=one"])))
    for _ in range(plan.rounds):
        for server, system in turns:
            with results.measuring(server, figures):
                results.add_all(server, figures, take_turn(load, system, row, plan))
        # The order alternates, so that a drift in the machine's speed favours no system.
        turns.reverse()


def measure_rows(load: str, plan: Plan, delay_ms: float | None, results: Results) -> None:
    with ExitStack() as stack:
        systems = start_systems(plan, delay_ms, stack)
        for system in systems.values():
            run_load(load, system, plan, "-work=fill -consistency=all")
            wait_until_idle(system.processes)
        for name in plan.rows:
            measure_row(load, systems, name, plan, results)


def measure(plan: Plan, results: Results) -> None:
    load = build_load()
    rows = [name for name in ROWS if name in plan.rows]
    if near := [name for name in rows if not ROWS[name].is_distant]:
        measure_rows(load, replace(plan, rows=near), None, results)
    if distant := [name for name in rows if ROWS[name].is_distant]:
        distant_plan = replace(plan, rows=distant, keys=min(plan.keys, DISTANT_KEYS))
        measure_rows(load, distant_plan, relay.delay_for(LINK_MS), results)


def table(results: Results, title: str, kind: str, servers: Sequence[str], others: Sequence[str] = ()) -> str:
    """Returns the medians of the servers, and the medians of kvstore's ratios to `others` within each round."""
    figures = [figure(name, kind) for name in ROWS]
    columns = {server: [results.cell(server, it, rounded) for it in figures] for server in servers}
    for other in others:
        columns[f"kvstore / {other}"] = [shown(results.ratio_by_round(other, it)) for it in figures]
    return markdown_table(title, [row.title if kind == RESULT else row.label for row in ROWS.values()], columns)


def tables(results: Results, builds: Sequence[str] = ("kvstore",)) -> list[str]:
    """Returns the tables of the performance page."""
    servers, others = [*builds, ETCD, ONE], [*builds[1:], ETCD]
    return [
        table(results, TITLE, RESULT, servers, others),
        table(results, "CPU time of all members for each success, µs", CPU, servers, others),
    ]


def print_tables(results: Results, builds: Sequence[str]) -> None:
    servers = [*builds, ETCD, ONE]
    latencies = table(results, "Latency, p99 in ms", P99, servers)
    client = table(results, "The client's use of its CPU, %", CLIENT, servers)
    print(*tables(results, builds), latencies, client, sep="\n\n", end="\n\n", flush=True)


def run(settings: Settings, results: Results) -> None:
    if not etcd.is_available():
        say(f"skipped: the cluster needs {etcd.NEEDED}")
        return
    rows = [name for name in ROWS if saved_row(name) in settings.rows]
    measure(Plan(settings.builds(), rows, settings.rounds, settings.seconds, settings.dir), results)
    print_tables(results, list(settings.builds()))


def named(programs: Sequence[str]) -> dict[str, str]:
    """Names the programs after the first by their position and version."""
    others = {f"build {number} ({version_of(path)})": path for number, path in enumerate(programs[1:], start=2)}
    return {"kvstore": programs[0], **others}


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=program, help="builds of kvstore; the first is compared with all")
    parser.add_argument("-only", metavar="ROW,..", help=f"any of {', '.join(ROWS)}")
    parser.add_argument("-rounds", metavar="3", type=positive, default=3, help="turns of each system in each row")
    parser.add_argument("-seconds", metavar="1.5", type=float, default=1.5, help="the length of a turn")
    parser.add_argument("-keys", metavar=str(KEYS), type=positive, default=KEYS, help="at least 100")
    flags = parser.parse_args()
    rows = selected(parser, "-only", flags.only, list(ROWS))
    if flags.seconds <= 0:
        parser.error("-seconds must be positive")
    if not {0, 1} <= os.sched_getaffinity(0):
        parser.error("CPUs 0 and 1 must be available")
    find_installed_tools()
    if not etcd.is_available():
        say(f"skipped: this needs {etcd.NEEDED}")
        return False
    (ROOT / "target").mkdir(exist_ok=True)
    # The system's temporary directory may be in memory, where a sync costs nothing.
    plan = Plan(named(flags.programs), rows, flags.rounds, flags.seconds, ROOT / "target", flags.keys)
    results = Results()
    try:
        measure(plan, results)
    finally:
        print_tables(results, list(plan.builds))
    origin = describe(flags.programs[0], ["etcd"], plan.dir, "")
    print(f"Measured on {origin.machine}, with {origin.versions}.")
    return not results.failed


if __name__ == "__main__":
    sys.exit(exit_code(main))
