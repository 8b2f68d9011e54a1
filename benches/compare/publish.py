"""Writes the results of `benches/compare.sh -publish` into the README, the performance page and its chart.

The README's claim and the chart are made from the tables of the page, so they agree with it if only one table is new.
"""

import re
import textwrap
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import chart
import large
import mixed
import scans
import ycsb
from journal import Saved
from processes import Failed
from results import Results, markdown_table, rounded
from settings import expanded

BEGIN, END = "<!-- Written by benches/compare.sh -publish. -->\n", "<!-- End of the written part. -->\n"
COMMAND = "benches/compare.sh -publish ."
# The names of the servers in the results, and on the page.
SERVERS = {
    "kvstore": "kvstore",
    "kvrocks": "Kvrocks",
    "valkey": "Valkey",
    "etcd": "etcd",
    "RocksDB": "RocksDB",
    large.BLOB_FILES: large.BLOB_FILES,
    "bare": "bare server",
}
REQUESTS = {
    "get64": "GET",
    "get16x": "GET, 16 pipelined",
    "tableget": "GET, 16 pipelined, from cached tables",
    "lz4get": "GET from compressed tables on disk",
    "mget1": "`/mget` of 50 keys, 16 connections",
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
    "get3": "three nodes: quorum GET",
    "mget3": "three nodes: quorum `/mget` of 50 keys, 16 connections",
    "put3": "three nodes: quorum PUT",
    "if3": "three nodes: conditional PUT",
    "txn3": "three nodes: transaction",
    "txn3one": "three nodes: transaction, 1 connection",
    "transfer3": "three nodes: transfers between 10 accounts, 16 connections",
}
PREFIXES = {
    "prefixget": "GET, 16 pipelined, one prefix",
    "prefixesget": "GET, 16 pipelined, ten prefixes",
    "prefixbatch": "batch of 100, one prefix",
    "prefixesbatch": "batch of 100, ten prefixes",
}
YCSB_ROWS = expanded(["ycsb"])
OTHER_ROWS = [*REQUESTS, *PREFIXES, *expanded(["large32k", "queue1", "newest1", "mixed"])]
ROWS = YCSB_ROWS + OTHER_ROWS
# The titles of the tables from which the claim and the chart take their figures.
BEYOND_MEMORY, RATES, LARGE_VALUES = "More data than memory", "Requests per second", "Large values"
YCSB_RATES = {row: workload.figures()[0] for row, workload in ycsb.WORKLOADS.items()}
PANELS = {
    "Beyond memory: reads per second (YCSB C)": (BEYOND_MEMORY, YCSB_RATES["ycsbc"]),
    "Beyond memory: MB loaded and compacted per second": (BEYOND_MEMORY, ycsb.LOAD_RATE),
    "Beyond memory: requests per second, 5 % writes (B)": (BEYOND_MEMORY, YCSB_RATES["ycsbb"]),
    "Beyond memory: requests per second, 50 % writes (A)": (BEYOND_MEMORY, YCSB_RATES["ycsba"]),
    "Reads from memory per second": (RATES, REQUESTS["get64"]),
    "Durable writes per second": (RATES, REQUESTS["put64"]),
    "Three nodes: quorum reads per second": (RATES, REQUESTS["get3"]),
    "Three nodes: quorum writes per second": (RATES, REQUESTS["put3"]),
    "Pipelined reads per second": (RATES, REQUESTS["get16x"]),
    "Durable writes of 32 KB, MB per second": (LARGE_VALUES, large.LOADS["large32k"].figures()[0]),
}


def table(results: Results, title: str, figures: Mapping[str, str]) -> str:
    """Returns a line for each figure, which is given by its label, and a column for each server that has any."""
    columns = {name: [results.cell(server, it, rounded) for it in figures.values()] for server, name in SERVERS.items()}
    return markdown_table(title, list(figures), columns)


def prefix_table(results: Results) -> str:
    lines = ["| Long common prefixes | CPU time, relative to keys that differ at once |", "|---|---:|"]
    for row, label in PREFIXES.items():
        ratio = results.ratio_by_round("no prefix", f"{row} cpu")
        lines.append(f"| {label} | {rounded(ratio) or 'failed'} |")
    return "\n".join(lines)


def other_tables(results: Results) -> list[str]:
    latencies = {
        f"{REQUESTS[row]}: {percentile}": f"{row} {percentile}"
        for row in ("get64", "put64", "put1", "get3", "put3", "txn3one")
        for percentile in ("p50", "p99")
    }
    queue = [scans.BEFORE, scans.AT_ONCE, scans.LATER, scans.FORWARD, scans.REVERSE]
    traffic = mixed.ALONE + [figure for bulk in mixed.BULK.values() for figure in mixed.figures(bulk)]
    return [
        table(results, RATES, {label: f"{row} rate" for row, label in REQUESTS.items()}),
        table(results, "CPU time per request, µs", {label: f"{row} cpu" for row, label in REQUESTS.items()}),
        table(results, "Latency, µs", latencies),
        prefix_table(results),
        table(results, LARGE_VALUES, {figure: figure for load in large.LOADS.values() for figure in load.figures()}),
        table(results, "Queue, p50 in ms", {figure: scans.named(figure, 1) for figure in queue}),
        table(results, "Mixed traffic", {figure: figure for figure in [*traffic, mixed.LONGEST]}),
    ]


