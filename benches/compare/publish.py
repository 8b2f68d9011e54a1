"""Writes the results of `benches/compare.sh -publish` into the README, the performance page and its chart."""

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
from origin import Origin
from processes import Failed
from results import Results, rounded
from settings import expanded

BEGIN, END = "<!-- Written by benches/compare.sh -publish. -->\n", "<!-- End of the written part. -->\n"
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
ROWS = [*REQUESTS, *PREFIXES, *expanded(["ycsb", "large32k", "queue1", "newest1", "mixed"])]
YCSB_RATES = {row: workload.figures()[0] for row, workload in ycsb.WORKLOADS.items()}
PANELS = {
    "Beyond memory: reads per second (YCSB C)": YCSB_RATES["ycsbc"],
    "Beyond memory: MB loaded and compacted per second": ycsb.LOAD_RATE,
    "Beyond memory: requests per second, 5 % writes (B)": YCSB_RATES["ycsbb"],
    "Beyond memory: requests per second, 50 % writes (A)": YCSB_RATES["ycsba"],
    "Reads from memory per second": "get64 rate",
    "Durable writes per second": "put64 rate",
    "Three nodes: quorum reads per second": "get3 rate",
    "Three nodes: quorum writes per second": "put3 rate",
    "Pipelined reads per second": "get16x rate",
    "Durable writes of 32 KB, MB per second": large.LOADS["large32k"].figures()[0],
}


def table(results: Results, title: str, figures: Mapping[str, str]) -> str:
    """Returns a line for each figure, which is given by its label, and a column for each server that has any."""
    columns = {name: [results.cell(server, it, rounded) for it in figures.values()] for server, name in SERVERS.items()}
    columns = {name: cells for name, cells in columns.items() if any(cells)}
    lines = [f"| {' | '.join(cells)} |" for cells in zip(figures, *columns.values(), strict=True) if any(cells[1:])]
    if not lines:
        return ""
    return "\n".join([f"| {' | '.join([title, *columns])} |", "|---|" + "---:|" * len(columns), *lines])


def prefix_table(results: Results) -> str:
    lines = ["| Long common prefixes | CPU time, relative to keys that differ at once |", "|---|---:|"]
    for row, label in PREFIXES.items():
        ratio = results.ratio_by_round("no prefix", f"{row} cpu")
        lines.append(f"| {label} | {rounded(ratio) or 'failed'} |")
    return "\n".join(lines)


def tables(results: Results) -> list[str]:
    latencies = {
        f"{REQUESTS[row]}: {percentile}": f"{row} {percentile}"
        for row in ("get64", "put64", "put1", "get3", "put3", "txn3one")
        for percentile in ("p50", "p99")
    }
    queue = [scans.BEFORE, scans.AT_ONCE, scans.LATER, scans.FORWARD, scans.REVERSE]
    traffic = mixed.ALONE + [figure for bulk in mixed.BULK.values() for figure in mixed.figures(bulk)]
    beyond_memory = [ycsb.DATA, ycsb.MEMORY] + [figure for figures in ycsb.FIGURES.values() for figure in figures]
    return [
        table(results, "More data than memory", {figure: figure for figure in beyond_memory}),
        table(results, "Requests per second", {label: f"{row} rate" for row, label in REQUESTS.items()}),
        table(results, "CPU time per request, µs", {label: f"{row} cpu" for row, label in REQUESTS.items()}),
        table(results, "Latency, µs", latencies),
        prefix_table(results),
        table(results, "Large values", {figure: figure for load in large.LOADS.values() for figure in load.figures()}),
        table(results, "Queue, p50 in ms", {figure: scans.named(figure, 1) for figure in queue}),
        table(results, "Mixed traffic", {figure: figure for figure in [*traffic, mixed.LONGEST]}),
    ]


def panel(results: Results, title: str, figure: str) -> chart.Panel:
    medians = {name: results.median(server, figure) for server, name in SERVERS.items()}
    return chart.Panel(title, {name: value for name, value in medians.items() if value})


def ycsb_sizes(results: Results) -> str:
    data_mb, memory_mib = results.median("kvstore", ycsb.DATA), results.median("kvstore", ycsb.MEMORY)
    return f"{data_mb / 1000:g} GB of data in {memory_mib:g} MiB of memory" if data_mb and memory_mib else ""


def claim(results: Results) -> str:
    reads, writes = (results.median("kvstore", f"{row} rate") for row in ("get64", "put64"))
    if reads is None or writes is None:
        raise Failed("nothing was published, because GET or PUT has no figure")
    rates = f"{rounded(reads, 2)} reads from memory or {rounded(writes, 2)} durable writes"
    one_core = f"One core serves about {rates} per second."
    ratios = [results.ratio(("kvstore", rate), ("kvrocks", rate)) for rate in YCSB_RATES.values()]
    measured = [ratio for ratio in ratios if ratio is not None]
    if len(measured) < len(ratios):
        return f"**{one_core}**"
    speed = f"{min(measured):.1f} to {max(measured):.1f} times the rate of Kvrocks"
    return f"**With {ycsb_sizes(results)}, kvstore runs YCSB A, B and C at {speed}.** {one_core}"


def provenance(subject: str, origin: Origin) -> str:
    text = f"{subject} on {origin.machine}, with {origin.versions}."
    text += f" The command was `benches/compare.sh -publish . {origin.flags}`."
    return textwrap.fill(text, 120, break_on_hyphens=False)


def replace_marked(page: Path, text: str) -> None:
    before, _, rest = page.read_text(encoding="utf-8").partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise Failed(f"{page} lacks the lines {BEGIN.strip()} and {END.strip()}")
    page.write_text(f"{before}{BEGIN}{text}\n{END}{after}", encoding="utf-8")


def write(saved: Saved, root: Path) -> None:
    """Rewrites the pages below `root`, the folder with README.md and docs."""
    if missing := [row for row in ROWS if row not in saved.origins]:
        raise Failed(f"nothing was published, because rows have not run to their end: -only {','.join(missing)}")
    results = saved.results
    main_origin, *other_origins = (origin for origin, _ in Counter(saved.origins[row] for row in ROWS).most_common())
    paragraphs = [*filter(None, tables(results)), provenance("Measured", main_origin)]
    for origin in other_origins:
        rows = ", ".join(row for row in ROWS if saved.origins[row] == origin)
        paragraphs.append(provenance(f"Some rows ({rows}) were measured", origin))
    replace_marked(root / "README.md", claim(results))
    replace_marked(root / "docs/performance.md", "\n\n".join(paragraphs) + "\n")

    panels = [panel(results, title, figure) for title, figure in PANELS.items()]
    caption = "Longer is better. etcd uses its HTTP gateway. The bare server stores nothing."
    if sizes := ycsb_sizes(results):
        caption += f" Beyond memory means {sizes}."
    image = chart.draw([each for each in panels if each.values], f"{caption}\n{main_origin.machine}.")
    (root / "docs/images/performance.svg").write_text(image, encoding="utf-8")
