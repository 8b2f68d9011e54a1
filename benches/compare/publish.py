"""Writes the results of `benches/compare.sh -publish` into the performance page, its chart and the README."""

import re
import textwrap
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import headlines
import published
from journal import Saved
from origin import Origin
from processes import Failed
from results import Results, say

BEGIN, END = "<!-- Written by benches/compare.sh -publish. -->\n", "<!-- End of the written part. -->\n"
WRITTEN_PART = re.compile(f"{re.escape(BEGIN)}(.*?){re.escape(END)}", re.DOTALL)
# The written parts of the performance page, in their order.
LOCAL_DISK, LARGE_STORE, CLOUD_VOLUME, REQUESTS, PROVENANCE = PAGE_PARTS = range(5)


@dataclass(frozen=True)
class SeparatePart:
    """A part of the performance page that can be published without the others."""

    number: int
    rows: list[str]
    text: Callable[[Results], str]
    # The beginning of the paragraph on its provenance.
    subject: str


SEPARATE_PARTS = [
    SeparatePart(LOCAL_DISK, published.YCSB_ROWS, published.local_disk, "The table of the local disk was measured"),
    SeparatePart(LARGE_STORE, published.DEEP_ROWS, published.large_store, "The tables of a large store were measured"),
    SeparatePart(REQUESTS, published.MEMORY_ROWS, published.requests, "The tables of data in memory were measured"),
]


def describe(subject: str, origins: list[Origin]) -> str:
    """Returns a paragraph on runs that had the same machine and version of kvstore."""
    versions = dict.fromkeys(version for origin in origins for version in origin.versions.split(", "))
    commands = list(dict.fromkeys(f"`{origin.command_line}`" for origin in origins))
    text = f"{subject} on {origins[0].machine}, with {', '.join(versions)}."
    text += f" The {'commands were' if len(commands) > 1 else 'command was'} {headlines.listed(commands)}."
    return textwrap.fill(text, 120, break_on_hyphens=False)


def provenance(saved: Saved) -> str:
    """Returns a paragraph for each machine and version of kvstore that has measured some of the rows."""
    groups: dict[tuple[str, str], list[str]] = {}
    for row in published.ROWS:
        origin = saved.origins[row]
        groups.setdefault((origin.machine, origin.kvstore), []).append(row)
    if len(groups) > 1:
        say("warning: the published figures are not all of one version, machine and day")
    paragraphs: list[str] = []
    for rows in sorted(groups.values(), key=len, reverse=True):
        subject = f"Some rows ({', '.join(rows)}) were measured" if paragraphs else "Measured"
        paragraphs.append(describe(subject, [saved.origins[row] for row in rows]))
    return "\n\n".join(paragraphs)


def require_rows(saved: Saved, rows: list[str]) -> None:
    if missing := [row for row in rows if row not in saved.origins]:
        raise Failed(f"nothing was published, because rows have not run to their end: -only {','.join(missing)}")


def all_parts(saved: Saved) -> dict[int, str]:
    require_rows(saved, published.ROWS)
    return {
        LOCAL_DISK: published.local_disk(saved.results),
        LARGE_STORE: published.large_store(saved.results),
        CLOUD_VOLUME: published.cloud_volume(saved.results),
        REQUESTS: published.requests(saved.results),
        PROVENANCE: provenance(saved),
    }


def part_alone(saved: Saved, part: SeparatePart, old_provenance: str) -> dict[int, str]:
    require_rows(saved, part.rows)
    text = part.text(saved.results)
    if not text:
        raise Failed("nothing was published, because the rows were skipped")
    kept = [text for text in old_provenance.strip().split("\n\n") if not text.startswith(part.subject)]
    new = describe(part.subject, [saved.origins[row] for row in part.rows])
    return {part.number: text, PROVENANCE: "\n\n".join([*kept, new])}


def read_parts(page: Path, count: int) -> list[str]:
    parts = WRITTEN_PART.findall(page.read_text(encoding="utf-8"))
    if len(parts) != count:
        raise Failed(f"{page} must have {count} of each of the lines {BEGIN.strip()} and {END.strip()}")
    return parts


def with_parts(page: Path, parts: list[str]) -> str:
    """Returns the text of a page with new written parts."""
    remaining = iter(parts)
    return WRITTEN_PART.sub(lambda _: f"{BEGIN}{next(remaining)}{END}", page.read_text(encoding="utf-8"))


def write(saved: Saved, root: Path) -> None:
    """Rewrites the pages below `root`. If only one separate part was measured, the other tables stay as they are."""
    page, readme = root / headlines.PAGE, root / "README.md"
    parts = read_parts(page, len(PAGE_PARTS))
    read_parts(readme, 1)
    measured = set(published.ROWS) & set(saved.origins)
    alone = next((part for part in SEPARATE_PARTS if measured <= set(part.rows)), None)
    new_parts = part_alone(saved, alone, parts[PROVENANCE]) if alone else all_parts(saved)
    for number, part in new_parts.items():
        # Without the empty line, some renderers take the end marker for a row of the table.
        parts[number] = f"{part or 'This table was not measured.'}\n\n"
    text = with_parts(page, parts)
    readme.write_text(with_parts(readme, [f"{headlines.claim(text)}\n"]), encoding="utf-8")
    page.write_text(text, encoding="utf-8")
    (root / "docs/images/performance.svg").write_text(headlines.image(text), encoding="utf-8")
