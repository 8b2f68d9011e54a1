#!/usr/bin/env python3
"""Measures kvstore on a model of a cloud volume, and prints a table in Markdown for each row.

benches/README.md describes the rows, and -help lists the flags. The exit code is 1 if a measurement has failed.
"""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent.parent))

from cloud_volume.rows import ROWS
from cloud_volume.run import measure
from cloud_volume.settings import parse
from results import exit_code

if __name__ == "__main__":
    sys.exit(exit_code(lambda: measure(parse(list(ROWS)))))
