"""Runs the rows of benches/compare.sh for queues, large values and mixed traffic, and prints a table for each."""

import signal
import sys

import large
import mixed
import scans
import settings
from results import SAMPLES_FILE

EXIT_INTERRUPTED = 130


def main() -> int:
    # SIGTERM unwinds the stack as SIGINT does, which stops the servers.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    parsed = settings.parse()
    try:
        results = [rows.run(parsed) for rows in (scans, mixed, large)]
    except KeyboardInterrupt:
        return EXIT_INTERRUPTED
    for table in results:
        table.append_to(parsed.dir / SAMPLES_FILE)
    return 1 if any(table.failed for table in results) else 0


if __name__ == "__main__":
    sys.exit(main())
