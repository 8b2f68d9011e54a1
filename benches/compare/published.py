"""Selects the rows that the performance page shows, and makes its tables from their samples."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

import beside_etcd
import deep
import scaling
import ycsb
from cloud_volume import rows as cloud
from results import Results, markdown_table, rounded
from settings import expanded

# The names of the servers in the results, and on the page.
SERVERS = {"kvstore": "kvstore", "kvrocks": "Kvrocks", "valkey": "Valkey", "bare": "bare server"}
# The titles of the tables from which the README and the chart take their figures.
LOCAL_DISK, CLOUD_VOLUME, RATES = "Local disk", "Modelled cloud volume", "Requests per second"
DEEP_RATES = "Values that compress to half"

REQUESTS = {
    "get64": "GET",
    "get16x": "GET, 16 pipelined",
    "mget1": "`/mget` of 50 keys, 16 connections",
    "scan": "scan of 100 rows, 16 connections",
    "put64": "durable PUT",
    "put1": "durable PUT, 1 connection",
    "batch": "batch of 100, 16 connections",
    "defaultget": "default settings on two cores: GET",
    "defaultput": "default settings on two cores: durable PUT",
}
# The rows whose CPU time and latency are shown too.
MAIN_REQUESTS = ["get64", "put64"]


def cloud_size(row: str) -> str:
    setup = cloud.ROWS[row].setup
    return f"{setup.data_mb / 1000:g} GB in {setup.memory_mb:,} MiB"


def cloud_ycsb_label(row: str) -> str:
    return f"{cloud_size('ycsb')}: {ycsb.WORKLOADS[row].name}, requests/s"


ACTIVE_READS = f"{cloud_size('active')}, a twentieth in use: GETs/s"
# The row of cloud.py and the figure of each line.
CLOUD_LINES = {
    **{cloud_ycsb_label(row): ("ycsb", f"{it.name}: requests/s") for row, it in sorted(ycsb.WORKLOADS.items())},
    f"{cloud_size('uniform')}: GETs/s": ("uniform", "requests/s"),
    ACTIVE_READS: ("active", "reads: requests/s"),
    "the same during an import": ("active", "import: requests/s"),
    "8 cores, during a compaction: p50 ms of writes": ("background", "writes: p50 ms"),
    "8 cores, during a compaction: p99 ms of writes": ("background", "writes: p99 ms"),
}


def table(results: Results, title: str, figures: Mapping[str, str]) -> str:
    """Returns a line for each figure, which is given by its label, and a column for each server that has any."""
    columns = {name: [results.cell(server, it, rounded) for it in figures.values()] for server, name in SERVERS.items()}
    return markdown_table(title, list(figures), columns)


def local_disk(results: Results) -> str:
    figures = [ycsb.DATA, ycsb.MEMORY, ycsb.LOAD_RATE, ycsb.AMPLIFICATION]
    for _, workload in sorted(ycsb.WORKLOADS.items()):
        rate, p99, *_ = workload.figures()
        figures += [rate, p99]
    return table(results, LOCAL_DISK, {figure: figure for figure in figures})


def large_store(results: Results) -> str:
    titles = {"deeprate": DEEP_RATES, "deepbytes": "Values that do not compress"}
    tables = [table(results, title, {it: it for it in deep.FIGURES[row]}) for row, title in titles.items()]
    return "\n\n".join(filter(None, tables))


def cloud_volume(results: Results) -> str:
    return table(results, CLOUD_VOLUME, {label: cloud.saved_figure(*line) for label, line in CLOUD_LINES.items()})


def requests(results: Results) -> str:
    tables = [
        table(results, RATES, {label: f"{row} rate" for row, label in REQUESTS.items()}),
        table(results, "CPU time per request, µs", {REQUESTS[row]: f"{row} cpu" for row in MAIN_REQUESTS}),
        table(results, "Latency, p99 in µs", {REQUESTS[row]: f"{row} p99" for row in MAIN_REQUESTS}),
    ]
    return "\n\n".join(filter(None, tables))


def cluster(results: Results) -> str:
    return "\n\n".join(filter(None, beside_etcd.tables(results)))


def two_cores(results: Results) -> str:
    return scaling.table("A node with two cores", results, "kvstore")


@dataclass(frozen=True)
class Part:
    """Tables that are measured and published together."""

    rows: list[str]
    text: Callable[[Results], str]


# By the name with which -only selects each.
PARTS = {
    "cluster": Part(expanded(["cluster"]), cluster),
    "memory": Part(list(REQUESTS), requests),
    "scaling": Part(["scaling"], two_cores),
    "ycsb": Part(["ycsbload", *sorted(ycsb.WORKLOADS)], local_disk),
    "deep": Part(expanded(["deep"]), large_store),
    "cloud": Part(expanded(["cloud"]), cloud_volume),
}
ROWS = [row for part in PARTS.values() for row in part.rows]
