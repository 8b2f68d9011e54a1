"""Measures rows on modelled volumes, and prints a table for each."""

import contextlib
import os
import time
from pathlib import Path

import journal
from origin import Origin
from processes import Failed, peak_memory_mib
from results import Results, print_table, say

from cloud_volume.rows import ROWS, saved_figure, saved_row
from cloud_volume.servers import on_volumes
from cloud_volume.settings import Settings
from cloud_volume.volume import Volume, mounted


def save(path: Path, name: str, results: Results, origin: Origin) -> None:
    with journal.recording(path, [saved_row(name)], origin) as saved:
        for (system, figure), (value,) in results.samples.items():
            saved.add(system, saved_figure(name, figure), value)


def measure_row(settings: Settings, name: str, volumes: list[Volume], origin: Origin) -> bool:
    """Measures one system after the other. Returns whether all have succeeded."""
    row = ROWS[name]
    systems = [system for system in settings.systems if system != "kvrocks" or row.has_kvrocks]
    results = Results()
    for system in systems:
        say(f"{name}: {system}")
        began = time.monotonic()
        with results.measuring(system, [name]), on_volumes(settings, system, row.setup, volumes, name) as store:
            figures = row.measure(store)
            figures["peak RSS, MiB"] = max(peak_memory_mib(server.process) for server in store.servers)
            results.add_all(system, list(figures), list(figures.values()))
        say(f"done in {time.monotonic() - began:.0f} s")
    if settings.results and not results.failed:
        save(settings.results, name, results, origin)
    if targets := {figure: "" for _, figure in [*results.samples, *results.failed]}:
        print_table(name, results, systems, list(targets.items()))
    return not results.failed


def measure(settings: Settings, origin: Origin) -> bool:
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
                succeeded &= measure_row(settings, name, volumes, origin)
    return succeeded
