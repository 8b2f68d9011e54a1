"""Compares kvstore with other servers, and prints tables in Markdown. benches/compare.sh starts it.

The servers take turns at the same work on one core, and the client runs on another. A server that is not installed is
skipped with a message. A measurement with a failed request gives no figure, and the exit code is then 1.
docs/performance.md describes the method, and -publish writes its figures.
"""

import os
import shlex
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import journal
import large
import mixed
import origin
import publish
import rounds
import rows
import scans
import ycsb
from processes import Failed, output_of
from results import Results, exit_code, say
from settings import GROUPS, Settings, parse

NEEDED_TO_PUBLISH = ["valkey-server", "valkey-cli", "valkey-benchmark", "etcd", "db_bench"]


@dataclass(frozen=True)
class Part:
    """Rows that are measured together, and printed as one table."""

    rows: Collection[str]
    run: Callable[[Settings, Results], None]
    # Whether a second build takes so long that -publish, which shows none of its figures, leaves it out.
    is_slow: bool = False


PARTS = [
    Part(rows.READS, partial(rounds.run, rows.READS)),
    Part(rows.WRITES, partial(rounds.run, rows.WRITES)),
    Part(GROUPS["queue"] + GROUPS["newest"], scans.run, is_slow=True),
    Part(GROUPS["mixed"], mixed.run, is_slow=True),
    Part(GROUPS["large"], large.run, is_slow=True),
    Part(GROUPS["ycsb"], ycsb.run, is_slow=True),
]


def measure(settings: Settings) -> bool:
    """Runs the selected rows. Returns whether all measurements have succeeded."""
    if len(os.sched_getaffinity(0)) < 2:
        raise Failed("needs a core for the server and one for the client")
    needed = ["kvrocks"] if settings.has_only_ycsb else NEEDED_TO_PUBLISH
    if settings.publish and (missing := [name for name in needed if not shutil.which(name)]):
        raise Failed(f"-publish needs {', '.join(missing)}")
    if not settings.bin:
        output_of(["cargo", "build", "--release", "--quiet"])
        settings = replace(settings, bin=str(Path("target/release/kvstore").resolve()))
    source = origin.describe(settings)
    print(f"{source.machine}. `{shlex.join(['benches/compare.sh', *sys.argv[1:]])}`\n", flush=True)
    say(f"saving the samples in {settings.results}")
    succeeded = True
    for part in PARTS:
        selected = [row for row in part.rows if row in settings.rows]
        if not selected:
            continue
        began = time.monotonic()
        with journal.recording(settings.results, selected, source) as results:
            part.run(replace(settings, old="") if settings.publish and part.is_slow else settings, results)
        say(f"done in {time.monotonic() - began:.0f} s: {','.join(selected)}")
        succeeded = succeeded and not results.failed
    return succeeded


def main() -> bool:
    # The data lies on the disk of the sources, because /tmp may be memory and durable writes are what is measured.
    target = Path("target").resolve()
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="compare.", dir=target) as folder:
        settings = parse(Path(folder), [row for part in PARTS for row in part.rows], publish.ROWS)
        succeeded = measure(settings) if settings.rows else True
    if settings.publish:
        saved = journal.read(settings.results)
        publish.write(saved, settings.publish)
        succeeded = not saved.results.failed
    return succeeded


if __name__ == "__main__":
    sys.exit(exit_code(main))
