"""Makes the README's lines on speed and the chart from the performance page, so that they always agree with it."""

import re
import textwrap
from dataclasses import dataclass

import beside_etcd
import chart
import deep
import ycsb
from processes import Failed
from published import (
    ACTIVE_READS,
    CLOUD_VOLUME,
    DEEP_RATES,
    LOCAL_DISK,
    RATES,
    REQUESTS,
    SERVERS,
    cloud_size,
    cloud_ycsb_label,
)
from results import markdown_table, rounded

PAGE = "docs/performance.md"
CAPTION_COLUMNS = 125
NOT_MEASURED = "No more than two CPUs and no real cloud volume have been measured."
PLACES = {LOCAL_DISK: " on the local disk", CLOUD_VOLUME: " on the volume", RATES: "", beside_etcd.TITLE: ""}
COMPARED = [*SERVERS.values(), beside_etcd.ETCD]
# The beginning of a paragraph on the provenance of figures, up to the version of kvstore.
ORIGIN = re.compile(r".*[Mm]easured on .*, with kvstore (?:[\d.]*\d|of unknown version)")


@dataclass(frozen=True)
class Line:
    """A line of a table that the chart shows."""

    table: str
    label: str
    # The title of its panel in the chart.
    title: str
    # What the README calls this work, if kvstore loses at it.
    work: str
    is_time: bool = False

    def read(self, page: str) -> dict[str, float]:
        figures = figures_of(page, self.table, self.label)
        return {name: value for name, value in figures.items() if name in COMPARED}


def ycsb_lines(row: str) -> tuple[Line, Line]:
    """Returns the lines of a workload for the local disk and for the cloud volume."""
    workload = ycsb.WORKLOADS[row]
    name = workload.name
    title = f"{name} ({workload.read_percent} % reads), requests/s"
    return (
        Line(LOCAL_DISK, workload.figures()[0], f"Local disk: {title}", name),
        Line(CLOUD_VOLUME, cloud_ycsb_label(row), f"Cloud volume: {title}", name),
    )


def cluster_line(name: str, work: str) -> Line:
    row = beside_etcd.ROWS[name]
    title = row.title if row.is_distant else f"Cluster: {row.title}"
    return Line(beside_etcd.TITLE, row.title, title, work, is_time=row.clients == 1)


CLUSTER_READS, CLUSTER_WRITES = cluster_line("get", "reads"), cluster_line("put", "writes")
CLUSTER = [
    CLUSTER_READS,
    CLUSTER_WRITES,
    cluster_line("scan", "scans"),
    cluster_line("txn", "concurrent transactions"),
    cluster_line("cas", "conditional writes of one key"),
    cluster_line("fartxn", "one client's transactions"),
]
YCSB = [ycsb_lines(row) for row in sorted(ycsb.WORKLOADS)]
READS = Line(RATES, REQUESTS["get64"], "One node: reads from memory a second", "reads from memory")
WRITES = Line(RATES, REQUESTS["put64"], "One node: durable writes a second", "durable writes")
PANELS = [
    *CLUSTER,
    READS,
    WRITES,
    *(line for pair in YCSB for line in pair),
    Line(LOCAL_DISK, ycsb.LOAD_RATE, "Local disk: MB loaded and compacted per second", "loading"),
    Line(CLOUD_VOLUME, ACTIVE_READS, "Cloud volume: reads of hot keys per second", "reads of hot keys"),
]


def figures_of(page: str, title: str, label: str) -> dict[str, float]:
    """Reads the figures of one line from tables in Markdown, by the names of their columns."""
    for table in re.findall(r"(?:^\|.*\n)+", page, re.MULTILINE):
        head, *lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        for cells in lines:
            if head[0] == title and cells[0] == label:
                columns = zip(head[1:], cells[1:])
                return {name: float(cell.replace(",", "")) for name, cell in columns if cell[:1].isdigit()}
    return {}


def origins(page: str) -> list[str]:
    """Returns the machine and the version of kvstore for each run that the page names."""
    paragraphs = (" ".join(text.split()) for text in re.split(r"\n\n|-->", page))
    found = (ORIGIN.match(text) for text in paragraphs)
    return list(dict.fromkeys(f"{match[0]}." for match in found if match))


def with_version(page: str, server: str) -> str:
    """Returns the name of another store, and the version with which the page says that it was measured."""
    match = re.search(rf"with kvstore [^,]*, ({server} [\d.]*\d)", " ".join(page.split()))
    return match[1] if match else server


def listed(words: list[str]) -> str:
    return f"{', '.join(words[:-1])} and {words[-1]}" if len(words) > 1 else words[0]


