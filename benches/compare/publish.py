"""Writes the results of `benches/compare.sh -publish` into the performance page, its chart and the README."""

import re
import textwrap
from pathlib import Path

import headlines
from journal import Saved
from origin import Origin
from processes import Failed
from published import PARTS
from results import say

README_BEGIN = "<!-- Written by benches/compare.sh -publish. -->\n"
END = "<!-- End of the written part. -->\n"


def begin(name: str) -> str:
    """Returns the line that begins a part of the performance page."""
    return f"<!-- Written by benches/compare.sh -publish . -only {name} -->\n"


def with_part(text: str, first_line: str, part: str) -> str:
    pattern = re.compile(f"{re.escape(first_line)}.*?{re.escape(END)}", re.DOTALL)
    text, count = pattern.subn(lambda _: f"{first_line}{part}\n{END}", text)
    if count != 1:
        raise Failed(f"nothing was published, because a page needs one {first_line.strip()} before {END.strip()}")
    return text


def parts_of(root: Path) -> list[str]:
    """Returns the names of the parts that the performance page has. It need not have all."""
    page = (root / headlines.PAGE).read_text(encoding="utf-8")
    names = [name for name in PARTS if begin(name) in page]
    if not names:
        raise Failed(f"{headlines.PAGE} has no line such as {begin('cluster').strip()}")
    return names


def shown_rows(root: Path, rows: list[str]) -> list[str]:
    """Leaves out the rows that the performance page does not show."""
    shown = [row for name in parts_of(root) for row in PARTS[name].rows]
    if others := [row for row in rows if row not in shown]:
        say(f"skipped: {headlines.PAGE} does not show {','.join(others)}")
    return [row for row in rows if row in shown]


def provenance(name: str, origins: list[Origin]) -> str:
    """Returns a paragraph for each machine, day, version and command with which a part was measured."""
    paragraphs = []
    for origin in dict.fromkeys(origins):
        command = f"{origin.command} -only {name} {origin.flags}".strip()
        text = f"Measured on {origin.machine}, with {origin.versions}. The command was `{command}`."
        paragraphs.append(textwrap.fill(text, 120, break_on_hyphens=False))
    return "\n\n".join(paragraphs)


def text_of(name: str, saved: Saved) -> str:
    part = PARTS[name]
    if missing := [row for row in part.rows if row not in saved.origins]:
        raise Failed(f"nothing was published, because rows have not run to their end: -only {','.join(missing)}")
    tables = part.text(saved.results)
    if not tables:
        raise Failed(f"nothing was published, because the rows of {name} were skipped")
    return f"{tables}\n\n{provenance(name, [saved.origins[row] for row in part.rows])}"


def write(saved: Saved, root: Path) -> None:
    """Rewrites the parts that were measured, in the pages below `root`. The others stay as they are."""
    page, readme = root / headlines.PAGE, root / "README.md"
    text = page.read_text(encoding="utf-8")
    for name in parts_of(root):
        if any(row in saved.origins for row in PARTS[name].rows):
            text = with_part(text, begin(name), text_of(name, saved))
    claim = headlines.claim(text)
    readme.write_text(with_part(readme.read_text(encoding="utf-8"), README_BEGIN, claim), encoding="utf-8")
    page.write_text(text, encoding="utf-8")
    (root / "docs/images/performance.svg").write_text(headlines.image(text), encoding="utf-8")
