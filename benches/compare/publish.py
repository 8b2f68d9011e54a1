"""Writes the results of `benches/compare.sh -publish` into the README, the performance page and its chart."""

import argparse
import sys
import textwrap
from collections.abc import Mapping
from pathlib import Path

import chart
import large
import mixed
import scans
from results import SAMPLES_FILE, Results, rounded

BEGIN, END = "<!-- Written by benches/compare.sh -publish. -->\n", "<!-- End of the written part. -->\n"
# The names of the servers in the results, and on the page.
SERVERS = {
    "kvstore": "kvstore",
    "valkey": "Valkey",
    "etcd": "etcd",
    "RocksDB": "RocksDB",
    large.BLOB_FILES: large.BLOB_FILES,
    "bare": "bare server",
}
REQUESTS = {
    "get64": "GET",
    "get16x": "GET, 16 pipelined",
    "put64": "durable PUT",
    "put512": "durable PUT, 512 connections",
    "put1": "durable PUT, 1 connection",
    "if1": "conditional PUT",
    "counter1": "increment of one key",
    "batch": "batch of 100, 16 connections",
    "scan": "scan of 100 rows, 16 connections",
    "histput": "with history: durable PUT",
    "histbatch": "with history: batch of 100, 16 connections",
    "histget": "with history: GET of an earlier time",
    "lz4get": "GET from compressed tables on disk",
    "get3": "three nodes: quorum GET",
    "put3": "three nodes: quorum PUT",
    "if3": "three nodes: conditional PUT",
    "txn3": "three nodes: transaction",
    "txn3one": "three nodes: transaction, 1 connection",
    "transfer3": "three nodes: transfers between 10 accounts, 16 connections",
}
# The columns of results.tsv, which table.awk describes.
COLUMNS = {"rate": 3, "p50": 4, "p99": 5, "cpu": 7}
PANELS = {
    "Reads per second": "get64 rate",
    "Durable writes per second": "put64 rate",
    "Three nodes: quorum reads per second": "get3 rate",
    "Three nodes: quorum writes per second": "put3 rate",
    "Pipelined reads per second": "get16x rate",
    "Durable writes of 32 KB, MB per second": large.LOADS["large32k"].figures()[0],
}


def read_results(folder: Path) -> Results:
    results = Results()
    results.load(folder / SAMPLES_FILE)
    for line in (folder / "results.tsv").read_text().splitlines():
        row, server, count, *_ = fields = line.split("\t")
        for name, column in COLUMNS.items():
            sample = count if count == "failed" else fields[column]
            results.add_text("valkey" if server == "redis" else server, f"{row} {name}", sample)
    return results


def table(results: Results, title: str, figures: Mapping[str, str]) -> str:
    """Returns a line for each figure, which is given by its label, and a column for each server that has any."""
    columns = {name: [results.cell(server, it, rounded) for it in figures.values()] for server, name in SERVERS.items()}
    columns = {name: cells for name, cells in columns.items() if any(cells)}
    lines = [f"| {' | '.join(cells)} |" for cells in zip(figures, *columns.values(), strict=True) if any(cells[1:])]
    return "\n".join([f"| {' | '.join([title, *columns])} |", "|---|" + "---:|" * len(columns), *lines])


def tables(results: Results) -> list[str]:
    latencies = {
        f"{REQUESTS[row]}: {percentile}": f"{row} {percentile}"
        for row in ("get64", "put64", "put1", "get3", "put3", "txn3one")
        for percentile in ("p50", "p99")
    }
    queue = [scans.BEFORE, scans.AT_ONCE, scans.LATER, scans.FORWARD, scans.REVERSE]
    traffic = mixed.ALONE + [figure for bulk in mixed.BULK.values() for figure in mixed.figures(bulk)]
    return [
        table(results, "Requests per second", {label: f"{row} rate" for row, label in REQUESTS.items()}),
        table(results, "CPU time per request, µs", {label: f"{row} cpu" for row, label in REQUESTS.items()}),
        table(results, "Latency, µs", latencies),
        table(results, "Large values", {figure: figure for load in large.LOADS.values() for figure in load.figures()}),
        table(results, "Queue, p50 in ms", {figure: scans.named(figure, 1) for figure in queue}),
        table(results, "Mixed traffic", {figure: figure for figure in [*traffic, mixed.LONGEST]}),
    ]


def panel(results: Results, title: str, figure: str) -> chart.Panel:
    medians = {name: results.median(server, figure) for server, name in SERVERS.items()}
    return chart.Panel(title, {name: value for name, value in medians.items() if value})


def claim(results: Results) -> str:
    reads, writes = (results.median("kvstore", f"{row} rate") for row in ("get64", "put64"))
    if reads is None or writes is None:
        sys.exit("error: nothing was published, because GET or PUT has no figure")
    rates = f"{rounded(reads, 2)} reads from memory or {rounded(writes, 2)} durable writes"
    return f"**One core serves about {rates} per second.**"


def replace_marked(page: Path, text: str) -> None:
    before, _, rest = page.read_text(encoding="utf-8").partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        sys.exit(f"error: {page} lacks the lines {BEGIN.strip()} and {END.strip()}")
    page.write_text(f"{before}{BEGIN}{text}\n{END}{after}", encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path, help="the folder with the samples")
    parser.add_argument("root", type=Path, help="the folder with README.md and docs")
    parser.add_argument("machine", help="the hardware and the date")
    parser.add_argument("details", help="the versions and sizes")
    arguments = parser.parse_args()
    results, root = read_results(arguments.results), arguments.root
    replace_marked(root / "README.md", claim(results))
    origin = textwrap.fill(f"Measured on {arguments.machine}, with {arguments.details}.", 120, break_on_hyphens=False)
    replace_marked(root / "docs/performance.md", "\n\n".join([origin, *tables(results)]) + "\n")
    panels = [panel(results, title, figure) for title, figure in PANELS.items()]
    caption = f"Longer is better. etcd uses its HTTP gateway. The bare server stores nothing.\n{arguments.machine}."
    (root / "docs/images/performance.svg").write_text(chart.draw(panels, caption), encoding="utf-8")


if __name__ == "__main__":
    main()
