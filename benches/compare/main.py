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

sys.path.append(str(Path(__file__).parent.parent))

import beside_etcd
import deep
import etcd
import journal
import large
import mixed
import origin
import publish
import published
import rounds
import rows
import scaling
import scans
import ycsb
from cloud_volume import rows as cloud_rows
from cloud_volume import run as cloud_run
from cloud_volume import settings as cloud_settings
from cloud_volume import volume
from processes import Failed, find_installed_tools, output_of
from results import Results, exit_code, say
from settings import GROUPS, Settings, parse

# The rows that are compared with each of these programs.
OTHER_PROGRAMS = {
    "kvrocks": [*GROUPS["ycsb"], "deeprate", *GROUPS["cloud"]],
    **{name: list(published.REQUESTS) for name in ["valkey-server", "valkey-cli", "valkey-benchmark"]},
    "etcd": GROUPS["cluster"],
}


@dataclass(frozen=True)
class Part:
    """Rows that are measured together, and printed as one table."""

    rows: Collection[str]
    run: Callable[[Settings, Results], None]
    # Whether a second build takes so long that -publish, which shows none of its figures, leaves it out.
    is_slow: bool = False


PARTS = [
    Part(GROUPS["cluster"], beside_etcd.run),
    Part(rows.READS, partial(rounds.run, rows.READS)),
    Part(rows.WRITES, partial(rounds.run, rows.WRITES)),
    Part(["scaling"], scaling.run, is_slow=True),
    Part(GROUPS["queue"] + GROUPS["newest"], scans.run, is_slow=True),
    Part(GROUPS["mixed"], mixed.run, is_slow=True),
    Part(GROUPS["large"], large.run, is_slow=True),
    Part(GROUPS["ycsb"], ycsb.run, is_slow=True),
    Part(GROUPS["deep"], deep.run, is_slow=True),
]


def programs_for(selected: Collection[str]) -> list[str]:
    return [name for name, compared in OTHER_PROGRAMS.items() if set(compared) & set(selected)]


def origin_of(settings: Settings, selected: Collection[str]) -> origin.Origin:
    return origin.describe(settings.bin, programs_for(selected), settings.dir, settings.flags())


def measure_on_cloud_volume(settings: Settings) -> bool:
    """Runs the selected rows of the group cloud, as cloud.py would. Their data sets are loaded anew."""
    names = [name for name in cloud_rows.ROWS if cloud_rows.saved_row(name) in settings.rows]
    if not names:
        return True
    source = origin_of(settings, GROUPS["cloud"])
    if not volume.can_mount():
        say("skipped: the modelled volume needs root and libfuse3-dev")
        with journal.recording(settings.results, list(map(cloud_rows.saved_row, names)), source):
            return True
    flags = [
        f"-only={','.join(names)}",
        f"-bin={settings.bin}",
        f"-old={'' if settings.publish else settings.old}",
        f"-dir={settings.dir}",
        f"-results={settings.results}",
        f"-seconds={settings.cloud_seconds}",
        f"-percent={settings.cloud_percent}",
        *(f"-kvrocks={setting}" for setting in settings.kvrocks),
    ]
    return cloud_run.measure(cloud_settings.parse(list(cloud_rows.ROWS), flags), source)


def measure(settings: Settings) -> bool:
    """Runs the selected rows. Returns whether all measurements have succeeded."""
    if len(os.sched_getaffinity(0)) < 2:
        raise Failed("needs a core for the server and one for the client")
    if settings.publish and (missing := [name for name in programs_for(settings.rows) if not shutil.which(name)]):
        raise Failed(f"-publish needs {', '.join(missing)}")
    if settings.publish and "etcd" in programs_for(settings.rows) and not etcd.is_available():
        raise Failed(f"-publish needs {etcd.NEEDED}")
    if not settings.bin:
        output_of(["cargo", "build", "--release", "--quiet"])
        settings = replace(settings, bin=str(Path("target/release/kvstore").resolve()))
    print(f"{origin_of(settings, []).machine}. `{shlex.join(['benches/compare.sh', *sys.argv[1:]])}`\n", flush=True)
    say(f"saving the samples in {settings.results}")
    succeeded = True
    for part in PARTS:
        selected = [row for row in part.rows if row in settings.rows]
        if not selected:
            continue
        began = time.monotonic()
        with journal.recording(settings.results, selected, origin_of(settings, selected)) as results:
            part.run(replace(settings, old="") if settings.publish and part.is_slow else settings, results)
        say(f"done in {time.monotonic() - began:.0f} s: {','.join(selected)}")
        succeeded = succeeded and not results.failed
    return measure_on_cloud_volume(settings) and succeeded


def main() -> bool:
    find_installed_tools()
    # The data lies on the disk of the sources, because /tmp may be memory and durable writes are what is measured.
    target = Path("target").resolve()
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="compare.", dir=target) as folder:
        all_rows = [row for part in PARTS for row in part.rows] + GROUPS["cloud"]
        settings = parse(Path(folder), all_rows, published.ROWS)
        if settings.publish:
            settings = replace(settings, rows=publish.shown_rows(settings.publish, settings.rows))
        succeeded = measure(settings) if settings.rows else True
    if settings.publish:
        saved = journal.read(settings.results)
        publish.write(saved, settings.publish)
        succeeded = not saved.results.failed
    return succeeded


if __name__ == "__main__":
    sys.exit(exit_code(main))
