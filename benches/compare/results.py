"""Collects measurements, and prints their medians and ratios as Markdown."""

import contextlib
import functools
import signal
import statistics
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from processes import Failed, Skipped

EXIT_INTERRUPTED = 130


@dataclass(frozen=True)
class Run:
    """The result of one run of a load generator."""

    requests_per_s: float
    p50_ms: float
    p99_ms: float
    # Not every load generator reports these two.
    p999_ms: float | None = None
    requests: int | None = None


def say(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


@functools.cache
def say_once(message: str) -> None:
    say(message)


def exit_code(run: Callable[[], bool]) -> int:
    """Runs a whole benchmark, which returns whether it has succeeded."""
    # SIGTERM unwinds the stack as SIGINT does, which stops the servers and unmounts the volumes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return 0 if run() else 1
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except (Failed, OSError) as error:
        say(f"error: {error}")
        return 1


def shown(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}" if value < 1 else f"{value:#.3g}"


def rounded(value: float | None) -> str:
    """Returns a figure for the manual, with three significant digits and with commas between thousands."""
    return "" if value is None else f"{float(f'{value:.3g}'):,.12g}"


class Results:
    """The samples of each figure of each server. After a failure, the affected figures have no value at all."""

    def __init__(self, save: Callable[[str, str, float | None], None] | None = None) -> None:
        self.samples: dict[tuple[str, str], list[float]] = {}
        self.failed: set[tuple[str, str]] = set()
        self.save = save

    def add(self, server: str, figure: str, value: float | None) -> None:
        """Adds a sample, which is None for a measurement that has failed."""
        if value is None:
            self.failed.add((server, figure))
        else:
            self.samples.setdefault((server, figure), []).append(value)
        if self.save:
            self.save(server, figure, value)

    def add_all(self, server: str, figures: Sequence[str], values: Sequence[float]) -> None:
        for figure, value in zip(figures, values, strict=True):
            self.add(server, figure, value)

    def update(self, newer: "Results") -> None:
        """Replaces each figure of `newer` for all servers, because figures of different runs cannot be compared."""
        replaced = {figure for _, figure in [*newer.samples, *newer.failed]}
        self.samples = {key: values for key, values in self.samples.items() if key[1] not in replaced} | newer.samples
        self.failed = {key for key in self.failed if key[1] not in replaced} | newer.failed

    @contextlib.contextmanager
    def measuring(self, server: str, figures: Sequence[str]) -> Iterator[None]:
        """Marks the figures as failed if the block fails, and lets the other measurements continue."""
        try:
            yield
        except Skipped as reason:
            say_once(f"skipped: {reason}")
        except (Failed, OSError) as error:
            say(f"error: {server}, {figures[0]}: {error}")
            for figure in figures:
                self.add(server, figure, None)

    def valid_samples(self, server: str, figure: str) -> list[float]:
        return [] if (server, figure) in self.failed else self.samples.get((server, figure), [])

    def median(self, server: str, figure: str) -> float | None:
        samples = self.valid_samples(server, figure)
        return statistics.median(samples) if samples else None

    def ratio_by_round(self, other: str, figure: str) -> float | None:
        """Divides kvstore's figure by another server's in each round, and returns the median."""
        rounds = zip(self.valid_samples("kvstore", figure), self.valid_samples(other, figure))
        ratios = [ours / theirs for ours, theirs in rounds if theirs > 0]
        return statistics.median(ratios) if ratios else None

    def ratio(self, above: tuple[str, str], below: tuple[str, str]) -> float | None:
        """Returns the ratio of the medians of two figures, each given as server and figure."""
        numerator, denominator = self.median(*above), self.median(*below)
        return numerator / denominator if numerator is not None and denominator else None

    def cell(self, server: str, figure: str, show: Callable[[float | None], str] = shown) -> str:
        return "failed" if (server, figure) in self.failed else show(self.median(server, figure))


def at_most(name: str, value: float | None, bound: float) -> str:
    return "" if value is None else f"{name} ≤ {bound}: {shown(value)}, {'met' if value <= bound else 'not met'}"


def at_least(name: str, value: float | None, bound: float) -> str:
    return "" if value is None else f"{name} ≥ {bound}: {shown(value)}, {'met' if value >= bound else 'not met'}"


def markdown_table(title: str, labels: Sequence[str], columns: Mapping[str, Sequence[str]]) -> str:
    """Returns a table without its empty lines and columns, or nothing if all are empty."""
    columns = {name: cells for name, cells in columns.items() if any(cells)}
    lines = [f"| {' | '.join(cells)} |" for cells in zip(labels, *columns.values(), strict=True) if any(cells[1:])]
    if not lines:
        return ""
    return "\n".join([f"| {' | '.join([title, *columns])} |", "|---|" + "---:|" * len(columns), *lines])


def print_table(title: str, results: Results, servers: Sequence[str], lines: Sequence[tuple[str, str]]) -> None:
    """Prints a line for each figure and its target, with each server's median and kvstore's ratio to the others."""
    others = [server for server in servers if server != "kvstore"]
    print(f"| {' | '.join([title, *servers, *(f'kvstore / {other}' for other in others), 'Target'])} |")
    print(f"|---|{'---:|' * (len(servers) + len(others))}---|")
    for figure, target in lines:
        medians = [results.cell(server, figure) for server in servers]
        ratios = [shown(results.ratio(("kvstore", figure), (other, figure))) for other in others]
        print(f"| {' | '.join([figure, *medians, *ratios, target])} |")
    print(flush=True)
