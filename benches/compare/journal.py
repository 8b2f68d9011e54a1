"""The file of -results, which gets each sample at once, so that a late failure loses nothing.

Each line is a JSON object. A part of a run writes `begin` with its rows, then its samples, and then `end`.
"""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from origin import Origin
from processes import Failed
from results import Results


@dataclass(frozen=True)
class Saved:
    results: Results
    # Has an entry for each row that has run to its end.
    origins: dict[str, Origin]


@contextlib.contextmanager
def recording(path: Path, rows: list[str], origin: Origin) -> Iterator[Results]:
    with path.open("a") as file:

        def append(**fields: object) -> None:
            print(json.dumps(fields), file=file, flush=True)

        append(begin=rows)
        yield Results(lambda server, figure, value: append(server=server, figure=figure, value=value))
        append(end=rows, origin=asdict(origin))


def read(path: Path) -> Saved:
    """Takes each figure from the last part that has measured it and was not interrupted."""
    saved, part = Saved(Results(), {}), Results()
    for number, line in enumerate(path.read_text().splitlines(), start=1):
        try:
            entry = json.loads(line)
            if "begin" in entry:
                part = Results()
            elif "end" in entry:
                saved.results.update(part)
                saved.origins.update(dict.fromkeys(entry["end"], Origin(**entry["origin"])))
            else:
                part.add(entry["server"], entry["figure"], entry["value"])
        except (ValueError, KeyError, TypeError) as error:
            raise Failed(f"line {number} of {path} is damaged: {error}") from error
    return saved
