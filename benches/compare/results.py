"""Collects measurements, and prints their medians and ratios as Markdown."""

import contextlib
import statistics
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from processes import Failed

SAMPLES_FILE = "samples.tsv"


@dataclass(frozen=True)
class Run:
    """The result of one run of a load generator."""

    requests_per_s: float
    p50_ms: float
    p99_ms: float


def say(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def shown(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:.0f}" if value >= 100 else f"{value:.3g}" if value < 1 else f"{value:#.3g}"


def rounded(value: float | None, digits: int = 3) -> str:
    """Returns a figure for the manual, with few significant digits and with commas between thousands."""
    return "" if value is None else f"{float(f'{value:.{digits}g}'):,.12g}"


class Results:
    """The samples of each figure of each server. After a failure, the affected figures have no value at all."""

    def __init__(self) -> None:
        self.samples: dict[tuple[str, str], list[float]] = defaultdict(list)
        self.failed: set[tuple[str, str]] = set()

    def add(self, server: str, figure: str, value: float) -> None:
        self.samples[server, figure].append(value)

    @contextlib.contextmanager
    def measuring(self, server: str, figures: Sequence[str]) -> Iterator[None]:
        """Marks the figures as failed if the block fails, and lets the other measurements continue."""
        try:
            yield
        except (Failed, OSError) as error:
            say(f"error: {server}, {figures[0]}: {error}")
            self.failed.update((server, figure) for figure in figures)

    def median(self, server: str, figure: str) -> float | None:
        samples = self.samples[server, figure]
        return statistics.median(samples) if samples and (server, figure) not in self.failed else None

    def ratio(self, above: tuple[str, str], below: tuple[str, str]) -> float | None:
        """Returns the ratio of the medians of two figures, each given as server and figure."""
        numerator, denominator = self.median(*above), self.median(*below)
        return numerator / denominator if numerator is not None and denominator else None

    def cell(self, server: str, figure: str, show: Callable[[float | None], str] = shown) -> str:
        return "failed" if (server, figure) in self.failed else show(self.median(server, figure))

    def add_text(self, server: str, figure: str, sample: str) -> None:
        """Adds a sample from a file, which is a number or "failed"."""
        if sample == "failed":
            self.failed.add((server, figure))
        else:
            self.add(server, figure, float(sample))

    def append_to(self, path: Path) -> None:
        with path.open("a") as file:
            for (server, figure), samples in self.samples.items():
                file.writelines(f"{server}\t{figure}\t{sample}\n" for sample in samples)
            file.writelines(f"{server}\t{figure}\tfailed\n" for server, figure in self.failed)

    def load(self, path: Path) -> None:
        for line in path.read_text().splitlines():
            self.add_text(*line.split("\t"))


def at_most(name: str, value: float | None, bound: float) -> str:
    return "" if value is None else f"{name} ≤ {bound}: {shown(value)}, {'met' if value <= bound else 'not met'}"


def at_least(name: str, value: float | None, bound: float) -> str:
    return "" if value is None else f"{name} ≥ {bound}: {shown(value)}, {'met' if value >= bound else 'not met'}"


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
