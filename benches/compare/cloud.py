#!/usr/bin/env python3
"""Measures kvstore on a model of a cloud volume, and prints a table in Markdown for each row.

benches/README.md describes the rows, and -help lists the flags. The exit code is 1 if a measurement has failed.
"""

import sys
from dataclasses import replace
from pathlib import Path

sys.path.append(str(Path(__file__).parent.parent))

import origin
from cloud_volume.rows import ROWS
from cloud_volume.run import measure
from cloud_volume.settings import parse
from results import exit_code


def main() -> bool:
    settings = parse(list(ROWS), sys.argv[1:])
    settings.dir.mkdir(parents=True, exist_ok=True)
    if settings.results:
        # This fails now, and not after a long row, if the file cannot be written.
        settings.results.touch()
    source = origin.describe(settings.bin, settings.systems, settings.dir, settings.flags)
    return measure(settings, replace(source, command="benches/compare/cloud.py"))


if __name__ == "__main__":
    sys.exit(exit_code(main))
