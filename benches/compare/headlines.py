"""Makes the README's lines on speed and the chart from the performance page, so that they always agree with it."""

import re
import textwrap
from dataclasses import dataclass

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
PLACES = {LOCAL_DISK: " on the local disk", CLOUD_VOLUME: " on the volume", RATES: ""}
# The beginning of a paragraph on the provenance of figures, up to the version of kvstore.
ORIGIN = re.compile(r".*[Mm]easured on .*, with kvstore (?:[\d.]*\d|of unknown version)")


@dataclass(frozen=True)
class Line:
    """A line of a table in which higher figures are better."""

    table: str
    label: str
    # The title of its panel in the chart.
    title: str
    # What the README calls this work, if kvstore loses at it.
    work: str

    def read(self, page: str) -> dict[str, float]:
        return figures_of(page, self.table, self.label)


def ycsb_lines(row: str) -> tuple[Line, Line]:
    """Returns the lines of a workload for the local disk and for the cloud volume."""
    workload = ycsb.WORKLOADS[row]
    name = workload.name
    title = f"{name} ({workload.read_percent} % reads), requests/s"
    return (
        Line(LOCAL_DISK, workload.figures()[0], f"Local disk: {title}", name),
        Line(CLOUD_VOLUME, cloud_ycsb_label(row), f"Cloud volume: {title}", name),
    )


YCSB = [ycsb_lines(row) for row in sorted(ycsb.WORKLOADS)]
READS = Line(RATES, REQUESTS["get64"], "Reads from memory per second", "reads from memory")
WRITES = Line(RATES, REQUESTS["put64"], "Durable writes per second", "durable writes")
PANELS = [
    *(line for pair in YCSB for line in pair),
    READS,
    WRITES,
    Line(RATES, REQUESTS["get3"], "Three nodes: quorum reads per second", "quorum reads"),
    Line(RATES, REQUESTS["put3"], "Three nodes: quorum writes per second", "quorum writes"),
    Line(RATES, REQUESTS["txn3"], "Three nodes: transactions per second, 64 clients", "concurrent transactions"),
    Line(RATES, REQUESTS["txn3one"], "Three nodes: transactions per second, 1 client", "one client's transactions"),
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
    return [f"{match[0]}." for match in found if match]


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
    columns = {name: [rounded(it.get(name)) for it in lines.values()] for name in ("kvstore", "Kvrocks")}
    title = f"Requests per second on one core, with values of {deep.VALUE_BYTES:,} bytes"
    return markdown_table(title, list(lines), columns)


def losses(page: str) -> str:
    """Names each panel of the chart in which another store is faster."""
    works: dict[tuple[str, str], list[str]] = {}
    for line in PANELS:
        figures = line.read(page)
        for server, value in figures.items():
            if server != SERVERS["bare"] and value > figures.get("kvstore", value):
                works.setdefault((server, PLACES[line.table]), []).append(line.work)
    faster = [f"{server} is faster at {listed(names)}{place}" for (server, place), names in works.items()]
    link = f"({PAGE}#where-kvstore-loses)"
    return f"{'; '.join(faster)}. There are [more losses]{link}." if faster else f"kvstore also has [losses]{link}."


def claim(page: str) -> str:
    reads, writes = (line.read(page).get("kvstore") for line in (READS, WRITES))
    if reads is None or writes is None:
        raise Failed("nothing was published, because GET or PUT has no figure")
    rates = f"about {rounded(reads)} reads from memory or {rounded(writes)} durable writes per second"
    headline = f"**One core serves {rates}**, with values of 100 bytes."
    notes = [NOT_MEASURED, losses(page)]
    if len(origins(page)) > 1:
        notes.append(f"These figures are from [different runs]({PAGE}#method).")
    return "\n\n".join(filter(None, [headline, beside_kvrocks(page), " ".join(notes)]))


def image(page: str) -> str:
    panels = [chart.Panel(line.title, line.read(page)) for line in PANELS]
    sizes = f"The cloud volume is a model; YCSB has {cloud_size('ycsb')} of memory there"
    if size := local_size(page):
        sizes += f", and {size} on the local disk"
    legend = "Longer is better. etcd uses its HTTP gateway. The bare server stores nothing."
    notes = [legend, f"{sizes}.", *origins(page)]
    caption = "\n".join(textwrap.fill(note, CAPTION_COLUMNS) for note in notes)
    return chart.draw([panel for panel in panels if panel.values], caption)