def local_size(page: str) -> str:
    data_mb, memory_mib = (figures_of(page, LOCAL_DISK, label).get("kvstore") for label in (ycsb.DATA, ycsb.MEMORY))
    return f"{data_mb / 1000:g} GB in {memory_mib:g} MiB" if data_mb and memory_mib else ""


def beside_kvrocks(page: str) -> str:
    """Returns the README's table. Of YCSB it has only workload B, because the chart below it shows all three."""
    local, cloud = ycsb_lines("ycsbb")
    mix = f"{ycsb.WORKLOADS['ycsbb'].read_percent} % reads"
    large_gb = figures_of(page, DEEP_RATES, deep.LARGE_DATA).get("kvstore", 0) / 1000
    large_store = f"[a store of {large_gb:g} GB]({PAGE}#a-large-store)"
    volume = f"[modelled cloud volume]({PAGE}#on-a-cloud-volume)"
    lines = {
        "durable writes to an empty store": figures_of(page, DEEP_RATES, deep.EMPTY_PUTS),
        f"durable writes that {large_store} sustains": figures_of(page, DEEP_RATES, deep.LARGE_PUTS),
        f"{mix}, {local_size(page)} of memory, local disk": local.read(page),
        f"{mix}, {cloud_size('ycsb')} of memory, {volume}": cloud.read(page),
    }
    titles = {"kvstore": "kvstore", "Kvrocks": with_version(page, "Kvrocks")}
    columns = {title: [rounded(it.get(name)) for it in lines.values()] for name, title in titles.items()}
    title = f"Requests per second on one core, with values of {deep.VALUE_BYTES:,} bytes"
    return markdown_table(title, list(lines), columns)


def losses(page: str) -> str:
    """Names each panel of the chart in which another store is faster."""
    works: dict[tuple[str, str], list[str]] = {}
    for line in PANELS:
        figures = line.read(page)
        for server, value in figures.items():
            ours = figures.get("kvstore", value)
            if server != SERVERS["bare"] and (value < ours if line.is_time else value > ours):
                works.setdefault((server, PLACES[line.table]), []).append(line.work)
    faster = [f"{server} is faster at {listed(names)}{place}" for (server, place), names in works.items()]
    link = f"({PAGE}#where-kvstore-loses)"
    return f"{'; '.join(faster)}. There are [more losses]{link}." if faster else f"kvstore also has [losses]{link}."


def reads_and_writes(page: str, reads: Line, writes: Line, server: str) -> tuple[str, str]:
    figures = [line.read(page).get(server) for line in (reads, writes)]
    if None in figures:
        raise Failed(f"nothing was published, because the table '{reads.table}' has no GETs or PUTs of {server}")
    return rounded(figures[0]), rounded(figures[1])


def default_cluster(page: str) -> str:
    reads, writes = reads_and_writes(page, CLUSTER_READS, CLUSTER_WRITES, "kvstore")
    etcd_reads, etcd_writes = reads_and_writes(page, CLUSTER_READS, CLUSTER_WRITES, beside_etcd.ETCD)
    etcd = with_version(page, beside_etcd.ETCD)
    return (
        f"**Three members that share one CPU serve {reads} linearizable reads or {writes} durable writes a second**,"
        f" with values of 100 bytes. On the same CPU, {etcd} serves {etcd_reads} or {etcd_writes}."
    )


def one_node(page: str) -> str:
    reads, writes = reads_and_writes(page, READS, WRITES, "kvstore")
    valkey_reads, valkey_writes = reads_and_writes(page, READS, WRITES, "Valkey")
    valkey = with_version(page, "Valkey")
    return f"A single node serves {reads} or {writes}, and {valkey} serves {valkey_reads} or {valkey_writes}."


def claim(page: str) -> str:
    headline = f"{default_cluster(page)} {one_node(page)}"
    notes = [NOT_MEASURED, losses(page)]
    if len(origins(page)) > 1:
        notes.append(f"These figures are from [different runs]({PAGE}#method).")
    return "\n\n".join(filter(None, [headline, beside_kvrocks(page), " ".join(notes)]))


def image(page: str) -> str:
    panels = [chart.Panel(line.title, line.read(page)) for line in PANELS]
    notes = ["Longer is better, except for times. The bare server stores nothing."]
    if size := local_size(page):
        notes.append(f"On the local disk, YCSB has {size} of memory.")
    if any(cloud.read(page) for _, cloud in YCSB):
        notes.append(f"The cloud volume is a model, and YCSB has {cloud_size('ycsb')} of memory there.")
    notes += origins(page)
    caption = "\n".join(textwrap.fill(note, CAPTION_COLUMNS) for note in notes)
    return chart.draw([panel for panel in panels if panel.values], caption)
