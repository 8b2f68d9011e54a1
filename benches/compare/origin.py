"""Describes the machine, the programs and the sizes of a run."""

import os
import platform
import re
import shutil
import subprocess
import time
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from processes import output_of

OTHER_PROGRAMS = {"Kvrocks": "kvrocks", "Valkey": "valkey-server", "etcd": "etcd"}


@dataclass(frozen=True)
class Origin:
    machine: str
    versions: str
    flags: str
    command: str = "benches/compare.sh -publish ."


def version_of(program: str) -> str:
    ended = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
    found = re.search(r"\d+\.\d+\.\d+", ended.stdout + ended.stderr)
    return found[0] if found else "of unknown version"


def machine(disk: str) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    parts = [
        model[1] if model else platform.machine(),
        f"{len(os.sched_getaffinity(0))} cores",
        f"Linux {platform.release()}",
        disk,
        time.strftime("%Y-%m-%d", time.gmtime()),
    ]
    return ", ".join(parts)


def describe(kvstore: str, others: Collection[str], folder: Path, flags: str) -> Origin:
    """Describes a run of the program `kvstore` beside the programs `others`, with their data in `folder`."""
    file_system = output_of(["df", "--output=fstype", str(folder)]).split()[-1]
    programs = {"kvstore": kvstore} | {name: program for name, program in OTHER_PROGRAMS.items() if program in others}
    versions = [f"{name} {version_of(program)}" for name, program in programs.items() if shutil.which(program)]
    return Origin(machine(file_system), ", ".join(versions), flags)