def provenance(saved: Saved, rows: list[str], command: str) -> list[str]:
    """Returns a paragraph for each run that has measured some of the rows."""
    paragraphs: list[str] = []
    for origin, _ in Counter(saved.origins[row] for row in rows).most_common():
        names = ", ".join(row for row in rows if saved.origins[row] == origin)
        subject = f"Some rows ({names}) were measured" if paragraphs else "Measured"
        text = f"{subject} on {origin.machine}, with {origin.versions}. The command was `{command} {origin.flags}`."
        paragraphs.append(textwrap.fill(text, 120, break_on_hyphens=False))
    return paragraphs


def new_tables(saved: Saved, published: str) -> str:
    """Returns the written part of the page. If only the YCSB rows were measured, the other tables stay as published."""
    has_others = any(row in saved.origins for row in OTHER_ROWS)
    if missing := [row for row in (ROWS if has_others else YCSB_ROWS) if row not in saved.origins]:
        raise Failed(f"nothing was published, because rows have not run to their end: -only {','.join(missing)}")
    figures = [ycsb.DATA, ycsb.MEMORY] + [figure for figures in ycsb.FIGURES.values() for figure in figures]
    paragraphs = []
    if beyond_memory := table(saved.results, BEYOND_MEMORY, {figure: figure for figure in figures}):
        paragraphs += [beyond_memory, *provenance(saved, YCSB_ROWS, f"{COMMAND} -only ycsb")]
    if has_others:
        paragraphs += [*filter(None, other_tables(saved.results)), *provenance(saved, OTHER_ROWS, COMMAND)]
    elif beyond_memory:
        _, head, rest = published.partition(f"| {RATES} |")
        paragraphs.append(head + rest.rstrip())
    else:
        raise Failed("nothing was published, because the YCSB rows were skipped")
    return "\n\n".join(paragraphs) + "\n"


def line_of(tables: str, title: str, label: str) -> dict[str, float]:
    """Reads the figures of one line from tables in Markdown, by the names of their columns."""
    for paragraph in tables.split("\n\n"):
        head, *lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in paragraph.split("\n"))
        for cells in lines:
            if head[:1] == [title] and cells[:1] == [label]:
                columns = zip(head[1:], cells[1:])
                return {name: float(cell.replace(",", "")) for name, cell in columns if cell[:1].isdigit()}
    return {}


def ycsb_sizes(tables: str) -> str:
    data_mb, memory_mib = (line_of(tables, BEYOND_MEMORY, label).get("kvstore") for label in (ycsb.DATA, ycsb.MEMORY))
    return f"{data_mb / 1000:g} GB of data in {memory_mib:g} MiB of memory" if data_mb and memory_mib else ""


def claim(tables: str) -> str:
    reads, writes = (line_of(tables, RATES, REQUESTS[row]).get("kvstore") for row in ("get64", "put64"))
    if reads is None or writes is None:
        raise Failed("nothing was published, because GET or PUT has no figure")
    conditions = "On one core, with every write synced to a local disk"
    rates = f"about {rounded(reads, 2)} reads from memory or {rounded(writes, 2)} durable writes per second"
    lines = [line_of(tables, BEYOND_MEMORY, label) for label in YCSB_RATES.values()]
    if not all("kvstore" in line and "Kvrocks" in line for line in lines):
        return f"**{conditions}, kvstore serves {rates}.**"
    ratios = [line["kvstore"] / line["Kvrocks"] for line in lines]
    speed = f"YCSB A, B and C at {min(ratios):.1f} to {max(ratios):.1f} times the rate of Kvrocks"
    return f"**{conditions} and {ycsb_sizes(tables)}, kvstore runs {speed}.** One core serves {rates}."


def image(tables: str) -> str:
    panels = [chart.Panel(title, line_of(tables, *line)) for title, line in PANELS.items()]
    caption = "Longer is better. etcd uses its HTTP gateway. The bare server stores nothing."
    if sizes := ycsb_sizes(tables):
        caption += f" Beyond memory means {sizes}."
    machines = re.findall(r"Measured on (.*?), with ", tables.replace("\n", " "))
    first, last = machines[0], machines[-1]
    caption += f"\n{first}." if first == last else f"\nBeyond memory: {first}.\nThe others: {last}."
    return chart.draw([panel for panel in panels if panel.values], caption)


def split_marked(page: Path) -> tuple[str, str, str]:
    """Returns the text before the written part of a page, that part, and the text after it."""
    before, _, rest = page.read_text(encoding="utf-8").partition(BEGIN)
    written, end, after = rest.partition(END)
    if not end:
        raise Failed(f"{page} lacks the lines {BEGIN.strip()} and {END.strip()}")
    return before, written, after


def replace_marked(page: Path, text: str) -> None:
    before, _, after = split_marked(page)
    page.write_text(f"{before}{BEGIN}{text}\n{END}{after}", encoding="utf-8")


def write(saved: Saved, root: Path) -> None:
    """Rewrites the pages below `root`, the folder with README.md and docs."""
    page = root / "docs/performance.md"
    _, published, _ = split_marked(page)
    tables = new_tables(saved, published)
    replace_marked(root / "README.md", claim(tables))
    replace_marked(page, tables)
    (root / "docs/images/performance.svg").write_text(image(tables), encoding="utf-8")
