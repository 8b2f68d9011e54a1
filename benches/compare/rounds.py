"""Measures the rows of rows.py in alternating rounds, and prints their table.

Each figure is the median of the rounds. A ratio is the median of the rounds' ratios, not the ratio of two medians.
"""

import time
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace

import published
import valkey
from clients import Client, Round
from processes import Failed, Skipped, cpu_seconds, wait_until_idle
from results import Results, at_least, at_most, say, shown
from rows import CpuTime, HopTime, RateOf, Ratio, Row, Target, Turn, Turns
from servers import Kvstore, Server, Started
from settings import Settings

# The headings of a turn's figures. In the results, a figure has a name such as "get64 rate".
FIGURES = {"rate": "requests/s", "p50": "p50 µs", "p99": "p99 µs", "p999": "p99.9 µs", "cpu": "CPU µs"}
# The turns with whose CPU time the table compares kvstore's.
COMPARED = ["bare", "nginx", "valkey", "old"]


class Servers:
    """Starts each distinct server once, and remembers those that cannot be started."""

    def __init__(self, settings: Settings, stack: ExitStack) -> None:
        self.settings = settings
        self.stack = stack
        self.outcomes: dict[Server, Started | Exception] = {}

    def start(self, server: Server) -> None:
        if server in self.outcomes:
            return
        try:
            started = server.start(self.settings, self.stack)
            wait_until_idle(started.processes)
            self.outcomes[server] = started
        except (Failed, Skipped, OSError) as error:
            self.outcomes[server] = error

    def get(self, server: Server) -> Started:
        outcome = self.outcomes[server]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


def turns_of(row: Row, settings: Settings) -> Turns:
    turns = {name: turn for name, turn in row.turns.items() if name in published.SERVERS or not settings.publish}
    if not (settings.old and row.with_old):
        return turns
    server, client = row.turns["kvstore"]
    assert isinstance(server, Kvstore)
    return {"kvstore": (server, client), "old": (replace(server, build="old"), client), **turns}


def measure(server: Started, client: Client, current: Round) -> dict[str, float]:
    before = cpu_seconds(server.processes)
    run = client.run(server, current)
    used = cpu_seconds(server.processes) - before
    # What the writes have left behind, compaction above all, must not slow down the next turn.
    wait_until_idle(server.processes)
    figures = {"rate": run.requests_per_s, "p50": run.p50_ms * 1000, "p99": run.p99_ms * 1000}
    if run.p999_ms is not None:
        figures["p999"] = run.p999_ms * 1000
    if run.requests:
        figures["cpu"] = used * 1e6 / run.requests
    return figures


def run_round(rows: Mapping[str, Row], servers: Servers, current: Round, results: Results) -> None:
    # A turn that several rows share is taken once, so that they show the same figure for the same work.
    measured: dict[Turn, dict[str, float]] = {}
    for row_name, row in rows.items():
        for name, turn in turns_of(row, current.settings).items():
            with results.measuring(name, [f"{row_name} {figure}" for figure in FIGURES]):
                if turn not in measured:
                    server, client = turn
                    measured[turn] = measure(servers.get(server), client, current)
                for figure, value in measured[turn].items():
                    results.add(name, f"{row_name} {figure}", value)


def label(turn: str) -> str:
    return (valkey.installed() or "redis") if turn == "valkey" else turn


def verdict(results: Results, row: str, target: Target) -> str:
    """Returns a text such as "CPU / bare ≤ 1.2: 1.10, met", or "" if a figure is missing."""
    cpu_us = results.median("kvstore", f"{row} cpu")
    match target:
        case Ratio(figure, other, bound):
            check = at_least if figure == "rate" else at_most
            name = f"{FIGURES[figure].removesuffix(' µs')} / {label(other)}"
            return check(name, results.ratio_by_round(other, f"{row} {figure}"), bound)
        case CpuTime(bound):
            return at_most("CPU in µs", cpu_us, bound)
        case HopTime(other_row, bound):
            without_us = results.median("kvstore", f"{other_row} cpu")
            return at_most("CPU in µs per hop", 2 * (cpu_us - without_us), bound) if cpu_us and without_us else ""
        case RateOf(other):
            rate = results.median(other, f"{row} rate")
            return f"{label(other)}: {rate:.0f} requests/s" if rate else ""


def print_rows(rows: Mapping[str, Row], results: Results) -> None:
    ratio_headings = " | ".join(f"/ {label(other)}" for other in COMPARED)
    print(f"| Work | {' | '.join(FIGURES.values())} | CPU {ratio_headings} | Target |")
    print(f"|---|{'---:|' * (len(FIGURES) + len(COMPARED))}---|")
    for name, row in rows.items():
        figures = [results.cell("kvstore", f"{name} {figure}") for figure in FIGURES]
        if not any(figures):
            continue
        ratios = [shown(results.ratio_by_round(other, f"{name} cpu")) for other in COMPARED]
        notes = [f"failed: {label(turn)}" for turn, figure in sorted(results.failed) if figure == f"{name} rate"]
        notes += filter(None, (verdict(results, name, target) for target in row.targets))
        print(f"| {' | '.join([row.title, *figures, *ratios, '; '.join(notes)])} |")
    print(flush=True)


def run(all_rows: Mapping[str, Row], settings: Settings, results: Results) -> None:
    rows = {name: row for name, row in all_rows.items() if name in settings.rows}
    with ExitStack() as stack:
        servers = Servers(settings, stack)
        for row in rows.values():
            for server, _ in turns_of(row, settings).values():
                servers.start(server)
        for number in range(1, settings.rounds + 1):
            say(f"round {number} of {settings.rounds}")
            run_round(rows, servers, Round(settings, number, int(time.time() * 1000)), results)
    print_rows(rows, results)
