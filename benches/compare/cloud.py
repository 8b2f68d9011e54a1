#!/usr/bin/env python3
"""Measures kvstore on a model of a cloud volume, and prints a table in Markdown for each row.

benches/README.md describes the rows, and -help lists the flags. The exit code is 1 if a measurement has failed.
"""

import contextlib
import os
import signal
import sys
import time

from cloud_rows import ROWS
from cloud_servers import on_volumes
from cloud_settings import Settings, parse
from main import EXIT_INTERRUPTED
from processes import Failed, peak_memory_mib
from results import Results, print_table, say
from volume import Volume, mounted

PEAK_MEMORY = "peak RSS, MiB"


def measure_row(settings: Settings, name: str, volumes: list[Volume]) -> bool:
    """Measures one system after the other. Returns whether all have succeeded."""
    row = ROWS[name]
    systems = [system for system in settings.systems if system != "kvrocks" or row.has_kvrocks]
    results = Results()
    for system in systems:
        say(f"{name}: {system}")
        began = time.monotonic()
        with results.measuring(system, [name]), on_volumes(settings, system, row.setup, volumes, name) as store:
            figures = row.measure(store)
            figures[PEAK_MEMORY] = max(peak_memory_mib(server.process) for server in store.servers)
            results.add_all(system, list(figures), list(figures.values()))
        say(f"done in {time.monotonic() - began:.0f} s")
    if targets := {figure: "" for _, figure in [*results.samples, *results.failed]}:
        print_table(name, results, systems, list(targets.items()))
    return not results.failed


def measure(settings: Settings) -> bool:
    if os.geteuid() != 0:
        raise Failed("mounting the volume needs root")
    for folder in ("data", "logs"):
        (settings.dir / folder).mkdir(parents=True, exist_ok=True)
    succeeded = True
    with mounted(settings.volume_mb) as first:
        for name in settings.only:
            with contextlib.ExitStack() as stack:
                volumes = [first]
                while len(volumes) < ROWS[name].setup.members:
                    volumes.append(stack.enter_context(mounted(settings.volume_mb // 2)))
                succeeded &= measure_row(settings, name, volumes)
    return succeeded


def main() -> int:
    # SIGTERM unwinds the stack as SIGINT does, which stops the servers and unmounts the volumes.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return 0 if measure(parse(list(ROWS))) else 1
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    except (Failed, OSError) as error:
        say(f"error: {error}")
        return 1


if __name__ == "__main__":
    sys.exit(main())
